"""What the managers have allocated in each overlay network, in the form that nodes are told.

Nodes compare gossip records with this: see `swarmd/dataplane/trust.py`.
"""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from swarmd import api
from swarmd.base.ratelimit import LogThrottle
from swarmd.cluster.model.networks import is_ingress, is_overlay
from swarmd.cluster.model.ports import host_addresses
from swarmd.cluster.store import Action, Event, View

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

# The limit for all networks of a service together. Further aliases do not resolve on other swarmd
# nodes.
NAMES_PER_SERVICE_MAX = 256
# Each node of a network receives the list of all its nodes, so the traffic grows with the square of
# this number. A larger network gets no list, and its nodes accept every host as a peer.
NODES_PER_NETWORK_MAX = 256

_NAME_MAX_LENGTH = 253
_DNS_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?", re.ASCII)


class AllocatedNetworks:
    """The services and nodes of each overlay network. Pass each change of the store to `apply`."""

    def __init__(self, view: View) -> None:
        self._nodes: dict[str, dict[str, api.AttachedNode]] = {}  # by network id and node id
        self._used: dict[str, Counter[bytes]] = {}  # by network id: tasks by their `NamedService`
        self._services: dict[str, list[api.NamedService]] | None = None  # None: out of date
        self._messages: dict[str, api.WatchNamesResponse] = {}  # by network id
        for node in view.all(api.Node):
            self._move_node(node.id, {}, _attachments(node))
        for task in filter(_may_run, view.all(api.Task)):
            self._count(task, +1)

    def apply(self, event: Event) -> set[str]:
        """Follow a change of a node or task. Returns the ids of the networks that it changes."""
        old, new = event.old, None if event.action is Action.DELETE else event.object
        changed: set[str] = set()
        if isinstance(event.object, api.Node):
            changed = self._move_node(event.object.id, _attachments(old), _attachments(new))
        elif isinstance(event.object, api.Task) and _may_run(old) != _may_run(new):
            changed = self._count(event.object, +1 if _may_run(new) else -1)
        for network_id in changed:
            self._messages.pop(network_id, None)
        return changed

    def reload_services(self) -> None:
        """Note that a service or a network has changed."""
        self._services = None
        self._messages.clear()

    def nodes_in(self, network_id: str) -> Iterable[str]:
        """Return the ids of the nodes that have an address in a network."""
        return self._nodes.get(network_id, ())

    def message(self, view: View, network_id: str) -> api.WatchNamesResponse:
        """Return one network's part of a response. It is shared, and must not be changed."""
        if self._services is None:
            self._services = services_by_network(view)
        if network_id not in self._messages:
            services, nodes = self._services.get(network_id, []), self._nodes.get(network_id, {})
            current = {service.SerializeToString() for service in services}
            former = sorted(self._used.get(network_id, Counter()).keys() - current)
            network = view.get(api.Network, network_id)
            allocated = api.AllocatedNetwork(
                id=network_id,
                attachable=network is not None and network.spec.attachable,
                nodes=nodes.values() if len(nodes) <= NODES_PER_NETWORK_MAX else (),
            )
            self._messages[network_id] = api.WatchNamesResponse(
                services=services,
                former_services=map(api.NamedService.FromString, former),
                networks=[allocated],
            )
        return self._messages[network_id]

    def _move_node(
        self, node_id: str, old: Mapping[str, api.AttachedNode], new: Mapping[str, api.AttachedNode]
    ) -> set[str]:
        changed = set()
        for network_id in old.keys() | new.keys():
            if old.get(network_id) == new.get(network_id):
                continue
            nodes = self._nodes.setdefault(network_id, {})
            count_before = len(nodes)
            if network_id in new:
                nodes[node_id] = new[network_id]
            else:
                nodes.pop(node_id, None)
            if min(count_before, len(nodes)) <= NODES_PER_NETWORK_MAX:
                changed.add(network_id)
            if not nodes:
                del self._nodes[network_id]
        return changed

    def _count(self, task: api.Task, by: int) -> set[str]:
        """Count a task for what it was created with, which outlasts an update of its service."""
        changed = set()
        aliases = [(attachment.network, attachment.aliases) for attachment in task.networks]
        name = task.service_annotations.name
        for named in _describe(task.service_id, name, task.spec, task.endpoint, aliases):
            used = self._used.setdefault(named.network_id, Counter())
            key = named.SerializeToString()
            used[key] += by
            if used[key] == max(by, 0):  # the first such task, or the last
                changed.add(named.network_id)
            if used[key] <= 0:
                del used[key]
            if not used:
                del self._used[named.network_id]
        return changed


def services_by_network(view: View) -> dict[str, list[api.NamedService]]:
    """Return all services by the id of their overlay network, the ingress network included."""
    found: dict[str, list[api.NamedService]] = {}
    for service in view.all(api.Service):
        spec, name = service.spec, service.spec.annotations.name
        aliases: dict[str, Iterable[str]] = {v.network_id: () for v in service.endpoint.virtual_ips}
        aliases |= {config.target: config.aliases for config in spec.task.networks or spec.networks}
        networks = [
            (network, names)
            for network_id, names in aliases.items()
            if (network := view.get(api.Network, network_id)) is not None
        ]
        for named in _describe(service.id, name, spec.task, service.endpoint, networks):
            found.setdefault(named.network_id, []).append(named)
    return found


def _describe(
    service_id: str,
    name: str,
    spec: api.TaskSpec,
    endpoint: api.Endpoint,
    networks: Iterable[tuple[api.Network, Iterable[str]]],
) -> Iterator[api.NamedService]:
    """Yield a service in each overlay network. Aliases that are not DNS names are left out."""
    virtual_ips = {vip.network_id: vip.addr for vip in endpoint.virtual_ips}
    count = 0
    for network, aliases in networks:
        if is_overlay(network):
            names = [name, *aliases]
            allowed = names[: max(1, NAMES_PER_SERVICE_MAX - count)]
            count += len(names)
            yield api.NamedService(
                network_id=network.id,
                names=filter(_is_dns_name, allowed),
                virtual_ip=virtual_ips.get(network.id, "").partition("/")[0],
                service_id=service_id,
                hostname=spec.container.hostname[-_NAME_MAX_LENGTH:],
                ports=_mesh_ports(spec, endpoint) if is_ingress(network) else (),
            )
    if count > NAMES_PER_SERVICE_MAX:
        log.warning(
            "service %s has more than %d names: swarmd nodes ignore the others",
            name,
            NAMES_PER_SERVICE_MAX,
        )


def _mesh_ports(spec: api.TaskSpec, endpoint: api.Endpoint) -> Iterator[api.MeshPort]:
    for port in endpoint.ports:
        if port.publish_mode == api.PortConfig.PublishMode.INGRESS:
            for address in host_addresses(port, spec, endpoint.spec) or [""]:
                yield api.MeshPort(
                    protocol=port.protocol,
                    target=port.target_port,
                    published=port.published_port,
                    host_address=address,
                )


def _is_dns_name(name: str) -> bool:
    return len(name) <= _NAME_MAX_LENGTH and _DNS_NAME.fullmatch(name) is not None


def _may_run(task: object) -> bool:
    return (
        isinstance(task, api.Task)
        and api.TaskState.ASSIGNED <= task.status.state <= api.TaskState.RUNNING
        and bool(task.service_id)
    )


def _attachments(node: object) -> dict[str, api.AttachedNode]:
    if not isinstance(node, api.Node):
        return {}
    down = node.status.state == api.NodeStatus.State.DOWN
    return {
        attachment.network.id: api.AttachedNode(host=node.status.addr, address=address, down=down)
        for attachment in node.attachments
        for text in attachment.addresses
        if "." in (address := text.partition("/")[0])
    }
