"""Computes the wanted kernel state from this node's tasks and the gossip records. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from swarmd.dataplane.plan import rules
from swarmd.dataplane.plan.balancing import (
    EntryNode,
    HostPort,
    Target,
    bound_numbers,
    entry_nodes,
    router_ports,
    virtual_services,
)
from swarmd.dataplane.plan.frames import FrameRules, SenderKey, ingress_tables
from swarmd.dataplane.plan.ipsec import ENCRYPTED_SOURCE_PORT, add_encryption
from swarmd.dataplane.plan.layout import ROUTER_UPLINK, Layout, gateway_device, mesh_device
from swarmd.dataplane.plan.listings import HostNetworking
from swarmd.dataplane.plan.objects import (
    ROUTER_NAMESPACE,
    VETH_PEER,
    Device,
    DeviceAddress,
    ForwardingEntry,
    KernelState,
    Neighbour,
    RoutingRule,
    StaticRoute,
)
from swarmd.dataplane.plan.parents import parent_of, silent_device_sysctls
from swarmd.dataplane.plan.topology import Overlay, container_mtu
from swarmd.dataplane.protocol import (
    ContainerInterface,
    Network,
    NodeConfig,
    Subnet,
    TaskConfig,
    mac_of,
)

_PLAIN_HOST = HostNetworking()
_NO_KEY = SenderKey()
_UPLINK_MTU = 1500
_MARKED_PRIORITY = 100
_LOCAL_PRIORITY = 200
_MAIN_PRIORITY = 32766
_ROUTER_SYSCTLS = {
    "ipv4/ip_forward": "1",
    "ipv4/ip_early_demux": "0",  # the response to a probe must pass by the socket that has sent it
    "ipv6/conf/all/disable_ipv6": "1",
    "ipv6/conf/default/disable_ipv6": "1",
    "netfilter/nf_conntrack_tcp_be_liberal": "1",
}
_ROUTER_DEVICE_SYSCTLS = {
    "rp_filter": "0",  # the rules check sources, and know more than the routes do
    "accept_local": "1",  # a host outside may have the address of some overlay's gateway
    "send_redirects": "0",
    "arp_ignore": "1",  # tell no network of another's addresses
    "arp_announce": "2",
    "arp_notify": "1",
}


def plan(
    layout: Layout,
    node: NodeConfig,
    tasks: Collection[TaskConfig],
    overlays: Sequence[Overlay],
    ports: Mapping[HostPort, Sequence[Target]],
    host: HostNetworking = _PLAIN_HOST,
    numbers: Mapping[str, int] | None = None,
    key: SenderKey = _NO_KEY,
) -> KernelState:
    """Return the wanted state of the host's namespace and of the router's.

    `ports` are those of `published_ports` that no other program uses. `host` has the host's own
    subnets, and the engine's bridge networks, which overlay containers must not reach.
    `numbers` are those of `bound_numbers`; without them the kernel is taken to hold none yet.
    """
    state = KernelState()
    if not overlays:
        return state
    router_rules = rules.RouterRules(layout, key.resolver_mark, host.conntrack_max)
    frame_rules = FrameRules(layout, key, overlays)
    entries = [entry for overlay in overlays for entry in entry_nodes(overlay)]
    _add_uplink(state, layout)
    _add_reply_routes(state, entries)
    for overlay in overlays:
        for subnet in overlay.network.subnets:
            _add_subnet(state, layout, node, overlay, subnet)
        _add_neighbours(state, layout, overlay)
        services = virtual_services(overlay)
        router_rules.add_virtual_services(overlay, services)
        if overlay.network.ingress:
            state.router.tables |= {table.name: table for table in ingress_tables(key, overlay)}
        else:
            frame_rules.add_overlay(overlay, tasks, services)
        state.router.entries.update(
            DeviceAddress(gateway_device(service.subnet), f"{address!s}/32")
            for address, service in services.items()
        )
    for task in tasks:
        router_rules.add_task(task)
    in_router = router_ports(layout, ports, numbers or bound_numbers(ports, {}))
    router_rules.add_ports(ports, in_router)
    add_encryption(state, layout.owner, node, overlays)
    _add_sysctls(state, layout)

    host_table = rules.host_table(layout, node, overlays, in_router, host)
    host_tables = (host_table, frame_rules.table())
    state.host.tables = {table.name: table for table in host_tables if table.chains}
    state.host.entries |= frame_rules.hairpins
    router_table = router_rules.table(node, overlays, entries)
    state.router.tables[router_table.name] = router_table
    state.translations = router_rules.translations
    state.udp_ports = {
        (str(part.address), port.number): target
        for port, target in in_router.items()
        if port.protocol == "udp" and (part := port.ipv4)
    }
    return state


def container_interfaces(
    layout: Layout, task: TaskConfig, devices: Mapping[str, Device]
) -> tuple[ContainerInterface, ...]:
    """Return how the engine is to connect a task's container, given the host's `devices`."""
    return tuple(
        ContainerInterface(
            network_id=attachment.network.id,
            parent=parent_of(layout, layout.lower_device(attachment.network, subnet), devices),
            # Tasks must not reach each other through the ingress network.
            macvlan_mode="private" if attachment.network.ingress else "vepa",
            subnet=subnet.cidr,
            gateway=subnet.gateway,
            mtu=container_mtu(attachment.network),
            address=attachment.address,
            mac=attachment.effective_mac,
        )
        for attachment in task.connected
        if (subnet := attachment.network.subnet_of(attachment.address))
    )


def devices_of(layout: Layout, network: Network) -> list[str]:
    """Return the names of the devices, in both namespaces, that a network may need."""
    names = [layout.uplink]
    for subnet in network.subnets:
        names += [layout.lower_device(network, subnet), gateway_device(subnet), mesh_device(subnet)]
    return names


def _add_veth(state: KernelState, host: str, router: str, mtu: int, mac: str) -> None:
    definition = f"type veth peer name {router} address {mac} netns {ROUTER_NAMESPACE}"
    state.host.devices[host] = Device(host, definition, mtu, peer=router)
    state.router.devices[router] = Device(router, VETH_PEER, mtu)


def _add_uplink(state: KernelState, layout: Layout) -> None:
    _add_veth(state, layout.uplink, ROUTER_UPLINK, _UPLINK_MTU, mac_of(layout.router_address))
    host, egress = str(layout.host_address), str(rules.EGRESS_MARK)
    state.host.entries.add(DeviceAddress(layout.uplink, f"{host}/30"))
    state.host.entries.add(DeviceAddress(layout.uplink, f"{host}/29"))  # routes the bound address
    state.router.entries |= {
        DeviceAddress(ROUTER_UPLINK, f"{layout.bound_address}/32"),
        DeviceAddress(ROUTER_UPLINK, f"{layout.router_address}/30"),
        StaticRoute(ROUTER_UPLINK, "default", host),
        StaticRoute(ROUTER_UPLINK, "default", host, egress),
        RoutingRule(_MARKED_PRIORITY, egress, rules.EGRESS_MARK),
        # After the marks, so that no container reaches the router's addresses in other networks.
        RoutingRule(_LOCAL_PRIORITY, "local"),
        RoutingRule(_MAIN_PRIORITY, "main"),
    }


def _add_reply_routes(state: KernelState, entries: Sequence[EntryNode]) -> None:
    # One route per table, even in an ingress network so large that two nodes share a zone.
    for mark, entry in {entry.mark: entry for entry in entries}.items():
        device, via = mesh_device(entry.peer.subnet), str(entry.peer.record.ip)
        state.router.entries.add(StaticRoute(device, "default", via, str(mark)))
        state.router.entries.add(RoutingRule(_MARKED_PRIORITY, str(mark), mark))


def _add_subnet(
    state: KernelState, layout: Layout, node: NodeConfig, overlay: Overlay, subnet: Subnet
) -> None:
    network, mtu = overlay.network, container_mtu(overlay.network)
    lower, gateway = layout.lower_device(network, subnet), gateway_device(subnet)
    vxlan = f"type vxlan id {subnet.vni} dstport {node.vxlan_port} nolearning"
    if network.encrypted:
        vxlan += f" srcport {ENCRYPTED_SOURCE_PORT} {ENCRYPTED_SOURCE_PORT + 1}"
    in_router = f"address {mac_of(overlay.balancer)} netns {ROUTER_NAMESPACE}"
    if network.ingress:
        outward = mesh_device(subnet)
        state.router.devices[outward] = Device(outward, f"{in_router} {vxlan}", mtu)
        _add_veth(state, lower, gateway, mtu, mac_of(subnet.gateway))
    else:
        outward = gateway
        macvlan = f"link {lower} type macvlan mode"
        state.host.devices[lower] = Device(lower, f"{vxlan} proxy", mtu)
        # It gets no broadcasts. So while the host's rules are missing, it tells nobody its MAC.
        state.router.devices[gateway] = Device(gateway, f"{in_router} {macvlan} private", mtu)
    state.lower_devices.append(lower)
    state.router.entries.add(DeviceAddress(gateway, f"{subnet.gateway}/32"))
    state.router.entries.add(StaticRoute(outward, str(subnet.cidr)))
    if overlay.balancer in subnet.cidr:
        state.router.entries.add(DeviceAddress(outward, f"{overlay.balancer}/32"))


def _add_neighbours(state: KernelState, layout: Layout, overlay: Overlay) -> None:
    """Add static neighbour entries. With ARP, a container could attract another one's packets."""
    network, router = overlay.network, state.router.entries
    tunnels = router if network.ingress else state.host.entries
    hosts: dict[tuple[str, str], str] = {}
    for peer in overlay.remote.values():
        address, mac = str(peer.record.ip), peer.record.mac
        if network.ingress:
            tunnel = mesh_device(peer.subnet)
        else:
            tunnel = layout.lower_device(network, peer.subnet)
            router.add(Neighbour(gateway_device(peer.subnet), address, mac))
        tunnels.add(Neighbour(tunnel, address, mac))
        hosts[tunnel, mac] = str(peer.record.host)
    tunnels.update(ForwardingEntry(tunnel, mac, host) for (tunnel, mac), host in hosts.items())
    for lost in overlay.lost:  # a client whose ARP requests fail sends nothing to reject
        if subnet := network.subnet_of(lost):
            tunnels.add(Neighbour(layout.lower_device(network, subnet), str(lost), mac_of(lost)))
    for local in overlay.local.values():
        if network.ingress and not local.task.connected[0].network.ingress:
            continue
        device, address = gateway_device(local.subnet), local.attachment.address_text
        router.add(Neighbour(device, address, local.attachment.effective_mac))
        if network.ingress:
            router.add(StaticRoute(device, f"{address}/32"))


def _add_sysctls(state: KernelState, layout: Layout) -> None:
    state.router.sysctls |= _ROUTER_SYSCTLS
    for device in ("all", *state.router.devices):
        for name, value in _ROUTER_DEVICE_SYSCTLS.items():
            state.router.sysctls[f"ipv4/conf/{device}/{name}"] = value
    state.host.sysctls["ipv4/ip_forward"] = "1"
    # For published ports at 127.0.0.1.
    state.host.sysctls[f"ipv4/conf/{layout.uplink}/route_localnet"] = "1"
    state.host.sysctls[f"ipv4/conf/{layout.uplink}/forwarding"] = "1"
    state.host.sysctls[f"ipv6/conf/{layout.uplink}/disable_ipv6"] = "1"
    for device in state.lower_devices:
        state.host.sysctls |= silent_device_sysctls(device)
