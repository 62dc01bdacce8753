"""Decides whether a client may do what it asks for. Start at `authorize`.

The table in `permissions` admits a role to a route. What the route then sends to the manager goes
through a `RestrictedClient`. So the policy sees the very ids and specs that are stored, whichever
route, API version or spelling they came from.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Literal
from weakref import WeakValueDictionary

from google.protobuf.message import Message
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import Conflict, NotFound, SwarmError
from swarmd.base.labels import PROFILE_LABEL, TOKENS_FOR_ADMINS
from swarmd.cluster.access import policy, profile
from swarmd.cluster.access.policy import ADMIN, Need
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.model.names import task_name
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.fairshare import unless_abandoned
from swarmd.engineapi.lookups import CONFIG, NETWORK, SECRET, SERVICE, ObjectKind, find
from swarmd.engineapi.permissions import Permission, rule_of

# How many missing rights a 403 names, and in how many characters each.
REASONS_MAX, REASON_LENGTH_MAX = 1000, 400
# The only writes that a deployer can make, by the type of their request.
_WRITES: dict[type[Message], tuple[Literal["create", "update", "remove"], ObjectKind[Any]]] = {
    api.CreateServiceRequest: ("create", SERVICE),
    api.UpdateServiceRequest: ("update", SERVICE),
    api.RemoveServiceRequest: ("remove", SERVICE),
    api.CreateSecretRequest: ("create", SECRET),
    api.UpdateSecretRequest: ("update", SECRET),
    api.RemoveSecretRequest: ("remove", SECRET),
    api.CreateConfigRequest: ("create", CONFIG),
    api.UpdateConfigRequest: ("update", CONFIG),
    api.RemoveConfigRequest: ("remove", CONFIG),
    api.CreateNetworkRequest: ("create", NETWORK),
    api.RemoveNetworkRequest: ("remove", NETWORK),
}
# These calls mostly wait for nodes, and put little load on the leader.
_READS_AT_NODES = ("TaskControl/GetStats", "VolumeControl/GetVolumeSizes")
_READS = ("Control/Get", "Control/List", *_READS_AT_NODES)
_ROLLBACK = api.UpdateConfig.FailureAction.ROLLBACK
_PAUSED = api.UpdateStatus.UpdateState.PAUSED
_NO_AUTOMATIC_ROLLBACK = (
    "if this update fails, it pauses instead of rolling back, because the previous spec lacks the "
    "restricted profile: use `service rollback` then. To turn automatic rollbacks on again, deploy "
    "once more or use `service update --update-failure-action rollback`"
)


class Forbidden(HTTPError):
    """A 403 that names the missing rights. The first also goes into the request's audit entry."""

    def __init__(self, call: RestCall, needs: Sequence[Need]) -> None:
        principal, action = call.principal, rule_of(call.request).action
        reasons = "; ".join(map(explain, needs[:REASONS_MAX]))
        reasons += f"; and {len(needs) - REASONS_MAX} more" if needs[REASONS_MAX:] else ""
        self.needs = needs
        call.audit.detail = f"needs {needs[0].right[:REASON_LENGTH_MAX]}"
        super().__init__(
            403, f"permission denied: {action} by {principal.name} ({principal.role}): {reasons}"
        )


def explain(need: Need) -> str:
    """Return a text like "it publishes the port 80 (needs the grant port:80)"."""
    kind, _, name = need.right[:REASON_LENGTH_MAX].partition(":")
    right = f"the {kind} {name}" if kind in ("role", "stack") else f"the grant {kind}:{name}"
    return f"{need.reason[:REASON_LENGTH_MAX]} (needs {right})"


def require_admin(call: RestCall, reason: str) -> None:
    """Raise `Forbidden` unless the client is an admin. For branches that go to the engine."""
    if call.principal.role is not Role.ADMIN:
        raise Forbidden(call, [Need(ADMIN, reason)])


class WriteQueue:
    """Serves one write at a time for each deployer, so that its requests cannot delay Raft."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def turn(self, call: RestCall) -> AsyncIterator[None]:
        """Wait for the client's earlier writes. Reads, shells and other roles do not wait."""
        if call.principal.role is not Role.DEPLOYER or not _is_write(call):
            yield
            return
        await call.body()  # first, so that a stalled upload does not block the user's other writes
        lock = self._locks.setdefault(call.principal.name, asyncio.Lock())
        async with unless_abandoned(call.request, lock):
            yield


def _is_write(call: RestCall) -> bool:
    rule = rule_of(call.request)
    is_change = rule.permission is Permission.DEPLOY and call.request.method != "GET"
    return is_change and not rule.streams


async def authorize(context: Context, call: RestCall) -> Context:
    """Return the context in which the route may serve a viewer or deployer. Raises `Forbidden`.

    If the route has a `Rule.target`, `call.ident` is then the id of the object that was checked.
    """
    principal, rule = call.principal, rule_of(call.request)
    if rule.permission is Permission.ADMIN:
        # On this error, `docker inspect NAME` moves from containers to services, tasks and nodes.
        require_admin(call, f"{call.request.method} {call.path} is not supported for this role")
    if not call.request.raw_path.startswith("/") or "#" in call.request.raw_path:
        require_admin(call, "the engine could read this target as another path")
    if rule.permission is Permission.DEPLOY and principal.role is not Role.DEPLOYER:
        raise Forbidden(call, [Need("role:deployer", "viewers only read")])
    context = replace(context, restrict=partial(RestrictedClient, context, call, {}))
    if rule.target is not None:
        control = context.control()
        assert isinstance(control, RestrictedClient)
        call.ident = await control.find_own(rule.target, call.ident)
    return context


def acting_for(context: Context, call: RestCall, *services: api.Service) -> Context:
    """Return a context without restrictions, for a route that stores requests about `services`.

    Raises `Forbidden` unless they are all the client's own.
    """
    for service in services if call.principal.role is not Role.ADMIN else ():
        if needs := policy.check_owner(call.principal, "service", service.spec.annotations):
            raise Forbidden(call, needs)
    return replace(context, restrict=None)


async def require_deployable(context: Context, service: api.Service) -> None:
    """Raise `Forbidden` unless the client could have deployed `service` as it is."""
    control = context.control()
    if isinstance(control, RestrictedClient):
        await control.check_running(service.spec)


def apply_profile(call: RestCall, spec: api.ServiceSpec, networks: profile.Networks) -> list[str]:
    """Return warnings about what the restricted profile removes from `spec`.

    `RestrictedClient` restricts a deployer's spec. An admin's is restricted here, if it has the
    profile's label: `service update` sends that back with the deployer's image and command.
    """
    is_admin = call.principal.role is Role.ADMIN
    if is_admin and PROFILE_LABEL not in spec.task.container.labels:
        return []
    warnings = profile.losses(spec, networks)
    if is_admin:
        spec.CopyFrom(profile.restrict(spec, networks))
        if why := profile.violation(spec, networks):
            advice = f"give it another network, or use --container-label-rm {PROFILE_LABEL}"
            raise bad_request(f"the service has the restricted profile, but {why}: {advice}")
    return warnings


def network_warnings(
    context: Context, call: RestCall, spec: api.ServiceSpec, networks: profile.Networks
) -> list[str]:
    """Return `policy.network_warnings` for an admin, and none for other clients."""
    if networks and call.principal.role is Role.ADMIN:
        with suppress(SwarmError):  # the manager is stopping
            return context.backend.read(lambda view: policy.network_warnings(view, spec, networks))
    return []


def update_warnings(control: ControlClient) -> list[str]:
    """Return warnings about what `control` has changed in an update, so as to keep the profile."""
    return control.warnings if isinstance(control, RestrictedClient) else []


class RestrictedClient(ControlClient):
    """The manager's client for one request of a viewer or deployer.

    It removes from responses what the client may not read, and raises `Forbidden` for all unary
    calls but reads and the writes that the policy allows. Streams store nothing, so for them the
    table of routes alone decides.
    """

    def __init__(
        self, context: Context, call: RestCall, checked: dict[str, Any], control: ControlClient
    ) -> None:
        """`checked` keeps, for the whole request, the object in its path by id."""
        super().__init__(control.client, control.timeout)
        self._context, self._call, self._checked, self._control = context, call, checked, control
        self._principal: Principal = call.principal
        self._used: dict[str, policy.Usable] = {}  # what the request's specs refer to, by id
        self.warnings: list[str] = []  # about what it has changed in an update

    async def unary(self, method: str, request: Message) -> Any:
        """Check the call, restrict the service in it, make it, and return its response."""
        if not method.startswith(_READS):
            await self._check_write(method, request)
        share = self._context.fair_share
        calls = share.reads if method.startswith(_READS) else share.writes
        turn = calls.turn(self._principal.name)
        if not _is_write(self._call):  # a write that has begun is completed
            turn = unless_abandoned(self._call.request, turn)
        async with nullcontext() if method in _READS_AT_NODES else turn:
            response = await super().unary(method, request)
        self._redact(response)
        return response

    async def find_own(self, kind: ObjectKind[Any], text: str) -> str:
        """Return the id of the object that `text` names. Raises `Forbidden` if it is another's.

        For a task, the client must also be allowed to deploy its spec, because a shell in the task
        has the task's privileges.
        """
        found = await find(self, kind, text)
        if isinstance(found, api.Task):
            self._call.subject = Subject("task", found.id, task_name(found))
            spec = api.ServiceSpec(annotations=found.service_annotations, task=found.spec)
            self._refuse(policy.check_owner(self._principal, "service", spec.annotations))
            await self._own(SERVICE, found.service_id)
            await self.check_running(spec)
        else:
            self._call.subject = Subject(kind.noun, found.id, found.spec.annotations.name)
            self._checked[found.id] = self._call.target = found
            await self._own(kind, found.id)
        return str(found.id)

    def _refuse(self, needs: Sequence[Need]) -> None:
        if needs:
            raise Forbidden(self._call, needs)

    def _redact(self, response: Any) -> None:
        for found in _confidential(response):
            if isinstance(found, api.Cluster):
                tokens = found.root_ca.join_tokens
                tokens.worker = tokens.manager = TOKENS_FOR_ADMINS
                found.spec.ca_config.ClearField("external_cas")  # URLs may contain passwords
            elif isinstance(found, api.Secret):
                if found.spec.driver.options:
                    found.spec.driver.ClearField("options")
            elif not policy.may_use(self._principal, found):
                found.spec.ClearField("data")

    async def _check_write(self, method: str, request: Any) -> None:
        if type(request) not in _WRITES or self._principal.role is not Role.DEPLOYER:
            raise Forbidden(self._call, [Need(ADMIN, f"it calls {method}")])
        verb, kind = _WRITES[type(request)]
        if verb == "create":
            self._call.subject = Subject(kind.noun, "", request.spec.annotations.name)
            self._refuse(await self._lacking(request.spec, None))
            if kind is SERVICE:
                request.spec.CopyFrom(await self._restricted(request.spec))
            return
        stored = await self._own(kind, getattr(request, f"{kind.noun}_id"))
        if verb == "update":
            # The manager accepts a version only if the spec has not changed since. So with this
            # bound, the spec that is replaced is the one that was checked.
            if getattr(request, f"{kind.noun}_version").index > stored.meta.version.index:
                raise Conflict
            if kind is SERVICE:
                await self._prepare_update(request, stored)
            else:  # for the limits: the leader's response lacks a secret's data
                whole = self._own_copy(kind, stored.id) or stored
                self._refuse(await self._lacking(request.spec, whole.spec))

    async def _own(self, kind: ObjectKind[Any], id: str) -> Any:
        stored = self._checked.get(id) or await kind.get(self._control, id)
        self._refuse(policy.check_owner(self._principal, kind.noun, stored.spec.annotations))
        return stored

    async def _prepare_update(self, request: api.UpdateServiceRequest, stored: api.Service) -> None:
        """Check an update, and change it so that no rollback can restore an unrestricted spec."""
        is_rollback = request.rollback != api.UpdateServiceRequest.Rollback.NONE
        if is_rollback:  # the manager validates the request's own spec, although it ignores it
            has_previous = stored.HasField("previous_spec")
            request.spec.CopyFrom(stored.previous_spec if has_previous else stored.spec)
            if not has_previous:
                return  # the manager reports the error
        spec = request.spec
        needs = await self._lacking(spec, stored.spec, "after the rollback " * is_rollback)
        is_automatic = _ROLLBACK in (spec.update.failure_action, spec.rollback.failure_action)
        targets = await self._rollback_targets(stored) if is_automatic else []
        for target in targets:
            lacking = await self._lacking(target, stored.spec, "after an automatic rollback ")
            needs += [need for need in lacking if need.right not in {right for right, _ in needs}]
        self._refuse(needs)
        if any(map(self._violation, targets)):  # the leader would restore that spec as it is
            for config in (spec.update, spec.rollback):
                if config.failure_action == _ROLLBACK:
                    config.ClearField("failure_action")
            self.warnings.append(_NO_AUTOMATIC_ROLLBACK)
        if any(map(self._violation, (spec, *targets))):
            request.ClearField("rollback")
        spec.CopyFrom(await self._restricted(spec))

    async def _rollback_targets(self, stored: api.Service) -> list[api.ServiceSpec]:
        """Return the specs that can be the previous one after an update, and can still run."""
        if stored.update_status.state == _PAUSED and stored.HasField("previous_spec"):
            await self._look_up(stored.previous_spec, None)
            if all(id in self._used for _, id in _references(stored.previous_spec)):
                return [stored.spec, stored.previous_spec]
        return [stored.spec]

    async def check_running(self, spec: api.ServiceSpec) -> None:
        """Raise `Forbidden` unless the client could have stored `spec` exactly as it is."""
        self._refuse(await self._lacking(spec, spec))
        if self._violation(spec):
            command = f"swarmctl service update --force {spec.annotations.name}"
            self._refuse([Need(ADMIN, f"it lacks the restricted profile, which `{command}` adds")])

    async def _lacking(self, spec: policy.Spec, stored: Any, prefix: str = "") -> list[Need]:
        if isinstance(spec, api.ServiceSpec):
            policy.check_size(spec)
            await self._look_up(spec, stored)
        needs = self._context.backend.read(
            lambda view: policy.check(self._principal, spec, view, self._used, stored)
        )
        return [Need(right, prefix + reason) for right, reason in needs]

    async def _restricted(self, spec: api.ServiceSpec) -> api.ServiceSpec:
        """Return a checked spec with the profile. Creates the network for a spec that has none."""
        outbound = ""
        if not profile.attachments(spec):
            wanted = profile.outbound_network(spec)
            names = {"names": [wanted.annotations.name]}
            if not (found := await NETWORK.list(self._control, names)):
                self._refuse(await self._lacking(wanted, None))
                found = [(await self._control.create_network(spec=wanted)).network]
            self._refuse(policy.check_owner(self._principal, "network", found[0].spec.annotations))
            outbound, self._used[found[0].id] = found[0].id, found[0]
        return profile.restrict(spec, self._networks(spec), outbound)

    def _violation(self, spec: api.ServiceSpec) -> str:
        return profile.violation(spec, self._networks(spec))

    def _networks(self, spec: api.ServiceSpec) -> Mapping[str, api.Network]:
        found = (self._used.get(attachment.target) for attachment in profile.attachments(spec))
        return {network.id: network for network in found if isinstance(network, api.Network)}

    async def _look_up(self, spec: api.ServiceSpec, stored: api.ServiceSpec | None) -> None:
        # A read at the leader takes a round trip to a quorum, almost as long as the write. So the
        # service's existing references are checked against this manager's copy of the store. If
        # that copy lags, a deployer only keeps its former access a little longer.
        kept = _references(stored) if stored is not None else {}
        for kind, id in _references(spec):
            own_copy = self._own_copy(kind, id) if (kind, id) in kept else None
            with suppress(NotFound):  # the policy refuses the spec
                self._used[id] = own_copy or await kind.get(self._control, id or "-")

    def _own_copy(self, kind: ObjectKind[Any], id: str) -> Any:
        return self._context.backend.read(lambda view: view.get(kind.message, id))


def _references(spec: api.ServiceSpec) -> dict[tuple[ObjectKind[Any], str], None]:
    """Return the secrets, configs and networks of a service by kind and id, each once."""
    container = spec.task.container
    return dict.fromkeys(
        [
            *((SECRET, reference.secret_id) for reference in container.secrets),
            *((CONFIG, reference.config_id) for reference in container.configs),
            *((NETWORK, attachment.target) for attachment in profile.attachments(spec)),
        ]
    )


def _confidential(response: Message) -> Sequence[api.Cluster | api.Config | api.Secret]:
    match response:
        case api.ListClustersResponse():
            return response.clusters
        case api.GetClusterResponse():
            return [response.cluster]
        case api.ListConfigsResponse():
            return response.configs
        case api.GetConfigResponse():
            return [response.config]
        case api.ListSecretsResponse():
            return response.secrets
        case api.GetSecretResponse():
            return [response.secret]
    return ()
