"""Calls for resources: objects of the types that extensions define. Their data is opaque."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import AlreadyExists, Conflict, InvalidArgument
from swarmd.cluster.store import Transaction, UnknownKind, edit
from swarmd.manager.controlapi.filters import matches_any_name
from swarmd.manager.controlapi.objects import ObjectCalls, find, require_fields

NO_ID = "resource ID must be present"


class ResourceCalls(ObjectCalls):
    """Implements CreateResource, GetResource, ListResources, UpdateResource, RemoveResource."""

    async def create_resource(
        self, request: api.CreateResourceRequest, peer: object
    ) -> api.CreateResourceResponse:
        """Store a new resource. Its type must exist as an extension.

        Raises `InvalidArgument` if it does not, or if the name is missing.
        """
        if not request.annotations.name:
            raise InvalidArgument("Resource must have a name")
        if not request.kind:
            raise InvalidArgument("Resource must belong to an Extension")
        wanted = api.Resource(id=self.new_id(), annotations=request.annotations, kind=request.kind)
        if request.HasField("payload"):
            wanted.payload.CopyFrom(request.payload)
        name = request.annotations.name
        taken = AlreadyExists(f"A resource with name {name} already exists")
        try:
            with self.needs.asking(wanted.id, peer):
                return api.CreateResourceResponse(resource=await self._create(wanted, taken))
        except UnknownKind:
            raise InvalidArgument(f"Kind {request.kind} is not registered") from None

    async def get_resource(
        self, request: api.GetResourceRequest, peer: object
    ) -> api.GetResourceResponse:
        """Return one resource, by id."""
        require_fields(request, "resource_id", otherwise=NO_ID)
        return api.GetResourceResponse(resource=self.find(api.Resource, request.resource_id))

    async def list_resources(
        self, request: api.ListResourcesRequest, peer: object
    ) -> api.ListResourcesResponse:
        """Return all resources that match."""
        view, filters = self.needs.store.view(), request.filters
        if filters.kind:
            candidates = view.by(api.Resource, "kind", filters.kind)
        else:
            candidates = view.all(api.Resource)
        found = [
            resource
            for resource in candidates
            if matches_any_name(filters, resource.id, resource.annotations)
        ]
        return api.ListResourcesResponse(resources=found)

    async def update_resource(
        self, request: api.UpdateResourceRequest, peer: object
    ) -> api.UpdateResourceResponse:
        """Replace a resource's annotations and payload, each only if given. The name must stay."""
        require_fields(
            request, "resource_id", "resource_version", otherwise="must include ID and version"
        )

        def change(tx: Transaction) -> api.Resource:
            resource = edit(find(tx, api.Resource, request.resource_id))
            if request.HasField("annotations"):
                if request.annotations.name != resource.annotations.name:
                    raise InvalidArgument("cannot change resource name")
                resource.annotations.CopyFrom(request.annotations)
            resource.meta.version.CopyFrom(request.resource_version)
            if request.HasField("payload"):
                resource.payload.CopyFrom(request.payload)
            try:
                return tx.update(resource)
            except Conflict as error:
                raise InvalidArgument(error.message) from None

        return api.UpdateResourceResponse(resource=await self.needs.committer.update(change))

    async def remove_resource(
        self, request: api.RemoveResourceRequest, peer: object
    ) -> api.RemoveResourceResponse:
        """Delete the resource with the requested id."""
        require_fields(request, "resource_id", otherwise=NO_ID)
        with self.needs.asking(request.resource_id, peer):
            await self._remove(api.Resource, request.resource_id)
        return api.RemoveResourceResponse()
