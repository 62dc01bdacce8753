"""Admission control for TLS handshakes on port 2377, so that admitted nodes get a session.

A node gives up if it has no session after five seconds. If thousands of nodes connect at once and
are served concurrently, all of them time out. So a new handshake waits until the nodes before it
are being served, and is refused if it waits too long. Time in the kernel's accept queue counts as
waiting, too.

Only nodes that have shown their certificate make others wait. A handshake that is never finished
delays nobody beyond the time that its first message takes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from swarmd.transport.connections.throttle import Throttle

# Workers that have finished their handshake, and whose first call has not reached its handler.
STARTING_MAX = 4
# Time after which such a worker no longer counts.
STARTING_SECONDS = 1.0
# At least one handshake begins per interval. Otherwise a few bad workers could block all others.
PAUSE_SECONDS_MAX = 0.25
# Admitted handshakes that wait for the throttle. The second half of a handshake waits behind them.
THROTTLED_MAX = 4

Begin = Callable[[], None]


class HandshakeQueue:
    """The handshakes that have not begun. Networks take turns."""

    def __init__(self, throttle: Throttle) -> None:
        self._throttle = throttle
        self._waiting: dict[str, dict[Begin, None]] = {}  # the next network comes first
        self._starting: dict[str, float] = {}  # by node id: until when it counts
        self._throttled = 0
        self._paused_until = 0.0
        self._wake: asyncio.Handle | None = None

    def add(self, network: str, begin: Begin) -> None:
        """Call `begin` when it is the turn of this handshake, which comes from `network`."""
        self._waiting.setdefault(network, {})[begin] = None
        self._wake_after(0)

    def discard(self, network: str, begin: Begin) -> None:
        """Forget a handshake, if it still waits."""
        with suppress(KeyError):
            del self._waiting[network][begin]
            if not self._waiting[network]:
                del self._waiting[network]

    def starting(self, node_id: str) -> None:
        """Note that a worker has finished its handshake."""
        self._starting[node_id] = asyncio.get_running_loop().time() + STARTING_SECONDS

    def started(self, node_id: str) -> None:
        """Note that a call of a worker has reached its handler, or that it has disconnected."""
        if self._starting.pop(node_id, None) is not None:
            self._wake_after(0)

    def _wake_after(self, seconds: float) -> None:
        if self._wake is not None:
            self._wake.cancel()
        loop = asyncio.get_running_loop()
        self._wake = loop.call_later(seconds, self._admit) if self._waiting else None

    def _admit(self) -> None:
        """Admit one handshake. The next follows in another iteration of the event loop."""
        if not self._waiting or self._throttled >= THROTTLED_MAX:
            return
        now = asyncio.get_running_loop().time()
        self._starting = {node_id: end for node_id, end in self._starting.items() if end > now}
        if len(self._starting) >= STARTING_MAX and now < self._paused_until:
            self._wake_after(self._paused_until - now)
            return
        self._paused_until = now + PAUSE_SECONDS_MAX
        network = next(iter(self._waiting))
        theirs = self._waiting.pop(network)
        begin = next(iter(theirs))
        del theirs[begin]
        if theirs:
            self._waiting[network] = theirs

        def run() -> None:
            self._throttled -= 1
            self._wake_after(0)
            begin()

        self._throttled += 1
        if not self._throttle.run(network, run):
            self._wake_after(0)
