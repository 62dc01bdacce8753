"""What a join token with limits admits and grants, and how that is stored.

Such a token looks like the two permanent ones, but has its own secret. The store has a `Resource`
for it: its name is a digest of the secret, its payload the `Grant` as JSON.

See docs/decisions/0060-join-tokens-with-limits.md.
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Mapping
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network
from typing import Any

from msgspec import Struct, field
from msgspec.structs import asdict, replace

from swarmd import api
from swarmd.base.entropy import id_from
from swarmd.base.timestamps import SECONDS_MAX
from swarmd.cluster.model.resourcekind import ResourceKind

WORKER, MANAGER = "worker", "manager"
VALID, EXPIRED, USED_UP, UNKNOWN_LIMIT = "valid", "expired", "used up", "unknown limit"


class Grant(Struct, frozen=True):
    """A join token with limits, without its secret. Times are seconds since the epoch."""

    secret_hash: str  # SHA-256 in hexadecimal
    root_hash: str = ""  # of the root certificates that the token's digest stands for
    role: str = WORKER
    expires: float = 0.0  # 0: never
    uses: int = 1  # how many nodes it admits; 0: any number
    used: int = 0
    networks: tuple[str, ...] = ()  # the only ones that nodes may join from; empty: all
    hostname: str = ""  # a pattern for the node's host name; empty: any
    labels: Mapping[str, str] = field(default_factory=dict)
    availability: str = ""  # "pause" or "drain"; if empty, the joining node chooses
    ephemeral_seconds: int = 0  # how long the node may be away before it is removed; 0: for ever
    description: str = ""
    unknown: tuple[str, ...] = ()  # limits of a later version, which cannot be checked here

    @property
    def node_role(self) -> api.NodeRole:
        """The role of the nodes that the token admits."""
        return api.NodeRole.MANAGER if self.role == MANAGER else api.NodeRole.WORKER

    def is_for(self, secret: str) -> bool:
        """Whether `secret` is the secret of this token. Compares in constant time."""
        return hmac.compare_digest(secret_hash(secret), self.secret_hash)

    def spent(self) -> Grant:
        """Return a copy of this token's data that counts one more admitted node."""
        return replace(self, used=self.used + 1)


def secret_hash(secret: str) -> str:
    """Return the hash that is stored instead of a token's secret.

    A plain hash is enough to hide the secret, because that has 128 random bits.
    """
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def resource_name(secret: str) -> str:
    """Return the name of the stored `Resource` for the token with this secret."""
    return id_from(bytes.fromhex(secret_hash(secret)))


def _encode(grant: Grant) -> bytes:
    stored = {name: value for name, value in asdict(grant).items() if name != "unknown"}
    return json.dumps(stored, sort_keys=True).encode()


def _decode(payload: bytes) -> Grant:
    """For an unreadable payload, return a grant that expired long ago."""
    try:
        stored: dict[str, Any] = json.loads(payload)
        grant = Grant(
            secret_hash=str(stored["secret_hash"]),
            root_hash=str(stored["root_hash"]),
            role=str(stored["role"]),
            expires=min(float(stored["expires"]), float(SECONDS_MAX)),
            uses=int(stored["uses"]),
            used=int(stored["used"]),
            networks=tuple(str(ip_network(network)) for network in stored["networks"]),
            hostname=str(stored["hostname"]),
            labels={str(key): str(value) for key, value in stored["labels"].items()},
            availability=str(stored["availability"]),
            ephemeral_seconds=int(stored["ephemeral_seconds"]),
            description=str(stored["description"]),
            unknown=tuple(sorted(stored.keys() - Grant.__struct_fields__)),
        )
        return grant if grant.role in (WORKER, MANAGER) else _UNREADABLE
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
        return _UNREADABLE


_UNREADABLE = Grant(secret_hash="", expires=1.0)
JOIN_TOKENS = ResourceKind(
    "swarmd.join-token",
    "type.swarmd/join-token",
    _decode,
    _encode,
    description=(
        "Join tokens of swarmd that expire. Docker Engine keeps them, but admits no node with one."
    ),
)
"""The grants by `resource_name`. A manager that checks them has this name in its Health service."""


def state(grant: Grant, now: float) -> str:
    """Return whether the token of `grant` admits nodes at the time `now`.

    The result is `VALID`, or the reason: `EXPIRED`, `USED_UP` or `UNKNOWN_LIMIT`.
    """
    if grant.unknown:
        return UNKNOWN_LIMIT
    if grant.expires and not now < grant.expires:
        return EXPIRED
    if grant.uses and grant.used >= grant.uses:
        return USED_UP
    return VALID


def rejection(grant: Grant, now: float, address: str) -> str:
    """Return why the token does not admit a node that calls from `address`; "" if it does.

    The text is shown to the user of the joining node.
    """
    found = state(grant, now)
    if found == UNKNOWN_LIMIT:
        limits = ", ".join(grant.unknown)
        return f"join token has limits that the leader does not know: {limits}"
    if found == EXPIRED:
        end = datetime.fromtimestamp(grant.expires, UTC)
        return f"join token expired at {end:%Y-%m-%d %H:%M:%S} UTC"
    if found == USED_UP:
        nodes = "1 node" if grant.uses == 1 else f"{grant.uses} nodes"
        return f"join token has reached its limit of {nodes}"
    if grant.networks and not _is_within(address, grant.networks):
        return f"join token is not valid from {address or 'an unknown address'}"
    return ""


def _is_within(address: str, networks: tuple[str, ...]) -> bool:
    try:
        found = ip_address(address)
    except ValueError:
        return False
    mapped = getattr(found, "ipv4_mapped", None)
    return any((mapped or found) in ip_network(network) for network in networks)
