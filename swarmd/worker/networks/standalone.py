"""Containers of `docker run` in swarm networks: their requests and their state. Pure functions.

Nothing is stored but two labels of the container. `info` is always its inspection by the engine.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.networks import (
    ATTACHMENT_LABEL,
    OVERLAY_PREFIX,
    REQUESTED_LABEL,
    is_overlay,
    original_of,
    with_swarm_names,
)
from swarmd.dataplane.dns.resolvconf import ResolvConf
from swarmd.dataplane.protocol import Port, TaskConfig, TaskState, mac_of
from swarmd.worker.networks.networks import Json, LocalEndpoint, with_networks
from swarmd.worker.networks.overlay import SHORT_ID_LENGTH, task_attachment

_ENGINE_MODES = ("", "default", "bridge", "host", "none")


def named_networks(body: Json) -> dict[str, Json]:
    """Return the endpoint settings in a request to create a container, by the network's name or id.

    The networks that every engine has are left out.
    """
    mode = (body.get("HostConfig") or {}).get("NetworkMode") or ""
    named = {mode: {}} | ((body.get("NetworkingConfig") or {}).get("EndpointsConfig") or {})
    return {
        name: settings or {}
        for name, settings in named.items()
        if name not in _ENGINE_MODES and ":" not in name
    }


def static_addresses(settings: Json) -> list[str]:
    """Return the address that `--ip` asks for, as AttachNetwork takes it."""
    address = (settings.get("IPAMConfig") or {}).get("IPv4Address")
    return [address] if address else []


def with_user_settings(endpoint: LocalEndpoint, settings: Json) -> LocalEndpoint:
    """Add the user's aliases, links and the like to an endpoint; in an overlay not the address."""
    kept = ["Aliases", "Links", "DriverOpts", "GwPriority"]
    if endpoint.interface is None:
        kept += ["IPAMConfig", "MacAddress"]
    own = {name: settings[name] for name in kept if settings.get(name)}
    return replace(endpoint, settings=endpoint.settings | own)


def create_request(
    body: Json, key: str, endpoints: Mapping[str, LocalEndpoint], dns: ResolvConf | None
) -> Json:
    """Return the request `body` with copies in the place of the swarm's networks that it names.

    `key` is what the managers know the container by, since it has no id yet. `dns` is as for
    `with_networks`.
    """
    host = body.get("HostConfig") or {}
    given = (body.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}
    configs = {name: settings for name, settings in given.items() if name not in endpoints}
    configs |= {endpoint.name: endpoint.settings for endpoint in endpoints.values()}
    requested = {name: host.get(name) for name in ("Dns", "PortBindings")}
    labels = {ATTACHMENT_LABEL: key, REQUESTED_LABEL: json.dumps(requested)}
    mode = host.get("NetworkMode") or ""
    changed = with_networks(body, list(endpoints.values()), dns=dns)["HostConfig"] | {
        "NetworkMode": endpoints[mode].name if mode in endpoints else mode,
    }
    return body | {
        "Labels": (body.get("Labels") or {}) | labels,
        "HostConfig": changed,
        "NetworkingConfig": {"EndpointsConfig": configs},
    }


def key_of(info: Json) -> str:
    """Return what the container's attachments name as their container."""
    return str((info["Config"].get("Labels") or {}).get(ATTACHMENT_LABEL) or info["Id"])


def copies_of(info: Json) -> dict[str, tuple[str, Json]]:
    """Return the copy's name and the container's endpoint there, by id of the swarm's network."""
    networks = (info.get("NetworkSettings") or {}).get("Networks") or {}
    return {
        original[1]: (name, settings or {})
        for name, settings in networks.items()
        if (original := original_of(name))
    }


def overlays_of(info: Json) -> set[str]:
    """Return the ids of the swarm's overlay networks to which a container is connected."""
    return {id for id, (copy, _) in copies_of(info).items() if copy.startswith(OVERLAY_PREFIX)}


def address_of(settings: Json) -> str:
    """Return the IPv4 address of an endpoint, also while its container is stopped; or ""."""
    return next(iter(static_addresses(settings)), settings.get("IPAddress") or "")


def own_mac(settings: Json) -> str | None:
    """Return an endpoint's MAC if the user chose it; None if it follows from the address."""
    mac, address = str(settings.get("MacAddress") or "").lower(), address_of(settings)
    return mac if mac and not (address and mac == mac_of(IPv4Address(address))) else None


def is_needed(task: api.Task, info: Json) -> bool:
    """True if a container has the attachment `task`, and is to keep it.

    A stopped container releases its address, unless the user chose the address or the engine may
    restart the container automatically.
    """
    attachment = task.networks[0]
    _, settings = copies_of(info).get(attachment.network.id, ("", None))
    if settings is None:
        return False
    addresses = ["", *(address.partition("/")[0] for address in attachment.addresses)]
    if is_overlay(attachment.network) and address_of(settings) not in addresses:
        return False
    static = any(attachment.addresses for attachment in task.spec.networks)
    return static or restart_policy(info) != "no" or info["State"]["Status"] != "exited"


def restart_policy(info: Json) -> str:
    """Return the name of the container's restart policy."""
    return str((info["HostConfig"].get("RestartPolicy") or {}).get("Name") or "no")


def container_config(
    key: str,
    tasks: Sequence[api.Task],
    info: Json | None,
    macs: Mapping[str, str | None],
    *,
    starting: bool = False,
) -> TaskConfig | None:
    """Return a container with these attachments; None if none is to an overlay network.

    `info` is None before its creation. `macs` has the MACs that the user chose, by network id.
    """
    overlays = [task.networks[0] for task in tasks if is_overlay(task.networks[0].network)]
    if not overlays:
        return None
    present = copies_of(info) if info else {}
    attachments = []
    for attachment in overlays:
        _, settings = present.get(attachment.network.id, ("", {}))
        mac = macs.get(attachment.network.id, own_mac(settings))
        attachments.append(replace(task_attachment(attachment), mac=mac))
    config = TaskConfig(key, TaskState.PREPARED, key, tuple(attachments))
    if info is None:
        return config
    running = bool(info["State"].get("Running")) and not info["State"].get("Restarting")
    ours = {
        present[attachment.network.id][0]
        for attachment in overlays
        if attachment.network.id in present
    }
    alone = ours >= set(info["NetworkSettings"].get("Networks") or ())
    aliases = [info["Id"][:SHORT_ID_LENGTH], info["Config"].get("Hostname")]
    requested = requested_settings(info)
    # The engine has kept the ports of a container that was created without an overlay network.
    # However, it publishes them only while a bridge network has the default route.
    engine_has_ports = requested.get("PortBindings") == info["HostConfig"].get("PortBindings")
    is_unpublished = running and not any((info["NetworkSettings"].get("Ports") or {}).values())
    ours_to_publish = alone or is_unpublished or not engine_has_ports
    publishes = ours_to_publish and (starting or info["State"].get("Running"))
    ports = tuple(_ports(info, requested)) if publishes else ()
    return replace(
        config,
        state=TaskState.SERVING if running else TaskState.PREPARED,
        container_name=info["Name"].removeprefix("/"),
        attachments=tuple(
            replace(
                attachment,
                aliases=tuple(present.get(attachment.network.id, ("", {}))[1].get("Aliases") or ()),
            )
            for attachment in attachments
        ),
        task_aliases=tuple(dict.fromkeys(filter(None, aliases))),
        ports=ports,
        dns_servers=tuple(requested.get("Dns") or ()),
        dns_redirected=not configured_gateways(info),
        client_address=alone,
        routes_replies=bool(ports) and not alone,
        links=tuple(link for _, settings in present.values() for link in _links(settings)),
    )


def _links(settings: Json) -> Iterator[tuple[str, str]]:
    """Yield (alias, name) for an endpoint's links: "NAME:ALIAS" or "/NAME:/CONTAINER/ALIAS"."""
    for link in settings.get("Links") or ():
        name, _, alias = link.lower().partition(":")
        if alias:
            yield alias.rpartition("/")[2], name.removeprefix("/")


def configured_gateways(info: Json) -> list[IPv4Address]:
    """Return the gateway that swarmd made the container's DNS server at its creation, if any."""
    servers = info["HostConfig"].get("Dns") or []
    if servers == (requested_settings(info).get("Dns") or []):
        return []
    with suppress(ValueError):
        return [IPv4Address(server) for server in servers]
    return []


def has_left_overlays(container: Json) -> bool:
    """Return whether a container was created in an overlay network, and is in none now.

    `container` is its inspection, or its entry in GET /containers/json.
    """
    mode = str((container.get("HostConfig") or {}).get("NetworkMode") or "")
    return mode.startswith(OVERLAY_PREFIX) and not overlays_of(container)


def overlay_problem(info: Json) -> str:
    """Return what a container lacks because it has left its last overlay network; or "".

    The network service has the ports and the DNS of a container that was created in an overlay
    network, and the engine cannot take them over later.
    """
    if not has_left_overlays(info):
        return ""
    lost = ["its DNS server"] if configured_gateways(info) else []
    if requested_settings(info).get("PortBindings") and not info["HostConfig"].get("PortBindings"):
        lost.append("its published ports")
    if not lost:
        return ""
    return (
        f"{info['Name'][1:]} was created in an overlay network, and without one it lacks "
        f"{' and '.join(lost)}: connect it to an overlay network, or create it again "
        "without one"
    )


def swarm_targets(name: str, local: Sequence[Json]) -> list[str]:
    """Return under which names or ids to ask the managers for a network, in this order.

    `local` lists the engine's networks. An exact name wins over any id, and the engine gets `name`
    if the managers know none of the targets.
    """
    for network in local:
        if name in (network["Name"], network["Id"]):
            original = original_of(network["Name"])
            return [original[1]] if original else []
    originals = filter(None, (original_of(network["Name"]) for network in local))
    by_prefix = {id for _, id in originals if id.startswith(name) and id != name}
    return [name, *by_prefix] if len(by_prefix) == 1 and len(name) >= SHORT_ID_LENGTH else [name]


def find_copy(info: Json, reference: str) -> str | None:
    """Return the id of the container's swarm network with this name, or else this id."""
    copies = copies_of(info)
    for network_id, (copy, _) in copies.items():
        if reference in (copy, with_swarm_names(copy), network_id):
            return network_id
    if len(reference) < SHORT_ID_LENGTH or reference in (
        info["NetworkSettings"].get("Networks") or ()
    ):
        return None
    return next((network_id for network_id in copies if network_id.startswith(reference)), None)


def requested_settings(info: Json) -> Json:
    """Return the fields of the HostConfig as the user asked for them."""
    with suppress(ValueError, TypeError, KeyError):
        return dict(json.loads(info["Config"]["Labels"][REQUESTED_LABEL]))
    return dict(info["HostConfig"])


def _ports(info: Json, requested: Json) -> Iterator[Port]:
    bindings = dict(requested.get("PortBindings") or {})
    if info["HostConfig"].get("PublishAllPorts"):
        bindings = {name: [{}] for name in info["Config"].get("ExposedPorts") or ()} | bindings
    for name, found in bindings.items():
        target, _, transport = name.partition("/")
        for binding in found or ():
            address = (binding.get("HostIp") or "").strip("[]") or None
            first, _, last = (binding.get("HostPort") or "0").partition("-")
            port = Port(transport or "tcp", int(target), int(first), "host", "", address)
            if last and port.published:
                port = replace(port, published=0, published_range=(int(first), int(last)))
            yield port
