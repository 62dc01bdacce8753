"""Finds, creates, updates and removes one object; the same for all types of objects."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from swarmd import api
from swarmd.base.entropy import new_id
from swarmd.base.errors import InvalidArgument, NotFound, SwarmError
from swarmd.cluster.store import NameConflict, ObjectT, Transaction, View, edit, kind_of
from swarmd.manager.controlapi.filters import NameFilters, matches
from swarmd.manager.controlapi.interfaces import ControlDeps

NOT_FOUND = "{} {} not found"
COULD_NOT_FIND = "could not find {} {}"


def require_fields(request: Message, *fields: str, otherwise: str = "invalid argument") -> None:
    """Raise `InvalidArgument(otherwise)` if one of `fields` is missing or empty in the request."""
    known = request.DESCRIPTOR.fields_by_name
    for name in fields:
        if not (request.HasField(name) if known[name].has_presence else getattr(request, name)):
            raise InvalidArgument(otherwise)


def find(view: View, kind: type[ObjectT], id: str, missing: str = NOT_FOUND) -> ObjectT:
    """Return the object with this id. Raises `NotFound` with the text `missing`."""
    found = view.get(kind, id)
    if found is None:
        raise NotFound(missing.format(kind_of(kind).target, id))
    return found


def replace_labels(annotations: api.Annotations, wanted: api.Annotations) -> None:
    """Replace all labels in `annotations` by those in `wanted`."""
    annotations.labels.clear()
    annotations.labels.update(wanted.labels)


class ObjectCalls:
    """Base of the classes that make up the Control service, one for each type of object.

    The checks that are passed to its methods run in the transaction, on the newest state.
    """

    def __init__(self, needs: ControlDeps) -> None:
        self.needs = needs

    def new_id(self) -> str:
        """Return an id for a new object."""
        return new_id(self.needs.entropy)

    def find(self, kind: type[ObjectT], id: str) -> ObjectT:
        """Return the object with this id. Raises `NotFound`."""
        return find(self.needs.store.view(), kind, id)

    def matching(
        self,
        kind: type[ObjectT],
        filters: NameFilters,
        rule: Callable[[NameFilters, str, api.Annotations], bool] = matches,
    ) -> list[ObjectT]:
        """Return all objects of a type that pass `filters`; `rule` decides for each object."""
        annotations = kind_of(kind).annotations
        found = self.needs.store.view().all(kind)
        return [obj for obj in found if rule(filters, obj.id, annotations(obj))]

    async def _create(
        self,
        wanted: ObjectT,
        taken: SwarmError,
        check: Callable[[Transaction], None] = lambda tx: None,
    ) -> ObjectT:
        """Store the new object `wanted`. Raises `taken` when another object has its name."""

        def change(tx: Transaction) -> ObjectT:
            check(tx)
            try:
                return tx.create(wanted)
            except NameConflict:
                raise taken from None

        return await self.needs.committer.update(change)

    async def _update(
        self,
        kind: type[ObjectT],
        id: str,
        version: api.Version,
        revise: Callable[[Transaction, ObjectT], None],
    ) -> ObjectT:
        """Let `revise` change an object, unless the object is newer than `version`."""

        def change(tx: Transaction) -> ObjectT:
            revised = edit(find(tx, kind, id))
            revised.meta.version.CopyFrom(version)
            revise(tx, revised)
            return tx.update(revised)

        return await self.needs.committer.update(change)

    async def _remove(
        self,
        kind: type[ObjectT],
        id: str,
        check: Callable[[Transaction, ObjectT], Any] = lambda tx, obj: None,
        missing: str = NOT_FOUND,
    ) -> None:
        """Delete an object. If `check` raises an error, the object stays.

        `missing`: the error text if there is no such object.
        """

        def change(tx: Transaction) -> None:
            check(tx, find(tx, kind, id, missing))
            tx.delete(kind, id)

        await self.needs.committer.update(change)
