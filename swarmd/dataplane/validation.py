"""Whether a task can work on this node, decided before it touches the kernel. No I/O.

`InvalidArgument` rejects the task; `Unavailable` says that it is worth asking again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import IPv4Interface

from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.dataplane.dns.resolvconf import SEARCH_DOMAIN
from swarmd.dataplane.plan.balancing import HostPort
from swarmd.dataplane.plan.layout import UPLINKS
from swarmd.dataplane.plan.topology import active_attachments, container_mtu
from swarmd.dataplane.protocol import Network, NodeConfig, TaskConfig, TaskState

_MTU_RANGE = range(68, 65486)  # what IPv4 and the VXLAN driver allow


def check_networks(
    task: TaskConfig,
    node: NodeConfig,
    others: Collection[TaskConfig],
    host_addresses: Collection[tuple[str, IPv4Interface]],
) -> None:
    """Check the task's networks against the host's subnets and the networks already in use here.

    Raises `InvalidArgument` for a conflict, or `Unavailable` if the obstacle may pass: for example
    while the node lacks its address in a network or the keys of an encrypted one.
    """
    own = {attachment.network.id: attachment.network for attachment in node.attachments}
    for attachment in task.attachments:
        _check_options(attachment.network)
        _check_host_subnets(attachment.network, host_addresses)
    in_use = [attachment.network for attachment in active_attachments(node, [*others, task])]
    for attachment in task.attachments:
        network = attachment.network
        if network.id not in own or own[network.id].subnets != network.subnets:
            raise Unavailable(f"this node has no address in the network {network.name} yet")
        if network.encrypted and not node.ipsec_keys:
            raise Unavailable(f"this node has no keys for the encrypted network {network.name} yet")
        for other in in_use:
            if other.id != network.id:
                _check_distinct(network, other)


def check_names(task: TaskConfig) -> None:
    """Raise `InvalidArgument` for a name that the engine would resolve in the resolver's place."""
    aliases = (alias for attachment in task.attachments for alias in attachment.aliases)
    for name in (task.container_name, *task.task_aliases, *aliases):
        if name.lower().rstrip(".").endswith(f".{SEARCH_DOMAIN}"):
            raise InvalidArgument(
                f"the name {name} is in the reserved domain {SEARCH_DOMAIN}: choose another"
            )


def check_ports(task: TaskConfig, others: Iterable[TaskConfig], mesh: Collection[HostPort]) -> None:
    """Check the task's ports against the other tasks' host-mode ports and those of the mesh.

    Raises `InvalidArgument` for a conflict, or `Unavailable` if the task that holds the port is
    draining.
    """
    holders: dict[int, list[tuple[HostPort, TaskConfig]]] = {}
    for other in others:
        for port in other.ports:
            if port.mode == "host":
                holders.setdefault(port.published, []).append((HostPort.of(port), other))
    seen: dict[int, list[HostPort]] = {}
    for port in task.ports:
        if not port.published:
            continue
        key = HostPort.of(port)
        for held, holder in holders.get(key.number, ()):
            if key.overlaps(held):
                error = Unavailable if holder.state is TaskState.DRAINING else InvalidArgument
                raise error(f"port {key} is already in use by {holder.container_name} on this host")
        if port.mode == "host" and any(map(key.overlaps, mesh)):
            raise InvalidArgument(f"port {key} is already in use by a service in the routing mesh")
        if any(map(key.overlaps, seen.setdefault(key.number, []))):
            raise InvalidArgument(f"port {key} is published twice")
        seen[key.number].append(key)


def _check_options(network: Network) -> None:
    if network.dsr:
        raise InvalidArgument(
            f"the network {network.name} has the option dsr, which swarmd nodes do not offer: "
            "create it without that option"
        )
    if container_mtu(network) not in _MTU_RANGE:
        raise InvalidArgument(
            f"the network {network.name} has the impossible MTU {network.underlay_mtu}: "
            "create it with the MTU of the hosts' interfaces"
        )
    for subnet in network.subnets:
        if subnet.cidr.overlaps(UPLINKS):
            raise InvalidArgument(
                f"the subnet {subnet.cidr} of the network {network.name} overlaps {UPLINKS}, which "
                "is reserved for the nodes' routers: create the network with another subnet"
            )


def _check_host_subnets(network: Network, addresses: Iterable[tuple[str, IPv4Interface]]) -> None:
    chosen = [] if network.ingress else [s.cidr for s in network.subnets if not s.automatic]
    for device, address in addresses:
        for cidr in chosen:
            if cidr.overlaps(address.network):
                raise InvalidArgument(
                    f"the subnet {cidr} of the network {network.name} overlaps {address.network} "
                    f"on this host's {device}: create the network with another subnet"
                )


def _check_distinct(network: Network, other: Network) -> None:
    """Managers give out a subnet or VXLAN id once, so the other network is usually going away."""
    for subnet in network.subnets:
        for taken in other.subnets:
            if subnet.vni == taken.vni:
                raise Unavailable(
                    f"the VXLAN id {subnet.vni} of the network {network.name} is still in use by "
                    f"the network {other.name} on this node"
                )
            if subnet.cidr.overlaps(taken.cidr):
                is_replaced = subnet.automatic or other.name == network.name
                error = Unavailable if is_replaced else InvalidArgument
                raise error(
                    f"the subnet {subnet.cidr} of the network {network.name} overlaps {taken.cidr} "
                    f"of the network {other.name}, which is in use on this node"
                )
