"""Get the list of engines over HTTP (`token://`), from the URL (`nodes://`), or from a file."""

from __future__ import annotations

import asyncio
import json
import logging
import ssl
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Protocol
from urllib.parse import quote, urlsplit

from msgspec import Struct

from swarmd.base.errors import (
    Aborted,
    InvalidArgument,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from swarmd.classic.discovery.entries import (
    create_entries,
    is_address,
    parse_file,
    parse_nodes,
    split_url,
)
from swarmd.transport.connections.tls import system_trust_context
from swarmd.transport.http.client import Head, TcpClient
from swarmd.transport.http.errors import HTTPError

log = logging.getLogger("classic")

NOT_SUPPORTED = "discovery service not supported"
NOT_HERE = "not implemented in this discovery service"
NO_HUB = (
    "the hosted discovery hub is gone: name a discovery service with --discovery URL, "
    "with SWARM_DISCOVERY_URL or as token://HOST:PORT/PATH/TOKEN. "
    "`swarmd --discovery-listen ADDR:PORT` serves one"
)
# Minimum seconds that a look-up may take, however short the heartbeat is.
FETCH_TIMEOUT_SECONDS = 10.0
_FILE_BYTES_MAX = 1 << 20
# Maximum members taken from one response; further ones are ignored. Our own service allows 1,000 in
# a cluster.
ENTRIES_MAX = 10_000


class DiscoveryBackend(Protocol):
    """A source of a cluster's member list."""

    async def fetch(self) -> list[str]:
        """Return the addresses of the current members, as "host:port". Raises `SwarmError`."""
        ...

    async def register(self, address: str) -> None:
        """Register a member.

        Raises `SwarmError`; `Unimplemented` where the list cannot be changed.
        """
        ...


class NodesBackend:
    """A fixed list of members, given in the discovery URL."""

    def __init__(self, text: str) -> None:
        self._entries = parse_nodes(text)

    async def fetch(self) -> list[str]:
        """Return the addresses in the URL."""
        return list(self._entries)

    async def register(self, address: str) -> None:
        """Raise `Unimplemented`, because the list is part of the URL."""
        raise Unimplemented(NOT_HERE)


class FileBackend:
    """A member list in a file with one address pattern a line. The file is read at each `fetch`."""

    def __init__(self, path: str) -> None:
        self._path = path

    async def fetch(self) -> list[str]:
        """Return the addresses that the file contains now. Raises `SwarmError`."""
        return parse_file(_read(self._path))

    async def register(self, address: str) -> None:
        """Raise `Unimplemented`, because only the operator changes the file."""
        raise Unimplemented(NOT_HERE)


class HubClient:
    """A client of the discovery service at a base URL such as https://HOST:PORT/v1."""

    def __init__(self, base: str, context: ssl.SSLContext | None) -> None:
        """`context` is used for https. Raises `InvalidArgument`."""
        parts = urlsplit(base)
        try:
            port = parts.port or (443 if parts.scheme == "https" else 80)
        except ValueError as error:
            raise InvalidArgument(f"discovery URL {base}: {error}") from error
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise InvalidArgument(f"discovery URL {base}: expected https://HOST:PORT/PATH")
        host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
        secure = context if parts.scheme == "https" else None
        self._path = parts.path.rstrip("/")
        self._client = TcpClient(
            f"{host}:{port}", "the discovery service", secure, host=f"{host}:{port}"
        )

    async def create(self) -> str:
        """Create a cluster and return its token. Raises `SwarmError`."""
        head, data = await self._call("POST", "/clusters")
        if head.status != 200:
            raise _refused("create a cluster", head, data)
        return data.decode("utf-8", "replace").strip()

    async def fetch(self, token: str) -> list[str]:
        """Return the members' addresses of the cluster with this token. Raises `SwarmError`."""
        head, data = await self._call("GET", f"/clusters/{quote(token)}")
        if head.status != 200:
            raise Unavailable(
                f"Failed to fetch entries, Discovery service returned {head.status} "
                "HTTP status code"
            )
        try:
            found = json.loads(data)
        except (ValueError, RecursionError) as error:
            raise SwarmError(f"Failed to decode response: {error}") from error
        if not isinstance(found, list) or not all(isinstance(item, str) for item in found):
            raise SwarmError("Failed to decode response: not a list of addresses")
        # Skip registered texts that are not addresses, so that they do not hide the other members.
        usable = [address for address in found[:ENTRIES_MAX] if is_address(address)]
        if len(usable) < len(found):
            log.warning("left out %d entries of the discovery service", len(found) - len(usable))
        return create_entries(usable)

    async def register(self, token: str, address: str, ttl_seconds: int) -> None:
        """Register `address` as a member of the cluster with this token, for `ttl_seconds`.

        Raises `SwarmError`, also for a response with an error status, which Swarm v1's clients
        ignore.
        """
        target = f"/clusters/{quote(token)}?ttl={ttl_seconds}"
        head, data = await self._call("POST", target, address.encode(), "application/json")
        if head.status >= 300:
            raise _refused("register", head, data)

    async def _call(
        self, method: str, target: str, body: bytes = b"", content_type: str = ""
    ) -> tuple[Head, bytes]:
        try:
            return await self._client.call(method, self._path + target, body, content_type)
        except HTTPError as error:
            raise Unavailable(error.message) from error


class TokenBackend:
    """The member list of one cluster, kept by a discovery service."""

    def __init__(self, hub: HubClient, token: str, ttl_seconds: int) -> None:
        if not token:
            raise InvalidArgument("token is empty")
        self._hub = hub
        self._token = token
        self._ttl_seconds = ttl_seconds

    async def fetch(self) -> list[str]:
        """Return the addresses of the cluster's members. Raises `SwarmError`."""
        return await self._hub.fetch(self._token)

    async def register(self, address: str) -> None:
        """Register a member for the configured time. Raises `SwarmError`."""
        await self._hub.register(self._token, address, self._ttl_seconds)


class DiscoverySettings(Struct, frozen=True):
    """Settings of a client of the discovery service, besides the discovery URL."""

    hub_url: str = ""  # used for token://TOKEN without a host
    ttl_seconds: int = 0
    ca_file: str = ""  # added to the system's certificates (which SSL_CERT_FILE replaces)


def backend_for(url: str, settings: DiscoverySettings) -> DiscoveryBackend:
    """Return the client for a discovery URL. Raises `InvalidArgument`, `Unimplemented`."""
    scheme, rest = split_url(url)
    match scheme:
        case "nodes":
            return NodesBackend(rest)
        case "file":
            return FileBackend(rest)
        case "token":
            host, slash, token = rest.rpartition("/")
            base = f"https://{host}" if slash else settings.hub_url
            return TokenBackend(hub_for(base, settings), token, settings.ttl_seconds)
    raise Unimplemented(NOT_SUPPORTED)


def hub_for(base: str, settings: DiscoverySettings) -> HubClient:
    """Return the client for the discovery service at the URL `base`.

    Raises `InvalidArgument` without an address or with an unusable CA.
    """
    if not base:
        raise InvalidArgument(NO_HUB)
    if base.startswith("http://"):
        return HubClient(base, None)
    if "://" not in base:
        base = f"https://{base}"
    context = system_trust_context()
    if settings.ca_file:
        try:
            context.load_verify_locations(Path(settings.ca_file))
        except OSError as error:
            raise InvalidArgument(f"{settings.ca_file}: {error.strerror or error}") from error
    return HubClient(base, context)


async def watch(
    backend: DiscoveryBackend, heartbeat_seconds: float, on_error: Callable[[SwarmError], None]
) -> AsyncIterator[list[str]]:
    """Ask for the members at every heartbeat, and yield their addresses whenever they changed.

    An error goes to `on_error` unless it is the same as last time. The last list stays valid, and
    the next heartbeat tries again.
    """
    known: list[str] | None = None
    reported = ""
    while True:
        try:
            async with asyncio.timeout(max(heartbeat_seconds, FETCH_TIMEOUT_SECONDS)):
                found = await backend.fetch()
        except (TimeoutError, SwarmError) as caught:
            error = caught if isinstance(caught, SwarmError) else Aborted("discovery: no response")
            if error.message != reported:
                on_error(error)
            reported = error.message
        else:
            reported = ""
            if found != known:
                known = found
                yield found
        await asyncio.sleep(heartbeat_seconds)


def _read(path: str) -> str:
    # This reads a few lines from a local disk at most once a heartbeat, so it may block.
    try:
        with open(path, encoding="utf-8") as stream:
            return stream.read(_FILE_BYTES_MAX)
    except (OSError, UnicodeDecodeError) as error:
        raise SwarmError(f"failed to read '{path}': {error}") from error


def _refused(what: str, head: Head, data: bytes) -> SwarmError:
    text = data[:200].decode("utf-8", "replace").strip()
    return SwarmError(f"the discovery service refused to {what}: {head.status} {text}")
