"""The messages that `GossipCluster` wants to send. Its caller encrypts and sends them."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from swarmd.dataplane.gossip.wire import Address, Message, write


class Packet(Struct, frozen=True):
    """One datagram, before encryption."""

    to: Address
    data: bytes


class StreamMessage(Struct, frozen=True):
    """A message to encrypt and send on a TCP connection of its own.

    Whoever sends it passes the response, if any, to `GossipCluster.receive_response`.
    """

    to: Address
    data: bytes
    expects_response: bool = True


Output: TypeAlias = Packet | StreamMessage


class Outputs:
    """Collects the packets and TCP messages to send, in order."""

    def __init__(self) -> None:
        self._waiting: list[Output] = []

    def send(self, to: Address, message: Message) -> None:
        """Add `message` as a packet of its own to the address `to`."""
        self._waiting.append(Packet(to, write(message)))

    def put(self, output: Output) -> None:
        """Add a packet or a TCP message to those that wait to be sent."""
        self._waiting.append(output)

    def take(self) -> list[Output]:
        """Return all packets and TCP messages, and clear the list."""
        waiting, self._waiting = self._waiting, []
        return waiting
