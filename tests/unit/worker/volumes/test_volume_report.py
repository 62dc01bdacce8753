"""Which of its engine's volumes a node reports, and when the report changes."""

from __future__ import annotations

from pathlib import Path

from aiohttp import web

from swarmd import api
from swarmd.base.clock import SystemClock
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.volumes.localdata import LocalData

LISTED = [
    {"Name": "data", "Driver": "local", "Options": None, "Labels": None},
    {"Name": "ab" * 32, "Driver": "local"},
    {"Name": "nfs", "Driver": "local", "Options": {"type": "nfs"}},
    {"Name": "plugin", "Driver": "sshfs:latest"},
    {"Name": "cache", "Driver": "local", "Labels": {"swarmd.volume-binding": "off"}},
]


async def test_report_follows_the_engine_and_outlasts_it(tmp_path: Path) -> None:
    listed, socket = list(LISTED), str(tmp_path / "e.sock")
    report = LocalData(EngineConnector(lambda: socket), tmp_path / "copies.json", SystemClock())

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response({"Volumes": listed})

    async def labels() -> dict[str, str]:
        description = api.NodeDescription()
        await report.describe(description)
        return {key: text for key, text in description.engine.labels.items() if "volumes" in key}

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    try:
        assert await labels() == {}
        await web.UnixSite(runner, socket).start()
        last = await labels()
        assert last == {"swarmd.volumes": "data", "swarmd.shared-volumes": "cache,nfs,plugin"}
        listed.clear()
        assert await labels() == {"swarmd.volumes": ""}
        listed += [{"Name": f"volume-{number:05}", "Driver": "local"} for number in range(2000)]
        last = await labels()
        assert last["swarmd.volumes"].endswith(",volume-01259")
    finally:
        await runner.cleanup()
    assert await labels() == last
