"""The TLS side of port 2377: accepts connections with and without a client certificate.

Nodes join without a certificate and later work with one, on the same port. Each new connection uses
the current credentials, so certificates and roots can change without a restart. A connection ends
when its root is no longer trusted. Connections refused here are counted, and logged up to a limit,
before any call is read.

See docs/reference/front.md#one-port-optional-certificates.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from swarmd.base import descriptors, metrics
from swarmd.base.clock import Clock
from swarmd.base.descriptors import share
from swarmd.base.places import Places, network_of, peer_of
from swarmd.base.tls import record_size
from swarmd.base.tlslink import RECORD_BYTES_MAX, HandshakeEnded, TlsLink
from swarmd.base.turns import ReadingTurns
from swarmd.cluster.model import names
from swarmd.rpc import address
from swarmd.rpc.anchors import Anchors
from swarmd.rpc.crowd import (
    MANAGER_ALLOWANCE,
    REGROUP_SECONDS,
    STRANGER_ALLOWANCE,
    WORKER_ALLOWANCE,
    Crowd,
    CrowdMember,
    RoleNow,
    StrangerWork,
    is_idle,
)
from swarmd.rpc.hello import ServerContexts
from swarmd.rpc.http2.line import CallHandlers, ServerConnection
from swarmd.rpc.identity import ShownSubject, subject_of
from swarmd.rpc.ports import Ports
from swarmd.rpc.refusals import Refusals
from swarmd.rpc.registry import Registry
from swarmd.rpc.tls import Credentials

log = logging.getLogger(__name__)
_OPEN = metrics.gauge("rpc_connections", "TLS connections open on the manager port")
_DELAYED = metrics.gauge(
    "rpc_delayed_addresses", "Addresses whose new connections to the manager port wait"
)
# The first byte of a TLS record: change of cipher, alert, handshake or data.
_RECORD_KINDS = range(20, 24)
_CHANGE_OF_CIPHER = 20
# So many TLS records that have arrived together are read in one step, and answered in one write.
RECORDS_AT_ONCE = 8


class Limits(Struct, frozen=True):
    """Limits for connections to the manager port, by what the client has proven so far.

    At each maximum, a new connection replaces another one: the oldest without a call, of the peer
    that has the most connections.
    """

    handshake_seconds: float = 5.0
    """Maximum seconds for a TLS handshake. Then the connection is closed."""
    silent_max: int = 2048
    """Connections whose peer has not begun the TLS handshake."""
    silent_per_address_max: int = 1024
    """The same for one IP address, which may be a NAT in front of many nodes."""
    handshakes_max: int = 2048
    """TLS handshakes in progress.

    Counted apart from `silent_max`, so that silent connections cannot interrupt a handshake,
    however many there are.
    """
    handshakes_per_address_max: int = 1024
    """The same for one IP address."""
    strangers_max: int = 2048
    """Connections without a certificate. A joining node holds one for a few seconds."""
    strangers_per_address_max: int = 1024
    """The same for one IP address."""
    workers_max: int = 16_384
    """Connections with a worker's certificate."""
    managers_max: int = 1024
    """Connections with a manager's certificate."""
    per_node_max: int = 16
    """Connections with the certificate of one node, which normally needs only a few."""
    strangers_bytes_max: int = 16 << 20
    """Bytes of unfinished requests in memory, of all strangers together.

    At the limit the connection that holds most of them is closed.
    """
    workers_bytes_max: int = 64 << 20
    """The same for workers."""
    managers_bytes_max: int = 256 << 20
    """The same for managers."""
    preface_seconds: float = 20.0
    """Maximum seconds from the handshake to the HTTP/2 preface and settings.

    Then the connection is closed. It is longer than the limit for the handshake, because our own
    clients verify a manager first and open their channel only with the first call.
    """
    log_lines_max: int = 20
    """Number of refusals that are logged per `log_seconds`. Further ones are only counted."""
    log_seconds: float = 60.0


def granted(limits: Limits) -> Limits:
    """Return `limits`, lowered if this process may not open that many files."""

    def lower(part: float, *names: str) -> dict[str, int]:
        return {name: share(part, getattr(limits, name)) for name in names}

    return replace(
        limits,
        **lower(descriptors.HANDSHAKES / 2, "silent_max", "handshakes_max"),
        **lower(descriptors.HANDSHAKES / 4, "silent_per_address_max", "handshakes_per_address_max"),
        **lower(descriptors.STRANGERS, "strangers_max"),
        **lower(descriptors.STRANGERS / 2, "strangers_per_address_max"),
        **lower(descriptors.WORKERS, "workers_max"),
        **lower(descriptors.MANAGERS, "managers_max"),
        **lower(descriptors.MANAGERS / 8, "per_node_max"),
    )


class Front:
    """The manager port: does TLS handshakes, identifies clients, limits and runs their calls."""

    def __init__(
        self,
        handlers: CallHandlers,
        credentials: Callable[[], Credentials],
        registry: Registry,
        clock: Clock,
        limits: Limits,
        refusals: Refusals,
        *,
        role_now: RoleNow,
    ) -> None:
        self._role_now = role_now
        self._handlers = handlers
        self._credentials = credentials
        self._registry = registry
        self._clock = clock
        self._limits = limits
        self._refusals = refusals
        self.ports = Ports(lambda: Visitor(self), handlers.spawn)
        """The listening sockets."""
        self.turns = ReadingTurns(clock.monotonic)
        """Limits how long the data of workers and strangers may keep the event loop busy."""
        self._delays = self.ports.delays
        _DELAYED.set_function(partial(len, self._delays.addresses))
        self._links: set[Visitor] = set()
        _OPEN.set_function(partial(len, self._links))
        self._shown_managers: set[Visitor] = set()  # those with a manager's certificate
        # Each connection is counted in one of these groups at a time, in this order.
        self.silent = Places[CrowdMember](limits.silent_max, limits.silent_per_address_max)
        self._shaking = Places[CrowdMember](
            limits.handshakes_max, limits.handshakes_per_address_max
        )
        in_turns = partial(replace, has_time=self.turns.has_time, count_call=self.turns.count_call)
        self._strangers = Crowd(
            in_turns(STRANGER_ALLOWANCE),
            Places(limits.strangers_max, limits.strangers_per_address_max, is_idle),
            limits.strangers_bytes_max,
        )
        self._workers = Crowd(
            in_turns(WORKER_ALLOWANCE),
            Places(limits.workers_max, limits.per_node_max, is_idle),
            limits.workers_bytes_max,
        )
        self._managers = Crowd(
            MANAGER_ALLOWANCE,
            Places(limits.managers_max, limits.per_node_max, is_idle),
            limits.managers_bytes_max,
        )
        self._used: Credentials | None = None
        self._contexts: ServerContexts | None = None
        self._anchors: Anchors | None = None
        self._changed = asyncio.Event()
        self._closed = False

    async def listen(self, addresses: Sequence[str]) -> None:
        """Open the manager port on these addresses. Raises `OSError`.

        The first credentials are loaded here, so a manager with an unusable certificate fails at
        start.
        """
        self.contexts()
        for text in addresses:
            await self.ports.open(text)

    async def finish_calls(self, seconds: float) -> None:
        """Accept no new calls, and wait up to `seconds` for those in progress."""
        for link in list(self._links):
            if link.line is not None:
                link.line.goodbye()
        await self._until(self._quiet, seconds)

    async def close(self, seconds: float) -> None:
        """Close all connections; those that are still open after `seconds` are aborted."""
        self._closed = True
        self.ports.close()
        for link in list(self._links):
            link.finish()
        try:
            await self._until(lambda: not self._links, seconds)
        finally:
            for link in list(self._links):
                link.abort()

    def changed(self) -> None:
        """Let `finish_calls` and `close` check again: a call or connection has ended."""
        self._changed.set()

    def _quiet(self) -> bool:
        return all(link.line is None or link.line.idle for link in self._links)

    async def _until(self, true: Callable[[], bool], seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not true():
                    self._changed.clear()
                    await self._changed.wait()

    def admit(self, link: Visitor) -> None:
        """Register a new TCP connection and start its handshake."""
        self._links.add(link)
        self._delays.count(link.ip)
        # Without a reference to `link`, which would be a cycle.
        link.work = StrangerWork(partial(self._delays.count, link.ip))
        if self._closed:  # it was accepted just before the port was closed
            link.abort()
        elif self._place(link, self.silent, network_of(link.ip)):
            link.limit_handshake(self._limits.handshake_seconds)

    def greeted(self, link: Visitor) -> None:
        """Count the connection as a TLS handshake in progress: its client has begun one."""
        self._place(link, self._shaking, network_of(link.ip))

    def _place(self, link: Visitor, places: Places[CrowdMember], peer: str) -> bool:
        """Count a connection of `peer` in the group `places`. Returns False if it had to be closed.

        A full group closes one of its connections: this one or another.
        """
        link.places.leave(link)
        link.places = places
        dropped = places.enter(link, peer)
        if dropped is not None:
            dropped.drop("too many connections")
        return dropped is not link

    def identify(self, link: Visitor) -> None:
        """Identify the client after the handshake and, if it is acceptable, start to read calls.

        ALPN is selected if the client offers it, but not required: an engine 20.10 offers none
        after its certificate was renewed (measured). A client that does not begin with the HTTP/2
        preface is disconnected in any case.
        """
        der = link.tls.getpeercert(binary_form=True)
        subject: ShownSubject | None = None
        if der:
            try:
                subject = subject_of(der)
            except ValueError as error:
                self._refuse(link, "certificate", error)
                return
            if link.contexts is not self._contexts and not self._is_trusted(link):
                self._refuse(link, "certificate", "its root was dropped during the handshake")
                return
            link.subject = subject
            if names.MANAGER_ROLE in subject.roles:
                self._shown_managers.add(link)
        crowd, peer = self._crowd_of(link)
        if crowd is not self._strangers:
            link.work = None
            self._delays.proved(link.ip)
        link.is_manager = crowd is self._managers
        if not self._place(link, crowd.places, peer):
            return
        connection = self._registry.add(subject, link.remote_addr)

        def lost(_: ServerConnection) -> None:
            self._registry.drop(connection)

        allowance = crowd.allowance
        if crowd is self._strangers:
            allowance = replace(allowance, work=link.work)
            link.limit_unsent(allowance.untaken_bytes_max)
        line = ServerConnection(link, connection, self._handlers, allowance, lost, crowd.keep)
        link.line = line
        late = TimeoutError("no HTTP/2 preface in time")
        line.begin(self._limits.preface_seconds, lambda: link.fail(late))
        link.attach(line)

    def _crowd_of(self, link: Visitor) -> tuple[Crowd, str]:
        """Return the group in which a connection is counted, and its client.

        The client is a node id or, for strangers and removed nodes, an IP address.
        """
        if (subject := link.subject) is not None:
            shown = names.MANAGER_ROLE if link in self._shown_managers else names.WORKER_ROLE
            if role := self._role_now(subject.node_id, shown):
                crowd = self._managers if role == names.MANAGER_ROLE else self._workers
                return crowd, subject.node_id
        return self._strangers, network_of(link.ip)

    def regroup(self, removed: Collection[str]) -> None:
        """End connections that belong to another group now, so that their clients open new ones.

        Checks those with a manager's certificate, and those of the nodes `removed`.
        """
        links = self._links if removed else ()
        theirs = {one for one in links if one.subject and one.subject.node_id in removed}
        for link in self._shown_managers | theirs:
            line, (crowd, _) = link.line, self._crowd_of(link)
            if line is None or replace(line.allowance, work=None) == crowd.allowance:
                continue
            if crowd is self._managers:
                line.goodbye()
            else:
                line.allowance = crowd.allowance
                asyncio.get_running_loop().call_later(REGROUP_SECONDS, link.dismiss)

    def gone(self, link: Visitor, error: Exception | None) -> None:
        """Clean up after a connection has ended. If it was refused, count and log the reason."""
        self._links.discard(link)
        self._shown_managers.discard(link)
        link.places.leave(link)
        self.changed()
        if not link.shaken:
            self._delays.charge(link.ip, link.handshake_cpu_seconds)
        line = link.line
        if link.dropped:
            self._refusals.note("limit", link.remote_addr, link.dropped)
        elif line is not None and line.fault is not None:
            why = "http2" if line.begun else "preface"
            self._refusals.note(why, link.remote_addr, line.fault)
        elif error is None:
            return
        elif not link.shaken or isinstance(error, TimeoutError):
            self._refusals.note(_why(error), link.remote_addr, error)
        elif _is_harmless(error):
            log.debug("connection from %s ended: %s", link.remote_addr, error)
        else:
            self._refusals.note("garbage", link.remote_addr, error)

    def _refuse(self, link: Visitor, why: str, detail: object) -> None:
        self._refusals.note(why, link.remote_addr, detail)
        link.finish()

    def contexts(self) -> ServerContexts:
        """Return the TLS settings for the current credentials.

        If these lack a root that was trusted before, the connections that depend on it are closed.
        """
        credentials = self._credentials()
        if self._contexts is None or credentials != self._used:
            try:
                self._contexts = ServerContexts(credentials, self._clock.now())
            except (ValueError, ssl.SSLError) as error:
                if self._contexts is None:
                    raise
                log.error("new credentials cannot be used, keeping the old: %s", error)
            else:
                self._trust(Anchors(credentials, self._clock.now()))
            self._used = credentials
        return self._contexts

    def check_roots(self) -> None:
        """Use changed credentials now, without waiting for the next connection."""
        self.contexts()

    def _trust(self, anchors: Anchors) -> None:
        before, self._anchors = self._anchors, anchors
        if before is None or before.keys <= anchors.keys:
            return
        ended = [one for one in self._links if one.subject and not self._is_trusted(one)]
        for link in ended:
            link.dismiss()
        if ended:
            log.info("closed %d connections whose root is no longer trusted", len(ended))

    def _is_trusted(self, link: Visitor) -> bool:
        return self._anchors is not None and self._anchors.cover(link.tls, self._clock.now())


class Visitor(TlsLink):
    """One connection from a client to the manager port."""

    __slots__ = (
        "_front",
        "contexts",
        "dropped",
        "ip",
        "is_manager",
        "line",
        "places",
        "remote_addr",
        "rest",
        "subject",
        "work",
    )

    def __init__(self, front: Front) -> None:
        super().__init__()
        self._front = front
        self.contexts: ServerContexts | None = None
        """The TLS settings that were current when the client's first record came."""
        self.dropped = ""
        """The limit because of which the connection was dropped."""
        self.line: ServerConnection | None = None
        self.places = front.silent
        """Where the connection is counted."""
        self.work: StrangerWork | None = None
        """Limits what the client may send until it has shown a certificate."""
        self.subject: ShownSubject | None = None
        """From the client's certificate, once it is verified."""
        self.is_manager = False
        """True once the client has shown a manager's certificate."""
        self.rest = b""
        """Received bytes that wait: for the end of their TLS record, or for their turn."""
        self.ip = ""
        self.remote_addr = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register a new TCP connection, and start its handshake (called by the event loop)."""
        super().connection_made(transport)
        self.remote_addr = address.of_socket(peer_of(transport))
        self.ip = self.remote_addr.rpartition(":")[0].strip("[]")
        self._front.admit(self)

    def data_received(self, data: bytes) -> None:
        """Process received bytes now, or in one of the next turns (called by the event loop)."""
        data, self.rest = self.rest + data, b""
        if self.is_manager:
            super().data_received(data)
        elif not self._front.turns.run(self._read, data):
            self._wait(data)

    def _read(self, received: bytes) -> None:
        """Process the frames that had to wait, then `received`, as far as the turn lasts."""
        at, end = 0, len(received)
        while not self.closing:
            if self.line is not None and self.line.behind:
                self.line.send(b"")
            elif at < end:
                at = self._read_records(received, at)
            if at == end and (self.line is None or not self.line.behind):
                return
            if not self._front.turns.has_time():
                self._wait(received[at:])
                return

    def _read_records(self, data: bytes, begin: int) -> int:
        """Process a few whole TLS records of `data` from `begin` on. Returns where they end.

        A record that is not whole yet is kept. Records are counted, so that `wordless` hears of
        each message of TLS itself.
        """
        shaken = self._shaken
        if shaken:
            count_max = RECORDS_AT_ONCE
        else:  # nothing may come with the end of the handshake, where it would not be counted
            count_max = 2 if data[begin] == _CHANGE_OF_CIPHER else 1
        end, count = _whole_records(data, begin, count_max)
        if self.work is not None and not self.work.spend(0.0, count or 1):
            self.drop("too many TLS records without a certificate")
        elif not count:
            self.rest = data[begin:]
            return len(data)
        else:
            records, self.records = data[begin:end], count if shaken else 1
            if self.contexts is None:
                self.contexts = self._front.contexts()
                self.use(self.contexts.for_hello(records), server_side=True)
            self._take(records)
        return end

    def _wait(self, data: bytes) -> None:
        """Read nothing more until the next turn, which goes on with `data`."""
        self.rest += data
        self.hold()
        self._front.turns.wait(self._continue)

    def _continue(self) -> None:
        """Process received data that had to wait for its turn."""
        self.release()
        self.data_received(b"")

    def wordless(self) -> None:
        """Drop a client that is no manager and sends messages of TLS itself.

        No node does. A key update costs as much processor time as a frame, and has 27 bytes.
        """
        if not self.is_manager:
            self.drop("a TLS message without data")

    def drop(self, why: str) -> None:
        """Close the connection immediately because of a limit, to free its file descriptor.

        `why` names the limit.
        """
        self.dropped = why
        self.abort()

    def dismiss(self) -> None:
        """Close the connection with a GOAWAY, so that the client opens another. Calls fail."""
        if self.line is not None:
            self.line.goodbye()
        self.finish()

    def greeted(self) -> None:
        """Tell the manager port (`Front`) that the TLS handshake has begun."""
        self._front.greeted(self)

    def opened(self) -> None:
        """Tell the manager port (`Front`) that the TLS handshake has succeeded."""
        self._front.identify(self)

    def closed(self, error: Exception | None) -> None:
        """Tell the manager port (`Front`) that the connection has ended.

        `error` is the reason, if there was an error.
        """
        self._front.gone(self, error)


def _whole_records(data: bytes, begin: int, count_max: int) -> tuple[int, int]:
    """Return the end and the number of the first whole TLS records in `data` from `begin` on.

    Together they are no larger than the largest record. Bytes that are no record, or claim to be a
    larger one, count as one: TLS refuses them.
    """
    end, count, whole = begin, 0, len(data)
    while count < count_max and end < whole:
        size = record_size(data, end) if data[end] in _RECORD_KINDS else whole - end
        if size > RECORD_BYTES_MAX:
            size = RECORD_BYTES_MAX
        if end + size > whole or (count and end + size - begin > RECORD_BYTES_MAX):
            break
        end, count = end + size, count + 1
    return end, count


def _why(error: Exception) -> str:
    """Return a short reason for `error`, as the label of a metric. There are only a few."""
    if isinstance(error, TimeoutError):
        return "timeout"
    if isinstance(error, ssl.SSLCertVerificationError):
        return "certificate"
    if isinstance(error, ssl.SSLError):
        # Only errors of OpenSSL itself have a reason.
        return "plain http" if getattr(error, "reason", "") == "HTTP_REQUEST" else "tls"
    if isinstance(error, HandshakeEnded | OSError):
        return "hangup"
    return "other"


def _is_harmless(error: Exception) -> bool:
    """Whether an error is normal: Go clients close with data in flight, and sockets are reset."""
    reason = getattr(error, "reason", None)
    harmless = ("APPLICATION_DATA_AFTER_CLOSE_NOTIFY", "PROTOCOL_IS_SHUTDOWN")
    return not isinstance(error, ssl.SSLError) or reason in harmless
