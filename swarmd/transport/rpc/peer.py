"""The caller's identity, which every handler gets with its request. Does not import gRPC."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Sequence
from typing import Any, Protocol, TypeAlias

from google.protobuf.message import Message
from msgspec import Struct

from swarmd.base.errors import Code, SwarmError, Unavailable
from swarmd.transport.rpc.methods import Method

# Metadata of a call. It is a list of pairs, because keys may be repeated (`forwarded_cert_ou`) and
# values may be empty.
Metadata: TypeAlias = Sequence[tuple[str, str]]


class Peer(Struct, frozen=True):
    """The authorised caller of one call.

    `node_id`, `organization` and `roles` are set only if a checked certificate proves them. That is
    the caller's own certificate or, if a manager of this cluster forwards the call, that of the
    original caller. On methods that are open to everybody, they are empty for a caller that proves
    nothing.
    """

    node_id: str = ""
    organization: str = ""
    roles: tuple[str, ...] = ()
    remote_addr: str = ""
    """ "ip:port" of the original caller, also for forwarded calls."""
    forwarded_by: str = ""
    """Node id of the manager that forwarded the call, or empty."""
    local: bool = False
    """True for calls that this manager makes to itself; they need no authorisation."""
    known_managers: frozenset[str] | None = None
    """Node ids of the managers that a joining node says it knows; None if it does not say."""


class Disconnected(Unavailable):
    """There is no connection, or it broke. It is not known whether the call arrived."""


class HandshakeFailed(Disconnected):
    """The TLS handshake with a manager has failed, on either side. The message is Docker's."""

    def __init__(self, message: str, addr: str, reason: str) -> None:
        super().__init__(message)
        self.explanation = (
            f"the TLS handshake with the manager at {addr} fails ({reason}): compare the clocks "
            "and versions of both hosts, and see `info` on that manager"
        )


class ClosedLocally(SwarmError):
    """We closed the connection during the call. It is not known whether the call arrived."""

    code = Code.CANCELLED


class RpcClient(Protocol):
    """The client side of every service; `method` is written "CA/GetRootCACertificate".

    Failures are raised as `swarmd.base.errors`. `timeout` is in seconds.
    """

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send one message and return the response.

        `method` is "Service/Method", such as "Control/ListNodes". `timeout` is in seconds. Raises
        the `SwarmError` that matches the call's gRPC status.
        """
        ...

    def server_stream(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> AsyncIterator[Any]:
        """Send one message and iterate over the responses; `aclose()` cancels the call.

        `method` is "Service/Method", such as "Control/ListNodes". `timeout` is in seconds. Raises
        the `SwarmError` that matches the call's gRPC status.
        """
        ...

    async def client_stream(
        self,
        method: str,
        requests: AsyncIterable[Any],
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send all of `requests` and return the one response.

        `method` is "Service/Method", such as "Control/ListNodes". `timeout` is in seconds. Raises
        the `SwarmError` that matches the call's gRPC status.
        """
        ...

    async def close(self) -> None:
        """Close the connection; calls in progress fail. May be called twice."""
        ...

    async def retire(self) -> None:
        """Close the connection as soon as no call is in progress: a new one replaces it."""
        ...


class Authorizer(Protocol):
    """What the manager port must know about the cluster to check a caller's certificate."""

    @property
    def organization(self) -> str:
        """The cluster id, which is the organisation (O) in every valid certificate."""
        ...

    def is_blacklisted(self, node_id: str) -> bool:
        """True for nodes that were removed (`Cluster.blacklisted_certificates`)."""
        ...

    def role_of(self, node_id: str, method: Method) -> str | None:
        """Return the node's current role, such as "swarm-manager"; "" if it does not exist.

        Returns None if the certificate alone decides, because the state stored here may be too old.
        """
        ...


class Leadership(Protocol):
    """What a manager must know about Raft to answer calls or forward them to the leader."""

    def is_leader(self) -> bool:
        """True when this manager answers the calls that only the leader can respond."""
        ...

    def is_sole_leader(self) -> bool:
        """True when this manager leads and `confirm` would return without asking other members."""
        ...

    async def confirm(self) -> None:
        """Return once it is confirmed that this manager still leads, so that its state is current.

        Raises `NotLeader` if it does not lead any more, or if no quorum answers (then `is_leader`
        stays true).
        """
        ...

    async def wait_for_change(self, seconds: float) -> None:
        """Wait until the leader has changed, but at most for `seconds`."""
        ...

    def lost_leader(self) -> str:
        """Return the last leader's address while neither it nor a new one is reachable; else ""."""
        ...

    async def leader_client(self) -> RpcClient:
        """Return the connection to the leader. The caller must not close it.

        Raises `SwarmError(NO_LEADER)` when there has been no leader for too long, and `Unavailable`
        when there is one but its connection is not up (try again).
        """
        ...
