"""The store: the current objects of all kinds. Each entry of the log is applied as a whole."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import cached_property
from hashlib import blake2b
from typing import Any

from google.protobuf.unknown_fields import UnknownFieldSet
from msgspec import Struct

from swarmd import api
from swarmd.base.errors import SwarmError, invariant
from swarmd.base.listeners import Listeners
from swarmd.cluster.store.errors import StoreError
from swarmd.cluster.store.kinds import BY_TARGET, KINDS, Object, edit
from swarmd.cluster.store.table import Table
from swarmd.cluster.store.transaction import Action, Event, Transaction
from swarmd.cluster.store.view import Applied, View

log = logging.getLogger(__name__)
_SCRATCH_VERSION = 1 << 62  # later than that of any stored object


class Batch(Struct, frozen=True, dict=True):
    """Changes that subscribers get together: those of one log entry or restored snapshot.

    `version` is the commit index after the transaction, or None for entries of another leader.
    `restored`: a snapshot made the difference. The single changes that led to it are unknown, so
    readers that depend on history must start again.
    """

    events: tuple[Event, ...]
    version: int | None
    restored: bool = False

    @cached_property
    def kinds(self) -> frozenset[type[Object]]:
        """The types of the changed objects. Most subscribers can skip a batch of tasks."""
        return frozenset({type(event.object) for event in self.events})


Subscriber = Callable[[Batch], None]


class Store:
    """All objects of the cluster, in one table for each type.

    `strict` is for tests. It detects stored objects that were edited in place, by a fingerprint of
    each object (checked at each change, so slow with many objects), and refuses to use views after
    the state has changed.
    """

    def __init__(self, strict: bool = False) -> None:
        self._tables = {kind.type: Table(kind) for kind in KINDS}
        self._applied = Applied(self._tables, strict)
        self._view = View(self._applied)
        self._subscribers = Listeners[[Batch]]()
        self._prints: dict[tuple[str, str], bytes] = {}
        self._foreign: set[int] = set()

    def view(self) -> View:
        """Return a view of the current state, valid until the next entry is applied."""
        return self._view

    def begin(self, version: int, now: float) -> Transaction:
        """Start a transaction of the leader. It changes nothing until `commit`.

        `version` is the commit index now, `now` seconds since the epoch.
        """
        return Transaction(self._applied, version, now)

    def scratch(self, now: float) -> Transaction:
        """Start a transaction that is never committed, and so may outlast later entries.

        It sees those entries, except in the objects that it has changed itself.
        """
        return Transaction(Applied(self._tables, strict=False), _SCRATCH_VERSION, now)

    def commit(self, tx: Transaction, version: int | None) -> None:
        """Apply a leader's transaction after its log entry was committed.

        `version` is the commit index after it, None if unknown. Nothing may have been applied since
        `begin`: the caller has one entry in flight at a time.
        """
        invariant(tx.stamp is self._applied.stamp, "the state changed under a transaction")
        self._install(tuple(tx.events), version, restored=False)

    def apply(self, actions: Sequence[api.StoreAction], version: int | None = None) -> None:
        """Apply a log entry that another leader wrote, or that is replayed after a restart.

        The rules are those of a SwarmKit follower. If one action is not possible, the whole entry
        is dropped: StoreError is raised and nothing has changed. Actions on unknown kinds are
        skipped instead: newer managers apply the entry, and its other objects must be the same
        here.
        `version` is the commit index after the entry, None if unknown.
        """
        tx = Transaction(self._applied, None, 0.0)
        for number, action in enumerate(actions):
            try:
                tx.apply(action)
            except SwarmError as error:
                if (kind := foreign_kind(action)) is not None:
                    self._note_foreign(kind)
                    continue
                text = f"action {number + 1} of {len(actions)}: {error.message}"
                raise StoreError(text) from error
        self._install(tuple(tx.events), version, restored=False)

    def _note_foreign(self, kind: int) -> None:
        if kind not in self._foreign:
            self._foreign.add(kind)
            log.error("objects of the unknown kind %d are not stored", kind)

    def save(self) -> api.StoreSnapshot:
        """Return a copy of all objects, sorted by id within each kind."""
        snapshot = api.StoreSnapshot()
        for kind in KINDS:
            table = self._tables[kind.type]
            objects = [table.objects[id] for id in table.ids]
            getattr(snapshot, kind.snapshot).extend(objects)
        return snapshot

    def restore(self, snapshot: api.StoreSnapshot) -> None:
        """Replace all objects by a snapshot. Subscribers get the difference, marked `restored`."""
        events: list[Event] = []
        for kind in KINDS:
            current = self._tables[kind.type].objects
            given = {obj.id: obj for obj in getattr(snapshot, kind.snapshot)}
            for id in sorted(current.keys() | given.keys()):
                old, new = current.get(id), given.get(id)
                if new is None:
                    events.append(Event(Action.DELETE, current[id], old))
                elif old is None:
                    events.append(Event(Action.CREATE, edit(new)))
                elif old != new:
                    events.append(Event(Action.UPDATE, edit(new), old))
        self._install(tuple(events), None, restored=True)

    def subscribe(self, callback: Subscriber) -> Callable[[], None]:
        """Call `callback` after every change, in order. Returns a function that unsubscribes it.

        The callback runs during the change, so it must be short, must not raise and must not write.
        """
        return self._subscribers.add(callback)

    def verify(self) -> None:
        """In a strict store: raise InvariantViolation if a stored object was edited in place."""
        for (target, id), before in self._prints.items():
            after = _fingerprint(self._tables[BY_TARGET[target].type].objects[id])
            invariant(after == before, f"stored {target} {id} was edited in place")

    def _install(self, events: tuple[Event, ...], version: int | None, restored: bool) -> None:
        if self._applied.strict:
            self.verify()
        for event in events:
            self._install_one(event)
        if not events and not restored:
            return
        self._applied.stamp = object()
        self._view = View(self._applied)
        self._subscribers.call(Batch(events, version, restored))

    def _install_one(self, event: Event) -> None:
        obj = event.object
        table = self._tables[type(obj)]
        if event.action is Action.DELETE:
            table.remove(obj.id)
        else:
            table.put(obj)
        if self._applied.strict:
            key = (table.kind.target, obj.id)
            self._prints.pop(key, None)
            if event.action is not Action.DELETE:
                self._prints[key] = _fingerprint(obj)


def foreign_kind(action: api.StoreAction) -> int | None:
    """Return None if this version knows the kind of object that an action changes.

    For an unknown kind, return its field number in `StoreAction`.
    """
    if action.WhichOneof("target") is not None:
        return None
    fields = UnknownFieldSet(action)
    return int(fields[0].field_number) if len(fields) else None


def _fingerprint(obj: Any) -> bytes:
    return blake2b(obj.SerializeToString(deterministic=True), digest_size=16).digest()
