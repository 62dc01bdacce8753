"""Finds the IPv4 subnets that this host and its engine use, so that overlay networks avoid them.

The engine rejects a network that overlaps one of its own. A container whose overlay network
overlaps a route of its host cannot reach the machines behind that route.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from pathlib import Path
from typing import Any

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.networks import is_overlay, original_of
from swarmd.cluster.model.nodes import SUBNETS_MAX, parse_subnets
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.dialect import Dialect

log = logging.getLogger(__name__)

ROUTES_FILE = Path("/proc/net/route")
ROUTES_MAX = 4096  # a BGP router has a million
# Smaller subnets are reported with this prefix length, so that routes to single hosts are few.
PREFIX_LENGTH_MAX = 24
# A route to all private addresses, as a VPN has, says nothing about which of them are in use.
WARNING_PREFIX_LENGTH_MIN = 9
# Docker Engine's built-in address pools, with the prefix length of the subnets that it cuts.
_BUILT_IN_POOLS = {IPv4Network("172.16.0.0/12"): 16, IPv4Network("192.168.0.0/16"): 20}


class LocalSubnets:
    """The subnets of this host's routes, and of its engine's own networks and address pools."""

    def __init__(self, engine: EngineConnector, routes_file: Path = ROUTES_FILE) -> None:
        self._engine = engine
        self._routes_file = routes_file
        self._asked: Dialect | None = None  # a new object after each restart of the engine
        self._pools: list[IPv4Network] = []  # they change only then
        self._users: dict[IPv4Network, str] = {}  # what uses each subnet now
        self.reported: frozenset[IPv4Network] = frozenset()
        """The subnets for the node's description.

        Each change of the description is written to the Raft log. So the set only grows, and not
        for the bridge networks that come and go in the engine's built-in pools.
        """

    async def refresh(self) -> None:
        """Look at the routes and at the engine. Changes nothing if the engine does not respond."""
        try:
            calls = self._engine.calls()
            networks = dict(_engine_subnets(await calls.get("/networks") or []))
            if (dialect := await self._engine.dialect()) is not self._asked:
                pools = (await calls.get("/info")).get("DefaultAddressPools") or []
                self._pools = list(parse_subnets(pool["Base"] for pool in pools))
                self._asked = dialect
        except (SwarmError, HTTPError, LookupError, TypeError, AttributeError) as error:
            log.debug("the engine's networks are unknown: %s", error)
            return
        self._users = dict(self._routes()) | networks
        added = {_widened(subnet) for subnet in (*self._users, *self._pools)} - self.reported
        if not self.reported or not all(map(_is_from_built_in_pool, added)):
            capacity = SUBNETS_MAX - len(self.reported)
            self.reported = self.reported.union(sorted(added)[:capacity])

    def warnings(self, networks: Iterable[api.Network]) -> Iterator[str]:
        """Yield a text for each overlay network that overlaps a subnet of this host.

        That happens on a node that joins, or gets a route, after the network has got its subnet.
        """
        for network in filter(is_overlay, networks):
            for subnet in parse_subnets(config.subnet for config in network.ipam.configs):
                for local, user in self._users.items():
                    if local.prefixlen >= WARNING_PREFIX_LENGTH_MIN and local.overlaps(subnet):
                        yield (
                            f"the subnet {subnet} of the network {network.spec.annotations.name} "
                            f"overlaps {local} of {user}. Remove the network and create it again: "
                            "without --subnet it then gets a subnet that no node uses"
                        )

    def _routes(self) -> Iterator[tuple[IPv4Network, str]]:
        """Yield the destinations in the main routing table, apart from the default route."""
        with suppress(OSError), self._routes_file.open(errors="replace") as lines:
            for line in islice(lines, 1, ROUTES_MAX):
                device, destination, *_, mask = line.split()[:8]
                address = IPv4Address(int(destination, 16).to_bytes(4, sys.byteorder))
                subnet = IPv4Network((address, int(mask, 16).bit_count()))
                if subnet.prefixlen and not subnet.is_link_local:
                    yield subnet, f"this host's route through {device}"


def _engine_subnets(networks: Iterable[dict[str, Any]]) -> Iterator[tuple[IPv4Network, str]]:
    for network in networks:
        if not original_of(network["Name"]):
            configs = (network.get("IPAM") or {}).get("Config") or []
            for subnet in parse_subnets(config.get("Subnet") or "" for config in configs):
                yield subnet, f"the engine's network {network['Name']}"


def _widened(subnet: IPv4Network) -> IPv4Network:
    return subnet.supernet(new_prefix=min(subnet.prefixlen, PREFIX_LENGTH_MAX))


def _is_from_built_in_pool(subnet: IPv4Network) -> bool:
    return any(
        subnet.prefixlen == length and subnet.subnet_of(pool)
        for pool, length in _BUILT_IN_POOLS.items()
    )
