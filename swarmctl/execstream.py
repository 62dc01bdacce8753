"""Connects this program's standard streams, terminal and signals with a command in a task.

The frames are described in docs/reference/exec.md. All waiting happens in one `poll`, so a signal
gets through while a pipe is full, and a TLS socket is used by one thread only.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import ssl
import struct
import termios
import tty
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from swarmctl.errors import CliError
from swarmctl.output import warn

STDIN, STDOUT, STDERR, CONTROL = range(4)  # the first three are file descriptors too
CHUNK_BYTES = 64 << 10
# After this many termination signals, exit without waiting for the command, as docker does.
INTERRUPTS_MAX = 3
CONNECTION_LOST = "the connection to the daemon was lost"
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
_HANDLED = (*_ENDING, signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP, signal.SIGWINCH)
_FRAME = struct.Struct(">BxxxI")
_NOT_READY = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


def terminal_size() -> tuple[int, int]:
    """Return rows and columns of this program's terminal; zeros without one."""
    for descriptor in (STDOUT, STDIN, STDERR):
        with suppress(OSError):
            columns, rows = os.get_terminal_size(descriptor)
            return rows, columns
    return 0, 0


class ExecStream:
    """One command's connection. `received` are the bytes that were read from it already."""

    def __init__(self, connection: socket.socket, received: bytes, stdin: bool) -> None:
        self._connection = connection
        self._received, self._unsent = bytearray(received), bytearray()
        self._output, self._output_to = memoryview(b""), STDOUT
        self._reads_stdin = stdin
        self._window = 0
        self._interrupts: list[int] = []

    def run(self, size: tuple[int, int] | None) -> int:
        """Return the command's exit code. `size` is that of its terminal; None without one.

        Raises CliError if the exit code is not known.
        """
        self._connection.setblocking(False)
        with ExitStack() as stack:
            signals = stack.enter_context(_caught_signals())
            if size is not None and self._reads_stdin:
                stack.enter_context(_raw_terminal())
            if size is not None and size != terminal_size():
                self._on_signal(signal.SIGWINCH)
            while (code := self._take_frames()) is None:
                self._wait(signals)
            return code

    def _wait(self, signals: int) -> None:
        connection, poll = self._connection, select.poll()
        if not self._output and isinstance(connection, ssl.SSLSocket) and connection.pending():
            self._receive()
            return
        poll.register(signals, select.POLLIN)
        if self._output:
            poll.register(self._output_to, select.POLLOUT)
        if wanted := (not self._output) * select.POLLIN | bool(self._unsent) * select.POLLOUT:
            poll.register(connection, wanted)
        if self._reads_stdin and self._window and not self._unsent:
            poll.register(STDIN, select.POLLIN)
        ready = dict(poll.poll())
        for number in os.read(signals, 64) if signals in ready else b"":
            self._on_signal(number)
        if STDIN in ready:
            self._read_stdin()
        if self._unsent:
            self._send()
        if self._output and self._output_to in ready:
            # Write no more than a pipe accepts without blocking.
            with suppress(BlockingIOError):
                written = os.write(self._output_to, self._output[: select.PIPE_BUF])
                self._output = self._output[written:]
        elif not self._output and connection.fileno() in ready:
            self._receive()

    def _on_signal(self, number: int) -> None:
        if number in _ENDING:
            self._interrupts.append(number)
        if number == signal.SIGHUP or len(self._interrupts) >= INTERRUPTS_MAX:
            raise CliError(status=128 + number)
        if number == signal.SIGWINCH:
            control: dict[str, Any] = {"Resize": terminal_size()}
        else:
            control = {"Signal": signal.Signals(number).name.removeprefix("SIG")}
        self._queue(CONTROL, json.dumps(control).encode())

    def _read_stdin(self) -> None:
        try:
            data = os.read(STDIN, min(self._window, CHUNK_BYTES))
        except BlockingIOError:
            return
        except OSError as error:
            raise CliError(f"standard input cannot be read: {error.strerror}") from None
        self._window -= len(data)
        self._reads_stdin = bool(data)
        self._queue(STDIN, data)

    def _queue(self, stream: int, data: bytes) -> None:
        self._unsent += _FRAME.pack(stream, len(data)) + data

    def _send(self) -> None:
        try:
            del self._unsent[: self._connection.send(self._unsent)]
        except _NOT_READY:
            pass
        except OSError:  # the daemon's error message may still be unread
            self._unsent.clear()
            self._reads_stdin = False

    def _receive(self) -> None:
        try:
            data = self._connection.recv(CHUNK_BYTES)
        except _NOT_READY:
            return
        except OSError:
            data = b""
        if not data:
            raise CliError(CONNECTION_LOST)
        self._received += data

    def _take_frames(self) -> int | None:
        """Handle the frames up to the next output. Returns the exit code when it comes."""
        while not self._output and len(self._received) >= _FRAME.size:
            stream, size = _FRAME.unpack_from(self._received)
            end = _FRAME.size + size
            if len(self._received) < end:
                break
            data = bytes(self._received[_FRAME.size : end])
            del self._received[:end]
            if stream in (STDOUT, STDERR):
                self._output, self._output_to = memoryview(data), stream
            elif stream == CONTROL and (code := self._on_control(json.loads(data))) is not None:
                return code
        return None

    def _on_control(self, control: dict[str, Any]) -> int | None:
        self._window += control.get("Window", 0)
        if "Error" in control:
            raise CliError(f"Error response from daemon: {control['Error']}")
        if "SignalError" in control:
            if self._interrupts:
                text = f"{control['SignalError']}. The command may still run."
                raise CliError(text, 128 + self._interrupts[-1])
            warn(control["SignalError"])
        code = control.get("ExitCode")
        return code if code is None or 0 <= code <= 255 else 255


@contextmanager
def _caught_signals() -> Iterator[int]:
    """Provide a file descriptor from which each signal can be read, as one byte."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    with ExitStack() as stack:
        stack.callback(os.close, reader)
        stack.callback(os.close, writer)
        stack.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(writer))
        for number in _HANDLED:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                stack.callback(signal.signal, number, signal.signal(number, lambda *_: None))
        yield reader


@contextmanager
def _raw_terminal() -> Iterator[None]:
    before = termios.tcgetattr(STDIN)
    tty.setraw(STDIN, termios.TCSADRAIN)  # keeps what was typed ahead
    try:
        yield
    finally:
        with suppress(termios.error):  # the terminal has hung up
            termios.tcsetattr(STDIN, termios.TCSADRAIN, before)
