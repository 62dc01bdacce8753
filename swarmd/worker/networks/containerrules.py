"""The DNS rules and routes that a container needs inside its own network namespace, as values.

Most containers need none. `script` turns the values into calls of the functions in
`containerrules.sh`, and `ContainerDns` runs them. See docs/decisions/0083-names.md.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from importlib.resources import files
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import NamedTuple

from msgspec import Struct

from swarmd.dataplane.dns.resolvconf import EMBEDDED_RESOLVER, SEARCH_DOMAIN
from swarmd.dataplane.protocol import RETURN_PORTS, Attachment, Subnet, TaskConfig
from swarmd.worker.networks.inspection import Inspection

_FUNCTIONS = files("swarmd.worker.networks").joinpath("containerrules.sh").read_text()


class Redirect(NamedTuple):
    """DNS queries for `server` go to `target` instead."""

    server: IPv4Address
    target: IPv4Address


class Route(NamedTuple):
    """A route to another subnet of an overlay network."""

    subnet: IPv4Network
    gateway: IPv4Address


class ReplyRoute(Struct, frozen=True):
    """Replies of published ports return through the router, although the default route does not."""

    address: IPv4Address  # The ports lead to this address.
    subnet: Subnet
    overlay_subnets: tuple[IPv4Network, ...]  # Clients in these do not come through a port.
    udp_ports: tuple[int, ...]
    interfaces: tuple[IPv4Interface, ...]  # All of the container's, if it has `udp_ports`.


class ContainerRules(Struct, frozen=True):
    """All that swarmd changes in a container's network namespace."""

    interceptor: IPv4Address | None = None  # This gateway gets all queries first.
    redirects: tuple[Redirect, ...] = ()
    fallback: Redirect | None = None  # It applies only while the server is no neighbour.
    own_servers: tuple[tuple[str, int], ...] = ()  # (loopback address, its return port)
    routes: tuple[Route, ...] = ()
    replies: ReplyRoute | None = None


NO_RULES = ContainerRules()


def rules_for(config: TaskConfig, container: Inspection, first_gateway: str = "") -> ContainerRules:
    """Return the rules of a task or standalone container that is in an overlay network.

    `first_gateway` is the DNS server that it was created with, if it may have left that network.
    """
    # With one network, the default route leads everywhere.
    is_multihomed = len(container.endpoints) > 1
    routes = tuple(_routes(config)) if is_multihomed else ()
    replies = _reply_route(config, container) if is_multihomed and config.routes_replies else None
    if config.dns_redirected:
        return ContainerRules(_subnet(config.connected[0]).gateway, routes=routes, replies=replies)
    ranked = sorted(config.connected, key=lambda attachment: attachment.rank)
    gateways = [_subnet(attachment).gateway for attachment in ranked]
    has_left_first = first_gateway and IPv4Address(first_gateway) not in gateways
    bypassed = [IPv4Address(first_gateway)] if has_left_first else []
    if knows_all_names(config, container) and _embedded_resolver_errs(config, container):
        bypassed.append(EMBEDDED_RESOLVER)
    return ContainerRules(
        redirects=tuple(Redirect(server, gateways[0]) for server in bypassed),
        own_servers=tuple(config.own_dns_servers.items()),
        routes=routes,
        replies=replies,
    )


def knows_all_names(config: TaskConfig, container: Inspection) -> bool:
    """True if swarmd's resolver serves all of a container's networks, without the engine's."""
    served = {attachment.network.id for attachment in config.connected}
    return all(endpoint.network_id in served for endpoint in container.endpoints)


def _embedded_resolver_errs(config: TaskConfig, container: Inspection) -> bool:
    """True if a program that asks 127.0.0.11 itself, as nginx does, could get a wrong answer."""
    drops_short_names = SEARCH_DOMAIN in container.dns_search
    # The engine would prefer another stack's local container to a service of the task's own stack.
    mixes_stacks = len({attachment.rank == 0 for attachment in config.connected}) > 1
    return drops_short_names or bool(mixes_stacks and config.service_id and container.resolv_conf)


def _subnet(attachment: Attachment) -> Subnet:
    subnet = attachment.network.subnet_of(attachment.address)
    if subnet is None:
        raise ValueError(f"{attachment.address} is not in the network {attachment.network.name}")
    return subnet


def _routes(config: TaskConfig) -> Iterator[Route]:
    for attachment in config.connected:
        own = _subnet(attachment)
        for subnet in attachment.network.subnets:
            if subnet != own:
                yield Route(subnet.cidr, own.gateway)


def _reply_route(config: TaskConfig, container: Inspection) -> ReplyRoute:
    first = config.connected[0]
    udp_ports = sorted({port.target for port in config.ports if port.protocol == "udp"})
    interfaces = filter(None, (endpoint.settings.interface for endpoint in container.endpoints))
    return ReplyRoute(
        address=first.address,
        subnet=_subnet(first),
        overlay_subnets=tuple(subnet.cidr for subnet in first.network.subnets),
        udp_ports=tuple(udp_ports),
        interfaces=tuple(sorted(interfaces)) if udp_ports else (),
    )


def script(rules: ContainerRules, router: IPv4Address | None) -> str:
    """Return the shell script that replaces a container's rules.

    `router` is the address from which the resolver sends queries back to the container.
    """
    return _FUNCTIONS + "\n".join(shlex.join(map(str, call)) for call in _calls(rules, router))


def _calls(rules: ContainerRules, router: IPv4Address | None) -> Iterator[tuple[object, ...]]:
    yield ("begin",)
    if rules.interceptor:
        yield "intercept", rules.interceptor, router, *RETURN_PORTS
    for redirect in rules.redirects:
        yield "redirect", *redirect
    if rules.fallback:
        yield "fall_back", *rules.fallback
    for server, port in rules.own_servers:
        yield "own_server", router, port, server
    for route in rules.routes:
        yield "add_route", *route
    if replies := rules.replies:
        yield "route_replies", replies.address, replies.subnet.cidr, replies.subnet.gateway
    if replies and replies.udp_ports:
        subnets = ",".join(map(str, replies.overlay_subnets))
        ports = ",".join(map(str, replies.udp_ports))
        interfaces = (f"{interface.network}={interface.ip}" for interface in replies.interfaces)
        yield "route_udp_replies", replies.address, subnets, ports, *interfaces
    yield ("commit",)
    yield ("delete_translated_flows",)
    if replies and replies.udp_ports:
        yield "delete_early_flows", replies.address
