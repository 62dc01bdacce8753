"""Carries out the steps of a deploy on a scratch copy of the store. Start at `DryRun`.

The steps go through the same routes, policy and Control service as real writes, so a dry run has
no rules of its own.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from functools import partial
from typing import Any, cast

from aiohttp import web
from msgspec.structs import replace
from multidict import MultiDict, MultiDictProxy

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.cluster.access.grants import is_grantable
from swarmd.cluster.access.policy import Need
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.model.revisions import USABLE, Lookup, stack_of
from swarmd.engineapi.authorization import Forbidden, RestrictedClient, explain
from swarmd.engineapi.backend import Backend
from swarmd.engineapi.call import AuditNotes, RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields, fields_of
from swarmd.engineapi.convert.network import network_spec
from swarmd.engineapi.convert.secret import config_spec, secret_spec
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.lookups import CONFIG, NETWORK, SECRET, SERVICE, ObjectKind
from swarmd.engineapi.routes import networks, services
from swarmd.stackplan.steps import Step

# How long a follower waits for its copy of the store to have what the leader has.
CATCH_UP_ATTEMPTS, CATCH_UP_PAUSE_SECONDS = 100, 0.02
# Size limit of all secrets and configs in a dry run. Their steps have `DataBytes`, not `Data`.
DATA_BYTES_MAX = 128 << 20
_FILE_BYTES_MAX = 1 << 20  # more than the manager accepts
_KINDS = {"service": api.Service, **USABLE}


async def catch_up(context: Context) -> None:
    """Wait until this manager's copy of the store has the objects that the leader has now."""
    kinds: tuple[ObjectKind[Any], ...] = (SERVICE, NETWORK, SECRET, CONFIG)
    listed = [item for kind in kinds for item in await kind.list(context.control(), None)]
    service_ids = {item.id for item in listed if isinstance(item, api.Service)}

    def is_current(view: Any) -> bool:
        own = ((view.get(type(item), item.id), item.meta.version.index) for item in listed)
        has_all = all(found and found.meta.version.index >= index for found, index in own)
        return has_all and all(service.id in service_ids for service in view.all(api.Service))

    # Objects that others create or remove meanwhile can keep this false, which does no harm.
    for _ in range(CATCH_UP_ATTEMPTS):
        if context.backend.read(is_current):
            return
        await asyncio.sleep(CATCH_UP_PAUSE_SECONDS)


def link_files(spec: Json, named: Lookup) -> None:
    """Give those secrets and configs of a ServiceSpec that have only a name their ids."""
    container = fields_of(spec, "swarm.ServiceSpec").child("TaskTemplate").get("ContainerSpec")
    for kind in ("Secret", "Config") if isinstance(container, dict) else ():
        uses = cast(Json, container).get(f"{kind}s")
        for use in uses if isinstance(uses, list) else ():
            fields = fields_of(use, f"swarm.{kind}Reference")
            found = named(USABLE[kind.lower()], fields.text(f"{kind}Name"))
            if found is not None and not fields.text(f"{kind}ID"):
                use[f"{kind}ID"] = found.id
                privileges = cast(Json, container).get("Privileges")
                if "Runtime" in use and isinstance(privileges, dict):
                    privileges["CredentialSpec"] = {"Config": found.id}


class _StepCall(RestCall):
    """The request that a client would send for one step."""

    def __init__(self, call: RestCall, principal: Principal, body: Json, old: Any) -> None:
        super().__init__(call.request, call.path, call.version, call.replies)
        self.principal, self._body, self._notes = principal, body, AuditNotes()
        self.ident, version = (old.id, old.meta.version.index) if old else ("", 0)
        self.query = MultiDictProxy(MultiDict(version=str(version)))

    @property
    def audit(self) -> AuditNotes:
        return self._notes

    async def body_json(self) -> Any:
        return self._body


class _ScratchBackend:
    """The node, with the scratch copy in place of its manager's store."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._client, self.view = backend.scratch()

    def control(self) -> Any:
        return self._client

    def read(self, function: Any) -> Any:
        return function(self.view)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)


class DryRun:
    """The steps of one deploy of `stack`, tried with the rights of the client of `call`.

    After `run`, `view` shows the swarm as it would be. `errors` and `warnings` have lines that
    begin with the object, and `needs` has the rights that the client lacks.
    """

    def __init__(self, context: Context, call: RestCall, stack: str) -> None:
        backend = _ScratchBackend(context.backend)
        self._context = replace(context, backend=cast(Backend, backend), restrict=None)
        self._call, self._stack, self._data_bytes = call, stack, 0
        self.view = backend.view
        self.errors: list[str] = []
        self.warnings: list[str] = []
        self.needs: list[Need] = []

    async def run(self, steps: Sequence[Step]) -> None:
        """Try all steps, also those after one that fails. Raises a 413 `HTTPError`."""
        for step in steps:
            await asyncio.sleep(0)  # nothing else here waits, and Raft shares the event loop
            subject = f"{step.kind} {step.name}"
            try:
                warnings = await self._try(step, self._call.principal)
            except Forbidden as error:
                self.needs += error.needs
                self.errors += [f"{subject}: {explain(need)}" for need in error.needs]
                await self._try_with_rights(step, error.needs)
            except (HTTPError, SwarmError) as error:
                if self._data_bytes > DATA_BYTES_MAX:
                    raise
                self.errors.append(f"{subject}: {error.message}")
            else:
                self.warnings += [f"{subject}: {warning}" for warning in warnings]

    async def _try_with_rights(self, step: Step, needs: Sequence[Need]) -> None:
        """Apply a refused step anyway, because the checks of later ones depend on it.

        A service that no grant allows is left out: its templates could take any time to expand.
        """
        principal = self._call.principal
        if all(is_grantable(need.right) for need in needs):
            grants = (*principal.grants, *(need.right for need in needs))
            principal = replace(principal, grants=grants)
        elif step.kind != "service":
            principal = replace(principal, role=Role.ADMIN)
        try:
            await self._try(step, principal)
        except (HTTPError, SwarmError) as error:
            if not isinstance(error, Forbidden):
                self.errors.append(f"{step.kind} {step.name}: {error.message}")

    async def _try(self, step: Step, principal: Principal) -> list[str]:
        fields = fields_of(step.spec, "swarmd.Step.Spec")
        old = self._stored(step, fields)
        call, context = _StepCall(self._call, principal, step.spec, old), self._context
        if principal.role is not Role.ADMIN:
            context = replace(context, restrict=partial(RestrictedClient, context, call, {}))
        match step.action, step.kind:
            case "create" | "update", "service":
                link_files(step.spec, self.view.named)
                route = services.update_service if old else services.create_service
                response = cast(web.Response, await route(context, call))
                return json.loads(cast(bytes, response.body)).get("Warnings") or []
            case "remove", "service":
                await services.remove_service(context, call)
            case "create", "network":
                await networks.check_create(context, fields, step.name, unique=True)
                await context.control().create_network(spec=network_spec(fields))
            case "create" | "update", "secret" | "config":
                request: Json = {"spec": self._file_spec(step.kind, fields)}
                if old:
                    request |= {f"{step.kind}_id": old.id, f"{step.kind}_version": old.meta.version}
                await getattr(context.control(), f"{step.action}_{step.kind}")(**request)
            case _:
                raise bad_request(f"a deploy does not {step.action} it")
        return []

    def _stored(self, step: Step, fields: Fields) -> Any:
        """Return the object that a step changes; None for a new one. Both must be in the stack."""
        if step.kind not in _KINDS:
            raise bad_request(f"expected one of the kinds {', '.join(_KINDS)}")
        named = fields.text("Name"), fields.mapping("Labels").get(NAMESPACE_LABEL)
        if step.action != "remove" and named != (step.name, self._stack):
            raise bad_request(f"its spec must have that name, and {NAMESPACE_LABEL}={self._stack}")
        if step.action == "create":
            return None
        old: Any = self.view.named(_KINDS[step.kind], step.name)
        if old is None or stack_of(old) != self._stack:
            raise bad_request(f"not found in the stack {self._stack}")
        return old

    def _file_spec(self, kind: str, fields: Fields) -> api.SecretSpec | api.ConfigSpec:
        spec = secret_spec(fields) if kind == "secret" else config_spec(fields)
        size = min(fields.number("DataBytes", "uint64"), _FILE_BYTES_MAX)
        self._data_bytes += size
        if self._data_bytes > DATA_BYTES_MAX:
            raise HTTPError(413, f"its new secrets and configs have over {DATA_BYTES_MAX} bytes")
        spec.data = spec.data or bytes(size)
        return spec
