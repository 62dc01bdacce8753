"""What the start of a container reports when the helper cannot enter its network."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest
from aiohttp import web

from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.networks.dns import ContainerDns


@pytest.mark.parametrize("state", ["running", "ended", "removed"])
async def test_a_failed_helper_matters_only_if_the_container_still_runs(
    place: Path, state: str
) -> None:
    """The container of a short `docker run --rm` is gone before the helper has started."""

    async def respond(request: web.Request) -> web.Response:
        if request.path.endswith("/_ping"):
            return web.Response(text="OK", headers={"Api-Version": "1.45"})
        if not request.path.endswith("/containers/c1/json"):
            return web.json_response({"message": "the helper fails"}, status=500)
        if state == "removed":
            return web.json_response({"message": "No such container: c1"}, status=404)
        return web.json_response({"State": {"Running": state == "running"}})

    runner, path = web.ServerRunner(web.Server(respond)), str(place / "engine.sock")
    await runner.setup()
    try:
        await web.UnixSite(runner, path).start()
        dns = ContainerDns(EngineConnector(lambda: path))
        info = {"Id": "c1", "Name": "/one", "State": {"Running": True}}
        failure = pytest.raises(HTTPError, match="one lacks names")
        with failure if state == "running" else nullcontext():
            await dns.redirect("c1", info, "true")
    finally:
        await runner.cleanup()
