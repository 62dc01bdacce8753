"""An engine on this host that sends invalid answers is ignored, and does not end the daemon."""

from __future__ import annotations

import asyncio
import errno
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.clock import SystemClock
from swarmd.base.errors import SwarmError
from swarmd.daemon import engine as module
from swarmd.daemon.engine import DockerEngine
from swarmd.engineapi.routes.swarm import engine_in_swarm
from swarmd.manager.dispatcher.writes import DESCRIPTION_BYTES_MAX
from swarmd.worker.executor import EngineConnector, EngineExecutor, MemoryFiles


@asynccontextmanager
async def answering(path: Path, response: Any) -> AsyncIterator[str]:
    """Run an engine that gives the same response to every request. Yields its socket path."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        body = json.dumps(response).encode()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
        await writer.drain()
        writer.close()

    listener = await asyncio.start_unix_server(serve, path / "engine.sock")
    try:
        yield str(path / "engine.sock")
    finally:
        listener.close()


@pytest.mark.parametrize(
    "info",
    [
        [1],
        None,
        5,
        {"Plugins": 5},
        {"Labels": 5},
        {"Labels": ["a=\ud800"]},
        {"ServerVersion": "\udc00"},
        {"ServerVersion": "1" * (256 << 10)},
        {"GenericResources": [{"DiscreteResourceSpec": {"Kind": "ssd", "Value": 1 << 70}}]},
        {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu"}}]},
    ],
    ids=lambda info: json.dumps(info)[:40],
)
async def test_an_engine_without_a_usable_info_is_none(tmp_path: Path, info: Any) -> None:
    async with answering(tmp_path, info) as socket:
        assert await DockerEngine(lambda: socket).describe() is None


async def test_labels_that_do_not_fit_a_description_are_left_out(tmp_path: Path) -> None:
    labels = [f"k{number}={'x' * 100}" for number in range(5000)]
    async with answering(tmp_path, {"ServerVersion": "20.10", "Labels": labels}) as socket:
        found = await DockerEngine(lambda: socket).describe()
    assert found is not None and found.engine.engine_version == "20.10"
    assert 500 < len(found.engine.labels) < 700
    assert found.ByteSize() < module.ENGINE_BYTES_MAX < DESCRIPTION_BYTES_MAX


async def test_podman_knows_the_usual_log_driver_of_docker(tmp_path: Path) -> None:
    async with answering(tmp_path, {"Plugins": {"Log": ["k8s-file", "none"]}}) as socket:
        found = await DockerEngine(lambda: socket).describe()
    assert found is not None
    logs = [plugin.name for plugin in found.engine.plugins if plugin.type == "Log"]
    assert logs == ["k8s-file", "none", "json-file"]


def test_an_engine_with_an_odd_swarm_section_is_in_no_swarm() -> None:
    assert not engine_in_swarm({"Swarm": 5})


@pytest.mark.parametrize("response", [5, [{"Labels": 5}], {"Config": 5}, {"State": 5}])
async def test_odd_responses_about_containers_are_errors_of_the_engine(
    tmp_path: Path, response: Any
) -> None:
    """The worker's loops retry after a `SwarmError`. Any other exception ends the daemon."""
    task = api.Task(id="")
    files = MemoryFiles([tmp_path / "memory"])
    async with answering(tmp_path, response) as socket:
        node, records = api.NodeDescription, tmp_path / "records"
        executor = EngineExecutor(
            EngineConnector(lambda: socket), node, files, records, SystemClock()
        )
        for call in (executor.inspect(task), executor.tasks("n1")):
            try:
                await call
            except SwarmError as error:
                assert "unusable response" in str(error)


async def test_the_log_says_once_why_an_engine_cannot_be_reached(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    engine = DockerEngine(lambda: str(tmp_path / "typo.sock"))
    assert [await engine.describe(), await engine.describe()] == [None, None]
    (warning,) = [one.message for one in caplog.records if one.levelname == "WARNING"]
    assert f"cannot be reached at {tmp_path}/typo.sock" in warning


async def test_an_engine_that_denies_access_gets_advice(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def deny(*args: object, **options: object) -> None:  # root may open every socket
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    monkeypatch.setattr(type(asyncio.get_running_loop()), "create_unix_connection", deny)
    assert await DockerEngine(lambda: "docker.sock").describe() is None
    assert "usermod -aG docker swarmd" in caplog.text
