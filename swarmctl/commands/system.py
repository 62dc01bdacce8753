"""`swarmctl system dial-stdio`: what `-H ssh://HOST` runs on the other host."""

from __future__ import annotations

import os
import socket
import sys
import threading

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.endpoint import open_socket
from swarmctl.errors import CliError
from swarmctl.options import pass_client

_CHUNK_BYTES = 1 << 16


@click.group(cls=Group, hidden=True)
def system() -> None:
    """Commands that other programs call."""


@system.command()
@pass_client
def dial_stdio(client: Client) -> None:
    """Proxy the stdio stream to the daemon connection. Should not be invoked manually."""
    endpoint = client.endpoint
    try:
        daemon = open_socket(endpoint)
    except OSError as error:
        text = f"failed to open the raw stream connection: {endpoint.url}: {error.strerror}"
        raise CliError(text) from None
    # A daemon thread, because standard input may never end.
    threading.Thread(target=_send, args=(daemon,), daemon=True).start()
    try:
        while chunk := daemon.recv(_CHUNK_BYTES):
            _write(sys.stdout.fileno(), chunk)
    except OSError:  # either side is gone
        return


def _send(daemon: socket.socket) -> None:
    """Send standard input to the daemon.

    At the end of the input only this direction is closed, because the daemon may still be
    responding.
    """
    try:
        while chunk := os.read(0, _CHUNK_BYTES):
            daemon.sendall(chunk)
        daemon.shutdown(socket.SHUT_WR)
    except OSError:
        return


def _write(output: int, chunk: bytes) -> None:
    while chunk:
        chunk = chunk[os.write(output, chunk) :]
