"""The server on port 2377: a TLS listener, gRPC behind it, and the handlers of the services."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence

from swarmd.base.clock import Clock, SystemClock
from swarmd.base.errors import InvariantViolation, SwarmError, Unavailable
from swarmd.transport.rpc import address
from swarmd.transport.rpc.backend import ClientInfo
from swarmd.transport.rpc.handlers import Handlers
from swarmd.transport.rpc.limits import Limits, within_open_files
from swarmd.transport.rpc.listener import RoleNow, TlsListener
from swarmd.transport.rpc.memory import Accounts
from swarmd.transport.rpc.methods import Method
from swarmd.transport.rpc.peer import Authorizer, Leadership, Peer
from swarmd.transport.rpc.refusals import HandshakeRefusals
from swarmd.transport.rpc.streams import ActiveCalls
from swarmd.transport.rpc.tls import Credentials

__all__ = ["Credentials", "Limits", "Server"]

_CLOSING = "transport is closing"


class Server:
    """Serves `services` on TLS ports. A manager has one server, and calls `run` once."""

    def __init__(
        self,
        services: Sequence[object],
        credentials: Callable[[], Credentials],
        authorizer: Authorizer,
        leadership: Leadership | None,
        *,
        clock: Clock | None = None,
        limits: Limits | None = None,
        role_now: RoleNow = lambda node_id, role: role,
        manager_addrs: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """`manager_addrs` returns each Raft member's "ip:port". Their handshakes come first."""
        self._manager_addrs = manager_addrs
        self._role_now = role_now
        self._credentials = credentials
        self._clock = clock or SystemClock()
        self._limits = limits or within_open_files(Limits())
        self._broken: asyncio.Future[None] | None = None
        self._listener: TlsListener | None = None
        accounts = Accounts(self._limits.worker_memory_bytes_max)
        self._handlers = Handlers(
            services, authorizer, leadership, self._clock, self._report_bug, accounts
        )
        self.addresses: list[str] = []
        """Each "ip:port" that is bound, in the order of `listen`."""

    @property
    def port(self) -> int:
        """The number of the first port opened; 0 before `ready` is set."""
        return int(self.addresses[0].rpartition(":")[2]) if self.addresses else 0

    @property
    def clients(self) -> list[ClientInfo]:
        """The other end of each open connection."""
        return self._listener.clients if self._listener is not None else []

    @property
    def refusals(self) -> HandshakeRefusals:
        """The failed TLS handshakes of the swarm's nodes."""
        return self._handlers.refusals

    def handshake_warning(self) -> str:
        """Return a sentence for `info` while the TLS handshakes of nodes keep failing; else ""."""
        return self.refusals.warning(
            lambda: {
                address.host_of(client.remote_addr) for client in self.clients if client.subject
            }
        )

    @property
    def calls(self) -> ActiveCalls:
        """The streams in progress, which other code can end."""
        return self._handlers.streams

    async def run(self, ready: asyncio.Event, listen: Sequence[str], *, grace: float = 0.5) -> None:
        """Serve on `listen` ("ip:port", port 0 for any) until cancelled.

        At the end, streams are ended, other calls get `grace` seconds, and connections are closed.
        Raises `OSError` when a port cannot be opened, `ValueError` or `OSError` for unusable
        credentials, `InvariantViolation` when a handler found a bug.
        """
        self._broken = broken = asyncio.get_running_loop().create_future()
        listener = TlsListener(
            self._handlers,
            self._credentials,
            self._clock,
            self._limits,
            self._role_now,
            self._manager_addrs,
        )
        listener.check_roots()
        async with listener.running(grace):
            try:
                for text in listen:
                    await listener.sockets.open(*address.split(text))
                self._listener = listener
                self._note_addresses(listener)
                ready.set()
                await broken
                return
            except Exception as error:
                failure = error  # raised outside, where no task group wraps it
            finally:
                self._listener = None
                self.end_streams(lambda method, peer: True)
        raise failure

    def _note_addresses(self, listener: TlsListener) -> None:
        self.addresses = [address.join(*bound) for bound in listener.sockets.addresses]

    async def listen_also(self, listen: str) -> bool:
        """Serve on one more "ip:port"; False when it is served already.

        If `listen` is a wildcard, its socket replaces those that listen on single addresses of the
        port. Raises `OSError` when the port cannot be opened, `Unavailable` while the server does
        not run.
        """
        listener, where = self._listener, address.split(listen)
        if listener is None:
            raise Unavailable(_CLOSING)
        if listener.sockets.serves(*where):
            return False
        await listener.sockets.open(*where)
        self._note_addresses(listener)
        return True

    async def stop_listening(self, listen: str) -> None:
        """Stop listening on an "ip:port" that `listen_also` opened. Its connections stay."""
        if (listener := self._listener) is not None:
            await listener.sockets.quit(*address.split(listen))
            self._note_addresses(listener)

    def end_streams(
        self, wanted: Callable[[Method, Peer], bool], error: SwarmError | None = None
    ) -> int:
        """End the streams that `wanted` selects; return their number.

        Used after a loss of leadership or the removal of a node. The callers get `error`, by
        default that the transport is closing.
        """
        return self._handlers.streams.end(wanted, error or Unavailable(_CLOSING))

    def check_roots(self) -> None:
        """Read the credentials now, and close the connections of roots that they no longer have."""
        if self._listener is not None:
            self._listener.check_roots()

    def regroup(self, removed: Collection[str] = ()) -> None:
        """Ask `role_now` again for connected managers, and for the nodes `removed`."""
        if self._listener is not None:
            self._listener.regroup(removed)

    def _report_bug(self, error: InvariantViolation) -> None:
        """Let `run` raise `error`, because a handler found a bug."""
        if self._broken is not None and not self._broken.done():
            self._broken.set_exception(error)
