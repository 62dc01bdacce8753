"""/secrets and /configs: the same calls for two kinds of objects."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from aiohttp import web
from msgspec import Struct

from swarmd import api
from swarmd.engineapi.call import RestCall, Subject, subject_of
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.secret import (
    config_json,
    config_spec,
    secret_json,
    secret_spec,
)
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.filters import CONFIG_KEYS, SECRET_KEYS, stored_filters
from swarmd.engineapi.lookups import CONFIG, SECRET, ObjectKind, find
from swarmd.engineapi.routes import Route, Table

_TEMPLATING_SINCE = (1, 37)


class _StoredRoutes(Struct, frozen=True):
    """The REST routes for secrets, or for configs. The fields hold what differs between the two."""

    kind: ObjectKind[Any]
    since: tuple[int, int]
    filter_keys: frozenset[str]
    show: Callable[[Any], Json]
    read: Callable[[Fields], api.SecretSpec | api.ConfigSpec]

    def table(self) -> Table:
        """Return the routes by method and path pattern."""
        root = f"/{self.kind.noun}s"
        routes: Table = {
            ("GET", root): self._list,
            ("GET", f"{root}/{{id}}"): self._get,
            ("POST", f"{root}/create"): self._create,
            ("POST", f"{root}/{{id}}/update"): self._update,
            ("DELETE", f"{root}/{{id}}"): self._remove,
        }
        return {shape: self._guarded(*shape, route) for shape, route in routes.items()}

    def _guarded(self, method: str, shape: str, route: Route) -> Route:
        """Return `route` with a check that refuses clients whose API version is too old."""
        path, needs = shape.replace("*", "{id}"), "{}.{}".format(*self.since)

        async def guarded(context: Context, call: RestCall) -> web.StreamResponse:
            if call.version < self.since:
                raise bad_request(f"{method} {path} requires minimum API version {needs}")
            return await route(context, call)

        return guarded

    async def _list(self, context: Context, call: RestCall) -> web.StreamResponse:
        """Return the secrets or configs that pass the filters."""
        filters = stored_filters(call.filters(), self.filter_keys)
        found = await self.kind.list(context.control(), filters)
        return call.replies.json([self.show(stored) for stored in found])

    async def _get(self, context: Context, call: RestCall) -> web.StreamResponse:
        return call.replies.json(self.show(await find(context.control(), self.kind, call.ident)))

    async def _spec(self, call: RestCall) -> api.SecretSpec | api.ConfigSpec:
        return self.read(await call.fields(f"swarm.{self.kind.noun.capitalize()}Spec"))

    async def _create(self, context: Context, call: RestCall) -> web.StreamResponse:
        """Create a secret or config. Returns its id."""
        spec = await self._spec(call)
        call.subject = Subject(self.kind.noun, name=spec.annotations.name)
        if call.version < _TEMPLATING_SINCE and spec.HasField("templating"):
            raise bad_request(
                f"{self.kind.noun} templating is not supported on the specified API version: "
                "{}.{}".format(*call.version)
            )
        reply = await getattr(context.control(), f"create_{self.kind.noun}")(spec=spec)
        created = getattr(reply, self.kind.noun)
        call.subject = subject_of(created)
        return call.replies.json({"ID": created.id}, 201)

    async def _update(self, context: Context, call: RestCall) -> web.StreamResponse:
        """Replace the spec of a secret or config. Managers accept changes of labels only."""
        spec, noun = await self._spec(call), self.kind.noun
        try:
            version = api.Version(index=call.object_version(noun))
        except HTTPError:
            raise bad_request(f"invalid {noun} version") from None
        # No object has version 0. Clients send it to make the manager compare the data without
        # writing.
        call.audit.skipped = version.index == 0
        fields = {"spec": spec, f"{noun}_version": version}
        old = await self._change(context, call, "update", **fields)
        call.audit.skipped = old.spec.annotations.labels == spec.annotations.labels
        return call.replies.empty()

    async def _remove(self, context: Context, call: RestCall) -> web.StreamResponse:
        """Remove a secret or config that nothing uses."""
        await self._change(context, call, "remove")
        return call.replies.empty(204)

    async def _change(self, context: Context, call: RestCall, verb: str, **fields: Any) -> Any:
        """Update or remove an object, and return it as it was before."""
        control = context.control()
        found = await find(control, self.kind, call.ident)
        call.subject = subject_of(found)
        fields[f"{self.kind.noun}_id"] = found.id
        await getattr(control, f"{verb}_{self.kind.noun}")(**fields)
        return found


ROUTES: Table = {
    **_StoredRoutes(SECRET, (1, 25), SECRET_KEYS, secret_json, secret_spec).table(),
    **_StoredRoutes(CONFIG, (1, 30), CONFIG_KEYS, config_json, config_spec).table(),
}
