"""A command in a container, run through the exec API of a Docker Engine or Podman.

That API cannot signal a command, and leaves it running when its client disconnects. It only reports
the process id on the host. Runtimes make that process the leader of a session and a process group,
so signals go there: directly if this daemon may do that, and otherwise by `kill` in the container.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import signal
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SystemEntropy, new_id
from swarmd.base.errors import FailedPrecondition, InvalidArgument, SwarmError, Unavailable
from swarmd.transport.http.client import HEAD_BYTES_MAX, REPLY_SECONDS, parse_head, response_parser
from swarmd.transport.http.jsonclient import JsonClient, segment
from swarmd.worker.engine.client import translated

log = logging.getLogger(__name__)

CHUNK_BYTES = 64 << 10
# Seconds between SIGHUP and SIGKILL for a command whose client has disconnected.
HANGUP_GRACE_SECONDS = 3.0
SIGNAL_TIMEOUT_SECONDS = 10.0
INSPECT_TIMEOUT_SECONDS = 0.75
POLL_FIRST_SECONDS, POLL_MAX_SECONDS = 0.005, 0.25
# What a terminal would send to all processes of a job. Other signals go to the command alone.
GROUP_SIGNALS = ("HUP", "INT", "QUIT", "TERM", "KILL")
SIGNALS = (*GROUP_SIGNALS, "USR1", "USR2")
# Detach keys cannot be disabled, and the engine's default ones would swallow Ctrl-P in a shell.
DETACH_KEYS = ",".join(["ctrl-^", "ctrl-_", "ctrl-]", "ctrl-_"] * 4)
_FRAME_HEADER_BYTES = 8
# Sets $p to the process that has no parent in the container, and the mark in its environment.
_FIND_BY_MARK = """p=
for d in /proc/[0-9]*; do
  read -r s <$d/stat && set -- ${{s##*) }} && [ "$2" = 0 ] || continue
  while read -r s || [ -n "$s" ]; do case $s in *{mark}*) p=${{d##*/}}; esac; done <$d/environ
done
[ -n "$p" ] || exit 1
"""
_NSPID = re.compile(r"^NSpid:\s+\d+\s+(\d+)\b", re.MULTILINE)


class EngineProcess:
    """Implements `base.Process`."""

    def __init__(self, calls: JsonClient, container: dict[str, Any], spec: api.ExecSpec) -> None:
        """`container` is as the engine inspects it."""
        self._calls = calls
        self._container = container
        self._spec = spec
        self._mark = f"SWARMD_EXEC_ID={new_id(SystemEntropy())}"
        self._has_terminal = spec.HasField("terminal")
        self._path = ""  # the exec's API path while it may be running
        # Not an asyncio stream: that drops unread output when a write fails, as with `head`.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._received = bytearray()
        self._is_stderr, self._frame_bytes_left = False, 0

    async def start(self) -> None:
        """Start the command. Raises `TaskFailed`, or `Unavailable` without an engine."""
        spec = self._spec
        options: dict[str, Any] = {"Tty": self._has_terminal}
        if spec.terminal.rows and spec.terminal.columns:  # ignored before API 1.42
            options["ConsoleSize"] = [spec.terminal.rows, spec.terminal.columns]
        body = options | {
            "Cmd": list(spec.command),
            "Env": [*spec.env, self._mark],
            "User": spec.user,
            "WorkingDir": spec.dir,
            "AttachStdin": spec.stdin,
            "AttachStdout": True,
            "AttachStderr": True,
            "DetachKeys": DETACH_KEYS,
        }
        with translated():
            made = await self._calls.post(
                f"/containers/{segment(self._container['Id'])}/exec", body
            )
            path = f"/exec/{segment(made['Id'])}"
            try:
                async with asyncio.timeout(REPLY_SECONDS):
                    await self._attach(path, json.dumps(options).encode())
            except OSError as error:
                raise self._calls.client.gone(str(error) or "no response in time") from error
        await self.resize(spec.terminal)

    async def _attach(self, path: str, body: bytes) -> None:
        loop, client = asyncio.get_running_loop(), self._calls.client
        request = (
            f"POST {path}/start HTTP/1.1\r\nHost: {client.host}\r\n"
            "Connection: Upgrade\r\nUpgrade: tcp\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        await loop.sock_connect(self._socket, client.address)
        self._path = path
        await loop.sock_sendall(self._socket, request.encode() + body)
        while (end := self._received.find(b"\r\n\r\n")) < 0:
            if len(self._received) > HEAD_BYTES_MAX or not await self._receive():
                raise ConnectionError("no response")
        head = parse_head(response_parser("POST"), self._take(end + 4), client.noun)
        if head.status >= 400:
            self._path = ""
            await self._fill(min(head.length or 0, HEAD_BYTES_MAX))
            client.decode(head, bytes(self._received))

    async def read(self) -> api.ExecOutput | None:
        """Return the next output, at most `CHUNK_BYTES`; None at its end."""
        while not self._has_terminal and not self._frame_bytes_left:
            if not await self._fill(_FRAME_HEADER_BYTES):
                return None
            header = self._take(_FRAME_HEADER_BYTES)
            self._is_stderr, self._frame_bytes_left = header[0] > 1, int.from_bytes(header[4:])
        if not await self._fill(1):
            return None
        if self._has_terminal:
            return api.ExecOutput(stdout=self._take(CHUNK_BYTES))
        data = self._take(min(self._frame_bytes_left, CHUNK_BYTES))
        self._frame_bytes_left -= len(data)
        return api.ExecOutput(stderr=data) if self._is_stderr else api.ExecOutput(stdout=data)

    async def _fill(self, size: int) -> bool:
        while len(self._received) < size:
            if not await self._receive():
                return False
        return True

    async def _receive(self) -> bool:
        try:
            data = await asyncio.get_running_loop().sock_recv(self._socket, CHUNK_BYTES)
        except OSError:  # a reset, if the command has left input unread
            return False
        self._received += data
        return bool(data)

    def _take(self, size: int) -> bytes:
        data = bytes(self._received[:size])
        del self._received[:size]
        return data

    async def write(self, data: bytes) -> None:
        """Write to the command's standard input; b"" closes it. Unread input is dropped."""
        with suppress(OSError):
            if data or self._has_terminal:
                # With a terminal, closing the input would also end the output, so send Ctrl-D
                # instead.
                await asyncio.get_running_loop().sock_sendall(self._socket, data or b"\x04")
            else:
                self._socket.shutdown(socket.SHUT_WR)

    async def resize(self, size: api.TerminalSize) -> None:
        """Set the size of the terminal, if the command has one and still runs."""
        if self._has_terminal and size.rows and size.columns:
            with suppress(SwarmError), translated():
                await self._pid()  # Podman refuses it before the start
                await self._calls.post(f"{self._path}/resize", h=size.rows, w=size.columns)

    async def wait(self) -> int:
        """Return the exit code. Call it after the end of the output. Raises `SwarmError`."""
        with translated():
            code = int((await self._poll(_has_ended))["ExitCode"])
        self._path = ""
        return code

    async def is_running(self) -> bool:
        """False if the command has exited, even with output unread, or if that is not known."""
        # An engine may hold the exec's lock while it waits for the output to be read.
        with suppress(SwarmError, TimeoutError), translated():
            async with asyncio.timeout(INSPECT_TIMEOUT_SECONDS):
                return bool(await self._pid())
        return False

    async def signal(self, name: str) -> None:
        """Send a signal of `SIGNALS`, unless the command has ended. Raises `SwarmError`."""
        if name not in SIGNALS:
            raise InvalidArgument(f"the signal must be one of {', '.join(SIGNALS)}")
        try:
            async with asyncio.timeout(SIGNAL_TIMEOUT_SECONDS):
                with translated():
                    if (pid := await self._pid()) and not self._kill_on_host(pid, name):
                        await self._kill_in_container(pid, name)
        except TimeoutError:
            raise Unavailable("the container engine did not respond in time") from None

    def _kill_on_host(self, pid: int, name: str) -> bool:
        try:
            # In another PID namespace than the engine's, the number would name another process.
            if self._container["Id"].encode() not in Path(f"/proc/{pid}/cgroup").read_bytes():
                return False
            os.kill(-pid if name in GROUP_SIGNALS else pid, signal.Signals[f"SIG{name}"])
        except OSError:
            return False
        return True

    async def _kill_in_container(self, pid: int, name: str) -> None:
        shares_pids = (self._container.get("HostConfig") or {}).get("PidMode") == "host"
        inner = pid if shares_pids else _pid_in_container(pid)
        script = f"p={inner}; " if inner > 1 else _FIND_BY_MARK.format(mark=self._mark)
        script += f"kill -{name} -$p || " * (name in GROUP_SIGNALS) + f"kill -{name} $p"
        # Run attached, because Podman reports a detached command's exit code only minutes later.
        spec = api.ExecSpec(command=["sh", "-c", script], user=self._spec.user)
        kill = EngineProcess(self._calls, self._container, spec)
        with suppress(SwarmError), kill._socket:
            await kill.start()
            await kill._discard_output()
            if await kill.wait() == 0:
                return
        if await self._pid():
            raise FailedPrecondition("the container has no sh, or its kill has failed")

    async def close(self) -> None:
        """Disconnect. A command that still runs first gets SIGHUP, and SIGKILL if it stays.

        The signals come first, so that the command does not mistake truncated input for complete
        input.
        """
        with self._socket:
            if not self._path:
                return
            async with Tasks() as tasks:
                tasks.spawn(self._discard_output(), "exec-discard")
                try:
                    await self._hang_up()
                except SwarmError as error:
                    log.warning("a command in task %s may still run: %s", self._spec.task_id, error)

    async def _hang_up(self) -> None:
        await self.signal("HUP")
        with suppress(TimeoutError), translated():
            async with asyncio.timeout(HANGUP_GRACE_SECONDS):
                await self._poll(_has_ended)
                return
        await self.signal("KILL")

    async def _discard_output(self) -> None:
        while await self._receive():
            self._received.clear()
            await asyncio.sleep(0)

    async def _pid(self) -> int:
        """Wait until the command has started, and return its id on the host; 0 if it has ended."""
        state = await self._poll(lambda state: state["Pid"] or _has_ended(state))
        return max(0, int(state["Pid"])) if state["Running"] else 0

    async def _poll(self, is_done: Callable[[dict[str, Any]], Any]) -> dict[str, Any]:
        pause = POLL_FIRST_SECONDS
        while True:
            state: dict[str, Any] = await self._calls.get(f"{self._path}/json")
            if is_done(state):
                return state
            await asyncio.sleep(pause)
            pause = min(2 * pause, POLL_MAX_SECONDS)


def _has_ended(state: dict[str, Any]) -> bool:
    return not state["Running"] and state["ExitCode"] is not None  # None before the start


def _pid_in_container(pid: int) -> int:
    """Return the id that a process of the host has in its container; 0 if that is not known.

    A pidfd tells this without any privilege, also where /proc hides the processes of other users.
    It takes Linux 5.5, and this daemon in the engine's PID namespace.
    """
    try:
        descriptor = os.pidfd_open(pid)
        try:
            found = _NSPID.search(Path(f"/proc/self/fdinfo/{descriptor}").read_text())
        finally:
            os.close(descriptor)
    except OSError:
        return 0
    return int(found[1]) if found else 0
