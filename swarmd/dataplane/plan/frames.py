"""Checks the Ethernet frames of overlay networks, before any container receives them. No I/O.

Containers are macvlan interfaces in VEPA mode, so each frame leaves through the VXLAN device. `tc`
filters turn those for this host around, and so local and remote frames pass one nftables hook.
docs/design/dataplane.md explains the rules.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from ipaddress import IPv4Address

from msgspec import Struct

from swarmd.dataplane.plan.layout import Layout, gateway_device, mesh_device
from swarmd.dataplane.plan.objects import Hairpin, NftChain, NftSet, NftTable
from swarmd.dataplane.plan.topology import Overlay
from swarmd.dataplane.protocol import Subnet, TaskConfig, mac_of

_NOBODY = "00:00:00:00:00:00"
_MULTICAST = "ether daddr & 01:00:00:00:00:00 == 01:00:00:00:00:00"
# Opcodes of classic BPF (linux/filter.h). A jump skips at most 255 instructions.
_LOAD_WORD, _LOAD_HALF, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x28, 0x15, 0x06
_MISS, _MATCH = (_RETURN, 0, 0, 0), (_RETURN, 0, 0, 0xFFFFFFFF)
_MACS_PER_FILTER = 255
_MIRROR_PRIORITY = 1000


class SenderKey(Struct, frozen=True):
    """The node's secret, from which the proofs of a frame's sender derive.

    A macvlan interface can send with any source MAC, but receives only the frames for its own.
    """

    key: bytes = b""

    def __repr__(self) -> str:
        return "SenderKey()"

    def gateway_mac(self, task_id: str, network_id: str) -> str:
        """Return the MAC under which this task, and no other, knows the router."""
        return "06:" + _derive(self.key, f"{task_id} {network_id}")[:5].hex(":")

    @property
    def resolver_mark(self) -> int:
        """Return the packet mark by which the host knows the resolver's responses."""
        return int.from_bytes(_derive(self.key, "resolver")[:4]) | 1 << 31


@lru_cache(maxsize=4096)  # each pass asks again for every task
def _derive(key: bytes, purpose: str) -> bytes:
    return hmac.digest(key, purpose.encode(), "sha256")


class FrameRules:
    """Collects the host's netdev table, and the `tc` filters that lead local frames to it."""

    def __init__(self, layout: Layout, key: SenderKey, overlays: Sequence[Overlay]) -> None:
        self.hairpins: set[Hairpin] = set()
        self._layout, self._key = layout, key
        self._gateways = sorted(str(s.gateway) for o in overlays for s in o.network.subnets)
        self._chains: dict[str, NftChain] = {}
        self._owners: dict[str, str] = {}
        self._routers: dict[str, str] = {}
        self._gateway_macs: dict[str, str] = {}
        self._senders: dict[str, str] = {}

    def add_overlay(
        self, overlay: Overlay, tasks: Collection[TaskConfig], virtual_ips: Iterable[IPv4Address]
    ) -> None:
        """Check the frames of a network other than ingress. `tasks` are all of this node."""
        network, local, router = overlay.network, overlay.local.values(), mac_of(overlay.balancer)
        addresses = [
            overlay.balancer,
            *virtual_ips,
            *(subnet.gateway for subnet in network.subnets),
        ]
        routers = {str(address): router for address in addresses}
        self._routers |= routers
        owners = {str(ip): peer.record.mac for ip, peer in overlay.remote.items()}
        owners |= {own.attachment.address_text: own.attachment.effective_mac for own in local}
        owners |= routers
        for subnet in network.subnets:
            device = self._layout.lower_device(network, subnet)
            # A container in several networks may ask in this one with its address in another.
            self._owners |= {f'"{device}" . {ip}': mac for ip, mac in owners.items()}
            lost = [address for address in overlay.lost if address in subnet.cidr]
            macs = {router} | set(map(mac_of, lost)).difference(owners.values())
            for task in tasks:
                for attachment in task.attachments:
                    if attachment.network.id == network.id and attachment.subnet.vni == subnet.vni:
                        macs.add(mac := attachment.effective_mac)
                        macs.add(secret := self._key.gateway_mac(task.id, network.id))
                        self._gateway_macs[f'"{device}" . {mac}'] = secret
                        self._senders[f"{mac} . {secret}"] = router
                        self._senders[f"{mac} . {router}"] = _NOBODY
            self._add_chains(device, router, lost)
            self.hairpins.update(_hairpins(device, subnet, macs))

    def _add_chains(self, device: str, router: str, lost: Sequence[IPv4Address]) -> None:
        # Receivers go by `meta protocol`, which a raw socket can set apart from the frame's type.
        arp = "meta protocol arp"
        as_router = f"{arp} arp saddr ether {router}"
        # These frames need no proof of their sender, because the router only rejects them.
        to_router = f"ip daddr {{ {', '.join(map(str, lost))} }} ether daddr set {router}"
        self._chains[f"{device}-other"] = NftChain(
            (
                "meta mark set 0",
                "meta protocol { 0x8100, 0x88a8 } drop",  # a second VLAN tag could hide anything
                f"{arp} arp saddr ether set iifname . arp saddr ip map @owners",
                f"{as_router} {_MULTICAST} drop",
                f"{as_router} arp saddr ether set iifname . ether daddr map @gateway_macs",
                f"{arp} ether daddr set arp daddr ip map @routers",
            )
        )
        self._chains[device] = NftChain(
            (
                f"meta protocol != ip goto {device}-other",
                "meta protocol ip ip protocol 1 @th,0,8 5 drop",  # ICMP redirect
                f"meta protocol ip th sport 53 ip saddr {{ {', '.join(self._gateways)} }} "
                f"meta mark != {self._key.resolver_mark} drop",
                "meta mark set 0 ether daddr set ether saddr . ether daddr map @senders",
                *([f"meta protocol ip {to_router}"] if lost else []),
            ),
            _ingress_hook(device),
        )

    def table(self) -> NftTable:
        """Return the table. The name of each chain with a hook is that of its device."""
        sets = {
            "owners": NftSet("ifname . ipv4_addr : ether_addr", self._owners),
            "routers": NftSet("ipv4_addr : ether_addr", self._routers),
            "gateway_macs": NftSet("ifname . ether_addr : ether_addr", self._gateway_macs),
            "senders": NftSet("ether_addr . ether_addr : ether_addr", self._senders),
        }
        return NftTable(f"netdev {self._layout.table}", self._chains, sets)


def ingress_tables(key: SenderKey, overlay: Overlay) -> list[NftTable]:
    """Return the router's tables for the frames of the ingress network.

    Its containers reach only the router, so the router itself tells and checks the secret MACs.
    It also takes the frames that other nodes send to its tasks' ingress MACs.
    """
    secrets = {
        local.attachment.effective_mac: key.gateway_mac(local.task.id, overlay.network.id)
        for local in overlay.local.values()
        if local.attachment in local.task.connected
    }
    check = (
        "ether saddr . ether daddr @proven meta pkttype set host accept",
        "meta protocol != arp ether saddr @guarded drop",
    )
    chains, tell = {}, []
    for subnet in overlay.network.subnets:
        gateway, mesh = gateway_device(subnet), mesh_device(subnet)
        chains[mesh] = NftChain(("meta pkttype set host",), _ingress_hook(mesh))
        chains[gateway] = NftChain(check, _ingress_hook(gateway))
        tell += [
            f'oifname "{gateway}" arp operation request drop',
            f'oifname "{gateway}" arp saddr ether set arp daddr ether map @gateway_macs',
        ]
    sets = {
        "proven": NftSet("ether_addr . ether_addr", {f"{m} . {s}": "" for m, s in secrets.items()}),
        "guarded": NftSet("ether_addr", dict.fromkeys(secrets, "")),
    }
    return [
        NftTable("netdev swarmd", chains, sets),
        NftTable(
            "arp swarmd",
            {"tell": NftChain(tuple(tell), "type filter hook output priority 0")},
            {"gateway_macs": NftSet("ether_addr : ether_addr", secrets)},
        ),
    ]


def _ingress_hook(device: str) -> str:
    return f'type filter hook ingress device "{device}" priority 0'


def _hairpins(device: str, subnet: Subnet, local_macs: Iterable[str]) -> list[Hairpin]:
    """Redirect frames for `local_macs` back to this host, and mirror those that may be local.

    A frame is mirrored if its destination does not begin with 02:42. That covers multicast, and
    MACs that containers choose themselves. Local MACs are compared by their last four bytes.
    """
    unusual = [(_LOAD_HALF, 0, 0, 0), (_JUMP_IF_EQUAL, 0, 1, 0x0242), _MISS, _MATCH]
    found = [Hairpin(device, subnet.vni, _MIRROR_PRIORITY, _bytecode(unusual), "mirror")]
    ends = sorted({int(mac[6:].replace(":", ""), 16) for mac in local_macs})
    for priority, first in enumerate(range(0, len(ends), _MACS_PER_FILTER), 1):
        batch = ends[first : first + _MACS_PER_FILTER]
        jumps = [(_JUMP_IF_EQUAL, len(batch) - index, 0, end) for index, end in enumerate(batch)]
        program = [(_LOAD_WORD, 0, 0, 2), *jumps, _MISS, _MATCH]
        found.append(Hairpin(device, subnet.vni, priority, _bytecode(program), "redirect"))
    return found


def _bytecode(program: Sequence[tuple[int, int, int, int]]) -> str:
    return ",".join([str(len(program)), *(f"{op} {jt} {jf} {k}" for op, jt, jf, k in program)])
