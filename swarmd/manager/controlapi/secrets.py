"""Calls for secrets. Their data can be stored, but is never returned."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import AlreadyExists, InvalidArgument, SwarmError
from swarmd.cluster.store import Transaction
from swarmd.manager.controlapi import redact
from swarmd.manager.controlapi.filters import matches_any_name
from swarmd.manager.controlapi.interfaces import listed
from swarmd.manager.controlapi.objects import (
    COULD_NOT_FIND,
    ObjectCalls,
    replace_labels,
    require_fields,
)
from swarmd.manager.controlapi.validate_payload import check_labels_only, check_secret_spec

NO_ID = "secret ID must be provided"


class SecretCalls(ObjectCalls):
    """Implements CreateSecret, GetSecret, ListSecrets, UpdateSecret, RemoveSecret."""

    async def create_secret(
        self, request: api.CreateSecretRequest, peer: object
    ) -> api.CreateSecretResponse:
        """Store a new secret. Raises `SwarmError` if it has a driver: managers run no plugins."""
        require_fields(request, "spec")
        check_secret_spec(request.spec)
        driver = request.spec.driver.name
        if driver:
            raise SwarmError(f'plugin "{driver}" not found')
        taken = AlreadyExists(f"secret {request.spec.annotations.name} already exists")
        secret = await self._create(api.Secret(id=self.new_id(), spec=request.spec), taken)
        return api.CreateSecretResponse(secret=redact.secret(secret))

    async def get_secret(
        self, request: api.GetSecretRequest, peer: object
    ) -> api.GetSecretResponse:
        """Return one secret without its data."""
        require_fields(request, "secret_id", otherwise=NO_ID)
        secret = self.find(api.Secret, request.secret_id)
        return api.GetSecretResponse(secret=redact.secret(secret))

    async def list_secrets(
        self, request: api.ListSecretsRequest, peer: object
    ) -> api.ListSecretsResponse:
        """Return all secrets that match and are not internal, without their data."""
        found = self.matching(api.Secret, request.filters, matches_any_name)
        shown = [redact.secret(secret) for secret in found if not secret.internal]
        return api.ListSecretsResponse(secrets=shown)

    async def update_secret(
        self, request: api.UpdateSecretRequest, peer: object
    ) -> api.UpdateSecretResponse:
        """Replace a secret's labels. Nothing else can be changed."""
        require_fields(request, "secret_id", "secret_version", "spec")

        def revise(tx: Transaction, secret: api.Secret) -> None:
            check_labels_only(secret.spec, request.spec)
            replace_labels(secret.spec.annotations, request.spec.annotations)

        secret = await self._update(api.Secret, request.secret_id, request.secret_version, revise)
        return api.UpdateSecretResponse(secret=redact.secret(secret))

    async def remove_secret(
        self, request: api.RemoveSecretRequest, peer: object
    ) -> api.RemoveSecretResponse:
        """Delete a secret that no service uses."""
        require_fields(request, "secret_id", otherwise=NO_ID)
        await self._remove(api.Secret, request.secret_id, check_unused, COULD_NOT_FIND)
        return api.RemoveSecretResponse()


def check_unused(tx: Transaction, payload: api.Secret | api.Config) -> None:
    """Refuse to remove a secret or config that services still use. Raises `InvalidArgument`."""
    kind = "secret" if isinstance(payload, api.Secret) else "config"
    names = [service.spec.annotations.name for service in tx.by(api.Service, kind, payload.id)]
    if names:
        word, joined = listed(names, "service")
        raise InvalidArgument(
            f"{kind} '{payload.spec.annotations.name}' is in use by the following {word}: {joined}"
        )
