"""`View`: read the stored objects. A transaction is also a view, with its own changes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarmd import api
from swarmd.base.errors import invariant
from swarmd.cluster.model.names import DEFAULT_CLUSTER
from swarmd.cluster.store.kinds import ObjectT, kind_of
from swarmd.cluster.store.table import Table


class Applied:
    """The applied state, shared by the store, its views and its transactions.

    `stamp` is a new object after every change: two views with the same stamp see the same state,
    even views of different stores.
    """

    def __init__(self, tables: Mapping[type[Any], Table], strict: bool) -> None:
        self.tables = tables
        self.strict = strict
        self.stamp: object = object()


class View:
    """Reads the stored objects.

    Valid until the next log entry is applied; never keep it over an await. The objects returned are
    the stored ones: do not change them, `edit` a copy. In a strict store, using a view after an
    apply raises `InvariantViolation`.
    """

    def __init__(self, applied: Applied) -> None:
        self._applied = applied
        self._stamp = applied.stamp

    @property
    def stamp(self) -> object:
        """An object that stands for the state which this view reads.

        Views whose stamps are the same object read the same state.
        """
        return self._stamp

    @property
    def strict(self) -> bool:
        """True in tests; then violations of the store's rules are detected."""
        return self._applied.strict

    def get(self, kind: type[ObjectT], id: str) -> ObjectT | None:
        """The object with this id, or None."""
        return self._table(kind).objects.get(id)

    def all(self, kind: type[ObjectT]) -> list[ObjectT]:
        """All objects of a kind, sorted by id."""
        table = self._table(kind)
        return [table.objects[id] for id in table.ids]

    def by(self, kind: type[ObjectT], index: str, key: str) -> list[ObjectT]:
        """Return the objects that the index named `index` lists under `key`, sorted by id.

        README.md of this package lists the indexes.
        """
        table = self._table(kind)
        return [table.objects[id] for id in table.find(index, key)]

    def has(self, kind: type[ObjectT], index: str, key: str) -> bool:
        """Whether `by` would return an object."""
        return bool(self._table(kind).find(index, key))

    def named(self, kind: type[ObjectT], name: str) -> ObjectT | None:
        """The object with this name, compared in lower case; only for kinds with names."""
        table = self._table(kind)
        invariant(table.kind.named, f"a {table.kind.target} has no unique name")
        id = table.names.get(name.lower())
        return None if id is None else table.objects[id]

    def count(self, kind: type[ObjectT]) -> int:
        """How many objects of a kind there are."""
        return len(self._table(kind).objects)

    def cluster(self) -> api.Cluster | None:
        """The default cluster object, or None before it is created.

        Must be fast, because it is called for every request of a node.
        """
        table = self._table(api.Cluster)
        id = table.names.get(DEFAULT_CLUSTER)
        return None if id is None else table.objects[id]

    def _table(self, kind: type[Any]) -> Table:
        applied = self._applied
        if applied.strict:
            invariant(self._stamp is applied.stamp, "a view was used after the state had changed")
        try:
            return applied.tables[kind]
        except KeyError:  # a bug of the caller
            return applied.tables[kind_of(kind).type]
