"""The TLS settings of a TCP listener, which follow the node's state in the swarm.

A listener admits the swarm's users while this node is a manager that has their CA, and always the
clients of the operator's own CA, if there is one. It presents the operator's certificate, or else
one that it signs itself with the users' CA.
"""

from __future__ import annotations

import logging
import os
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from msgspec import Struct

from swarmd.base.clock import Clock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import SwarmError
from swarmd.base.ratelimit import LogThrottle
from swarmd.cluster.access import authority
from swarmd.cluster.access.authority import AUTHORITY
from swarmd.cluster.ca import chains, pem
from swarmd.engineapi.backend import Backend
from swarmd.engineapi.interfaces import Interfaces
from swarmd.transport.connections.tls import load_pair, new_context

logger = logging.getLogger("engineapi.tls")
logger.addFilter(LogThrottle())

# The host's addresses are read at most once in this time, however many clients connect.
ADDRESSES_SECONDS = 2.0
_DNS_NAME = re.compile(r"(\*\.)?[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*", re.IGNORECASE | re.ASCII)
_NO_CHECK_TIME = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python does not name
_ALL_ADDRESSES = ("", "0.0.0.0", "::")
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


class TcpListen(Struct, frozen=True):
    """A TCP address, and the operator's own files for mutual TLS: all three or none.

    `names`: further DNS names and IP addresses for a certificate that the daemon makes.
    """

    host: str
    port: int
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    names: tuple[str, ...] = ()


class ListenerTLS:
    """Makes and renews the TLS settings of one listener."""

    def __init__(
        self, listen: TcpListen, backend: Backend, clock: Clock, interfaces: Interfaces
    ) -> None:
        """Raises `OSError` with the names of the files that cannot be loaded."""
        self._listen = listen
        self._backend = backend
        self._clock = clock
        self._interfaces = interfaces
        self.port = listen.port
        """The port that is listened on."""
        self.server_roots = _server_roots(listen) if listen.cert_file else b""
        """What clients must trust besides the users' CA to accept this listener, as PEM."""
        self._context = tls_context(listen)
        self._stored = b""  # the users' CA that `_context` was made for
        self._hosts: tuple[str, ...] = ()  # in the certificate
        self._signed_at = 0.0
        self._addresses: tuple[str, ...] = ()
        self._addresses_at = float("-inf")

    def context(self) -> ssl.SSLContext:
        """Return the settings for a connection that begins now.

        While there is no certificate to show, every handshake fails.
        """
        try:
            self._update(self._stored_ca())
        except (OSError, SwarmError) as error:  # the event loop would close the listener
            logger.error("the TLS settings cannot be renewed, so the old ones stay: %s", error)
        return self._context

    def obstacle(self) -> str:
        """Return why no client at all can connect now, and what to do; "" if some can."""
        local = self._backend.local()
        if self._listen.cert_file or self._stored_ca():
            return ""
        if local.control_available:
            return "the swarm has no users yet: run `swarmctl user create`"
        if local.state == "locked":
            return "this manager is locked: run `swarmctl unlock` on its unix socket"
        if local.is_manager:
            return "this manager is not ready yet"
        what = "a worker" if local.state == "active" else "not in a swarm"
        return f"this node is {what}, and only managers know the users: connect to a manager"

    @property
    def url(self) -> str:
        """The listener's address as clients most likely reach it, `tcp://HOST:PORT`."""
        host = self._listen.host
        if host in _ALL_ADDRESSES:
            host = self._backend.local().node_addr or os.uname().nodename
        host = next((name for name in self._listen.names if "*" not in name), host)
        return f"tcp://[{host}]:{self.port}" if ":" in host else f"tcp://{host}:{self.port}"

    def _stored_ca(self) -> bytes:
        try:
            found = self._backend.read(lambda view: AUTHORITY.find(view, AUTHORITY.name))
        except SwarmError:
            return b""
        return found.payload.value if found is not None else b""

    def _update(self, stored: bytes) -> None:
        """Bring the settings in line with the users' CA in this manager's store; b"" for none."""
        is_new = stored != self._stored
        if self._listen.cert_file:
            if stored and is_new:
                # An earlier CA stays trusted. That is harmless, because its users no longer exist.
                ca_pem = authority.decode(stored).cert_pem
                self._context.load_verify_locations(cadata=ca_pem.decode())
        elif stored:
            self._renew(stored, forced=is_new)
        else:
            logger.warning("a connection over TCP was refused: %s", self.obstacle())
            if is_new:
                self._context = tls_context(self._listen)
        self._stored = stored

    def _renew(self, stored: bytes, *, forced: bool) -> None:
        now, hosts = self._clock.now(), self._wanted_hosts()
        is_young = 0 <= now - self._signed_at < authority.SERVER_LIFETIME_SECONDS / 2
        if is_young and hosts == self._hosts and not forced:
            return
        ca = authority.decode(stored)
        pair = authority.sign_server(ca, hosts, now, SystemEntropy())
        context = tls_context(self._listen)
        load_pair(context, pair.cert_pem, pair.key_pem)
        context.load_verify_locations(cadata=ca.cert_pem.decode())
        # Only users get this far, and each request checks expiry. So an expired user is told what
        # to do, and is in the audit log.
        context.verify_flags |= _NO_CHECK_TIME
        self._context, self._hosts, self._signed_at = context, hosts, now

    def _wanted_hosts(self) -> tuple[str, ...]:
        listen, advertised = self._listen, self._backend.local().node_addr
        bound = self._own_addresses() if listen.host in _ALL_ADDRESSES else (listen.host,)
        hosts = {*listen.names, *bound, advertised, os.uname().nodename, *_LOOPBACK}
        return tuple(sorted(filter(is_certifiable, hosts)))

    def _own_addresses(self) -> tuple[str, ...]:
        now = self._clock.monotonic()
        if now >= self._addresses_at + ADDRESSES_SECONDS:
            self._addresses_at = now
            with suppress(OSError):  # on failure, keep the previous addresses
                found = (
                    address for interface in self._interfaces() for address in interface.addresses
                )
                self._addresses = tuple(
                    str(address) for address in found if not address.is_link_local
                )
        return self._addresses


def is_certifiable(host: str) -> bool:
    """Whether `host` is an IP address, or a DNS name that a certificate can have."""
    try:
        ip_address(host)
    except ValueError:
        return _DNS_NAME.fullmatch(host) is not None
    return True


def tls_context(listen: TcpListen) -> ssl.SSLContext:
    """Return settings for mutual TLS, with the operator's files if there are any.

    Raises `OSError` with the names of the files that cannot be loaded.
    """
    context = new_context(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    if listen.cert_file:
        with _named(f"{listen.cert_file} with {listen.key_file}"):
            context.load_cert_chain(listen.cert_file, listen.key_file)
        with _named(listen.ca_file):
            context.load_verify_locations(listen.ca_file)
    return context


def _server_roots(listen: TcpListen) -> bytes:
    """Return the operator's CA if that has signed the listener's chain, else the chain's end."""
    try:
        top, roots = _certificates(listen.cert_file)[-1:], _certificates(listen.ca_file)
    except SwarmError:  # OpenSSL reads certificates that our library does not
        return b""
    is_own = any(chains.is_signed_by(certificate, root) for certificate in top for root in roots)
    return b"".join(map(chains.to_pem, roots if is_own else top))


def _certificates(path: str) -> list[x509.Certificate]:
    """Return the certificates in a file, which may also contain a private key."""
    with _named(path):
        blocks, _ = pem.decode(Path(path).read_bytes())
    return chains.parse(
        b"".join(pem.encode(block) for block in blocks if block.label == "CERTIFICATE")
    )


@contextmanager
def _named(files: str) -> Iterator[None]:
    """Add the names of the files to errors in this block, because OpenSSL leaves them out."""
    try:
        yield
    except OSError as error:  # includes ssl.SSLError
        raise OSError(f"TLS files {files}: {error.strerror or error}") from error
