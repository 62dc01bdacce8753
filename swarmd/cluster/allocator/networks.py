"""Gives networks their subnets, gateways and driver state, before services and tasks use them.

See docs/reference/behaviour.md#networks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import IPv4Network, ip_interface

from swarmd import api
from swarmd.cluster.allocator.allocations import OVERLAY, VXLAN_OPTION, is_allocated, vxlan_ids
from swarmd.cluster.allocator.ipam import (
    CannotAllocate,
    free_subnet,
    parse_address,
    parse_pools,
    parse_subnet,
)
from swarmd.cluster.allocator.reservations import AddressPools, Reservations
from swarmd.cluster.allocator.subnets import Block
from swarmd.cluster.model.defaults import DEFAULT_POOL, SUBNET_BITS, ClusterStart, default_cluster
from swarmd.cluster.model.networks import is_ingress
from swarmd.cluster.model.nodes import local_subnets, parse_subnets
from swarmd.cluster.store import edit

DEFAULT_IPAM = "default"
NODE_LOCAL_DRIVERS = frozenset({"bridge", "host", "ipvlan", "macvlan"})


def first_ingress(found: Iterable[api.Network]) -> api.Network | None:
    """Return the ingress network, or None. If there are several, prefer one that has a subnet."""
    return min(found, key=lambda network: not is_allocated(network), default=None)


def allocation_order(
    waiting: Iterable[api.Network], ingress: api.Network | None
) -> list[api.Network]:
    """Return the networks without subnets in the order in which they get them.

    The ingress network is first, then the oldest. Other ingress networks than `ingress` are left
    out.
    """
    ours = [n for n in waiting if not is_ingress(n) or (ingress and n.id == ingress.id)]
    return sorted(ours, key=_creation)


def pools_of(cluster: api.Cluster | None, nodes: Iterable[api.Node]) -> AddressPools:
    """Return the cluster's default address pools, with the subnets that the nodes use.

    A configured prefix length is used only together with a configured pool, as in Docker Engine.
    """
    avoided = {subnet for node in nodes for subnet in local_subnets(node)}
    pools = () if cluster is None else parse_pools(tuple(cluster.defaultAddressPool))
    if cluster is None or not pools:
        return AddressPools(parse_pools((DEFAULT_POOL,)), SUBNET_BITS, avoided)
    return AddressPools(pools, cluster.subnetSize or SUBNET_BITS, avoided)


def first_subnet(start: ClusterStart, avoided: Collection[IPv4Network]) -> str:
    """Return the subnet for a new swarm's ingress network; "" if the allocator may choose it.

    The allocator runs before the first node has reported the subnets that it uses, `avoided`.
    """
    pools = pools_of(default_cluster(start), ())
    own_address = parse_subnets([start.node_addr])
    usual, free = (
        free_subnet(pools.subnets, pools.bits, -1, lambda s: filter(s.overlaps, own_address), used)
        for used in ((), avoided)
    )
    return "" if free == usual else str(free)


def allocate(network: api.Network, reservations: Reservations, pools: AddressPools) -> api.Network:
    """Return a copy of the network with subnets, gateways and driver state.

    `reservations` records what is taken. Raises CannotAllocate; then nothing has been taken.
    """
    draft = edit(network)
    driver = network.spec.driver_config.name or OVERLAY
    if driver in NODE_LOCAL_DRIVERS:
        draft.driver_state.Clear()
        draft.driver_state.name = driver
        draft.ipam.Clear()
        draft.ipam.driver.SetInParent()  # old engines expect this field, even if it is empty
        return draft
    if driver != OVERLAY:
        raise CannotAllocate(f"network driver {driver} not found")
    mark = reservations.mark()
    try:
        _fill_ipam(draft, reservations, pools)
        _fill_driver(draft, reservations)
    except CannotAllocate:
        reservations.undo_to(mark)
        raise
    return draft


def _fill_ipam(draft: api.Network, reservations: Reservations, pools: AddressPools) -> None:
    name = draft.spec.ipam.driver.name or DEFAULT_IPAM
    if name != DEFAULT_IPAM:
        raise CannotAllocate(f"could not resolve IPAM driver {name}")
    # A former leader's partial allocation takes precedence over the operator's spec.
    source = draft.ipam if draft.HasField("ipam") else draft.spec.ipam
    configs = [edit_config(config) for config in source.configs]
    if not configs:
        configs = [api.IPAMConfig(family=api.IPAMConfig.AddressFamily.IPV4)]
    draft.ipam.Clear()
    draft.ipam.driver.name = name
    if options := draft.spec.ipam.driver.options:
        # A Docker Engine leader's default shows among the options, but only if there are any.
        draft.ipam.driver.options.update({"com.docker.network.ipam.serial": "true", **options})
    for config in configs:
        _fill_config(draft.id, config, reservations, pools)
    draft.ipam.configs.extend(configs)


def edit_config(config: api.IPAMConfig) -> api.IPAMConfig:
    """Return a copy of `config` that may be changed."""
    copy = api.IPAMConfig()
    copy.CopyFrom(config)
    return copy


def _fill_config(
    network_id: str,
    config: api.IPAMConfig,
    reservations: Reservations,
    pools: AddressPools,
) -> None:
    asked = parse_subnet(config.subnet) if config.subnet else None
    if asked is None or int(asked.network_address) == 0:
        if asked is not None and asked.version != 4:
            raise CannotAllocate("there is no default pool for IPv6")
        # Without a subnet, or with one like 0.0.0.0/26, a subnet of that size is taken from the
        # pools.
        length = asked.prefixlen if asked is not None and asked.prefixlen else pools.bits
        subnet = reservations.pool_subnet(pools, length)
        block = Block(subnet, None)
        config.subnet = str(subnet)
    else:
        block = Block(asked, parse_subnet(config.range) if config.range else None)
        # Keep the subnet as the operator wrote it, host bits included: tools compare it with their
        # configuration and would create the network again.
        config.subnet = str(ip_interface(config.subnet))
    reservations.take_block(network_id, block)
    if config.gateway:
        gateway = parse_address(config.gateway)
        if gateway is None:
            raise CannotAllocate(f"invalid gateway {config.gateway}")
        # A gateway given by the operator may lie outside the range, not outside the subnet.
        reservations.take_address(network_id, Block(block.subnet, None), gateway)
    else:
        config.gateway = str(reservations.take_address(network_id, block))


def _fill_driver(draft: api.Network, reservations: Reservations) -> None:
    options = dict(draft.spec.driver_config.options)
    options.update(draft.driver_state.options)
    wanted = vxlan_ids(options)
    count = sum(
        1 for config in draft.ipam.configs if config.family != api.IPAMConfig.AddressFamily.IPV6
    )
    if count == 0:
        raise CannotAllocate("an overlay network needs an IPv4 subnet")
    ids = [
        reservations.take_vxlan(wanted[index] if index < len(wanted) else None)
        for index in range(count)
    ]
    options[VXLAN_OPTION] = ",".join(map(str, ids))
    draft.driver_state.Clear()
    draft.driver_state.name = OVERLAY
    draft.driver_state.options.update(options)


def _creation(network: api.Network) -> tuple[bool, int, int, str]:
    created = network.meta.created_at
    return not is_ingress(network), created.seconds, created.nanos, network.id
