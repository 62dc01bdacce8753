"""Serves the web UI: on loopback with a key (`swarmctl ui`), or on any address with mutual TLS."""

from __future__ import annotations

import asyncio
import signal
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple

from swarmd import VERSION
from swarmd.base import logs
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.transport.http.client import Dialer
from swarmd.transport.http.connlimit import limited, listen_mutual
from swarmd.transport.http.server import RawServer
from swarmd.ui.access import HostCheck, Sessions, loopback_names
from swarmd.ui.app import OnRefusal, UIApp, UIInfo
from swarmd.ui.daemon import ClientDialer, Daemon, DaemonAddress

# Maximum connections of browsers, each of which opens up to six. At the limit, the oldest one
# without a request is closed.
BROWSERS_MAX = 128
# Connections that are accepted before the requests of earlier ones are read. If there were as many
# as `BROWSERS_MAX`, an attacker who connects all the time could have each new connection closed.
ACCEPTED_AT_ONCE = 8
# Maximum connections that the kernel keeps until they are accepted.
WAITING_MAX = 1024


class UIAddress(NamedTuple):
    """The address on which the web UI is served.

    Port 0 takes a free one. Without TLS, `host` must be a loopback address. `tls` returns the
    settings for a new connection.
    """

    host: str
    port: int
    tls: Callable[[], ssl.SSLContext] | None = None


class RunningUI(NamedTuple):
    """A running web UI: its port, and a function that returns a key for one session."""

    port: int
    new_key: Callable[[], str]


@asynccontextmanager
async def serving(
    dialer: Dialer | ClientDialer,
    facts: UIInfo,
    address: UIAddress,
    on_refusal: OnRefusal | None = None,
) -> AsyncIterator[RunningUI]:
    """Serve the web UI for the daemon behind `dialer` until the block ends. Raises `OSError`."""
    clock, sessions = SystemClock(), Sessions(SystemEntropy())
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    # Bound before the server is made, which must know the port to recognize its own address.
    bound = socket.create_server((address.host, address.port), family=family, backlog=BROWSERS_MAX)
    port = int(bound.getsockname()[1])
    host_check = HostCheck(None if address.tls is not None else loopback_names(address.host, port))
    daemon = Daemon(dialer) if isinstance(dialer, Dialer) else dialer
    facts = facts._replace(needs_key=address.tls is None)
    ui = UIApp(daemon, facts, host_check, sessions, clock, on_refusal)
    async with AsyncExitStack() as stack:
        if isinstance(daemon, Daemon):
            stack.callback(daemon.close)
        server = RawServer(ui.handle)
        stack.push_async_callback(server.shut_down)
        where: dict[str, Any] = {"sock": bound, "backlog": ACCEPTED_AT_ONCE}
        if address.tls is None:
            factory = limited(server, BROWSERS_MAX, BROWSERS_MAX)
            listener = await asyncio.get_running_loop().create_server(factory, **where)
            stack.callback(listener.close)
        else:
            await listen_mutual(stack, server, address.tls, BROWSERS_MAX, BROWSERS_MAX, **where)
        bound.listen(WAITING_MAX)
        yield RunningUI(port, lambda: sessions.new_key(clock.monotonic()))


async def serve_locally(
    daemon: DaemonAddress, host: str, port: int, *, changes: bool, announce: Callable[[str], None]
) -> None:
    """Serve the web UI until SIGINT, SIGTERM or SIGHUP. Raises `OSError` if it cannot listen.

    `changes`: the web UI may change the swarm. `announce` is called with the address to open in a
    browser. The address works only once.
    """
    logs.setup("warn", "text")  # also limits what unauthenticated clients can make us log
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    facts = UIInfo(daemon.url, VERSION, changes)
    async with serving(daemon.dialer(), facts, UIAddress(host, port)) as ui:
        name = f"[{host}]" if ":" in host else host
        announce(f"http://{name}:{ui.port}/#key={ui.new_key()}")
        await stop.wait()
