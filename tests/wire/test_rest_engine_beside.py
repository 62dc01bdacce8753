"""The engine on the same host: it may start later, and it may itself be in a swarm."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from swarmd.daemon import engine as daemon_engine
from swarmd.daemon.engine import DockerEngine, find_engine
from swarmd.engineapi import texts
from tests.harness.lab.daemons import Daemon, daemon_place
from tests.harness.lab.lan import wait_until
from tests.wire.rest_kit import INACTIVE, MANAGER, FakeBackend, serving


@asynccontextmanager
async def an_engine(path: Path, swarm_state: str = "inactive") -> AsyncIterator[None]:
    """Run an engine at the socket `path` that reports this swarm state."""
    info = {
        "ServerVersion": "20.10",
        "Swarm": {"LocalNodeState": swarm_state},
        "Plugins": {"Network": ["bridge", "host", "macvlan", "null", "overlay"]},
        "GenericResources": [
            {"NamedResourceSpec": {"Kind": "gpu", "Value": "u1"}},
            {"DiscreteResourceSpec": {"Kind": "ssd", "Value": 3}},
        ],
    }

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        body = json.dumps(info if b"/info " in head else [])
        writer.write(b"HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Type: application/json\r\n")
        writer.write(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())
        await writer.drain()
        writer.close()

    listener = await asyncio.start_unix_server(serve, path)
    try:
        yield
    finally:
        listener.close()


async def test_an_engine_that_starts_later_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "docker.sock"
    monkeypatch.setattr(daemon_engine, "USUAL_SOCKET", str(path))
    find = partial(find_engine, "auto")
    described = DockerEngine(find)
    async with serving(tmp_path, FakeBackend(), engine=find) as rest:
        assert (await rest.call("GET", "/containers/json")).message == texts.NO_ENGINE
        assert await described.describe() is None
        async with an_engine(path):
            assert await rest.get("/containers/json") == []
            found = await described.describe()
            assert found is not None and found.engine.engine_version == "20.10"
            networks = [one.name for one in found.engine.plugins if one.type == "Network"]
            assert networks == ["bridge", "host", "macvlan", "null"]  # overlay is the service's
            named, counted = found.resources.generic
            assert named.named_resource_spec.value == "u1"
            assert counted.discrete_resource_spec.value == 3


@pytest.mark.parametrize("state", ["active", "pending", "locked", "error"])
async def test_a_host_does_not_become_two_nodes(tmp_path: Path, state: str) -> None:
    path = tmp_path / "docker.sock"
    backend = FakeBackend(INACTIVE)
    join = {"ListenAddr": "0.0.0.0:4000", "RemoteAddrs": ["10.0.0.1"], "JoinToken": "x"}
    async with an_engine(path, state), serving(tmp_path, backend, engine=str(path)) as rest:
        for target, body in (
            ("/swarm/init", {"ListenAddr": "0.0.0.0:4000"}),
            ("/swarm/join", join),
            ("/swarmd/backup/restore", b"backup"),
        ):
            reply = await rest.call("POST", target, body)
            assert (reply.status, reply.message) == (503, texts.ENGINE_IN_SWARM), target
        assert backend.asked == []
        assert (await rest.get("/info"))["Warnings"] is None
        backend.state = MANAGER
        assert (await rest.get("/info"))["Warnings"] == [f"WARNING: {texts.ENGINE_IN_SWARM}"]


async def test_an_engine_in_a_swarm_is_logged_once_each_time(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "docker.sock"
    described = DockerEngine(lambda: str(path))
    for state, warnings in (("inactive", 0), ("active", 1), ("active", 1), ("", 1), ("locked", 2)):
        async with an_engine(path, state):
            assert await described.describe() is not None
        assert caplog.messages.count(texts.ENGINE_IN_SWARM) == warnings


async def test_an_engine_that_took_the_managers_port_is_logged() -> None:
    def restart_without_port(daemon: Daemon, engine: Path) -> None:
        daemon.init()
        daemon.kill()
        daemon.args = ["--engine", f"unix://{engine}"]
        with socket.create_server((daemon.ip, daemon.port)):
            daemon.start()
            wait_until("it warns", lambda: texts.ENGINE_IN_SWARM in daemon.log, 10)
            assert "address already in use" in daemon.swarm()["Error"]

    with daemon_place() as place, Daemon(place / "m") as daemon:
        async with an_engine(place / "docker.sock", "active"):
            await asyncio.to_thread(restart_without_port, daemon, place / "docker.sock")
