"""Describes the engine's copies of swarm networks, and a container's place in them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec import Struct

from swarmd import api
from swarmd.cluster.model.networks import copy_name, is_overlay, is_predefined
from swarmd.worker.network.protocol import ContainerInterface, TaskConfig, TaskResult

Json = dict[str, Any]


class LocalEndpoint(Struct, frozen=True):
    """A container in one network of the engine."""

    name: str
    create: Json | None = None  # the body of POST /networks/create; None if every engine has it
    settings: Json = {}  # the container's EndpointSettings
    interface: ContainerInterface | None = None  # for an overlay network
    embedded_dns: bool = True  # whether the engine's resolver is asked first, as in Docker


def is_supported(network: api.Network) -> bool:
    """True for a network that an engine outside the swarm can connect containers to."""
    return is_predefined(network) or is_overlay(network) or network.driver_state.name == "bridge"


def node_endpoints(networks: Iterable[api.Network]) -> list[LocalEndpoint]:
    """Return the endpoints in those of `networks` that each node has by itself."""
    found = []
    for network in networks:
        if is_predefined(network):
            found.append(LocalEndpoint(network.spec.annotations.name))
        elif not is_overlay(network):
            request = network_request(network)
            found.append(LocalEndpoint(request["Name"], request))
    return found


def overlay_endpoints(
    config: TaskConfig, result: TaskResult, *, podman: bool
) -> list[LocalEndpoint]:
    """Return the endpoints in macvlan networks on the devices that the network service made.

    They are not `Internal`, whatever the overlay network is: some engines would forward no names.
    """
    found = []
    for attachment, interface in zip(config.connected, result.interfaces, strict=True):
        network = attachment.network
        cidrs = [subnet.cidr for subnet in network.subnets]
        number = cidrs.index(interface.subnet) if interface.subnet in cidrs else 0
        pool = {"Subnet": str(interface.subnet), "Gateway": str(interface.gateway)}
        if not podman:  # a container that is started on the engine by hand gets no address
            pool["IPRange"] = f"{interface.gateway}/32"
        mode = "mode" if podman else "macvlan_mode"
        request: Json = {
            "Name": copy_name(network.name, network.id, number),
            "CheckDuplicate": True,
            "Driver": "macvlan",
            "Options": {"parent": interface.parent, mode: interface.macvlan_mode},
            "IPAM": {"Config": [pool]},
        }
        # Always with a MAC: since version 28 the engine would draw one that no peer knows.
        address = {"IPv4Address": str(interface.address)}
        endpoint = {"IPAMConfig": address, "MacAddress": interface.mac}
        found.append(LocalEndpoint(request["Name"], request, endpoint, interface, not podman))
    return found


def with_networks(
    body: Json, endpoints: Sequence[LocalEndpoint], *, connect_all: bool = False
) -> Json:
    """Return the body of POST /containers/create for a container in the networks of `endpoints`.

    Without `connect_all` it names only the first, and the others must be connected before the
    start. With an overlay network the network service resolves names and publishes ports.
    """
    if not endpoints:
        return body
    first = endpoints[0]
    host = (body.get("HostConfig") or {}) | {"NetworkMode": first.name}
    body = body | {"HostConfig": host}
    named = endpoints if connect_all else [first]
    if len(named) > 1 or first.settings:
        configs = {endpoint.name: endpoint.settings for endpoint in named}
        body["NetworkingConfig"] = {"EndpointsConfig": configs}
    if gateways := [one.interface.gateway for one in endpoints if one.interface]:
        host |= {"Dns": [str(gateways[0])], "PortBindings": {}}
        options = host.get("DnsOptions") or []
        if not (all(one.embedded_dns for one in endpoints) or any("ndots:" in o for o in options)):
            host["DnsOptions"] = [*options, "ndots:0"]  # or search domains would come first
        if len(endpoints) > 1:
            host["Sysctls"] = _multihomed_sysctls(host) | (host.get("Sysctls") or {})
    return body


def _multihomed_sysctls(host: Json) -> Json:
    # A reply may leave by another interface than the request came in.
    sysctls = {"net.ipv4.conf.all.rp_filter": "2"}
    # Forwarding is inherited from the host, and would let each neighbour send into the container's
    # other networks. A VPN, which can be told by its capability, relies on it.
    added = {str(name).upper().removeprefix("CAP_") for name in host.get("CapAdd") or ()}
    if not (host.get("Privileged") or added & {"NET_ADMIN", "ALL"}):
        sysctls["net.ipv4.ip_forward"] = "0"
    return sysctls


def network_request(network: api.Network) -> Json:
    """Return the body of POST /networks/create.

    As on a stock worker, options and addresses are those that the manager allocated, not the
    spec's.
    """
    spec, ipam = network.spec, network.ipam
    body: Json = {
        "Name": copy_name(spec.annotations.name, network.id),
        "CheckDuplicate": True,  # engines before 25 allow two networks of one name
        "Driver": network.driver_state.name,
        "Options": dict(network.driver_state.options),
        "Labels": dict(spec.annotations.labels),
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "EnableIPv6": spec.ipv6_enabled,
    }
    if spec.network:
        body["ConfigFrom"] = {"Network": spec.network}
    if ipam.driver.name or ipam.configs:
        body["IPAM"] = {
            "Driver": ipam.driver.name,
            "Options": dict(ipam.driver.options),
            "Config": [
                {"Subnet": one.subnet, "IPRange": one.range, "Gateway": one.gateway}
                for one in ipam.configs
            ],
        }
    return body
