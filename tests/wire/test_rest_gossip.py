"""/swarmd/gossip, and the warning in /info about overlay networks that do not connect hosts."""

from __future__ import annotations

from pathlib import Path

from swarmd.base.errors import Unavailable
from swarmd.engineapi.backend import GossipNode
from tests.wire.rest_kit import WORKER, FakeBackend, serving


async def test_peers(tmp_path: Path) -> None:
    backend = FakeBackend(peers=[GossipNode("w1", "10.0.0.1", "alive", ("net",))])
    async with serving(tmp_path, backend) as rest:
        assert await rest.get("/swarmd/gossip") == [
            {"Hostname": "w1", "Addr": "10.0.0.1", "State": "alive", "Networks": ["net"]}
        ]
        backend.fails["gossip_peers"] = Unavailable("this manager does not gossip")
        reply = await rest.call("GET", "/swarmd/gossip")
        assert (reply.status, reply.message) == (503, "this manager does not gossip")
        backend.state = WORKER
        assert (await rest.call("GET", "/swarmd/gossip")).status == 503


async def test_keys_are_not_rotated_under_a_docker_engine(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend(stock_leader="e1")) as rest:
        reply = await rest.call("POST", "/swarmd/network/rotation")
        assert (reply.status, "Let a swarmd manager lead" in reply.message) == (409, True)


async def test_info_warns(tmp_path: Path) -> None:
    backend = FakeBackend(overlay_warning="No manager gossips.")
    async with serving(tmp_path, backend) as rest:
        assert "WARNING: No manager gossips." in (await rest.get("/info"))["Warnings"]
