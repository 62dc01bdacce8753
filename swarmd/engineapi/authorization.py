"""Decides whether a client may do what it asks for. Start at `authorize`.

The table in `permissions` admits a role to a route. What the route then sends to the manager goes
through a `RestrictedClient`. So the policy sees the very ids and specs that are stored, whichever
route, API version or spelling they came from.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Literal

from google.protobuf.message import Message
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import Conflict, NotFound
from swarmd.base.labels import TOKENS_FOR_ADMINS
from swarmd.cluster.access import policy
from swarmd.cluster.access.policy import ADMIN, Facts, Need
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.access.users import USERS
from swarmd.cluster.model.names import task_name
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.lookups import CONFIG, NETWORK, SECRET, SERVICE, ObjectKind, find
from swarmd.engineapi.permissions import Permission, rule_of

# How many missing rights a 403 names, and in how many characters each.
REASONS_MAX, REASON_LENGTH_MAX = 10, 400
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
_READS = ("Control/Get", "Control/List", "TaskControl/GetStats")
_ROLLBACK = api.UpdateConfig.FailureAction.ROLLBACK
_PAUSED = api.UpdateStatus.UpdateState.PAUSED


class Forbidden(HTTPError):
    """A 403 that names the missing rights. The first also goes into the request's audit entry."""

    def __init__(self, call: RestCall, needs: Sequence[Need]) -> None:
        principal, action = call.principal, rule_of(call.request).action
        reasons = "; ".join(map(_explain, needs[:REASONS_MAX]))
        call.audit.detail = f"needs {needs[0].right[:REASON_LENGTH_MAX]}"
        super().__init__(
            403, f"permission denied: {action} by {principal.name} ({principal.role}): {reasons}"
        )


def _explain(need: Need) -> str:
    kind, _, name = need.right[:REASON_LENGTH_MAX].partition(":")
    right = f"the {kind} {name}" if kind in ("role", "stack") else f"the grant {kind}:{name}"
    return f"{need.reason[:REASON_LENGTH_MAX]} (needs {right})"


def require_admin(call: RestCall, reason: str) -> None:
    """Raise `Forbidden` unless the client is an admin. For branches that go to the engine."""
    if call.principal.role is not Role.ADMIN:
        raise Forbidden(call, [Need(ADMIN, reason)])


async def authorize(context: Context, call: RestCall) -> Context:
    """Return the context in which the route may serve `call`. Raises `Forbidden`.

    If the route has a `Rule.target`, `call.ident` is then the id of the object that was checked.
    """
    principal, rule = call.principal, rule_of(call.request)
    if principal.role is Role.ADMIN:
        return context
    if rule.permission is Permission.ADMIN:
        # At these words `docker inspect NAME` goes on from containers to services, tasks and nodes.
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
        await control.check_service(service.spec, service.spec)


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

    async def unary(self, method: str, request: Message) -> Any:
        """Check the call, make it, and return its response."""
        if not method.startswith(_READS):
            await self._check_write(method, request)
        response = await super().unary(method, request)
        self._redact(response)
        return response

    async def find_own(self, kind: ObjectKind[Any], text: str) -> str:
        """Return the id of the object that `text` names. Raises `Forbidden` if it is another's.

        A task also must be one that the client could have started: a shell in it has its rights.
        """
        found = await find(self._control, kind, text)
        if isinstance(found, api.Task):
            self._call.subject = Subject("task", found.id, task_name(found))
            spec = api.ServiceSpec(annotations=found.service_annotations, task=found.spec)
            self._refuse(policy.check_owner(self._principal, "service", spec.annotations))
            await self._own(SERVICE, found.service_id)
            await self.check_service(spec, spec)
        else:
            self._call.subject = Subject(kind.noun, found.id, found.spec.annotations.name)
            self._checked[found.id] = self._call.target = found
            await self._own(kind, found.id)
        return str(found.id)

    def _refuse(self, needs: Sequence[Need], prefix: str = "") -> None:
        if needs:
            raise Forbidden(self._call, [Need(right, prefix + reason) for right, reason in needs])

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
            await self._check_new(request.spec)
            return
        stored = await self._own(kind, getattr(request, f"{kind.noun}_id"))
        if verb == "update":
            # The manager accepts a version only if the spec has not changed since. So with this
            # bound, the spec that is replaced is the one that was checked.
            if getattr(request, f"{kind.noun}_version").index > stored.meta.version.index:
                raise Conflict
            await self._check_update(request, stored)

    async def _own(self, kind: ObjectKind[Any], id: str) -> Any:
        stored = self._checked.get(id) or await kind.get(self._control, id)
        self._refuse(policy.check_owner(self._principal, kind.noun, stored.spec.annotations))
        return stored

    async def _check_new(self, spec: policy.Spec) -> None:
        if isinstance(spec, api.ServiceSpec):
            await self.check_service(spec, None)
        elif isinstance(spec, api.NetworkSpec):
            self._refuse(policy.check_network(self._principal, spec, await self._facts(spec)))
        else:
            self._refuse(policy.check_payload(self._principal, spec, await self._facts(spec)))

    async def _check_update(self, request: Any, stored: Any) -> None:
        spec = request.spec
        if not isinstance(stored, api.Service):
            facts, old = await self._facts(spec), stored.spec.annotations
            self._refuse(policy.check_payload(self._principal, spec, facts, old))
            return
        prefix = ""
        if request.rollback != api.UpdateServiceRequest.Rollback.NONE:
            if not stored.HasField("previous_spec"):
                return  # the manager says so, and never stores the spec of such a request
            spec, prefix = stored.previous_spec, "after the rollback "
        await self.check_service(spec, stored.spec, prefix)
        if _ROLLBACK in (spec.update.failure_action, spec.rollback.failure_action):
            for former in await self._rollback_targets(stored):
                await self.check_service(former, stored.spec, "after an automatic rollback ")

    async def _rollback_targets(self, stored: api.Service) -> list[api.ServiceSpec]:
        """Return the specs that can be the previous one after an update, and can still run."""
        if stored.update_status.state == _PAUSED and stored.HasField("previous_spec"):
            kept = stored.previous_spec
            if len(await self._used_by(kept, None)) == len(_references(kept)):
                return [stored.spec, kept]
        return [stored.spec]

    async def check_service(
        self, spec: api.ServiceSpec, stored: api.ServiceSpec | None, prefix: str = ""
    ) -> None:
        """Raise `Forbidden` unless the client may replace `stored` by `spec`, or create it."""
        policy.check_size(spec)
        facts = await self._facts(spec, stored)
        self._refuse(policy.check_service(self._principal, spec, facts, stored), prefix)

    async def _facts(self, spec: policy.Spec, stored: api.ServiceSpec | None = None) -> Facts:
        facts = Facts()
        if not policy.owns(self._principal, spec.annotations):
            return facts
        if isinstance(spec, api.ServiceSpec):
            facts = Facts(await self._used_by(spec, stored), ports=await self._ports(spec, stored))
        if policy.names_may_collide(self._principal, spec, facts.objects):
            services = (await self._control.list_services()).services
            known = USERS.readable(await self._control.resources(USERS).list())
            stacks = frozenset(stack for _, user in known for stack in user.stacks)
            facts = replace(facts, services=[each.spec for each in services], stacks=stacks)
        return facts

    async def _used_by(
        self, spec: api.ServiceSpec, stored: api.ServiceSpec | None
    ) -> dict[str, policy.Usable]:
        # A read at the leader takes a round trip to a quorum, almost as long as the write. What the
        # service has already is judged by this manager's own copy: if that lags, a deployer only
        # keeps a little longer what was its own.
        kept, found = _references(stored) if stored is not None else {}, {}
        for kind, id in _references(spec):
            own_copy = self._own_copy(kind, id) if (kind, id) in kept else None
            try:
                found[id] = own_copy or await kind.get(self._control, id or "-")
            except NotFound:
                break  # the policy refuses the spec, however long its list goes on
        return found

    def _own_copy(self, kind: ObjectKind[Any], id: str) -> Any:
        return self._context.backend.read(lambda view: view.get(kind.message, id))

    async def _ports(self, spec: api.ServiceSpec, stored: api.ServiceSpec | None) -> frozenset[int]:
        """Return the ports of this daemon, the managers, the overlay networks and registries."""
        published = [port for port in spec.endpoint.ports if port.published_port]
        if not published:
            return frozenset()
        ends = [remote.addr.rpartition(":")[2] for remote in self._context.backend.local().remotes]
        ports = {*self._context.listen_ports, *(int(end) for end in ends if end.isdecimal())}
        if any(port.protocol == api.PortConfig.Protocol.UDP for port in published):
            ports.add((await self._context.cluster()).VXLANUDPPort)
        if stored is None or spec.endpoint != stored.endpoint:  # the list is costly
            services = (await self._control.list_services()).services
            ports |= policy.registry_ports(self._principal, (each.spec for each in services))
        return frozenset(ports)


def _references(spec: api.ServiceSpec) -> dict[tuple[ObjectKind[Any], str], None]:
    """Return the secrets, configs and networks of a service by kind and id, each once."""
    container = spec.task.container
    return dict.fromkeys(
        [
            *((SECRET, each.secret_id) for each in container.secrets),
            *((CONFIG, each.config_id) for each in container.configs),
            *((NETWORK, each.target) for each in (*spec.task.networks, *spec.networks)),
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
