"""Serves the web UI that shows the swarm, with mutual TLS.

The web UI gets its data from this daemon's own REST API, with the rights of the browser's user.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from contextlib import AsyncExitStack

from aiohttp import web

from swarmd import VERSION
from swarmd.base.errors import SwarmError
from swarmd.cluster.access.principal import Principal
from swarmd.daemon.config import UIOptions
from swarmd.engineapi.app import EngineAPI
from swarmd.engineapi.authentication import acting_as
from swarmd.engineapi.listenertls import ListenerTLS, TcpListen
from swarmd.transport.http.client import HEAD_BYTES_MAX, Dialer
from swarmd.transport.http.server import RawServer
from swarmd.ui.app import UIInfo
from swarmd.ui.daemon import ClientDialer
from swarmd.ui.server import UIAddress, serving

log = logging.getLogger("swarmd")


class InProcessDialer(Dialer):
    """Connects the web UI with the REST API in this process, through a pair of sockets."""

    def __init__(self, server: RawServer, client: Principal) -> None:
        """The API, served by `server`, treats all calls as made by `client`."""
        super().__init__("this daemon", "the REST API")
        self._protocol = acting_as(server, client)

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Make a pair of sockets, give one to the API, and return streams for the other.

        Raises `OSError`.
        """
        ours, theirs = socket.socketpair()
        await asyncio.get_running_loop().connect_accepted_socket(self._protocol, theirs)
        return await asyncio.open_unix_connection(sock=ours, limit=HEAD_BYTES_MAX)


async def client_dialer(api: EngineAPI) -> ClientDialer:
    """Return the function by which a browser's calls reach `api` as its certificate's owner."""
    server = await RawServer.of(api.application())

    async def dialer_for(request: web.BaseRequest) -> Dialer:
        return InProcessDialer(server, await api.authenticator.authenticate(request))

    return dialer_for


async def serve_ui(
    options: UIOptions, listen: TcpListen, api: EngineAPI, ready: asyncio.Event
) -> None:
    """Serve the web UI until cancelled. Raises `SwarmError` if it cannot listen.

    Raises `OSError` if a TLS file cannot be used.
    """
    host, context = listen.host, api.context
    tls = ListenerTLS(listen, context.backend, context.clock, context.interfaces)
    facts = UIInfo(f"swarmd on {os.uname().nodename}", VERSION, options.changes)
    address, dialer = UIAddress(host, listen.port, tls.context), await client_dialer(api)
    on_refusal = api.auditor.add_ui_refusal if api.auditor is not None else None
    async with AsyncExitStack() as stack:
        try:
            ui = await stack.enter_async_context(serving(dialer, facts, address, on_refusal))
        except OSError as error:
            text = f"--ui-listen {options.listen}: {error.strerror or error}"
            raise SwarmError(text) from error
        name = f"[{host}]" if ":" in host else host
        log.info("the web UI is at https://%s:%d", name, ui.port)
        ready.set()
        await asyncio.Event().wait()
