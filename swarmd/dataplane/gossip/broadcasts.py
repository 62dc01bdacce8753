"""Messages that wait to be gossiped to a few members at a time. No I/O."""

from __future__ import annotations

from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.wire import PARTS_MAX


class BroadcastQueue:
    """A queue of messages to gossip.

    Each is sent several times. A newer message replaces the one with the same key.
    """

    def __init__(self) -> None:
        # Encoded messages by key. The first dict contains those never sent, the next those sent
        # once, and so on.
        self._sent: list[dict[str, bytes]] = []
        self._times: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._times)

    def add(self, key: str, message: bytes) -> None:
        """Add a message, in place of an older one with the same `key`.

        It is sent from the next round on.
        """
        self._drop(key)
        if len(message) > limits.BROADCAST_MAX_BYTES:
            return  # it fits into no packet, so it would stay here and hold up all others
        if len(self._times) >= limits.BROADCASTS_MAX:
            self._drop(next(iter(next(table for table in reversed(self._sent) if table))))
        self._put(key, message, 0)

    def clear(self) -> None:
        """Drop all messages."""
        self._sent.clear()
        self._times.clear()

    def take(self, bytes_max: int, transmits_max: int) -> list[bytes]:
        """Return messages for a packet of `bytes_max` bytes, those sent least often first.

        A message is dropped after it was sent `transmits_max` times.
        """
        chosen: list[tuple[str, bytes, int]] = []
        for times, table in enumerate(self._sent):
            for key, message in table.items():
                bytes_max -= len(message) + 2
                if bytes_max < 0 or len(chosen) == PARTS_MAX:
                    break
                chosen.append((key, message, times))
            else:
                continue
            break
        for key, message, times in chosen:
            self._drop(key)
            if times + 1 < transmits_max:
                self._put(key, message, times + 1)
        return [message for _, message, _ in chosen]

    def _put(self, key: str, message: bytes, times: int) -> None:
        while len(self._sent) <= times:
            self._sent.append({})
        self._sent[times][key] = message
        self._times[key] = times

    def _drop(self, key: str) -> None:
        times = self._times.pop(key, None)
        if times is not None:
            del self._sent[times][key]
