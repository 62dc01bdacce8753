"""The ESP states and policies of encrypted networks, compatible with Docker Engines. No I/O.

Docker Engines select the packets to encrypt by a firewall mark. We select them by a source port
that only the VXLAN devices of encrypted networks use, and block that port towards every host that
has no state. So no packet leaves in plain text, even after the firewall was flushed. Receivers
ignore the source port. The rest follows libnetwork's drivers/overlay/encryption.go.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from ipaddress import IPv4Address

from swarmd.dataplane.plan.objects import KernelState, SecurityAssociation, SecurityPolicy
from swarmd.dataplane.plan.topology import Overlay
from swarmd.dataplane.protocol import NodeConfig

# Below every range of ephemeral ports, from which other VXLAN devices take theirs.
ENCRYPTED_SOURCE_PORT = 789
_IPV4_IN_IPV6 = bytes(10) + b"\xff\xff"


@lru_cache(maxsize=4096)
def spi(source: IPv4Address, destination: IPv4Address, lamport_time: int) -> int:
    """Return the SPI of a key in one direction: FNV-1a of the 16-byte addresses and its time."""
    time = (lamport_time % 2**32).to_bytes(4, "big")
    digest = 0x811C9DC5
    for byte in _IPV4_IN_IPV6 + source.packed + time + _IPV4_IN_IPV6 + destination.packed:
        digest = (digest ^ byte) * 0x01000193 % 2**32
    return digest


def add_encryption(
    state: KernelState, owner: int, node: NodeConfig, overlays: Collection[Overlay]
) -> None:
    """Add states and policies for every host with an address in an encrypted network.

    Packets are accepted under every key and sent under the second oldest, so that two nodes which
    are one rotation apart understand each other.
    """
    encrypted = [overlay for overlay in overlays if overlay.network.encrypted]
    if not encrypted:
        return
    ports = (ENCRYPTED_SOURCE_PORT, node.vxlan_port)
    state.host.entries.add(SecurityPolicy("0.0.0.0/0", *ports, priority=owner + 1))
    keys = sorted(node.ipsec_keys, key=lambda key: key.lamport_time)
    if not keys:
        return
    primary = keys[:2][-1]
    own = node.data_path_address
    for host in {peer.record.host for overlay in encrypted for peer in overlay.remote.values()}:
        for key in keys:
            number = spi(host, own, key.lamport_time)
            state.keys[SecurityAssociation(str(host), str(own), number, owner)] = key.key
        number = spi(own, host, primary.lamport_time)
        outbound = SecurityAssociation(str(own), str(host), number, owner)
        state.keys[outbound] = primary.key
        state.host.entries.add(SecurityPolicy(f"{host}/32", *ports, owner, outbound))
    state.host.entries.update(state.keys)
