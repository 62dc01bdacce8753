"""POST /swarmd/tasks/{id}/exec: run a command in a task on any node. A swarmd extension.

One upgraded connection carries input and output, in frames. See docs/reference/exec.md.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from typing import Annotated, Any, Literal

import msgspec
from aiohttp import web

from swarmd import api
from swarmd.base.aio import Tasks, until
from swarmd.base.errors import InvalidArgument, SwarmError, Unavailable, Unimplemented
from swarmd.engineapi.call import RestCall, encode_item, subject_of
from swarmd.engineapi.context import Context
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.errors import HTTPError, bad_request, plain
from swarmd.engineapi.lookups import TASK, find
from swarmd.engineapi.routes import Table
from swarmd.transport.http.hijack import Handler, Hijacked, RawInput, when_lost
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected
from swarmd.transport.rpc.streams import as_generator

STDIN, STDOUT, STDERR, CONTROL = range(4)
FRAME_BYTES_MAX = 64 << 10
SPEC_BYTES_MAX = 256 << 10
# After the last frame, a client may still be sending. Closing then could destroy that frame.
LINGER_SECONDS = 30.0
# A client on TCP whose host is silent for 30 + 3 * 10 seconds has gone.
_KEEPALIVE = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 3}
STOCK_LEADER = (
    "exec needs a leader that runs this version of swarmd, and the leader is a Docker Engine or "
    "an older swarmd"
)
LEADER_LOST = "the connection to the leader of the swarm was lost, which ends the command"
_FRAME = struct.Struct(">BxxxI")
_UPGRADED = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
_Cells = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]


class _Control(msgspec.Struct, rename="pascal"):
    resize: tuple[_Cells, _Cells] | None = None
    signal: Literal["HUP", "INT", "QUIT", "TERM", "KILL", "USR1", "USR2"] | None = None


async def task_exec(context: Context, call: RestCall) -> web.StreamResponse:
    """Start the command, then upgrade the connection. Earlier errors are normal HTTP responses.

    Raises `HTTPError`: 409 if the node cannot start the command, 501 under a Docker Engine leader.
    """
    control = context.control()
    spec = await _spec(call)
    task = await find(control, TASK, call.ident)
    call.subject = subject_of(task)
    spec.task_id = task.id
    async with aclosing(as_generator(control.exec(spec))) as outputs:
        try:
            exec_id = (await anext(outputs)).exec_id
            first = await anext(outputs)
        except SwarmError as error:
            if isinstance(error, Unimplemented) and error.message.startswith("unknown service"):
                raise HTTPError(501, STOCK_LEADER) from None
            raise plain(error) from error
        if first.HasField("error"):
            raise HTTPError(409, first.error)
        handler, transport = call.request.protocol, call.request.transport
        if transport is not None and isinstance(handler, Handler):
            stream = _Stream(call.request, handler, transport)
            with suppress(OSError):
                await stream.serve(control, exec_id, first, outputs)
    return Hijacked()


async def _spec(call: RestCall) -> api.ExecSpec:
    fields = await call.fields("swarmd.ExecOptions")
    if call.request.headers.get("Upgrade", "").lower() != "tcp":
        raise bad_request("an exec needs the headers `Connection: Upgrade` and `Upgrade: tcp`")
    if fields.flag("Privileged"):
        raise bad_request("a command in a task cannot be privileged")
    try:
        spec = api.ExecSpec(
            command=fields.strings("Cmd"),
            env=fields.strings("Env"),
            user=fields.text("User"),
            dir=fields.text("WorkingDir"),
            stdin=fields.flag("AttachStdin"),
        )
        rows, columns = msgspec.convert(fields.get("ConsoleSize") or (0, 0), tuple[_Cells, _Cells])
    except msgspec.ValidationError:
        raise bad_request("ConsoleSize must be [rows, columns], such as [24, 80]") from None
    except ValueError:
        raise bad_request("the command and its options must be valid UTF-8") from None
    if fields.flag("Tty"):
        spec.terminal.CopyFrom(api.TerminalSize(rows=rows, columns=columns))
    if spec.ByteSize() > SPEC_BYTES_MAX:
        raise bad_request(f"the command is over {SPEC_BYTES_MAX} bytes: use standard input")
    return spec


class _Stream:
    """The upgraded connection of one client."""

    def __init__(
        self, request: web.BaseRequest, handler: Handler, transport: asyncio.Transport
    ) -> None:
        self._request = request
        self._transport = transport
        self._source = RawInput(transport)
        self._received = bytearray()
        self._window = 0
        self._gone = asyncio.Event()
        handler.switch_to_raw(self._source)
        transport.write(_UPGRADED)
        connection = transport.get_extra_info("socket")
        if connection is not None and connection.family != socket.AF_UNIX:
            with suppress(OSError):
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                for option, value in _KEEPALIVE.items():
                    connection.setsockopt(socket.IPPROTO_TCP, option, value)

    async def serve(
        self,
        control: ControlClient,
        exec_id: str,
        first: api.ExecOutput,
        outputs: AsyncIterator[api.ExecOutput],
    ) -> None:
        """Pass frames in both directions until the client has closed its connection."""
        await self._write(first)
        with when_lost(self._request, self._gone.set):
            async with Tasks() as tasks:
                tasks.spawn(self._send_input(control, exec_id), "exec-input")
                tasks.spawn(self._copy_output(outputs), "exec-output")
                await self._gone.wait()
        if self._transport.get_write_buffer_size():  # for a client that does not read
            self._transport.abort()

    async def _copy_output(self, outputs: AsyncIterator[api.ExecOutput]) -> None:
        with suppress(OSError):
            try:
                async for output in outputs:
                    await self._write(output)
            except (ClosedLocally, Disconnected):
                await self._write(api.ExecOutput(error=LEADER_LOST))
            except SwarmError as error:
                await self._write(api.ExecOutput(error=error.message))
            while not await until(self._gone, LINGER_SECONDS):
                if not self._transport.get_write_buffer_size():
                    break
        self._gone.set()

    async def _write(self, output: api.ExecOutput) -> None:
        kind = output.WhichOneof("output")
        self._window += output.window
        if kind in ("stdout", "stderr"):
            stream, data = STDOUT if kind == "stdout" else STDERR, getattr(output, kind)
        elif kind in _CONTROL_KEYS:
            stream, data = CONTROL, encode_item({_CONTROL_KEYS[kind]: getattr(output, kind)})
        else:
            return
        if self._transport.is_closing():
            raise ConnectionResetError
        self._transport.write(_FRAME.pack(stream, len(data)) + data)
        await self._request.writer.drain()

    async def _send_input(self, control: ControlClient, exec_id: str) -> None:
        # A failure ends the exec at the leader, and the stream of output tells why.
        with suppress(SwarmError):
            await control.send_exec_input(self._inputs(exec_id))
        while await self._source.read():
            pass
        self._gone.set()

    async def _inputs(self, exec_id: str) -> AsyncIterator[api.ExecInput]:
        yield api.ExecInput(exec_id=exec_id)
        try:
            while True:
                yield await self._read()
        except Unavailable:
            self._gone.set()
        except InvalidArgument as error:
            with suppress(OSError):
                await self._write(api.ExecOutput(error=error.message))
            self._gone.set()

    async def _read(self) -> api.ExecInput:
        stream, size = _FRAME.unpack(await self._take(_FRAME.size))
        if stream not in (STDIN, CONTROL) or size > FRAME_BYTES_MAX:
            raise InvalidArgument(f"expected a frame of type 0 or 3, up to {FRAME_BYTES_MAX} bytes")
        data = await self._take(size)
        if stream == STDIN:
            self._window -= size
            if self._window < 0:
                raise InvalidArgument("more input was sent than the window allows")
            return api.ExecInput(stdin=data)
        try:
            found = msgspec.json.decode(data, type=_Control)
        except (ValueError, RecursionError) as error:
            raise InvalidArgument(f"invalid control frame: {error}") from None
        if found.resize is not None:
            rows, columns = found.resize
            return api.ExecInput(resize=api.TerminalSize(rows=rows, columns=columns))
        return api.ExecInput(signal=found.signal) if found.signal else api.ExecInput()

    async def _take(self, size: int) -> bytes:
        await asyncio.sleep(0)  # many small frames must not block the event loop
        while len(self._received) < size:
            if not (data := await self._source.read()):
                raise Unavailable("the client has gone")
            self._received += data
        data = bytes(self._received[:size])
        del self._received[:size]
        return data


_CONTROL_KEYS: dict[Any, str] = {
    "window": "Window",
    "signal_error": "SignalError",
    "exit_code": "ExitCode",
    "error": "Error",
}
ROUTES: Table = {("POST", "/swarmd/tasks/{id}/exec"): task_exec}
