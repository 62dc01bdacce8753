"""Reaches a daemon through ssh, as docker does.

On the other host a command connects its standard input and output with the daemon's socket there.
"""

from __future__ import annotations

import shlex
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from urllib.parse import unquote

from swarmctl.errors import CliError

# Maximum seconds that ssh may take to end, after its connection has ended.
EXIT_TIMEOUT_SECONDS = 10.0
# Maximum bytes of ssh's error text that are shown.
MAX_ERROR_BYTES = 4096


def command(url: str, options: Sequence[str] = ()) -> list[str]:
    """Return the ssh command for `ssh://[USER@]HOST[:PORT][/SOCKET]`.

    Raises CliError with docker's text if the address cannot be used.
    """
    place, slash, path = url.removeprefix("ssh://").partition("/")
    for mark, what in (("#", "fragments"), ("?", "query parameters")):
        if mark in url:
            raise _invalid(f'{what} are not allowed: "{url.partition(mark)[2]}"')
    user, _, host = place.rpartition("@")
    if ":" in user:
        raise _invalid("plain-text password is not supported")
    port = ""
    if ":" in host and not host.endswith("]"):
        host, _, port = host.rpartition(":")
        if port and not (port.isascii() and port.isdigit()):
            text = f'parse "{url}": invalid port ":{port}" after host'
            raise CliError(f"Failed to initialize: {text}")
    host = host.removeprefix("[").removesuffix("]")
    if not host:
        raise _invalid("hostname is empty")
    login = [*(("-l", unquote(user)) if user else ()), *(("-p", port) if port else ())]
    shared = ["-o", "ConnectTimeout=30", "-T", *options, *login]
    return ["ssh", *shared, "--", host, _remote(unquote(slash + path))]


def _remote(path: str) -> str:
    """Return what to run on the other host: our command, or docker's if there is no swarmd."""
    host = f"-H {shlex.quote('unix://' + path)} " if path.strip("/") else ""
    return " || ".join(f"{name} {host}system dial-stdio" for name in ("swarmctl", "docker"))


def _invalid(text: str) -> CliError:
    return CliError(
        f"Failed to initialize: ssh host connection is not valid: invalid SSH URL: {text}"
    )


class CommandSocket(socket.socket):
    """A connection to a command's standard input and output."""

    def __init__(self, words: Sequence[str]) -> None:
        """Start the command `words`. Raises CliError if there is no such program."""
        ours, theirs = socket.socketpair()
        super().__init__(fileno=ours.detach())
        self._words = words
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 (closed with the connection)
        try:
            self._process = subprocess.Popen(
                words, stdin=theirs.fileno(), stdout=theirs.fileno(), stderr=self._errors
            )
        except OSError as error:
            super().close()
            self._errors.close()
            text = f"error during connect: {words[0]} cannot be run: {error.strerror}"
            raise CliError(text) from None
        finally:
            theirs.close()

    def failure(self) -> str:
        """After the connection has ended, return why the command failed; "" if it did not fail."""
        try:
            status = self._process.wait(EXIT_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            return f"command [{' '.join(self._words)}] did not exit"
        if not status:
            return ""
        self._errors.seek(0)
        shown = self._errors.read(MAX_ERROR_BYTES).decode("utf-8", "replace").strip()
        hint = (
            f"command [{' '.join(self._words)}] has exited with exit status {status}, make sure "
            "the URL is valid, and swarmd or Docker 18.09 or later is installed on the remote host"
        )
        return f"{shown} ({hint})" if shown else hint

    def close(self) -> None:
        """Close the connection, and end the command."""
        super().close()
        self._errors.close()
        if self._process.poll() is None:
            self._process.terminate()
            try:
                self._process.wait(EXIT_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
