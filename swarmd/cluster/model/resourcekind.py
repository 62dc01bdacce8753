"""How swarmd stores values for which Docker's objects have no field, such as users.

Each value is the payload of a `Resource` object, which Docker Engines keep untouched. A kind of
resources must be registered, by an `Extension` object with its name, before the first is created.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Generic, Protocol, TypeVar

import msgspec
from google.protobuf.any_pb2 import Any as Payload
from msgspec import Struct

from swarmd import api

T = TypeVar("T")
_Named = TypeVar("_Named", api.Resource, api.Extension)


class Reader(Protocol):
    """The part of the store's `View` that is needed here."""

    def named(self, kind: type[_Named], name: str) -> _Named | None:
        """Return the object with this name, if there is one."""

    def by(self, kind: type[api.Resource], index: str, key: str) -> Sequence[api.Resource]:
        """Return the resources that the index lists under `key`."""


class ResourceKind(Struct, Generic[T], frozen=True):
    """One kind of stored values. Each value has a key, such as a user's name or a service's id.

    Planners use the methods here. The REST API goes through `engineapi.control.Resources`.
    """

    name: str
    type_url: str
    from_bytes: Callable[[bytes], T]
    to_bytes: Callable[[T], bytes] = msgspec.json.encode
    prefix: str = ""  # of the resources' names, which are unique across all kinds
    description: str = ""

    def resource_name(self, key: str) -> str:
        """Return the name of the resource for `key`."""
        return self.prefix + key

    def key_of(self, resource: api.Resource) -> str:
        """Return the key of a resource, even if its payload cannot be read."""
        return resource.annotations.name.removeprefix(self.prefix)

    def includes(self, stored: object) -> bool:
        """Whether an object of the store is a resource of this kind."""
        return isinstance(stored, api.Resource) and stored.kind == self.name

    def encode(self, value: T) -> Payload:
        """Return the payload that holds `value`."""
        return Payload(type_url=self.type_url, value=self.to_bytes(value))

    def decode(self, payload: Payload) -> T:
        """Return the value in a payload. Raises what `from_bytes` raises."""
        return self.from_bytes(payload.value)

    def value_of(self, resource: api.Resource | None) -> T | None:
        """Return the value in a resource; None without one, or if its JSON cannot be read."""
        try:
            return None if resource is None else self.decode(resource.payload)
        except msgspec.DecodeError:
            return None

    def readable(self, resources: Iterable[api.Resource]) -> list[tuple[api.Resource, T]]:
        """Return those of `resources` that can be read, each with its value."""
        pairs = ((resource, self.value_of(resource)) for resource in resources)
        return [(resource, value) for resource, value in pairs if value is not None]

    def find(self, view: Reader, key: str) -> api.Resource | None:
        """Return the resource for `key`, or None."""
        return view.named(api.Resource, self.resource_name(key))

    def get(self, view: Reader, key: str) -> T | None:
        """Return the value for `key`; None if it is missing or cannot be read."""
        return self.value_of(self.find(view, key))

    def all(self, view: Reader) -> list[tuple[api.Resource, T]]:
        """Return all resources that can be read, each with its value, sorted by id."""
        return self.readable(view.by(api.Resource, "kind", self.name))

    def registration(self, view: Reader, new_id: Callable[[], str]) -> api.Extension | None:
        """Return the object that must be created to register this kind; None if it exists."""
        if view.named(api.Extension, self.name) is not None:
            return None
        annotations = api.Annotations(name=self.name)
        return api.Extension(id=new_id(), annotations=annotations, description=self.description)

    def new(self, id: str, key: str, value: T) -> api.Resource:
        """Return a resource that holds `value`, to be created."""
        annotations = api.Annotations(name=self.resource_name(key))
        payload = self.encode(value)
        return api.Resource(id=id, annotations=annotations, kind=self.name, payload=payload)

    def updated(self, resource: api.Resource, value: T) -> api.Resource:
        """Return a copy of `resource` that holds `value`."""
        draft = api.Resource()
        draft.CopyFrom(resource)
        draft.payload.CopyFrom(self.encode(value))
        return draft
