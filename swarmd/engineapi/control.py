"""The client through which the REST API calls the managers."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Generic, TypeVar

from msgspec import Struct

from swarmd import api
from swarmd.base.errors import AlreadyExists
from swarmd.cluster.model.resourcekind import ResourceKind
from swarmd.transport.rpc.stubs import (
    CAStub,
    ControlStub,
    LogsStub,
    TaskControlStub,
    VolumeControlStub,
)

# Time limit in seconds of one manager call for a REST request (moby swarmRequestTimeout).
CALL_SECONDS = 20.0

T = TypeVar("T")


class ControlClient(ControlStub, CAStub, LogsStub, TaskControlStub, VolumeControlStub):
    """All gRPC methods that routes call. Each call is forwarded to the leader."""

    def resources(self, kind: ResourceKind[T]) -> Resources[T]:
        """Return the calls for the stored values of one kind, such as users."""
        return Resources(self, kind)


class Resources(Struct, Generic[T], frozen=True):
    """Reads and writes the resources of one kind. This also works while a Docker Engine leads."""

    control: ControlClient
    kind: ResourceKind[T]

    async def list(self, *keys: str) -> Sequence[api.Resource]:
        """Return the resources that exist for `keys`; without keys, all of this kind."""
        names = map(self.kind.resource_name, keys)
        filters = api.ListResourcesRequest.Filters(kind=self.kind.name, names=names)
        return (await self.control.list_resources(filters=filters)).resources

    async def register(self) -> None:
        """Register the kind, unless that is done already. `create` needs this."""
        with suppress(AlreadyExists):
            await self.control.create_extension(
                annotations=api.Annotations(name=self.kind.name), description=self.kind.description
            )

    async def create(self, key: str, value: T) -> api.Resource:
        """Store a new value. Raises `AlreadyExists` if there is one for `key`."""
        reply = await self.control.create_resource(
            annotations=api.Annotations(name=self.kind.resource_name(key)),
            kind=self.kind.name,
            payload=self.kind.encode(value),
        )
        return reply.resource

    async def update(self, id: str, version: api.Version, value: T) -> api.Resource:
        """Replace a value. Raises `InvalidArgument` if `version` is no longer the stored one."""
        reply = await self.control.update_resource(
            resource_id=id, resource_version=version, payload=self.kind.encode(value)
        )
        return reply.resource
