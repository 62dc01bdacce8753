"""A transaction: changes on top of the applied state, each checked when it is made.

The checks are those that a SwarmKit follower makes on every action of an entry, in order, plus the
leader's version check. So every member can apply a transaction that passes them.

All state of a transaction is in dicts, and every write to them is recorded with the value it
replaced. A savepoint is the lengths of two lists; a rollback undoes the recorded writes backwards.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Any, NamedTuple

from google.protobuf.timestamp_pb2 import Timestamp
from msgspec import Struct

from swarmd import api
from swarmd.base.errors import Conflict, SwarmError, invariant
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.names import DEFAULT_CLUSTER
from swarmd.cluster.store.errors import (
    ExtensionFixed,
    ExtensionInUse,
    NameConflict,
    ObjectExists,
    ObjectMissing,
    UnknownKind,
)
from swarmd.cluster.store.kinds import BY_TARGET, Kind, Object, ObjectT, edit, kind_of
from swarmd.cluster.store.table import Table
from swarmd.cluster.store.view import Applied, View


class Action(enum.IntEnum):
    """What happened to an object; the numbers are those of StoreActionKind."""

    CREATE = 1
    UPDATE = 2
    DELETE = 3


_WIRE = {
    Action.CREATE: api.StoreActionKind.STORE_ACTION_CREATE,
    Action.UPDATE: api.StoreActionKind.STORE_ACTION_UPDATE,
    Action.DELETE: api.StoreActionKind.STORE_ACTION_REMOVE,
}


class Event(Struct, frozen=True):
    """One change of one object.

    `object` is the new state, for DELETE the last one; `old` is the state before, for
    UPDATE and DELETE. `only_spec`: the rest is known to be unchanged, except the metadata. Readers
    may use that to save comparisons; False tells nothing.
    """

    action: Action
    object: Object
    old: Object | None = None
    only_spec: bool = False


class Savepoint(NamedTuple):
    """A moment inside a transaction to which it can be rolled back."""

    actions: int
    events: int
    notes: int


_ABSENT: Any = object()


class _Overlay:
    """The changes of a transaction to one table. The value None means deleted."""

    __slots__ = ("names", "objects")

    def __init__(self) -> None:
        self.objects: dict[str, Any] = {}
        self.names: dict[str, str | None] = {}


class Transaction(View):
    """Changes that become one log entry. It sees its own changes. `Store.begin` creates it.

    A transaction is used once. With `version` None it applies an existing entry: metadata is stored
    as received, versions are not compared, and no actions are collected.
    """

    def __init__(self, applied: Applied, version: int | None, now: float) -> None:
        super().__init__(applied)
        self.version = version
        self.now = now
        """Seconds since the epoch, written into the metadata of changed objects."""
        self.actions: list[api.StoreAction] = []
        self.events: list[Event] = []
        self._stamp_time: Timestamp = timestamp(now)
        self._overlays: dict[type[Any], _Overlay] = {}
        self._notes: list[tuple[dict[str, Any], str, Any]] = []

    def get(self, kind: type[ObjectT], id: str) -> ObjectT | None:
        """The object with this id, as changed by the transaction, or None."""
        overlay = self._overlays.get(kind)
        if overlay is not None and id in overlay.objects:
            found: ObjectT | None = overlay.objects[id]
            return found
        return super().get(kind, id)

    def all(self, kind: type[ObjectT]) -> list[ObjectT]:
        """All objects of a kind, sorted by id."""
        overlay = self._overlays.get(kind)
        if overlay is None:
            return super().all(kind)
        ids = set(self._table(kind).ids)
        ids.update(overlay.objects)
        return self._present(kind, ids)

    def by(self, kind: type[ObjectT], index: str, key: str) -> list[ObjectT]:
        """Return the objects that the index named `index` lists under `key`, sorted by id."""
        overlay = self._overlays.get(kind)
        if overlay is None:
            return super().by(kind, index, key)
        table = self._table(kind)
        ids = set(table.find(index, key)).difference(overlay.objects)
        indexer = table.kind.indexes[index]
        for id, obj in overlay.objects.items():
            if obj is not None and key in indexer(obj):
                ids.add(id)
        return self._present(kind, ids)

    def has(self, kind: type[ObjectT], index: str, key: str) -> bool:
        """Whether `by` would return an object."""
        return bool(self.by(kind, index, key))

    def named(self, kind: type[ObjectT], name: str) -> ObjectT | None:
        """The object with this name, compared in lower case."""
        overlay = self._overlays.get(kind)
        lower = name.lower()
        if overlay is None or lower not in overlay.names:
            return super().named(kind, name)
        id = overlay.names[lower]
        return None if id is None else self.get(kind, id)

    def cluster(self) -> api.Cluster | None:
        """The default cluster object, as changed by the transaction, or None."""
        return self.named(api.Cluster, DEFAULT_CLUSTER)

    def count(self, kind: type[ObjectT]) -> int:
        """How many objects of a kind exist, with the transaction's changes."""
        return len(self.all(kind))

    def create(self, obj: ObjectT) -> ObjectT:
        """Add a copy of `obj` with version and times in its metadata; returns that copy.

        Raises ObjectExists, NameConflict, UnknownKind.
        """
        kind = kind_of(type(obj))
        invariant(bool(obj.id), f"a {kind.target} needs an id")
        self._check_create(kind, obj)
        copy = self._entered(kind, Action.CREATE, obj)
        self._set_meta(copy, None)
        self._put(kind, copy)
        self.events.append(Event(Action.CREATE, copy))
        return copy

    def update(self, obj: ObjectT) -> ObjectT:
        """Replace the object by a copy of `obj` with new metadata; returns that copy.

        Raises ObjectMissing, NameConflict, UnknownKind, ExtensionFixed, and Conflict when the
        object was changed since `obj` was copied from it.
        """
        kind = kind_of(type(obj))
        old = self._check_update(kind, obj)
        copy = self._entered(kind, Action.UPDATE, obj)
        self._set_meta(copy, old)
        self._put(kind, copy)
        self.events.append(Event(Action.UPDATE, copy, old))
        return copy

    def update_node_spec(self, node_id: str, version: int, spec: api.NodeSpec) -> api.Node:
        """Replace the spec of a node, and return the new object. Faster than `edit` and `update`.

        Raises ObjectMissing, and Conflict if `version` is not the node's.
        """
        kind, old = kind_of(api.Node), self.get(api.Node, node_id)
        if old is None:
            raise ObjectMissing
        if old.meta.version.index != version:
            raise Conflict
        copy = self._entered(kind, Action.UPDATE, old)
        copy.spec.CopyFrom(spec)
        self._set_meta(copy, None)
        self._put(kind, copy)
        self.events.append(Event(Action.UPDATE, copy, old, only_spec=True))
        return copy

    def delete(self, kind: type[ObjectT], id: str) -> None:
        """Remove an object. Raises ObjectMissing, ExtensionInUse."""
        old = self.get(kind, id)
        if old is None:
            raise ObjectMissing
        if isinstance(old, api.Extension) and self.by(api.Resource, "kind", old.annotations.name):
            raise ExtensionInUse
        rules = kind_of(kind)
        overlay = self._overlay(kind)
        self._write(overlay.objects, id, None)
        if rules.named:
            self._unname(rules, overlay, old)
        self.events.append(Event(Action.DELETE, old, old))
        if self.version is not None:
            self._entered(rules, Action.DELETE, old)

    def apply(self, action: api.StoreAction) -> None:
        """Apply one action of an existing log entry.

        Raises a `SwarmError` if it is not possible.
        """
        target = action.WhichOneof("target")
        if target is None or action.action not in Action._value2member_map_:
            raise SwarmError("unrecognized action type")
        obj = getattr(action, target)
        if not obj.id:
            raise SwarmError("object without an id")
        match Action(action.action):
            case Action.CREATE:
                self.create(obj)
            case Action.UPDATE:
                self.update(obj)
            case Action.DELETE:
                self.delete(BY_TARGET[target].type, obj.id)

    def savepoint(self) -> Savepoint:
        """Return a savepoint for `rollback`. Costs almost nothing."""
        return Savepoint(len(self.actions), len(self.events), len(self._notes))

    def rollback(self, to: Savepoint) -> None:
        """Undo everything since the savepoint. Later savepoints become invalid."""
        invariant(
            to.actions <= len(self.actions) and to.notes <= len(self._notes),
            "rollback to a savepoint that was already undone",
        )
        while len(self._notes) > to.notes:
            values, key, before = self._notes.pop()
            if before is _ABSENT:
                del values[key]
            else:
                values[key] = before
        del self.actions[to.actions :]
        del self.events[to.events :]

    def _present(self, kind: type[ObjectT], ids: Iterable[str]) -> list[ObjectT]:
        found = (self.get(kind, id) for id in sorted(ids))
        return [obj for obj in found if obj is not None]

    def _check_create(self, kind: Kind, obj: Any) -> None:
        if kind.type is api.Resource:
            self._check_registered(obj)
        if kind.name_on_create:
            name = kind.annotations(obj).name
            if self.named(kind.type, name) is not None:
                raise NameConflict
            if kind.type is api.Extension and name in BY_TARGET:
                raise NameConflict  # names of built-in kinds are reserved, in exactly this spelling
        if self.get(kind.type, obj.id) is not None:
            raise ObjectExists

    def _check_update(self, kind: Kind, obj: Any) -> Any:
        if kind.type is api.Extension:
            raise ExtensionFixed
        if kind.type is api.Resource:
            self._check_registered(obj)
        if kind.name_on_update:
            holder = self.named(kind.type, kind.annotations(obj).name)
            if holder is not None and holder.id != obj.id:
                raise NameConflict
        old = self.get(kind.type, obj.id)
        if old is None:
            raise ObjectMissing
        if self.version is not None and old.meta.version.index != obj.meta.version.index:
            raise Conflict
        return old

    def _check_registered(self, resource: api.Resource) -> None:
        if self.named(api.Extension, resource.kind) is None:
            raise UnknownKind

    def _entered(self, kind: Kind, action: Action, obj: ObjectT) -> ObjectT:
        """Return a copy of `obj` to be stored.

        A leader's transaction also adds it to the log entry.
        """
        if self.version is None:
            return edit(obj)
        entered = api.StoreAction()
        entered.action = _WIRE[action]  # faster than an argument of the constructor
        copy: Any = getattr(entered, kind.target)
        copy.CopyFrom(obj)
        self.actions.append(entered)
        made: ObjectT = copy
        return made

    def _set_meta(self, obj: Any, old: Any | None) -> None:
        """Write version and times into the metadata of `obj`, in a leader's transaction.

        The time of creation is that of `old`, which `obj` replaces, or else its own, or now.
        """
        if self.version is None:
            return
        meta = obj.meta
        meta.version.index = self.version
        if old is not None and old.meta.HasField("created_at"):
            meta.created_at.CopyFrom(old.meta.created_at)
        elif not meta.HasField("created_at"):
            meta.created_at.CopyFrom(self._stamp_time)
        meta.updated_at.CopyFrom(self._stamp_time)

    def _put(self, kind: Kind, obj: Any) -> None:
        overlay = self._overlay(kind.type)
        if kind.named:
            old = self.get(kind.type, obj.id)
            name = kind.annotations(obj).name.lower()
            if old is not None and kind.annotations(old).name.lower() != name:
                self._unname(kind, overlay, old)
            self._write(overlay.names, name, obj.id)
        self._write(overlay.objects, obj.id, obj)

    def _unname(self, kind: Kind, overlay: _Overlay, old: Any) -> None:
        name = kind.annotations(old).name.lower()
        table: Table = self._table(kind.type)
        if overlay.names.get(name, table.names.get(name)) == old.id:
            self._write(overlay.names, name, None)

    def _overlay(self, kind: type[Any]) -> _Overlay:
        overlay = self._overlays.get(kind)
        if overlay is None:
            overlay = self._overlays[kind] = _Overlay()
        return overlay

    def _write(self, values: dict[str, Any], key: str, value: Any) -> None:
        self._notes.append((values, key, values.get(key, _ABSENT)))
        values[key] = value
