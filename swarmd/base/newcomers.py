"""Decides which addresses open too many connections to a port that asks for certificates.

A TLS handshake costs about a millisecond of processor time before the client has proven anything.
So each address may open only so many connections. When a node shows its certificate, that
connection and those that it needed to join are no longer counted. The limit therefore only stops
clients that prove nothing, and honest nodes that share the address of a NAT with such a client.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from swarmd.base.guard import Guard

# Connections without a certificate that one address (a /64 of IPv6) may open at once; then one more
# per `CONNECTION_SECONDS`.
connections_burst = 200
CONNECTION_SECONDS = 1.0
# How long an address is delayed after its last connection above the limit.
DELAY_SECONDS = 60.0
# Addresses that can be delayed at the same time. At the maximum the oldest is free again.
delayed_max = 500

# The connections of a joining node: for the root certificate, for its own, and to work.
_CONNECTIONS_OF_A_NODE = 3


class Newcomers:
    """Counts the new connections of each IP address, and lists addresses that open too many.

    The caller passes the time.
    """

    def __init__(self) -> None:
        self._guard = Guard(connections_burst, CONNECTION_SECONDS)
        self._delayed: dict[str, float] = {}  # address -> end of its delay, newest last

    @property
    def delayed(self) -> Collection[str]:
        """The addresses whose new connections have to wait."""
        return self._delayed.keys()

    def connected(self, address: str, now: float) -> bool:
        """Count a new connection from `address`.

        Returns whether the addresses in `delayed` have changed.
        """
        self._guard.spend(address, now)
        if self._guard.wait(address, now):
            first = self._delayed.pop(address, None) is None
            self._delayed[address] = now + DELAY_SECONDS
            if len(self._delayed) > delayed_max:
                del self._delayed[next(iter(self._delayed))]
            return first
        if self._delayed.get(address, math.inf) > now:
            return False
        del self._delayed[address]
        return True

    def proved(self, address: str, now: float) -> bool:
        """Forget the connections that a node needed to join, because it has shown its certificate.

        Returns whether the addresses in `delayed` have changed.
        """
        self._guard.refund(address, _CONNECTIONS_OF_A_NODE, now)
        return self._delayed.pop(address, None) is not None
