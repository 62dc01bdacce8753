"""Remembers the nodes whose TLS handshakes keep failing, for a warning in `info`. No I/O.

Anybody can make a handshake fail. So only the addresses of the swarm's nodes count, and those that
have just joined with a valid token. A reason is a text of ours or of OpenSSL, never the client's.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from msgspec import Struct

from swarmd.base.clock import Clock

# One failure is normal: a client's first handshake fails during a root rotation.
FAILURES_MIN = 3
REMEMBER_SECONDS = 300.0
JOINERS_MAX = 1000
LISTED_MAX = 3
# Listing all nodes for each failure would let a flood of them occupy the manager.
_NODE_HOSTS_SECONDS = 10.0


class _Failures(Struct, frozen=True):
    count: int
    reason: str  # of the last one
    time: float  # of the last one


class HandshakeRefusals:
    """The failed handshakes of each known host since its last successful one."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.node_hosts: Callable[[], Collection[str]] = tuple
        """Returns the IP addresses of the swarm's nodes."""
        self._known: Collection[str] = ()
        self._known_until = float("-inf")
        self._joiners: dict[str, None] = {}  # oldest first
        self._failures: dict[str, _Failures] = {}

    def note_join(self, host: str) -> None:
        """Note that `host` was given a certificate. The store has its address only later."""
        self._joiners[host] = None
        if len(self._joiners) > JOINERS_MAX:
            del self._joiners[next(iter(self._joiners))]

    def note_failure(self, host: str, reason: str) -> None:
        """Count a failed handshake of `host`. Unknown hosts are ignored."""
        now = self._clock.monotonic()
        if now >= self._known_until:
            self._known, self._known_until = self.node_hosts(), now + _NODE_HOSTS_SECONDS
            self._failures = self._recent()
        if host in self._known or host in self._joiners:
            count = self._failures[host].count if host in self._failures else 0
            self._failures[host] = _Failures(count + 1, reason, now)

    def note_success(self, host: str) -> None:
        """Note that `host` has passed a handshake with a node's certificate."""
        self._failures.pop(host, None)
        self._joiners.pop(host, None)

    def warning(self, connected: Callable[[], Collection[str]]) -> str:
        """Return a sentence about the hosts that keep failing, or "".

        `connected` returns the hosts whose nodes have a connection. What fails there is another
        program, such as a container, so they are left out.
        """
        failing = {h: f.reason for h, f in self._recent().items() if f.count >= FAILURES_MIN}
        hosts = sorted(failing.keys() - connected()) if failing else []
        if not hosts:
            return ""
        listed = ", ".join(f"{host} ({failing[host]})" for host in hosts[:LISTED_MAX])
        more = f" and {len(hosts) - LISTED_MAX} more" if len(hosts) > LISTED_MAX else ""
        return (
            f"nodes cannot connect to this manager, because their TLS handshakes fail: {listed}"
            f"{more}; compare their clocks and versions with this host's, and see `info` there"
        )

    def _recent(self) -> dict[str, _Failures]:
        oldest = self._clock.monotonic() - REMEMBER_SECONDS
        return {host: last for host, last in self._failures.items() if last.time > oldest}
