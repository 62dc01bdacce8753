"""Which of its engine's volumes a node reports, and when the report changes."""

from __future__ import annotations

from pathlib import Path

from aiohttp import web

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.node.volumes import CHANGES_BURST, VolumeReport
from swarmd.worker.executor.client import EngineConnector

LISTED = [
    {"Name": "data", "Driver": "local", "Options": None, "Labels": None},
    {"Name": "ab" * 32, "Driver": "local"},
    {"Name": "nfs", "Driver": "local", "Options": {"type": "nfs"}},
    {"Name": "plugin", "Driver": "sshfs:latest"},
    {"Name": "cache", "Driver": "local", "Labels": {"swarmd.volume-binding": "off"}},
]


async def test_report_changes_rarely_and_not_for_the_volumes_of_tasks(tmp_path: Path) -> None:
    listed, socket = list(LISTED), str(tmp_path / "e.sock")
    report = VolumeReport(EngineConnector(lambda: socket), ManualClock(), {"of-task"})

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response({"Volumes": listed})

    async def labels() -> dict[str, str]:
        description = api.NodeDescription()
        await report.describe(description)
        return dict(description.engine.labels)

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    try:
        await web.UnixSite(runner, socket).start()
        last = await labels()
        assert last == {"swarmd.volumes": "data", "swarmd.shared-volumes": "cache,nfs,plugin"}
        listed.append({"Name": "of-task", "Driver": "local"})
        assert await labels() == last
        for number in range(2 * CHANGES_BURST):
            listed.append({"Name": f"v{number}", "Driver": "local"})
            last = await labels()
        assert last["swarmd.volumes"] == "data,of-task,v0,v1,v2,v3"
    finally:
        await runner.cleanup()
    assert await labels() == last
