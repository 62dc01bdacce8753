"""Other users cannot reach the socket between a gRPC channel and its TLS connection."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import socket
import subprocess
import threading
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
import uvloop

from swarmd.transport.connections import relay
from tests.wire.rpc_kit import HEARTBEAT, Root, dialled, dummy_services, serving


def knock(stop: threading.Event) -> None:
    """Connect to every socket on this host that looks like a tunnel, as any user can."""
    while not stop.wait(0.0005):
        for line in Path("/proc/net/unix").read_text().splitlines():
            name = line.rpartition(" ")[2]
            if name.startswith("@swarmd-"):
                knocking = socket.socket(socket.AF_UNIX)
                knocking.setblocking(False)
                with contextlib.suppress(OSError):
                    knocking.connect("\0" + name[1:])


def where(target: str) -> str:
    """Return the target of a tunnel's file descriptor."""
    handle = target.removeprefix("unix:")
    assert handle.startswith("/proc/self/fd/")
    return str(Path(handle).readlink())


async def test_a_local_user_cannot_make_connections_to_managers_fail() -> None:
    root, stop = Root(), threading.Event()
    attacker = threading.Thread(target=knock, args=(stop,))
    async with serving(dummy_services([]), root.issue("m1", "swarm-manager")) as server:
        attacker.start()
        try:
            for _ in range(50):
                async with dialled(server, root.issue("w1")) as client:
                    await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=10)
        finally:
            stop.set()
            attacker.join()


async def test_private_sockets_work_in_a_directory_with_a_long_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The path of a unix socket may have 107 bytes. Nothing is left in the directory."""
    directory = tmp_path / ("x" * 200)
    directory.mkdir()
    monkeypatch.setattr(relay, "SOCKET_DIRECTORY", str(directory))
    root = Root()
    async with (
        serving(dummy_services([]), root.issue("m1", "swarm-manager")) as server,
        dialled(server, root.issue("w1")) as client,
    ):
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=10)
        assert not list(directory.iterdir())


def test_calls_go_on_while_the_process_starts_children() -> None:
    """uvloop forks, which gRPC's threads must survive. A child inherits none of our sockets."""

    async def work() -> None:
        root = Root()
        async with (
            serving(dummy_services([]), root.issue("m1", "swarm-manager")) as server,
            dialled(server, root.issue("w1")) as client,
        ):
            for _ in range(20):
                beat = asyncio.create_task(
                    client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=10)
                )
                command = ("ls", "-l", "/proc/self/fd/")
                child = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
                files, _ = await child.communicate()
                assert child.returncode == 0
                assert not re.search(rb" (?![012] )\d+ -> .*(socket|swarmd-)", files)
                await beat

    uvloop.run(work())


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_tunnel_opens_while_other_threads_reuse_descriptors(
    run: Callable[[Coroutine[Any, Any, None]], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """gRPC's threads open files at any time, and get the lowest free descriptor."""

    def bind_then_open_files(bind: Callable[[str], object]) -> relay.PrivateSocket:
        private = relay.PrivateSocket(bind)
        for _ in range(4):
            files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        return private

    async def work() -> None:
        root = Root()
        async with (
            serving(dummy_services([]), root.issue("m1", "swarm-manager")) as server,
            dialled(server, root.issue("w1")) as client,
        ):
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=10)

    monkeypatch.setattr("swarmd.transport.rpc.tunnel.PrivateSocket", bind_then_open_files)
    with contextlib.ExitStack() as files:
        run(work())


async def test_a_tunnel_has_no_name_on_the_host() -> None:
    root = Root()
    async with (
        serving(dummy_services([]), root.issue("m1", "swarm-manager")) as server,
        dialled(server, root.issue("w1")) as client,
    ):
        line = await client._get_connection()
        assert where(line.tunnel.target).endswith(" (deleted)")
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=10)
