"""Gives a service its endpoint: published ports, and a virtual address on each of its networks."""

from __future__ import annotations

from collections.abc import Sequence

from swarmd import api
from swarmd.cluster.allocator.allocations import is_allocated, is_overlay
from swarmd.cluster.allocator.ipam import CannotAllocate
from swarmd.cluster.allocator.reservations import PORT_MAX, Reservations
from swarmd.cluster.model.ports import host_addresses
from swarmd.cluster.store import View, edit

_INGRESS = api.PortConfig.PublishMode.INGRESS
_DNSRR = api.EndpointSpec.ResolutionMode.DNSRR


def networks_of(service: api.Service, view: View, ingress: api.Network | None) -> list[api.Network]:
    """The networks of a service: the routing mesh if it publishes a port there, then its own.

    `ingress` is the network of the routing mesh, None if there is none. Raises CannotAllocate while
    a needed network is missing or has no addresses yet.
    """
    found = [ingress] if uses_ingress(service.spec.endpoint) else []
    # Networks of the service itself are used only when its task template names none.
    for target in service.spec.task.networks or service.spec.networks:
        found.append(view.get(api.Network, target.target))
    for network in found:
        if network is None:
            raise CannotAllocate("network not found")
        if not is_allocated(network):
            name = network.spec.annotations.name
            raise CannotAllocate(f"network {name} has no addresses yet", network.id)
    return [network for network in found if network is not None]


def needs_endpoint(service: api.Service) -> bool:
    """Whether the service has ports, or needs virtual addresses on its networks."""
    spec = service.spec
    has_addresses = spec.endpoint.mode != _DNSRR and (spec.task.networks or spec.networks)
    return bool(spec.endpoint.ports or has_addresses)


def uses_ingress(endpoint: api.EndpointSpec) -> bool:
    """True when a port is published through the routing mesh."""
    return any(port.publish_mode == _INGRESS for port in endpoint.ports)


def is_settled(service: api.Service, networks: Sequence[api.Network]) -> bool:
    """True when the service needs no change: its endpoint agrees with its spec and `networks`."""
    spec, endpoint = service.spec, service.endpoint
    if not (service.HasField("endpoint") or needs_endpoint(service)):
        return True
    if not service.HasField("endpoint") or spec.HasField("endpoint") != endpoint.HasField("spec"):
        return False
    wanted = set() if spec.endpoint.mode == _DNSRR else {network.id for network in networks}
    have = {vip.network_id for vip in endpoint.virtual_ips}
    return spec.endpoint == endpoint.spec and wanted == have


def settle(
    service: api.Service, networks: Sequence[api.Network], reservations: Reservations
) -> api.Service:
    """Return a copy of the service with published ports and virtual addresses.

    They are taken from `reservations`, which knows what is free. Raises CannotAllocate; then
    nothing has been taken.
    """
    draft = edit(service)
    before = service.endpoint
    endpoint = api.Endpoint()
    if service.spec.HasField("endpoint"):
        endpoint.spec.CopyFrom(service.spec.endpoint)
    mark = reservations.mark()
    try:
        endpoint.ports.extend(_ports(service.spec, before, reservations))
        if service.spec.endpoint.mode != _DNSRR:
            endpoint.virtual_ips.extend(_virtual_ips(networks, before, reservations))
    except CannotAllocate:
        reservations.undo_to(mark)
        raise
    draft.endpoint.CopyFrom(endpoint)
    return draft


def _virtual_ips(
    networks: Sequence[api.Network], before: api.Endpoint, reservations: Reservations
) -> list[api.Endpoint.VirtualIP]:
    """Return a virtual address for each network: first those that the service has already."""
    wanted = {network.id: network for network in networks}
    found = [vip for vip in before.virtual_ips if vip.network_id in wanted]
    have = {vip.network_id for vip in found}
    for id, network in wanted.items():
        if id not in have:
            # Networks that exist on every node (`bridge`, `host`) are listed without an address.
            addr = reservations.any_address(network) if is_overlay(network) else ""
            found.append(api.Endpoint.VirtualIP(network_id=id, addr=addr))
    return found


def _ports(
    spec: api.ServiceSpec, before: api.Endpoint, reservations: Reservations
) -> list[api.PortConfig]:
    """Return the service's ports with their published numbers, in the order of the spec.

    A port without a number in the spec keeps the one it was given before. Numbers that the service
    already has may move from one of its ports to another. A port on one address may share its
    number with others; the control API has compared their addresses.
    """
    former = [port for port in before.ports if port.publish_mode == _INGRESS]
    own = {(port.protocol, port.published_port) for port in former}
    ports, unnumbered = [], []
    for wanted in spec.endpoint.ports:
        port = api.PortConfig()
        port.CopyFrom(wanted)
        ports.append(port)
        if port.publish_mode != _INGRESS:
            continue
        number = (port.protocol, port.published_port)
        if not port.published_port:
            unnumbered.append(port)  # after the numbers that the spec names
        elif number in own:
            own.remove(number)
        elif port.published_port > PORT_MAX or not host_addresses(port, spec.task, spec.endpoint):
            reservations.take_port(*number)
    for port in unnumbered:
        kept = (old for old in former if _identity(old) == _identity(port))
        numbers = ((old.protocol, old.published_port) for old in kept)
        chosen = next(filter(own.__contains__, numbers), None)
        if chosen is None:
            port.published_port = reservations.take_port(port.protocol)
        else:
            own.remove(chosen)
            port.published_port = chosen[1]
    return ports


def _identity(port: api.PortConfig) -> tuple[str, int, int]:
    """Return what identifies a port of a service: while it is equal, the port keeps its number."""
    return port.name, port.protocol, port.target_port
