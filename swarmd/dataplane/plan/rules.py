"""The nftables tables of the router and of the host. No I/O.

As in kube-proxy's nftables mode, a verdict map leads to one chain per virtual IP or port, and what
changes with each task is an element of a set. So one change is one small transaction.
docs/reference/dataplane.md follows a packet through these chains.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache
from ipaddress import IPv4Address, collapse_addresses

from swarmd.dataplane.plan.balancing import (
    EntryNode,
    HostPort,
    Target,
    VirtualService,
    listening_address,
)
from swarmd.dataplane.plan.layout import ROUTER_UPLINK, Layout, gateway_device, mesh_device
from swarmd.dataplane.plan.listings import HostNetworking
from swarmd.dataplane.plan.objects import NftChain, NftSet, NftTable, Translation
from swarmd.dataplane.plan.topology import Overlay
from swarmd.dataplane.protocol import NodeConfig, TaskConfig

# Packets with this mark go to the uplink, even if their destination is in another local overlay.
EGRESS_MARK = 1
# The router's own packets with this mark pass neither conntrack nor NAT.
UNTRACKED_MARK = 3

# The host's address in Docker's docker_gwbridge, unless the host has other use for that subnet.
# Stack files name it to reach the host, as for the engine's metrics.
_GWBRIDGE = IPv4Address("172.18.0.1")

# Numbers, because nft looks names up in /etc/protocols, which small systems lack.
_PROTOCOL_NUMBERS = {"tcp": 6, "udp": 17, "sctp": 132}
_TRANSPORTS = "meta l4proto { 6, 17, 132 }"
_CLAMP_MSS = "tcp flags syn / syn,rst tcp option maxseg size set rt mtu"
_PORT = "inet_proto . inet_service"
# A container may use this share of the router's conntrack table. The kernel counts flows by walking
# a list, so each container's flows are spread over many lists. Even shorter lists would fill too
# unevenly.
_FLOWS_SHARE, _FLOWS_PER_LIST = 1 / 4, 128
# Managers allocate VXLAN ids from here on. Lower ones usually belong to the host's own tunnels.
_FIRST_ALLOCATED_VNI = 4096
_LIMIT_FLOWS = "ct state new ip saddr @local_addresses jump limit-flows"
_UPLINK = f'"{ROUTER_UPLINK}"'
_ROUTER_SETS = {
    "containers": "ifname . ether_addr . ipv4_addr",  # what a local container may send as
    "local_addresses": "ipv4_addr",
    "egress": "ipv4_addr",  # local containers that may reach the outside
    "hidden_clients": "ipv4_addr",  # local containers that are not to see the client's address
    "routed_replies": "ipv4_addr",  # those of them that see it nevertheless, with TCP and UDP
    "direct_peers": "ipv4_addr",  # remote tasks to which the mesh keeps the client's address
    "virtual_ips": "ifname . ipv4_addr : verdict",
    "published_ports": f"ipv4_addr . {_PORT} : verdict",
    "mesh_targets": f"ipv4_addr . {_PORT} : ipv4_addr . inet_service",
}


class RouterRules:
    """Collects the router's table, and the translations of UDP flows that it allows."""

    def __init__(self, layout: Layout, resolver_mark: int, conntrack_max: int) -> None:
        self._resolver_mark, self._conntrack_max = resolver_mark, conntrack_max
        self.translations: set[Translation] = set()
        self._layout = layout
        self._chains: dict[str, NftChain] = {}
        self._elements: dict[str, dict[str, str]] = {name: {} for name in _ROUTER_SETS}

    def add_task(self, task: TaskConfig) -> None:
        """Let a local container send, and let other nodes reach its mesh ports."""
        connected = task.connected
        addresses = dict.fromkeys((attachment.address_text for attachment in connected), "")
        self._elements["local_addresses"] |= addresses
        if task.has_egress:
            self._elements["egress"] |= addresses
        if not task.client_address:
            self._elements["hidden_clients"] |= addresses
        if task.routes_replies:
            self._elements["routed_replies"] |= addresses
        for attachment in connected:
            sender = f'"{gateway_device(attachment.subnet)}" . {attachment.effective_mac}'
            # A reply leaves by the container's default route, whichever address it comes from.
            for address in addresses:
                self._elements["containers"][f"{sender} . {address}"] = ""
        for attachment in task.attachments:
            if attachment.network.ingress:
                self._add_mesh_targets(task, str(attachment.address))

    def _add_mesh_targets(self, task: TaskConfig, ingress_address: str) -> None:
        backend = listening_address(task)
        for port in task.ports:
            if port.mode == "ingress" and port.published:
                key = f"{ingress_address} . {_PROTOCOL_NUMBERS[port.protocol]} . {port.published}"
                self._elements["mesh_targets"][key] = f"{backend} . {port.target}"
                if port.protocol == "udp":
                    self.translations.add(Translation(ingress_address, port.published, backend))

    def add_virtual_services(
        self, overlay: Overlay, services: Mapping[IPv4Address, VirtualService]
    ) -> None:
        """Balance each virtual IP, for the containers of its own network only."""
        # "lo" is for the resolver, when a task's `--dns` is the address of a service.
        devices = ["lo", *(gateway_device(subnet) for subnet in overlay.network.subnets)]
        for virtual_ip, service in services.items():
            if not service.backends:
                continue
            address = str(virtual_ip)
            chain = f"vip-{address}"
            self._chains[chain] = _round_robin([f"dnat to {b}" for b in service.backends])
            for device in devices:
                self._elements["virtual_ips"][f'"{device}" . {address}'] = f"goto {chain}"
            self.translations.update(Translation(address, 0, b) for b in service.backends)

    def add_ports(
        self, ports: Mapping[HostPort, Sequence[Target]], router_ports: Mapping[HostPort, Target]
    ) -> None:
        """Balance traffic to published ports. A port without targets refuses connections."""
        for port, (router, own) in router_ports.items():
            if not (targets := ports[port]):
                continue
            protocol = _PROTOCOL_NUMBERS[port.protocol]
            chain = f"{'port' if port.address is None else 'bound'}-{port.protocol}-{own}"
            self._chains[chain] = _round_robin(
                [f"meta l4proto {protocol} dnat to {ip}:{number}" for ip, number in targets]
            )
            self._elements["published_ports"][f"{router} . {protocol} . {own}"] = f"goto {chain}"
            if port.protocol == "udp":
                self.translations.update(Translation(router, own, ip) for ip, _ in targets)

    def table(
        self, node: NodeConfig, overlays: Sequence[Overlay], entries: Sequence[EntryNode]
    ) -> NftTable:
        """Return the table with all that was added, and the chains that depend on the networks."""
        for overlay in overlays:
            if overlay.network.ingress:
                self._elements["direct_peers"] |= {
                    str(address): ""
                    for address, peer in overlay.remote.items()
                    if peer.record.keeps_client_address
                }
        host = str(self._layout.host_address)
        self.translations.update(Translation(gateway, 0, host) for gateway in _gateways(overlays))
        chains = {
            **self._chains,
            **_hop_compensation(),
            **_source_checks(overlays, entries),
            **_reply_routing(overlays, entries),
            **_translation(self._layout, overlays),
            **_filters(self._layout, node, overlays),
            **_flow_limit(self._conntrack_max),
            **_resolver_marking(overlays, self._resolver_mark),
        }
        sets = {name: NftSet(kind, self._elements[name]) for name, kind in _ROUTER_SETS.items()}
        sets["flows"] = NftSet("ipv4_addr . mark", {}, "flags dynamic; size 1048576;")
        sets["throttled"] = NftSet(
            "ipv4_addr", {}, "flags dynamic,timeout; timeout 1s; size 65535;"
        )
        return NftTable("ip swarmd", chains, sets)


def _round_robin(actions: Sequence[str]) -> NftChain:
    """Balance connections over n targets, with one rule for each target.

    The first rule takes every n-th connection, the second every (n-1)-th of the rest, and so on. A
    map would need an anonymous set per chain, and thousands of those make every change slow.
    """
    return NftChain(
        tuple(
            f"numgen inc mod {left} == 0 {action}" if left > 1 else action
            for left, action in zip(range(len(actions), 0, -1), sorted(actions), strict=True)
        )
    )


def _flow_limit(conntrack_max: int) -> dict[str, NftChain]:
    """Return the chain `limit-flows`, which drops new flows of a container at its limit."""
    lists = max(1, int(conntrack_max * _FLOWS_SHARE / _FLOWS_PER_LIST))
    return {
        "limit-flows": _chain(
            "ip saddr @throttled counter drop",  # counting again for each packet of a flood is slow
            f"meta mark set numgen inc mod {lists}",
            f"add @flows {{ ip saddr . meta mark ct count over {_FLOWS_PER_LIST} }} "
            "add @throttled { ip saddr } drop",
            "meta mark set 0",
        )
    }


def _resolver_marking(overlays: Sequence[Overlay], mark: int) -> dict[str, NftChain]:
    """Mark DNS responses from a gateway's address. The host drops those that lack the mark."""
    rule = _with(
        f"th sport 53 ip saddr {{}} oifname {{}} meta mark set {mark}",
        list(_gateways(overlays)),
        _gateway_devices(overlays),
    )
    return {"mark-resolver": _chain(rule, hook=_hook("filter", "postrouting", 101))}


@cache
def _hop_compensation() -> Mapping[str, NftChain]:
    """Return the chain `raise-ttl`, which undoes the router's decrement of the TTL.

    With Docker Engine, the host is the only hop between a container and the outside, and cloud
    metadata services rely on that. nftables cannot add numbers, so there is a rule for each value,
    in groups of 16.
    """
    groups = {first: f"raise-ttl-from-{first}" for first in range(0, 256, 16)}
    chains = {
        name: _chain(
            *(
                f"ip ttl {ttl} ip ttl set {ttl + 1} return"
                for ttl in range(first, first + 16)
                if 0 < ttl < 255
            )
        )
        for first, name in groups.items()
    }
    verdicts = {str(first): f"goto {name}" for first, name in groups.items()}
    return chains | {"raise-ttl": _chain(_with("ip ttl & 0xf0 vmap {}", verdicts))}


def _source_checks(
    overlays: Sequence[Overlay], entries: Sequence[EntryNode]
) -> dict[str, NftChain]:
    """Drop forged source addresses before conntrack sees them, and mark what leaves a network."""
    by_device = {'"lo"': "accept", _UPLINK: "goto from-uplink"}
    chains = {"from-uplink": _chain("jump raise-ttl", "accept")}
    for overlay in overlays:
        subnets = _subnets([overlay])
        name = f"from-{overlay.network.subnets[0].vni}"
        rules = [
            f"ip daddr != {subnets} meta mark set {EGRESS_MARK} jump raise-ttl",
            # Each look-up would count among the container's flows for half a minute.
            f"ip daddr {_literal(list(_gateways([overlay])))} udp dport 53 notrack",
            "iifname . ether saddr . ip saddr @containers accept",
        ]
        if not overlay.network.ingress:
            # Containers of other hosts reply to the balancer address.
            remote = f"ip saddr != @local_addresses ip saddr {subnets}"
            rules.append(f"ip daddr {overlay.balancer} {remote} accept")
        chains[name] = NftChain((*rules, "drop"))
        by_device |= dict.fromkeys(_gateway_devices([overlay]), f"goto {name}")
    by_device |= dict.fromkeys(_mesh_devices(overlays), "goto from-mesh")
    zones = {entry.peer.record.mac: str(entry.zone) for entry in entries}
    chains["from-mesh"] = _chain(
        _with("ct original zone set ether saddr map {} accept", zones),
        # A client's own address from a node that is not known yet: its reply would go astray.
        _with("ip saddr {} accept", _cidrs(o for o in overlays if o.network.ingress)),
        "drop",
    )
    chains["check-source"] = _chain(
        _with("iifname vmap {}", by_device), hook=_hook("filter", "prerouting", -300, "drop")
    )
    return chains


def _reply_routing(
    overlays: Sequence[Overlay], entries: Sequence[EntryNode]
) -> dict[str, NftChain]:
    """Send the replies of a mesh connection back to the node at which it entered."""
    marks = {entry.peer.record.mac: str(entry.mark) for entry in entries}
    restore = "ct direction reply meta mark set ct mark"
    return {
        "mark-replies": _chain(
            _with(
                "iifname {} ct state new ct mark set ether saddr map {}",
                _mesh_devices(overlays),
                marks,
            ),
            restore,
            hook=_hook("filter", "prerouting", -150),
        ),
        "mark-own-replies": _chain(restore, hook=_hook("route", "output", -150)),
        "skip-conntrack": _chain(
            f"meta mark {UNTRACKED_MARK} notrack",
            _with("ip saddr {} udp sport 53 notrack", list(_gateways(overlays))),
            hook=_hook("filter", "output", -300),
        ),
    }


def _translation(layout: Layout, overlays: Sequence[Overlay]) -> dict[str, NftChain]:
    """Choose a backend, and masquerade wherever the reply would otherwise bypass this router."""
    mesh = _mesh_devices(overlays)
    sources, mesh_sources = {}, {}
    for overlay in overlays:
        for subnet in overlay.network.subnets:
            source = subnet.gateway if overlay.network.ingress else overlay.balancer
            sources[f'"{gateway_device(subnet)}"'] = str(source)
            if overlay.network.ingress:
                mesh_sources[f'"{mesh_device(subnet)}"'] = str(overlay.balancer)
    unroutable = [*_cidrs(overlays), str(layout.host_address)]
    destination = _chain(
        f"{_TRANSPORTS} iifname . ip daddr vmap @virtual_ips",
        f"iifname {_UPLINK} ip daddr . meta l4proto . th dport vmap @published_ports",
        _with(
            "iifname {} dnat ip addr . port to "
            "ip daddr . meta l4proto . th dport map @mesh_targets",
            mesh,
        ),
        # In Docker a container's default gateway is the host. Only the resolver is the router's.
        _with(
            "iifname . ip daddr {} ip saddr @egress meta l4proto {{ 6, 17 }} th dport != 53 "
            f"dnat to {layout.host_address}",
            [f"{device} . {gateway}" for gateway, device in _gateways(overlays).items()],
        ),
        hook=_hook("nat", "prerouting", -100),
    )
    source_chain = _chain(
        f"oifname {_UPLINK} snat to {layout.router_address}",
        # The router's own connections would take a gateway's address, which every node has.
        _with("fib saddr type local snat to oifname map {}", sources | mesh_sources),
        "ct status ! dnat accept",
        _with(
            f"oifname {{}} ip saddr != {layout.host_address} ip daddr @direct_peers accept", mesh
        ),
        _with("snat to oifname map {}", mesh_sources),
        _with("ip saddr {} snat to oifname map {}", unroutable, sources),
        "meta l4proto { 6, 17 } ip daddr @routed_replies accept",
        _with("ip daddr @hidden_clients snat to oifname map {}", sources),
        hook=_hook("nat", "postrouting", 100),
    )
    own = _chain(
        f"{_TRANSPORTS} oifname . ip daddr vmap @virtual_ips", hook=_hook("nat", "output", -100)
    )
    return {"choose-backend": destination, "choose-own-backend": own, "choose-source": source_chain}


def _filters(layout: Layout, node: NodeConfig, overlays: Sequence[Overlay]) -> dict[str, NftChain]:
    """Forward only what was translated, what stays in its network, and egress."""
    within_network = [
        f"{device} . {other}"
        for overlay in overlays
        if not overlay.network.ingress
        for device in _gateway_devices([overlay])
        for other in _gateway_devices([overlay])
        if device != other
    ]
    gateways = _gateways(overlays)
    containers = _gateway_devices(overlays)
    lost = [
        f"{device} . {address}"
        for overlay in overlays
        for address in overlay.lost
        for device in _gateway_devices([overlay])
    ]
    forward = _chain(
        # The route is chosen, and the tunnel's own route in the host must not see the mark.
        "meta mark set 0",
        _with("oifname . ip daddr {} meta l4proto 6 reject with tcp reset", lost),
        _with("oifname . ip daddr {} reject with icmp type host-unreachable", lost),
        # A container could build its own VXLAN packet for any network and send it to a node.
        # Replies are no exception, because masquerading lets a container on that node send from the
        # VXLAN port.
        f"oifname {_UPLINK} udp dport {node.vxlan_port} reject",
        _CLAMP_MSS,
        # For traceroute, too, the host is the gateway.
        _with(
            f"icmp type time-exceeded ip saddr {layout.host_address} ip saddr set oifname map {{}}",
            {device: gateway for gateway, device in gateways.items()},
        ),
        _LIMIT_FLOWS,
        # Between subnets each direction passes another host's router, so conntrack sees only half.
        _with("iifname . oifname {} accept", within_network),
        "ct state established,related accept",
        "ct state invalid drop",
        "ct status dnat accept",
        f"oifname {_UPLINK} ip saddr @egress accept",
        # A task has replied on a connection that this node has ended during an outage.
        _with("iifname {} meta l4proto 6 reject with tcp reset", _mesh_devices(overlays)),
        "reject with icmp type net-unreachable",
        hook=_hook("filter", "forward", 0, "drop"),
    )
    local = _chain(
        "ct state established,related accept",
        "ct state invalid drop",
        'iifname "lo" accept',
        _LIMIT_FLOWS,
        "ip saddr != @local_addresses icmp type echo-request "
        "limit rate over 500/second burst 1000 packets drop",
        _with(
            "iifname {} ip saddr @local_addresses ip daddr {} "
            "meta l4proto {{ 6, 17 }} th dport 53 accept",
            containers,
            list(gateways),
        ),
        _with("iifname {} icmp type echo-request accept", containers),
        _with(
            "iifname {} ip daddr {} icmp type echo-request accept",
            _mesh_devices(overlays),
            [str(overlay.balancer) for overlay in overlays if overlay.network.ingress],
        ),
        # A rejected packet leaves no conntrack entry that would outlast the lack of backends.
        "meta l4proto 6 reject with tcp reset",
        "reject",
        hook=_hook("filter", "input", 0, "drop"),
    )
    # While the service restarts, a DNS client that gets no response asks again, whereas an ICMP
    # error would fail its look-up. Bit 240 begins the destination port of the quoted packet.
    output = _chain(
        _with("icmp type destination-unreachable ip saddr {} @th,240,16 53 drop", list(gateways)),
        hook=_hook("filter", "output", 0),
    )
    return {"filter-forward": forward, "filter-input": local, "filter-output": output}


def host_table(
    layout: Layout,
    node: NodeConfig,
    overlays: Sequence[Overlay],
    router_ports: Mapping[HostPort, Target],
    host: HostNetworking,
) -> NftTable:
    """Return the host's table: published ports, egress, and the guards of encrypted networks."""
    uplink, router = f'"{layout.uplink}"', layout.router_address
    bridges = [f'"{name}"' for name in host.engine_bridges]
    tunnel = f"udp dport {node.vxlan_port}"
    has_gwbridge_subnet = any(_GWBRIDGE in address.network for _, address in host.addresses)
    from_containers = f"iifname {_literal([uplink, *bridges])}"
    to_ports = "dnat ip addr . port to meta l4proto . th dport map @ports"
    everywhere, bound = {}, {}
    for port, (address, number) in router_ports.items():
        key = f"{_PROTOCOL_NUMBERS[port.protocol]} . {port.number}"
        if port.address is None or port.address == IPv4Address(0):
            everywhere[key] = f"{address} . {number}"
        elif port.address.version == 4:
            bound[f"{port.address} . {key}"] = f"{address} . {number}"
    chains = {
        "as-host": _chain(to_ports, f"dnat to {layout.host_address}"),
        "publish": _chain(
            "fib daddr type != local return",
            to_ports,
            "dnat ip addr . port to ip daddr . meta l4proto . th dport map @bound_ports",
        ),
        "publish-to-others": _chain(
            "ip daddr != 127.0.0.0/8 jump publish",
            "" if has_gwbridge_subnet else f"{from_containers} ip daddr {_GWBRIDGE} goto as-host",
            hook=_hook("nat", "prerouting", -101),
        ),
        "publish-to-host": _chain("jump publish", hook=_hook("nat", "output", -101)),
        "hide-source": _chain(
            f"ip saddr {router} masquerade",
            # The router would look for these clients in an overlay, or in itself.
            _with(f"oifname {uplink} ip saddr {{}} masquerade", [*_cidrs(overlays), "127.0.0.0/8"]),
            hook=_hook("nat", "postrouting", 99),
        ),
        # Frames of an overlay are for its containers, never for the host.
        "ignore-overlays": _chain(
            f'iifname "{layout.prefix}v*" drop',
            f'iifname "{layout.prefix}i*" drop',
            hook=_hook("filter", "prerouting", -300),
        ),
        **_tunnel_guards(node, overlays, host),
        "filter-forward": _chain(
            _with(f"iifname {{}} oifname != {{}} {tunnel} jump peers-only", bridges, bridges),
            # The host's own MTU may be smaller than a container's, and ICMP does not always arrive.
            f"iifname {uplink} {_CLAMP_MSS}",
            f"oifname {uplink} {_CLAMP_MSS}",
            "ct state established,related accept",
            f"iifname {uplink} ct state invalid drop",
            "ct status dnat accept",
            f"oifname {uplink} drop",
            _with(f"iifname {uplink} oifname {{}} drop", bridges),
            hook=_hook("filter", "forward", -1),
        ),
    }
    sets = {
        "peer_hosts": NftSet("ipv4_addr", dict.fromkeys(_peer_hosts(node, overlays), "")),
        "ports": NftSet(f"{_PORT} : ipv4_addr . inet_service", everywhere),
        "bound_ports": NftSet(f"ipv4_addr . {_PORT} : ipv4_addr . inet_service", bound),
    }
    return NftTable(f"ip {layout.table}", chains, sets)


def _peer_hosts(node: NodeConfig, overlays: Iterable[Overlay]) -> set[str]:
    """Return the addresses from which other nodes send VXLAN.

    A Docker Engine lets the route choose the source, which need not be its data path address.
    The managers see that source, if the node's session takes the same route.
    """
    advertised = {peer.record.host for overlay in overlays for peer in overlay.remote.values()}
    seen = {peer.host for network in node.networks or () for peer in network.nodes}
    return {str(host) for host in advertised | seen if host and host != node.data_path_address}


def _tunnel_guards(
    node: NodeConfig, overlays: Sequence[Overlay], host: HostNetworking
) -> dict[str, NftChain]:
    """Let only nodes send VXLAN, and only with IPsec in encrypted networks."""
    tunnel = f"udp dport {node.vxlan_port}"
    vni = f"{tunnel} @th,96,24"  # the VXLAN id lies 96 bits into the UDP packet
    plain = [str(s.vni) for o in overlays if not o.network.encrypted for s in o.network.subnets]
    encrypted = [str(s.vni) for o in overlays if o.network.encrypted for s in o.network.subnets]
    bridges = [f'"{name}"' for name in host.engine_bridges]
    own = node.data_path_address
    devices = {device for device, address in host.addresses if address.ip == own}
    siblings = {str(address.ip) for device, address in host.addresses if device in devices}
    chains = {
        # Containers in bridge networks must not send VXLAN either, unless they are nodes.
        "peers-only": _chain("ip saddr @peer_hosts fib saddr . iif oif exists return", "drop"),
        "filter-input": _chain(
            _with(f"{tunnel} iifname {{}} jump peers-only", bridges),
            _with(f"{vni} {{}} ip saddr != @peer_hosts counter drop", plain + encrypted),
            hook=_hook("filter", "input", -1),
        ),
        # Peers trust this host's address. Only the kernel's tunnels may use it for that port: no
        # process, such as the engine's port proxy, and no container that the host masquerades.
        "tunnels-only": _chain(
            "meta skuid >= 0 drop", 'meta iifkind "bridge" fib saddr type local drop'
        ),
        "filter-output": _chain(
            f"{vni} >= {_FIRST_ALLOCATED_VNI} jump tunnels-only",
            _with(
                f"{vni} {{}} jump tunnels-only", [n for n in plain if int(n) < _FIRST_ALLOCATED_VNI]
            ),
            # The route chooses an interface's first address, but peers expect the advertised one.
            _with(f"{vni} {{}} ip saddr {{}} ip saddr set {own}", plain, siblings - {str(own)}),
            hook=_hook("filter", "postrouting", 200),
        ),
    }
    if encrypted:
        match = f"{vni} {_literal(encrypted)}"
        chains["no-plain-text-in"] = _chain(
            f"{match} meta secpath missing drop", hook=_hook("filter", "input", -300)
        )
        chains["no-plain-text-out"] = _chain(
            f"{match} rt ipsec missing drop", hook=_hook("filter", "postrouting", 0)
        )
    return chains


def _hook(kind: str, hook: str, priority: int, policy: str = "accept") -> str:
    return f"type {kind} hook {hook} priority {priority}; policy {policy}"


def _chain(*rules: str, hook: str = "") -> NftChain:
    return NftChain(tuple(rule for rule in rules if rule), hook)


def _with(rule: str, *contents: Collection[str]) -> str:
    """Fill each {} with a literal set or map. Omit the rule if one is empty: nft forbids that."""
    return rule.format(*map(_literal, contents)) if all(contents) else ""


def _literal(content: Collection[str]) -> str:
    if isinstance(content, Mapping):
        content = [f"{key} : {value}" for key, value in content.items()]
    return "{ " + ", ".join(sorted(set(content))) + " }"


def _cidrs(overlays: Iterable[Overlay]) -> list[str]:
    subnets = (subnet.cidr for overlay in overlays for subnet in overlay.network.subnets)
    return [str(cidr) for cidr in collapse_addresses(subnets)]


def _subnets(overlays: Iterable[Overlay]) -> str:
    return _literal(_cidrs(overlays))


def _gateways(overlays: Iterable[Overlay]) -> dict[str, str]:
    """Return the quoted name of each gateway's device, by the gateway's address."""
    return {str(s.gateway): f'"{gateway_device(s)}"' for o in overlays for s in o.network.subnets}


def _gateway_devices(overlays: Iterable[Overlay]) -> list[str]:
    return [f'"{gateway_device(s)}"' for overlay in overlays for s in overlay.network.subnets]


def _mesh_devices(overlays: Iterable[Overlay]) -> list[str]:
    return [f'"{mesh_device(s)}"' for o in overlays if o.network.ingress for s in o.network.subnets]
