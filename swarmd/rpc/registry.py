"""The open connections of the manager port, with the identity of their peers."""

from __future__ import annotations

from msgspec import Struct

from swarmd.rpc.identity import ShownSubject


class PeerConnection(Struct, frozen=True, eq=False):
    """A client's TLS connection after the handshake: its certificate and address."""

    subject: ShownSubject | None
    """None when the client showed no certificate."""
    remote_addr: str
    """ "ip:port" of the TCP peer."""


class Registry:
    """All open connections of the manager port whose clients may make calls."""

    def __init__(self) -> None:
        self._connections: set[PeerConnection] = set()

    def __len__(self) -> int:
        return len(self._connections)

    def __contains__(self, connection: object) -> bool:
        return connection in self._connections

    def addresses(self) -> list[str]:
        """The "ip:port" of every peer, sorted."""
        return sorted(connection.remote_addr for connection in self._connections)

    def add(self, subject: ShownSubject | None, remote_addr: str) -> PeerConnection:
        """Add a new connection to the list, and return its entry.

        `subject` is from the client's certificate, None without one.
        """
        connection = PeerConnection(subject, remote_addr)
        self._connections.add(connection)
        return connection

    def drop(self, connection: PeerConnection) -> None:
        """Remove a connection from the list, because it has ended."""
        self._connections.discard(connection)
