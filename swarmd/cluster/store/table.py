"""One table: objects by id, and its indexes.

Every list of ids is sorted, so that results have the same order on every manager and in every
simulation run.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Any

from swarmd.cluster.store.kinds import Indexer, Keys, Kind

# Maximum objects that wait to be indexed; further ones are indexed when they are written. Catching
# up on 100,000 tasks at once takes more than a second, and a leader with such a pause is replaced.
BEHIND_MAX = 4096


class _Index:
    """The ids of a table's objects by key.

    Up to `BEHIND_MAX` changes are deferred until the index is read. A task changes several times
    before it runs, and most indexes are not read meanwhile.
    """

    def __init__(self, indexer: Indexer) -> None:
        self._indexer = indexer
        self._ids: dict[str, list[str]] = {}
        self._keys: dict[str, Keys] = {}  # by id; only for objects that have any
        self.changed: dict[str, Any] = {}
        """The objects that were added or replaced since the last `read`, by id."""

    def read(self) -> dict[str, list[str]]:
        """Return the sorted ids by key."""
        for id, obj in self.changed.items():
            self.enter(id, obj)
        self.changed.clear()
        return self._ids

    def enter(self, id: str, obj: Any) -> None:
        """List an object under the keys that it has now."""
        keys = self._indexer(obj)
        if keys != self._keys.get(id, ()):
            self._move(id, keys)

    def remove(self, id: str) -> None:
        """Forget an object."""
        self.changed.pop(id, None)
        self._move(id, ())

    def _move(self, id: str, keys: Keys) -> None:
        for key in self._keys.pop(id, ()):
            ids = self._ids[key]
            ids.pop(bisect_left(ids, id))
            if not ids:
                del self._ids[key]
        for key in keys:
            insort(self._ids.setdefault(key, []), id)
        if keys:
            self._keys[id] = keys


class Table:
    """All stored objects of one type. Only the store changes it."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self.objects: dict[str, Any] = {}
        self.ids: list[str] = []
        self.names: dict[str, str] = {}  # lower-case name -> id
        self.indexes = {name: _Index(indexer) for name, indexer in kind.indexes.items()}

    def put(self, obj: Any) -> None:
        """Add or replace an object."""
        id = obj.id
        old = self.objects.get(id)
        self.objects[id] = obj
        if old is None:
            insort(self.ids, id)
        self._rename(id, old, obj)
        for index in self.indexes.values():
            index.changed[id] = obj
            if len(index.changed) > BEHIND_MAX:
                index.enter(*index.changed.popitem())

    def remove(self, id: str) -> None:
        """Remove an object, which must exist."""
        self._rename(id, self.objects.pop(id), None)
        self.ids.pop(bisect_left(self.ids, id))
        for index in self.indexes.values():
            index.remove(id)

    def find(self, index: str, key: str) -> list[str]:
        """Return the ids that the index named `index` lists under `key`, sorted.

        The caller must not change the list.
        """
        return self.indexes[index].read().get(key, [])

    def _rename(self, id: str, old: Any | None, new: Any | None) -> None:
        if not self.kind.named:
            return
        before = None if old is None else self.kind.annotations(old).name.lower()
        after = None if new is None else self.kind.annotations(new).name.lower()
        if before is not None and before != after and self.names.get(before) == id:
            del self.names[before]
        if after is not None:
            self.names[after] = id
