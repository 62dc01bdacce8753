"""Describes the engine networks, and a container's place in them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.networks import (
    OVERLAY_PREFIX,
    engine_name,
    is_lan,
    is_overlay,
    is_predefined,
    original_of,
    with_swarm_names,
)
from swarmd.dataplane.protocol import ContainerInterface, TaskConfig, TaskResult
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.dialect import Dialect
from swarmd.worker.networks.inspection import RunState, run_state


class LocalEndpoint(Struct, frozen=True):
    """A container in one network of the engine."""

    name: str
    create: Json | None = None  # the body of POST /networks/create; None if every engine has it
    settings: Json = {}  # the container's EndpointSettings
    interface: ContainerInterface | None = None  # for an overlay network
    is_foreign: bool = False  # a task's overlay network that is not of the task's own stack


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
    config: TaskConfig, result: TaskResult, dialect: Dialect
) -> list[LocalEndpoint]:
    """Return the endpoints in macvlan networks on the devices that the network service made.

    They are not `Internal`, whatever the overlay network is: some engines would forward no names.
    """
    found = []
    for attachment, interface in zip(config.connected, result.interfaces, strict=True):
        network = attachment.network
        cidrs = [subnet.cidr for subnet in network.subnets]
        number = cidrs.index(interface.subnet) if interface.subnet in cidrs else 0
        pool = dialect.macvlan_pool(str(interface.subnet), str(interface.gateway))
        name = engine_name(network.name, network.id, number)
        request: Json = {
            "Name": OVERLAY_PREFIX + name,
            "CheckDuplicate": True,
            "Driver": "macvlan",
            "Options": dialect.macvlan_options(interface.parent, interface.macvlan_mode),
            "IPAM": {"Config": [pool]},
        }
        # Always set the MAC address. Docker Engine 28 and later would choose a random one, which no
        # peer knows.
        address = {"IPv4Address": str(interface.address)}
        endpoint = {"IPAMConfig": address, "MacAddress": interface.mac}
        is_foreign = bool(config.service_id and attachment.rank)
        found.append(LocalEndpoint(request["Name"], request, endpoint, interface, is_foreign))
    return found


def with_options(endpoint: LocalEndpoint, task: api.Task, dialect: Dialect) -> LocalEndpoint:
    """Add the `driver-opt`s of the task's attachment to its endpoint, and its names in a LAN.

    Raises `TaskFailed` for what the engine would ignore.
    """
    name = with_swarm_names(endpoint.name)
    if not dialect.has_config_networks and "ConfigFrom" in (endpoint.create or {}):
        raise TaskFailed(
            f"the network {name} has --config-from, which Podman lacks: run the service on nodes "
            "with Docker Engine"
        )
    settings = dict(endpoint.settings)
    for attachment in task.networks:
        if attachment.network.spec.annotations.name != name:
            continue
        if options := dict(attachment.driver_attachment_opts):
            dialect.check_endpoint_options(options)
            settings["DriverOpts"] = options
        if is_lan(attachment.network):
            names = [task.service_annotations.name, *attachment.aliases]
            settings["Aliases"] = [*names, *(f"tasks.{alias}" for alias in names)]
    return replace(endpoint, settings=settings)


def interface_fault(
    info: Json, interfaces: Iterable[ContainerInterface], *, macs: bool = True
) -> str:
    """Return how a running container's overlay interfaces differ from `interfaces`; or "".

    `info` is its inspection. Without `macs` only the addresses are compared.
    """
    present = {
        original[1]: (original[0], settings or {})
        for name, settings in ((info.get("NetworkSettings") or {}).get("Networks") or {}).items()
        if (original := original_of(name))
    }
    running = run_state(info["State"]) is RunState.RUNNING
    for interface in interfaces if running else ():
        if interface.network_id not in present:
            return f"the container is not connected to the network {interface.network_id}"
        name, found = present[interface.network_id]
        compared = [("address", found.get("IPAddress"), str(interface.address))]
        if macs:
            compared.append(("MAC address", found.get("MacAddress"), interface.mac))
        for what, given, wanted in compared:
            if (given or "").lower() != wanted:
                return (
                    f"the engine gave the container the {what} {given or '(none)'} instead of "
                    f"{wanted} in the network {name}, so no other "
                    "container could reach it"
                )
    return ""


def with_networks(
    body: Json, endpoints: Sequence[LocalEndpoint], *, connect_all: bool = False
) -> Json:
    """Return the body of POST /containers/create for a container in the networks of `endpoints`.

    Without `connect_all` it names only the first, and the others must be connected before the
    start. With an overlay network the network service publishes the ports.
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
    if any(endpoint.interface for endpoint in endpoints):
        host["PortBindings"] = {}
        if len(endpoints) > 1:
            host["Sysctls"] = _multihomed_sysctls(host) | (host.get("Sysctls") or {})
    return body


def resolver_address(endpoints: Sequence[LocalEndpoint]) -> IPv4Address:
    """Return the gateway of a container's first overlay network, preferring its own stack's."""
    ranked = sorted(endpoints, key=lambda endpoint: endpoint.is_foreign)
    return next(endpoint.interface.gateway for endpoint in ranked if endpoint.interface)


def _multihomed_sysctls(host: Json) -> Json:
    # A reply may leave by another interface than the request came in.
    sysctls = {"net.ipv4.conf.all.rp_filter": "2"}
    # Forwarding is inherited from the host, and would let each neighbour send into the container's
    # other networks. A VPN, which is recognised by its capability, relies on it.
    added = {str(name).upper().removeprefix("CAP_") for name in host.get("CapAdd") or ()}
    if not (host.get("Privileged") or added & {"NET_ADMIN", "ALL"}):
        sysctls["net.ipv4.ip_forward"] = "0"
    return sysctls


def network_request(network: api.Network) -> Json:
    """Return the body of POST /networks/create.

    As on a Docker Engine worker, options and addresses are those that the manager allocated, not
    the spec's.
    """
    spec, ipam = network.spec, network.ipam
    body: Json = {
        "Name": engine_name(spec.annotations.name, network.id),
        "CheckDuplicate": True,  # engines before 25 allow two networks of one name
        "Driver": network.driver_state.name,
        "Options": dict(network.driver_state.options),
        "Labels": dict(spec.annotations.labels),
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "EnableIPv6": spec.ipv6_enabled,
    }
    if spec.network:
        body |= {"ConfigFrom": {"Network": spec.network}, "Labels": {}}  # it would refuse labels
    if ipam.driver.name or ipam.configs:
        body["IPAM"] = {
            "Driver": ipam.driver.name,
            "Options": dict(ipam.driver.options),
            "Config": [
                {"Subnet": config.subnet, "IPRange": config.range, "Gateway": config.gateway}
                for config in ipam.configs
            ],
        }
    return body
