"""Listens for the Engine API on unix sockets, and on TCP only with mutual TLS."""

from __future__ import annotations

import asyncio
import grp
import logging
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack

from swarmd.base.aio import Tasks
from swarmd.cluster.access.principal import Principal
from swarmd.engineapi.app import EngineAPI
from swarmd.engineapi.authentication import acting_as
from swarmd.engineapi.listenertls import ListenerTLS, TcpListen
from swarmd.transport.connections import descriptors
from swarmd.transport.connections.descriptors import share
from swarmd.transport.http.connlimit import limited, listen_mutual
from swarmd.transport.http.server import RawServer
from swarmd.transport.http.unixsocket import listen_unix

logger = logging.getLogger("engineapi")

SOCKET_MODE = 0o660
# Maximum connections that wait to be accepted.
BACKLOG_MAX = 512
# Maximum connections to the unix sockets, and as many to the TCP addresses. Lower if the system
# allows few open files. At the limit the oldest connection without a request is closed.
CLIENTS_MAX = 1024


class APIServer:
    """Serves one `EngineAPI` until cancelled."""

    def __init__(
        self,
        api: EngineAPI,
        *,
        unix_paths: Sequence[str] = (),
        listeners: Mapping[socket.socket, Principal] | None = None,
        group: str = "docker",
        tcp: Sequence[TcpListen] = (),
    ) -> None:
        """`listeners` are unix sockets that already listen, each with the identity of its clients.

        Their files are left alone.
        """
        self.api = api
        self._listeners = dict(listeners or {})
        self._unix_paths = list(unix_paths)
        self._group = group
        self._tcp = list(tcp)
        self.ports: list[int] = []  # of the TCP listeners, filled in by `run`

    async def run(self, ready: asyncio.Event) -> None:
        """Listen, set `ready`, and serve until a fatal error, which is raised.

        At the end the files of the unix sockets are removed.
        """
        self.api.broken = asyncio.get_running_loop().create_future()
        web_server = await RawServer.of(self.api.application())
        most, context = share(descriptors.REST / 2, CLIENTS_MAX), self.api.context
        async with AsyncExitStack() as stack:
            # Clean-up runs from the last entry to the first: listeners close before the connections
            # end.
            stack.push_async_callback(web_server.shut_down)
            stack.callback(self.api.events.end)
            tasks = await stack.enter_async_context(Tasks())
            tasks.spawn(self.api.events.run(), "engineapi-events")
            tasks.spawn(context.sessions.run(), "user-sessions")
            for path in self._unix_paths:
                await listen_unix(stack, limited(web_server, most, most), path, BACKLOG_MAX)
                _set_group(path, self._group)
            for listener, principal in self._listeners.items():
                # These sockets have a separate limit, so that tasks cannot use up the operator's
                # connections.
                factory, loop = (
                    limited(acting_as(web_server, principal), most // 2, most // 2),
                    asyncio.get_running_loop(),
                )
                served = await loop.create_unix_server(
                    factory, sock=listener.dup(), backlog=BACKLOG_MAX
                )
                stack.callback(served.close)
            for listen in self._tcp:
                tls = ListenerTLS(listen, context.backend, context.clock, context.interfaces)
                per_address = max(1, most // 2)
                where = {"host": listen.host, "port": listen.port, "backlog": BACKLOG_MAX}
                server = await listen_mutual(
                    stack, web_server, tls.context, most, per_address, **where
                )
                tls.port = server.sockets[0].getsockname()[1]
                context.listeners.append(tls)
                self.ports.append(tls.port)
            ready.set()
            await self.api.broken


def _set_group(path: str, group: str) -> None:
    try:
        os.chown(path, -1, grp.getgrnam(group).gr_gid)
    except (
        KeyError,
        OSError,
    ):  # no such group, or no right to assign it (EINVAL in a user namespace)
        logger.debug("socket %s stays with this user's own group", path)
    os.chmod(path, SOCKET_MODE)
