"""The table entries of the networks that this node has joined. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import NamedTuple

from msgspec import Struct

from swarmd.dataplane.gossip import limits

# What an entry costs in memory, beside its key and value.
_OVERHEAD_BYTES = 400


class EntryKey(NamedTuple):
    """Identifies an entry within its network."""

    table: str
    key: str


class EntryValue(Struct, frozen=True):
    """What an owner has written.

    `is_update` chooses the event type UPDATE in place of CREATE. Engine 20.10 acts on the type, not
    on whether it knew the key, so the owner decides and all others pass the type on unchanged.
    """

    data: bytes
    is_update: bool = False


class TableEntry(Struct, frozen=True):
    """The latest event of a key. A tombstone has a `reap_at`, and keeps the value that it had."""

    time: int
    owner: str
    value: EntryValue
    reap_at: float | None = None


class Tables:
    """Entries by network and key, within a limit of bytes for each foreign owner and for all."""

    def __init__(self, own_name: str) -> None:
        self._own_name = own_name
        self._networks: dict[str, dict[EntryKey, TableEntry]] = {}
        self._bytes = Counter[str]()  # by owner; no owner without entries
        self._total_bytes = 0
        self._changed: set[str] = set()

    def of(self, network: str) -> Mapping[EntryKey, TableEntry]:
        """Return the entries of a network, tombstones included."""
        return self._networks.get(network, {})

    def take_changed(self) -> set[str]:
        """Return the networks whose live entries have changed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def mark_changed(self, network: str) -> None:
        """Include a network in the next result of `take_changed`."""
        self._changed.add(network)

    def put(self, network: str, key: EntryKey, entry: TableEntry) -> bool:
        """Store an entry in place of an older one. Returns False if it is old or over a limit."""
        known = self.of(network).get(key)
        if known is not None and known.time >= entry.time:
            return False
        growth = _size(key, entry) - (0 if known is None else _size(key, known))
        if (
            growth > 0
            and entry.owner != self._own_name
            and (
                self._bytes[entry.owner] + growth > limits.OWNER_MAX_BYTES
                or self._total_bytes + growth > limits.TABLES_MAX_BYTES
            )
        ):
            return False
        if known is not None:
            self._remove(network, key)
        self._networks.setdefault(network, {})[key] = entry
        self._count(entry.owner, _size(key, entry))
        if entry.reap_at is None:
            self._changed.add(network)
        return True

    def is_full(self, owner: str) -> bool:
        """Return whether the entries of `owner` take all the bytes that one node may use."""
        return self._bytes[owner] >= limits.OWNER_MAX_BYTES

    def drop_owner(self, network: str, owner: str) -> None:
        """Delete the entries of a node that has failed, or has left the network."""
        if owner in self._bytes:
            self._drop(network, lambda entry: entry.owner == owner)

    def drop_network(self, network: str) -> None:
        """Delete all entries of a network."""
        self._drop(network, lambda _: True)
        self._networks.pop(network, None)
        self._changed.add(network)

    def reap(self, now: float) -> None:
        """Delete the tombstones whose time is over."""
        for network in self._networks:
            self._drop(network, lambda entry: entry.reap_at is not None and entry.reap_at <= now)

    def _drop(self, network: str, matches: Callable[[TableEntry], bool]) -> None:
        for key in [key for key, entry in self.of(network).items() if matches(entry)]:
            self._remove(network, key)

    def _remove(self, network: str, key: EntryKey) -> None:
        entry = self._networks[network].pop(key)
        self._count(entry.owner, -_size(key, entry))
        if entry.reap_at is None:
            self._changed.add(network)

    def _count(self, owner: str, size: int) -> None:
        self._total_bytes += size
        self._bytes[owner] += size
        if not self._bytes[owner]:
            del self._bytes[owner]


def _size(key: EntryKey, entry: TableEntry) -> int:
    return _OVERHEAD_BYTES + len(key.table) + len(key.key) + len(entry.value.data)
