"""Calls for extensions: types of objects that a user defines. They cannot be changed."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import AlreadyExists, InvalidArgument
from swarmd.cluster.store import Transaction
from swarmd.manager.controlapi.interfaces import listed
from swarmd.manager.controlapi.objects import COULD_NOT_FIND, ObjectCalls, require_fields

NO_ID = "extension ID must be provided"
RESOURCES_NAMED_MAX = 10


class ExtensionCalls(ObjectCalls):
    """Implements CreateExtension, GetExtension, RemoveExtension."""

    async def create_extension(
        self, request: api.CreateExtensionRequest, peer: object
    ) -> api.CreateExtensionResponse:
        """Store a new extension. Raises `InvalidArgument` if it has no name."""
        annotations = request.annotations
        if not annotations.name:
            raise InvalidArgument("extension name must be provided")
        wanted = api.Extension(
            id=self.new_id(), annotations=annotations, description=request.description
        )
        taken = AlreadyExists(f"extension {annotations.name} already exists")
        return api.CreateExtensionResponse(extension=await self._create(wanted, taken))

    async def get_extension(
        self, request: api.GetExtensionRequest, peer: object
    ) -> api.GetExtensionResponse:
        """Return one extension, by id."""
        require_fields(request, "extension_id", otherwise=NO_ID)
        return api.GetExtensionResponse(extension=self.find(api.Extension, request.extension_id))

    async def remove_extension(
        self, request: api.RemoveExtensionRequest, peer: object
    ) -> api.RemoveExtensionResponse:
        """Delete an extension that has no objects."""
        require_fields(request, "extension_id", otherwise=NO_ID)
        await self._remove(api.Extension, request.extension_id, _check_unused, COULD_NOT_FIND)
        return api.RemoveExtensionResponse()


def _check_unused(tx: Transaction, extension: api.Extension) -> None:
    """Refuse to remove an extension if resources name its *id* as their type.

    SwarmKit managers do the same. Resources that name it by its name are found by the store, which
    refuses with another text.
    """
    users = tx.by(api.Resource, "kind", extension.id)[:RESOURCES_NAMED_MAX]
    if users:
        word, joined = listed([user.annotations.name for user in users], "resource")
        raise InvalidArgument(
            f"extension '{extension.annotations.name}' is in use by the following {word}: {joined}"
        )
