"""The frames of POST /swarmd/tasks/ID/exec, from raw clients and from swarmctl over TLS."""

from __future__ import annotations

import asyncio
import json
import os
import struct
import sys
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.errors import FailedPrecondition, SwarmError, Unavailable, Unimplemented
from swarmd.engineapi import APIServer, EngineAPI, TcpListen
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected
from tests.wire.rest_kit import HOST, FakeBackend, FakeControl, serving
from tests.wire.test_rest_tls import self_signed

PATH = "/swarmd/tasks/t1/exec"
UPGRADE = {"Connection": "Upgrade", "Upgrade": "tcp"}
WINDOW_BYTES = 100_000


class Cat(FakeControl):
    """A leader on which every command is `cat`, and exits with 9."""

    def __init__(self, error: SwarmError | None = None) -> None:
        super().__init__()
        self.responses["Control/GetTask"] = api.GetTaskResponse(task=api.Task(id="t1"))
        self.error = error
        self.outputs: asyncio.Queue[api.ExecOutput] = asyncio.Queue()
        self.ended = asyncio.Event()

    async def server_stream(self, method: str, request: Any) -> AsyncIterator[api.ExecOutput]:
        self.calls.append((method, request))
        if self.error is not None:
            raise self.error
        try:
            yield api.ExecOutput(exec_id="e1")
            yield api.ExecOutput(window=WINDOW_BYTES)
            while not (output := await self.outputs.get()).exit_code:
                yield output
            yield output
        finally:
            self.ended.set()

    async def client_stream(self, method: str, requests: AsyncIterable[api.ExecInput]) -> None:
        async for one in requests:
            if one.stdin and self.sent("TaskControl/Exec").command == ["cat"]:
                self.outputs.put_nowait(api.ExecOutput(stdout=one.stdin))
                self.outputs.put_nowait(api.ExecOutput(window=len(one.stdin)))
            elif one.HasField("stdin") and not one.stdin:
                self.outputs.put_nowait(api.ExecOutput(exit_code=9))


def frame(kind: int, data: bytes) -> bytes:
    return struct.pack(">BxxxI", kind, len(data)) + data


@asynccontextmanager
async def upgraded(path: str) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    body = json.dumps({"Cmd": ["sleep"], "AttachStdin": True})
    head = "".join(f"{name}: {value}\r\n" for name, value in UPGRADE.items())
    head += f"Host: x\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    reader, writer = await asyncio.open_unix_connection(path)
    with closing(writer):
        async with asyncio.timeout(20):
            writer.write(f"POST {PATH} HTTP/1.1\r\n{head}\r\n{body}".encode())
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101 ")
            window = frame(3, b'{"Window":%d}' % WINDOW_BYTES)
            assert await reader.readexactly(len(window)) == window
            yield reader, writer


@pytest.mark.parametrize(
    ("body", "headers", "text"),
    [
        ({"Cmd": ["sh"]}, {}, "Upgrade: tcp"),
        ({"Cmd": ["sh"], "privileged": True}, UPGRADE, "cannot be privileged"),
        ({"Cmd": "sh"}, UPGRADE, "cannot unmarshal string"),
        ({"Cmd": ["sh"], "ConsoleSize": [-1, 5]}, UPGRADE, "such as [24, 80]"),
        ({"Cmd": ["x" * 300_000]}, UPGRADE, "use standard input"),
    ],
)
async def test_a_bad_request_starts_nothing(
    tmp_path: Path, body: object, headers: dict[str, str], text: str
) -> None:
    async with serving(tmp_path, FakeBackend(client=Cat())) as rest:
        reply = await rest.call("POST", PATH, body, headers=headers)
        assert reply.status == 400 and text in reply.message
        assert "TaskControl/Exec" not in dict(rest.backend.client.calls)


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (Unimplemented("unknown service swarmd.v1.TaskControl"), 501, "exec needs a leader that"),
        (Unimplemented("node s runs Docker Engine"), 501, "node s runs"),
        (Unavailable("node w is down"), 503, "node w is down"),
        (FailedPrecondition("task t1 is not running"), 400, "task t1 is not"),
    ],
)
async def test_errors_before_the_start_have_a_status(
    tmp_path: Path, error: SwarmError, status: int, text: str
) -> None:
    async with serving(tmp_path, FakeBackend(client=Cat(error))) as rest:
        reply = await rest.call("POST", PATH, {"Cmd": ["sh"]}, headers=UPGRADE)
        assert reply.status == status and reply.message.startswith(text)


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        (frame(1, b"x"), b"expected a frame of type 0 or 3"),
        (struct.pack(">BxxxI", 0, 2**32 - 1), b"up to 65536 bytes"),
        (frame(0, bytes(60_000)) * 2, b"than the window allows"),
        (frame(3, b"\xff"), b"invalid control frame"),
        (frame(3, b'{"Signal": "INT; reboot"}'), b"invalid control frame"),
        (frame(3, b'{"Resize": [1, 70000]}'), b"invalid control frame"),
    ],
    ids=["type", "size", "window", "no JSON", "signal", "resize"],
)
async def test_a_bad_frame_ends_the_command(tmp_path: Path, sent: bytes, text: bytes) -> None:
    leader = Cat()
    async with (
        serving(tmp_path, FakeBackend(client=leader)) as rest,
        upgraded(rest.path) as (reader, writer),
    ):
        writer.write(sent)
        assert text in await reader.read()
        await leader.ended.wait()


@pytest.mark.parametrize("kind", [ClosedLocally, Disconnected])
async def test_the_loss_of_the_leader_is_named(tmp_path: Path, kind: type[SwarmError]) -> None:
    class Lost(Cat):
        async def server_stream(self, method: str, request: Any) -> AsyncIterator[api.ExecOutput]:
            yield api.ExecOutput(exec_id="e1")
            yield api.ExecOutput(window=WINDOW_BYTES)
            raise kind("grpc: the client connection is closing")

    async with (
        serving(tmp_path, FakeBackend(client=Lost())) as rest,
        upgraded(rest.path) as (reader, _),
    ):
        assert b"connection to the leader" in await reader.readuntil(b'"}')


async def test_a_client_that_goes_without_reading_ends_the_command(tmp_path: Path) -> None:
    leader = Cat()
    async with (
        serving(tmp_path, FakeBackend(client=leader)) as rest,
        upgraded(rest.path) as (reader, writer),
    ):
        for _ in range(200):
            leader.outputs.put_nowait(api.ExecOutput(stdout=bytes(60_000)))
        await reader.read(1)
        writer.write_eof()
        await leader.ended.wait()
        assert leader.outputs.qsize() > 100, "output is taken only as fast as the client reads"


async def test_swarmctl_sends_and_receives_at_once_over_tls(tmp_path: Path) -> None:
    server_cert, server_key = self_signed(tmp_path, "server")
    cert, key = self_signed(tmp_path, "client")
    listen = TcpListen("127.0.0.1", 0, cert, server_cert, server_key)
    server = APIServer(EngineAPI(FakeBackend(client=Cat()), HOST, ManualClock()), tcp=[listen])
    ready, data = asyncio.Event(), os.urandom(5_000_000)
    async with asyncio.timeout(60), Tasks() as tasks:
        tasks.spawn(server.run(ready), "server")
        await ready.wait()
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "swarmctl", "-H", f"tcp://localhost:{server.ports[0]}"),
            *("--tlsverify", "--tlscacert", server_cert, "--tlscert", cert, "--tlskey", key),
            *("task", "exec", "-i", "t1", "--", "cat"),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        echoed, _ = await process.communicate(data)
    assert (process.returncode, echoed == data) == (9, True)


@pytest.mark.parametrize("closed", ["<&-", "<input >&-"])
async def test_a_closed_standard_stream_is_not_taken_for_the_connection(
    tmp_path: Path, closed: str
) -> None:
    (tmp_path / "input").write_bytes(b"x" * 3 * WINDOW_BYTES)  # so that output comes before its end
    async with asyncio.timeout(60), serving(tmp_path, FakeBackend(client=Cat())) as rest:
        process = await asyncio.create_subprocess_exec(
            *("sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-m", "swarmctl"),
            *("-H", f"unix://{rest.path}", "task", "exec", "-i", "t1", "cat"),
            stderr=asyncio.subprocess.PIPE,
            cwd=tmp_path,
        )
        _, error = await process.communicate()
    assert (process.returncode, error) == (9, b"")
