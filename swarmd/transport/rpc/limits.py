"""The limits of port 2377, by what a client has proven. See docs/reference/limits.md."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from swarmd.base.limits import RECEIVE_BYTES_MAX
from swarmd.transport.connections import descriptors

# The TCP connection, and both ends of the unix socket to gRPC.
FILES_PER_CONNECTION = 3
# The flow-control window of a call between managers: what the receiver buffers before it reads.
# It is small because a follower forwards the streams of all its workers.
MANAGER_WINDOW_BYTES = 32 << 10


class RoleLimits(Struct, frozen=True):
    """Limits for the clients of one role. A client is a node or, without certificate, an address.

    At a maximum of connections a new one replaces the oldest without a call, of the client that has
    the most.
    """

    connections_max: int
    per_client_max: int
    message_bytes_max: int
    """A larger request is refused."""
    streams_max: int
    """Calls in progress on one connection. Further ones wait in the client."""
    queued_calls_max: int
    """Calls of all clients that wait for the event loop. Further ones are cancelled."""
    metadata_bytes_max: int = 4 << 10
    window_bytes: int = 16 << 10
    """What a client may send on a call until its handler reads. Then a whole message may follow."""
    idle_seconds: float | None = None
    """A connection without a call for this time is closed."""
    age_seconds: float | None = None
    """An older connection takes no new calls, and is closed at twice this age."""
    connection_bytes_max: int | None = None
    """A connection is closed when it has sent this much in all, which bounds its memory."""
    pending_frames_max: int | None = None
    """A connection is closed when it has sent more HTTP/2 frames since a call reached a handler."""


class Limits(Struct, frozen=True):
    """Limits for the connections to port 2377."""

    handshake_seconds: float = 5.0
    """From the TCP connection to the end of the TLS handshake."""
    handshakes_max: int = 1024
    """TLS handshakes in progress. As many connections again may be silent; they are counted apart,
    so that they never displace a handshake."""
    queued_handshakes_max: int = 1024
    """Handshakes that wait to begin, while the workers leave open files for them."""
    worker_memory_bytes_max: int = 22 << 20
    """What `memory` may count for one worker. The rest to 32 MB is for the allocator's waste."""
    preface_seconds: float = 20.0
    """From the end of the handshake to the HTTP/2 preface."""
    # A joining node makes one call at a time, with a few kilobytes.
    anonymous: RoleLimits = RoleLimits(
        connections_max=128,
        per_client_max=128,
        message_bytes_max=128 << 10,
        streams_max=4,
        queued_calls_max=512,
        age_seconds=30.0,
        connection_bytes_max=192 << 10,
        pending_frames_max=64,
    )
    # A worker opens one stream for each log that it sends. Its largest message is the description
    # of the node: 256 KiB at most.
    worker: RoleLimits = RoleLimits(
        connections_max=16_384,
        per_client_max=16,
        message_bytes_max=512 << 10,
        streams_max=250,
        queued_calls_max=50_000,
        metadata_bytes_max=2 << 10,
        idle_seconds=300.0,
    )
    # A follower forwards the calls of all its nodes. There is no idle limit: followers do not talk
    # to each other until the leader is lost, but then need their connections at once.
    manager: RoleLimits = RoleLimits(
        connections_max=1024,
        per_client_max=16,
        message_bytes_max=RECEIVE_BYTES_MAX,
        streams_max=100_000,
        queued_calls_max=50_000,
        metadata_bytes_max=16 << 10,
        window_bytes=MANAGER_WINDOW_BYTES,
    )


def within_open_files(limits: Limits) -> Limits:
    """Return `limits`, lowered if this process may not open that many files."""

    def lower(role: RoleLimits, part: float) -> RoleLimits:
        most = descriptors.share(part / FILES_PER_CONNECTION, role.connections_max)
        return replace(role, connections_max=most, per_client_max=min(most, role.per_client_max))

    return replace(
        limits,
        handshakes_max=descriptors.share(descriptors.HANDSHAKES / 2, limits.handshakes_max),
        anonymous=lower(limits.anonymous, descriptors.ANONYMOUS),
        worker=lower(limits.worker, descriptors.WORKERS),
        manager=lower(limits.manager, descriptors.MANAGERS),
    )
