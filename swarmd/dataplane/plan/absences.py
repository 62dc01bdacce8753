"""Decides what it means that an address has disappeared from the gossip. No I/O.

A record that its owner withdraws is gone. But gossip also drops all records of a node that has not
responded for a few seconds, and that is only a suspicion. It steers new connections, while the
paths to the node stay in the kernel. Open connections end when the managers give the node up.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Address

from msgspec import Struct
from msgspec.structs import replace

from swarmd.dataplane.plan.topology import Overlay, RemotePeer
from swarmd.dataplane.protocol import NodeConfig
from swarmd.dataplane.records import EndpointRecord, PeerRecord


class Phase(enum.Enum):
    """What is known about an address whose node the gossip has dropped."""

    SUSPECTED = "suspected"  # the managers keep the node, or none is in reach
    UNREPORTED = "unreported"  # the managers do not tell: a Docker Engine, or too many nodes
    LEFT_OUT = "left out"  # the node is back without this address, or the managers omit the node
    LOST = "lost"  # packets to the address are rejected


# After this long, a lost address is forgotten, and any other is lost.
PHASE_SECONDS = {
    Phase.SUSPECTED: math.inf,
    Phase.UNREPORTED: 60.0,  # with the default heartbeat, managers give a node up after about 15
    Phase.LEFT_OUT: 10.0,  # a node's records may arrive in several messages, and a manager may lag
    Phase.LOST: 3 * 3600.0,  # Linux sends the first keepalive probe after two hours
}


class Absence(Struct, frozen=True):
    """An address whose node the gossip has dropped, with what its last records said."""

    network_id: str
    ip: IPv4Address
    mac: str
    host: IPv4Address
    is_swarmd: bool
    key: str
    endpoint: EndpointRecord | None  # disabled
    phase: Phase = Phase.SUSPECTED
    since: float = 0.0  # when the phase began, in seconds of the host's monotonic clock


class Outcome(Struct, frozen=True):
    """The addresses whose connections need attention after a change."""

    gone: set[IPv4Address]  # of containers and nodes that no longer exist
    # Lost, or back after an outage. The other end may have closed a connection unnoticed.
    doubtful: set[IPv4Address]


class Absences:
    """Follows the addresses of this node's networks. `saved` is `current` of an earlier process."""

    def __init__(self, saved: Iterable[Absence] = ()) -> None:
        self.current = tuple(saved)
        self._overlays: Sequence[Overlay] = ()
        self._present: set[IPv4Address] = set()

    def update(
        self,
        node: NodeConfig,
        overlays: Sequence[Overlay],
        dropped: Collection[tuple[str, str]],
        members: Collection[str],
        now: float,
    ) -> Outcome:
        """Compare the networks, as the gossip describes them now, with those of the last call.

        `dropped` has (network id, gossip name) for the records that were dropped meanwhile, not
        withdrawn. `members` has the addresses of the nodes in the gossip.
        """
        present = {ip for overlay in overlays for ip in (*overlay.local, *overlay.remote)}
        known = {a.ip: a for a in (*self.current, *_absences_of(dropped, self._overlays))}
        withdrawn = self._present - present - known.keys()
        self._overlays, self._present = overlays, present
        if not known:
            return Outcome(withdrawn, set())

        used = present.union(*map(_router_addresses, overlays))
        networks = {overlay.network.id for overlay in overlays}
        absent = [a for a in known.values() if a.network_id in networks and a.ip not in used]
        phases = _phases(absent, node, overlays, members)
        self.current = tuple(
            filter(None, (_advance(a, phases[a.network_id, a.host], now) for a in absent))
        )
        lost = {a.ip for a in self.current if a.phase is Phase.LOST and a != known[a.ip]}
        return Outcome(withdrawn | lost, lost | (known.keys() & used))

    def added_to(self, overlay: Overlay) -> Overlay:
        """Return `overlay` with its lost addresses, and with its suspected tasks as draining."""
        remote, endpoints, lost = {}, [], []
        for absence in self.current:
            ip, subnet = absence.ip, overlay.network.subnet_of(absence.ip)
            if absence.network_id != overlay.network.id or subnet is None:
                continue
            if absence.phase is not Phase.LOST:
                peer = PeerRecord(ip, absence.mac, absence.host, absence.is_swarmd, key=absence.key)
                remote[ip] = RemotePeer(peer, subnet)
                endpoints += [absence.endpoint] if absence.endpoint else []
            elif not overlay.network.ingress:  # there all packets pass the router anyway
                lost.append(ip)
        return replace(
            overlay,
            remote=remote | overlay.remote,
            endpoints=(*endpoints, *overlay.endpoints),
            lost=tuple(sorted(lost)),
        )


def _absences_of(
    owners: Collection[tuple[str, str]], overlays: Iterable[Overlay]
) -> Iterator[Absence]:
    for overlay in overlays if owners else ():
        endpoints = {record.ip: replace(record, disabled=True) for record in overlay.endpoints}
        for ip, remote in overlay.remote.items():
            network_id, peer = overlay.network.id, remote.record
            if (network_id, peer.owner) in owners:
                host = IPv4Address(peer.host)
                yield Absence(
                    network_id, ip, peer.mac, host, peer.is_swarmd, peer.key, endpoints.get(ip)
                )


def _router_addresses(overlay: Overlay) -> set[IPv4Address]:
    recorded = (record.virtual_ip for record in overlay.endpoints if record.virtual_ip)
    return {overlay.balancer, *overlay.virtual_ips, *recorded}


def _phases(
    absent: Iterable[Absence],
    node: NodeConfig,
    overlays: Iterable[Overlay],
    members: Collection[str],
) -> dict[tuple[str, IPv4Address], Phase]:
    """Return what is known about each absent host in each network, by network id and host."""
    addresses: dict[tuple[str, IPv4Address], set[IPv4Address]] = {}
    for absence in absent:
        addresses.setdefault((absence.network_id, absence.host), set()).add(absence.ip)
    # By network, because a third node may pass on the records of only some networks.
    present = {(o.network.id, peer.record.host) for o in overlays for peer in o.remote.values()}
    listed = {network.id: network.nodes for network in node.networks or ()}
    has_manager = not node.managers or any(str(ip) in members for ip in node.managers)

    def phase(network_id: str, host: IPv4Address) -> Phase:
        if (network_id, host) in present:
            return Phase.LEFT_OUT
        if not (nodes := listed.get(network_id)):
            return Phase.UNREPORTED if has_manager else Phase.SUSPECTED
        # The managers do not know a separate data path address, but the one in the network.
        named = [n for n in nodes if n.address in addresses[network_id, host]]
        named = named or [n for n in nodes if n.host == host]
        if not named:
            return Phase.LEFT_OUT
        return Phase.LOST if all(n.down for n in named) else Phase.SUSPECTED

    return {place: phase(*place) for place in addresses}


def _advance(absence: Absence, phase: Phase, now: float) -> Absence | None:
    """Return `absence` in `phase`, or in the one that follows it. A loss is final."""
    if absence.phase not in (phase, Phase.LOST):
        return replace(absence, phase=phase, since=now)
    if now < absence.since + PHASE_SECONDS[absence.phase]:
        return absence
    return None if absence.phase is Phase.LOST else replace(absence, phase=Phase.LOST, since=now)
