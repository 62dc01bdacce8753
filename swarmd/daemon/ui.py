"""Serves the web UI that shows the swarm, with mutual TLS.

The web UI gets its data from this daemon's own REST API.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from contextlib import AsyncExitStack

from swarmd import VERSION
from swarmd.base.errors import SwarmError
from swarmd.daemon.config import TLSFiles, UIOptions
from swarmd.engineapi.app import EngineAPI
from swarmd.engineapi.server import TcpListen, tls_context
from swarmd.http.client import HEAD_BYTES_MAX, Dialer
from swarmd.http.server import RawServer
from swarmd.rpc.address import split
from swarmd.ui.app import UIInfo
from swarmd.ui.server import UIAddress, serving

log = logging.getLogger("swarmd")


class InProcessDialer(Dialer):
    """Connects the web UI with the REST API in this process, through a pair of sockets."""

    def __init__(self, api: EngineAPI) -> None:
        super().__init__("this daemon", "the REST API")
        self._api = api
        self._server: RawServer | None = None

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Make a pair of sockets, give one to the API, and return streams for the other.

        Raises `OSError`.
        """
        if self._server is None:
            self._server = await RawServer.of(self._api.application())
        ours, theirs = socket.socketpair()
        await asyncio.get_running_loop().connect_accepted_socket(self._server, theirs)
        return await asyncio.open_unix_connection(sock=ours, limit=HEAD_BYTES_MAX)


async def serve_ui(
    options: UIOptions, files: TLSFiles, api: EngineAPI, ready: asyncio.Event
) -> None:
    """Serve the web UI until cancelled. Raises `SwarmError` if it cannot listen.

    Raises `OSError` if a TLS file cannot be used.
    """
    host, port = split(options.listen)
    listen = TcpListen(host, port, str(files.ca_cert), str(files.cert), str(files.key))
    facts = UIInfo(f"swarmd on {os.uname().nodename}", VERSION, options.changes)
    address = UIAddress(host, port, tls_context(listen))
    async with AsyncExitStack() as stack:
        try:
            ui = await stack.enter_async_context(serving(InProcessDialer(api), facts, address))
        except OSError as error:
            text = f"--ui-listen {options.listen}: {error.strerror or error}"
            raise SwarmError(text) from error
        name = f"[{host}]" if ":" in host else host
        log.info("the web UI is at https://%s:%d", name, ui.port)
        ready.set()
        await asyncio.Event().wait()
