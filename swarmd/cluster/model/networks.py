"""Networks that no operator created: the routing mesh's, and those that every engine has."""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarmd import api
from swarmd.base.labels import CONTAINER_DOMAINS_LABEL
from swarmd.cluster.model.defaults import INGRESS_NAME, PREDEFINED_LABEL

# Marks the network in clusters that are older than `NetworkSpec.ingress`.
_INTERNAL_LABEL = "com.docker.swarm.internal"
# Labels from which a node restores the missing record of a standalone container: the key by which
# its attachments refer to it, and the original values (as JSON) of the replaced HostConfig fields.
ATTACHMENT_LABEL = "swarmd.attachment"
REQUESTED_LABEL = "swarmd.attachment.requested"
_SUFFIX = r"\.swarmd-([0-9a-z]{25})(-[0-9]+)?"
# Docker Engine gives a container the default route, and its published ports, by the network whose
# name sorts first. This prefix makes the engine network of an overlay sort after the others.
OVERLAY_PREFIX = "zzz-overlay."
_ENGINE_NAME = re.compile(f"(?:{re.escape(OVERLAY_PREFIX)})?(.+){_SUFFIX}")
# The last label is a number or a task's id, so neither a top-level domain nor a network's name.
_INSIDE_NAME = re.compile(r"[^.]+|.*\.([0-9]+|[0-9a-z]{25})")
_DOMAINS_MAX = 32  # each name in the gossip is compared with all of them


def is_ingress(network: api.Network) -> bool:
    """True for the routing mesh's network, also in clusters created by very old engines."""
    annotations = network.spec.annotations
    legacy = _INTERNAL_LABEL in annotations.labels and annotations.name == INGRESS_NAME
    return network.spec.ingress or legacy


def is_predefined(network: api.Network) -> bool:
    """True for `bridge` and `host`, networks that every engine has on its own node."""
    return network.spec.annotations.labels.get(PREDEFINED_LABEL) == "true"


def needs_ingress(spec: api.ServiceSpec) -> bool:
    """True when a service publishes a port through the routing mesh."""
    ingress = api.PortConfig.PublishMode.INGRESS
    return any(port.publish_mode == ingress for port in spec.endpoint.ports)


def ingress_problem(spec: api.ServiceSpec, networks: Iterable[api.Network]) -> str:
    """Return an error text if a service needs the routing mesh and there is none; otherwise ""."""
    if needs_ingress(spec) and not any(map(is_ingress, networks)):
        return "service needs ingress network, but no ingress network is present"
    return ""


def is_overlay(network: api.Network) -> bool:
    """True for a network that spans the nodes, the routing mesh's included."""
    return network.driver_state.name == "overlay"


def is_lan(network: api.Network) -> bool:
    """True for a macvlan or ipvlan network, which puts containers into the hosts' own network."""
    return network.driver_state.name in ("ipvlan", "macvlan")


def names_warnings(networks: Iterable[api.Network]) -> list[str]:
    """Return what the user of a service in these networks must know about its name."""
    return [
        f"in the {network.driver_state.name} network {network.spec.annotations.name}, a service's "
        "name leads only to its tasks on the same swarmd node: to reach those on other nodes, add "
        "an overlay network and use the name SERVICE.NETWORK"
        for network in networks
        if is_lan(network)
    ]


def container_domains(network: api.Network) -> tuple[str, ...]:
    """Return the domains of a network's `CONTAINER_DOMAINS_LABEL`, in lower case."""
    entries = network.spec.annotations.labels.get(CONTAINER_DOMAINS_LABEL, "").lower().split(",")
    domains = (entry.strip(" .") for entry in entries[:_DOMAINS_MAX])
    return tuple(domain for domain in domains if 0 < len(domain) <= 253)


def is_inside_name(name: str, domains: Iterable[str]) -> bool:
    """True if `name` cannot be a name outside the swarm, or if it is in one of `domains`."""
    name = name.lower().removesuffix(".")
    is_listed = any(f".{name}".endswith(f".{domain}") for domain in domains)
    return is_listed or _INSIDE_NAME.fullmatch(name) is not None


def container_names_warning(network: api.Network, names: Iterable[str]) -> str:
    """Return which `names` of a standalone container other nodes will not resolve; or ""."""
    place = f"in the {network.driver_state.name} network {network.spec.annotations.name}"
    if is_lan(network):
        return (
            f"{place}, names resolve only between containers on the same swarmd node: to reach "
            "those on other nodes by name, add an overlay network"
        )
    domains = container_domains(network)
    outside = sorted({name for name in names if name and not is_inside_name(name, domains)})
    if not outside or not is_overlay(network):
        return ""
    return (
        f"{place}, other swarmd nodes do not resolve {', '.join(outside)}, because that could hide "
        "an outside domain: use names without dots, or create the network with the label "
        f"{CONTAINER_DOMAINS_LABEL}=DOMAIN"
    )


def wants_ipv6(spec: api.NetworkSpec) -> bool:
    """True for an overlay network with `--ipv6` or an IPv6 subnet."""
    has_subnet = any(":" in config.subnet for config in spec.ipam.configs)
    return spec.driver_config.name in ("", "overlay") and (spec.ipv6_enabled or has_subnet)


def ipv6_problem(network: api.Network) -> str:
    """Return why a network's containers would lack their IPv6 addresses on this node, or "".

    Only a Docker Engine manager creates such a network. Without `--ipv6`, Docker Engine gives no
    addresses from an IPv6 subnet either.
    """
    if not (is_overlay(network) and network.spec.ipv6_enabled):
        return ""
    name = network.spec.annotations.name
    return (
        f"the overlay network {name} has IPv6, and swarmd nodes give containers only IPv4 "
        "addresses: create it again without --ipv6, or keep its services on Docker Engine nodes"
    )


def is_supported(network: api.Network) -> bool:
    """True for a network that the engine of a swarmd node can connect containers to."""
    drivers = ("bridge", "ipvlan", "macvlan", "overlay")
    return is_predefined(network) or network.driver_state.name in drivers


def engine_name(name: str, network_id: str, subnet: int = 0) -> str:
    """Return the name of an engine network: the local network that stands for a swarm network.

    An overlay network has one for each subnet. The name marks it, because an engine refuses
    labels together with `--config-from`. It also keeps it apart from a local network, and
    from an earlier swarm network, of the same name. That of an overlay network also gets
    `OVERLAY_PREFIX`.
    """
    return f"{name}.swarmd-{network_id}" + (f"-{subnet}" if subnet else "")


def with_swarm_names(text: str) -> str:
    """Return an engine's error text with the names that the user knows the networks by."""
    return re.sub(_SUFFIX, "", text).replace(OVERLAY_PREFIX, "")


def original_of(local_name: str) -> tuple[str, str] | None:
    """Return name and id of the swarm network that `local_name` stands for, or None."""
    match = _ENGINE_NAME.fullmatch(local_name)
    return (match[1], match[2]) if match else None
