"""Calls for configs. They are like secrets, but their data can be read."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import AlreadyExists
from swarmd.cluster.store import Transaction
from swarmd.manager.controlapi.filters import matches_any_name
from swarmd.manager.controlapi.objects import (
    COULD_NOT_FIND,
    ObjectCalls,
    replace_labels,
    require_fields,
)
from swarmd.manager.controlapi.secrets import check_unused
from swarmd.manager.controlapi.validate_payload import check_config_spec, check_labels_only

NO_ID = "config ID must be provided"


class ConfigCalls(ObjectCalls):
    """Implements CreateConfig, GetConfig, ListConfigs, UpdateConfig, RemoveConfig."""

    async def create_config(
        self, request: api.CreateConfigRequest, peer: object
    ) -> api.CreateConfigResponse:
        """Store a new config."""
        require_fields(request, "spec")
        check_config_spec(request.spec)
        taken = AlreadyExists(f"config {request.spec.annotations.name} already exists")
        config = await self._create(api.Config(id=self.new_id(), spec=request.spec), taken)
        return api.CreateConfigResponse(config=config)

    async def get_config(
        self, request: api.GetConfigRequest, peer: object
    ) -> api.GetConfigResponse:
        """Return one config with its data."""
        require_fields(request, "config_id", otherwise=NO_ID)
        return api.GetConfigResponse(config=self.find(api.Config, request.config_id))

    async def list_configs(
        self, request: api.ListConfigsRequest, peer: object
    ) -> api.ListConfigsResponse:
        """Return all configs that match, with their data."""
        found = self.matching(api.Config, request.filters, matches_any_name)
        return api.ListConfigsResponse(configs=found)

    async def update_config(
        self, request: api.UpdateConfigRequest, peer: object
    ) -> api.UpdateConfigResponse:
        """Replace a config's labels. Nothing else can be changed."""
        require_fields(request, "config_id", "config_version", "spec")

        def revise(tx: Transaction, config: api.Config) -> None:
            check_labels_only(config.spec, request.spec)
            replace_labels(config.spec.annotations, request.spec.annotations)

        config = await self._update(api.Config, request.config_id, request.config_version, revise)
        return api.UpdateConfigResponse(config=config)

    async def remove_config(
        self, request: api.RemoveConfigRequest, peer: object
    ) -> api.RemoveConfigResponse:
        """Delete a config that no service uses."""
        require_fields(request, "config_id", otherwise=NO_ID)
        await self._remove(api.Config, request.config_id, check_unused, COULD_NOT_FIND)
        return api.RemoveConfigResponse()
