"""The names and numbers of what one node makes in its host. No I/O.

All derive from the node's run directory, so that nodes which share a host can tell their own
devices, tables and policies from each other's, also after a restart or a reboot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from ipaddress import IPv4Address, IPv4Network

from msgspec import Struct

from swarmd.base.entropy import base36
from swarmd.dataplane.protocol import Network, Subnet

ROUTER_UPLINK = "uplink"
# Uplinks are /30 subnets of 169.254.64.0/18, away from the clouds' metadata addresses.
UPLINKS = IPv4Network("169.254.64.0/18")
_UPLINKS_START = UPLINKS.network_address
_UPLINKS_COUNT = 4096


class Layout(Struct, frozen=True):
    """One node's share of the host. Device names have at most 15 characters."""

    prefix: str  # of every device in the host's namespace
    owner: int  # marks IPsec states and policies; even
    host_address: IPv4Address  # the host's end of the uplink

    @classmethod
    def of(cls, run_dir: str) -> Layout:
        """Return the layout of the node with this (absolute) run directory."""
        number = int.from_bytes(hashlib.sha256(run_dir.encode()).digest()[:8], "big")
        return cls(
            prefix="sw" + base36(number % 36**4).rjust(4, "0")[-4:],
            owner=2 + number % 2**29 * 2,
            host_address=_UPLINKS_START + number % _UPLINKS_COUNT * 4 + 1,
        )

    def avoiding(self, taken: Collection[IPv4Address]) -> Layout:
        """Return this layout with the next uplink subnet whose /29 holds no address of `taken`."""
        first = (int(self.host_address) - int(_UPLINKS_START)) // 4
        for step in range(_UPLINKS_COUNT):
            address = _UPLINKS_START + (first + step) % _UPLINKS_COUNT * 4 + 1
            if not any(own in taken for own in IPv4Network((address, 29), strict=False)):
                return Layout(self.prefix, self.owner, address)
        return self

    @property
    def router_address(self) -> IPv4Address:
        """Return the router's end of the uplink."""
        return self.host_address + 1

    @property
    def bound_address(self) -> IPv4Address:
        """Return the router's address for the ports that are published on one address.

        It lies in the other half of the uplink's /29, so the /30 of a running node can stay.
        """
        return IPv4Address(int(self.router_address) ^ 4)

    @property
    def uplink(self) -> str:
        """Return the host's end of the veth pair that leads to the router."""
        return f"{self.prefix}up"

    @property
    def table(self) -> str:
        """Return the name of the nftables table in the host's namespace."""
        return f"swarmd-{self.prefix}"

    def lower_device(self, network: Network, subnet: Subnet) -> str:
        """Return the host's device below the containers: VXLAN, or for ingress a veth."""
        return f"{self.prefix}{'i' if network.ingress else 'v'}{subnet.vni}"


def gateway_device(subnet: Subnet) -> str:
    """Return the router's device that faces the local containers of a subnet."""
    return f"gw{subnet.vni}"


def mesh_device(subnet: Subnet) -> str:
    """Return the router's VXLAN device for a subnet of the ingress network."""
    return f"mesh{subnet.vni}"
