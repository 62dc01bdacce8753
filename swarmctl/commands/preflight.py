"""`preflight`: lists what would stop working if a Docker Engine swarm migrated to swarmd.

The command changes nothing. It applies the rules of swarmd's executor, allocator and network
service to a Docker Engine manager's JSON; see docs/guide/containers.md.
`tests/cli/test_cli_preflight.py` compares these rules with the executor's.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, NamedTuple

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import path_of
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import printable
from swarmctl.options import pass_client
from swarmctl.output import echo
from swarmd.base.labels import CLIENT_ADDRESS_LABEL
from swarmd.base.programs import absent_programs, install_hint

Json = dict[str, Any]

_OLDEST_ENGINE = (20, 10)
_SWARMD_DRIVERS = ("overlay", "bridge", "host", "null", "")
_BUILT_IN_DRIVERS = (*_SWARMD_DRIVERS, "macvlan", "ipvlan")
_KEEP_DOCKER_NODE = "keep a Docker Engine node for it"


class SwarmSnapshot(NamedTuple):
    """What the manager's REST API lists."""

    info: Json
    nodes: list[Json]
    networks: list[Json]
    services: list[Json]
    secrets: list[Json]
    volumes: list[Json]
    containers: list[Json]


class Obstacle(NamedTuple):
    """A feature that a migration affects. It breaks if `stops` is true, and otherwise changes."""

    subject: str
    text: str
    stops: bool = True


@click.command(cls=Command)
@pass_client
def preflight(client: Client) -> None:
    """List what would stop working if this swarm moved to swarmd.

    Run it on the host to migrate, against a Docker Engine manager's socket. It changes nothing.
    The exit status is 1 if something would stop.
    """
    nodes = client.get(
        "/nodes"
    ).json()  # first, for the usual error on a node that is not a manager
    networks, services = client.get("/networks").json(), client.get("/services").json()
    # A service refers to the networks host and bridge by swarm-scoped ids, which the API does not
    # list.
    listed = {name for network in networks for name in (network["Id"], network["Name"])}
    for target in sorted(
        {network_id for service in services for network_id in _network_ids(service)} - listed
    ):
        with suppress(ApiError):
            networks.append(client.get(path_of("network", target)).json() | {"Id": target})
    swarm = SwarmSnapshot(
        client.get("/info").json(),
        nodes,
        networks,
        services,
        client.get("/secrets").json(),
        client.get("/volumes").json().get("Volumes") or [],
        client.get("/containers/json", {"all": "1"}).json(),
    )
    found = [*_missing_programs(), *obstacles(swarm)]
    for obstacle in sorted(found, key=lambda obstacle: not obstacle.stops):
        level = "STOPS" if obstacle.stops else "changes"
        echo(printable(f"{level:9}{obstacle.subject}: {obstacle.text}", keep=""))
    if count := sum(obstacle.stops for obstacle in found):
        raise CliError(f"{count} {'thing' if count == 1 else 'things'} would stop working")
    echo(f"Nothing would stop working (services: {len(swarm.services)}, nodes: {len(nodes)}).")


def obstacles(swarm: SwarmSnapshot) -> Iterator[Obstacle]:
    """Yield what would stop or change under a swarmd leader, or on a swarmd node."""
    yield from _of_nodes(swarm)
    for network in swarm.networks:
        if network.get("Scope") == "swarm":
            users = [
                _name(service) for service in swarm.services if network in _networks(service, swarm)
            ]
            used = f" (used by {', '.join(sorted(users))})" if users else ""
            for text in _of_network(network, swarm):
                yield Obstacle(f"network {network['Name']}{used}", text)
    for service in swarm.services:
        for text in (*_of_task(service, swarm), *_too_new(service, swarm)):
            yield Obstacle(f"service {_name(service)}", text)
    for secret in swarm.secrets:
        if driver := _get(secret, "Spec", "Driver", "Name"):
            text = f"swarmd cannot ask the plugin {driver} for it: create it with its value"
            yield Obstacle(f"secret {_name(secret)}", text)
    for volume in swarm.volumes:
        if volume.get("ClusterVolume"):
            text = "swarmd runs no CSI plugins, so it stays on the nodes where it is published now"
            yield Obstacle(f"volume {volume['Name']}", text)
    yield from _of_containers(swarm)
    yield from _of_ports(swarm)


def _missing_programs() -> Iterator[Obstacle]:
    if missing := absent_programs():
        yield Obstacle(
            "this host",
            f"overlay networks and published ports need {', '.join(missing)}: "
            f"{install_hint(missing)}, or the like",
        )


def _of_nodes(swarm: SwarmSnapshot) -> Iterator[Obstacle]:
    if "name=rootless" in (swarm.info.get("SecurityOptions") or ()):
        yield Obstacle("this host", "a rootless engine gets no overlay networks or published ports")
    for node in swarm.nodes:
        subject = f"node {_get(node, 'Description', 'Hostname') or node['ID']}"
        reasons = {
            "swarmd runs on Linux only": _get(node, "Description", "Platform", "OS") == "windows",
            "swarmd needs Docker Engine 20.10 or newer": _engine(node) < _OLDEST_ENGINE,
            "swarmd's overlay networks need an IPv4 address to advertise": ":"
            in (_get(node, "Status", "Addr") or ""),
        }
        is_this = node["ID"] == _get(swarm.info, "Swarm", "NodeID")
        for reason in (reason for reason, applies in reasons.items() if applies):
            text = reason if is_this else f"{reason}, so leave this node on Docker Engine"
            yield Obstacle(subject, text, stops=is_this)


def _of_network(network: Json, swarm: SwarmSnapshot) -> Iterator[str]:
    driver = network.get("Driver") or ""
    if driver not in _BUILT_IN_DRIVERS:
        yield f"swarmd does not run the network plugin {driver}: use an overlay network"
    elif driver not in _SWARMD_DRIVERS:
        yield f"swarmd nodes do not connect tasks to {driver} networks: {_KEEP_DOCKER_NODE}"
    if driver != "overlay":
        return
    if (ipam := _get(network, "IPAM", "Driver") or "default") != "default":
        yield f"swarmd does not run the IPAM plugin {ipam}: create the network without it"
    if "dsr" in (network.get("Options") or {}):
        yield "swarmd nodes reject tasks in a network with the option dsr: create it without that"
    if network.get("EnableIPv6"):
        yield (
            "swarmd nodes give only IPv4 addresses, and reject new tasks in a network with IPv6: "
            f"create it without --ipv6, or {_KEEP_DOCKER_NODE}"
        )
    for local in (network for network in swarm.networks if network.get("Scope") == "local"):
        for subnet in _subnets(network):
            if any(subnet.overlaps(other) for other in _subnets(local)):
                yield (
                    f"its subnet {subnet} overlaps this host's network {local['Name']}, so the "
                    "engine cannot connect tasks to it: give one of them another subnet"
                )


def _of_task(service: Json, swarm: SwarmSnapshot) -> Iterator[str]:
    task = service["Spec"].get("TaskTemplate") or {}
    container = task.get("ContainerSpec") or {}
    if (runtime := task.get("Runtime") or "container") != "container":
        yield f"swarmd nodes run only containers, not the runtime {runtime}: {_KEEP_DOCKER_NODE}"
    if any(mount.get("Type") == "cluster" for mount in container.get("Mounts") or ()):
        yield f"swarmd nodes cannot mount cluster volumes: {_KEEP_DOCKER_NODE}"
    for entry in container.get("Hosts") or ():
        if len(entry.partition("#")[0].split()) == 1:
            yield f'swarmd nodes reject the hosts entry "{entry}": write "ADDRESS NAME"'
    resources = task.get("Resources") or {}
    if resources.get("SwapBytes") is not None and not _get(resources, "Limits", "MemoryBytes"):
        yield "swarmd nodes reject a swap limit without a memory limit: set both or none"
    secrets = _targets(container, "Secrets", "/run/secrets")
    for target in sorted(secrets & _targets(container, "Configs", "/")):
        yield f"swarmd nodes reject a secret and a config at the same target {target}"
    drivers = {network.get("Driver") for network in _networks(service, swarm)}
    for port in _ports(service, "host") if "host" in drivers else ():
        if port.get("PublishedPort", 0) not in (0, port.get("TargetPort")):
            yield (
                f"swarmd nodes reject port {port['PublishedPort']}:{port.get('TargetPort')} in "
                "the network host, where it has no effect: remove it"
            )
    for server in _get(container, "DNSConfig", "Nameservers") or ():
        is_own = server == "::1" or (server.startswith("127.") and server != "127.0.0.11")
        if is_own and "overlay" in drivers:
            yield f"swarmd cannot ask {server} inside the container for names: use another --dns"


def _too_new(service: Json, swarm: SwarmSnapshot) -> Iterator[str]:
    """Docker Engine ignores a setting that it does not know, but swarmd rejects the task."""
    container = _get(service, "Spec", "TaskTemplate", "ContainerSpec") or {}
    needs = {}
    check = container.get("Healthcheck") or {}
    if check.get("StartInterval") and (check.get("Test") or [])[:1] != ["NONE"]:
        needs["the start interval of its health check"] = 25
    for mount in container.get("Mounts") or ():
        for group, name, version in (
            ("BindOptions", "ReadOnlyForceRecursive", 25),
            ("VolumeOptions", "Subpath", 26),
            ("TmpfsOptions", "Options", 27),
        ):
            if _get(mount, group, name):
                needs[f"{group}.{name} of its mount at {mount.get('Target')}"] = version
    for what, version in needs.items():
        old = [_get(n, "Description", "Hostname") for n in swarm.nodes if _engine(n) < (version,)]
        if old:
            yield (
                f"{what} needs Docker Engine {version}, or swarmd rejects the task: "
                f"upgrade {', '.join(sorted(old))} before they move"
            )


def _of_containers(swarm: SwarmSnapshot) -> Iterator[Obstacle]:
    overlays = {network["Name"] for network in swarm.networks if network.get("Driver") == "overlay"}
    for container in swarm.containers:
        attached = sorted(overlays & set(_get(container, "NetworkSettings", "Networks") or ()))
        if attached and not _get(container, "Labels", "com.docker.swarm.task.id"):
            yield Obstacle(
                f"container {(container.get('Names') or [container['Id']])[0].lstrip('/')}",
                f"it loses the network {', '.join(attached)} when its engine leaves the swarm: "
                "create it again through swarmd's socket",
            )


def _of_ports(swarm: SwarmSnapshot) -> Iterator[Obstacle]:
    for service in swarm.services:
        subject = f"service {_name(service)}"
        if _ports(service, "ingress") and not _get(service, "Spec", "Labels", CLIENT_ADDRESS_LABEL):
            text = (
                "through the routing mesh it sees the client's address in place of one from the "
                f"ingress network; the label {CLIENT_ADDRESS_LABEL}=false keeps that as it is"
            )
            yield Obstacle(subject, text, stops=False)
        in_overlay = any(
            network.get("Driver") == "overlay" for network in _networks(service, swarm)
        )
        if _ports(service, "host") and (in_overlay or _ports(service, "ingress")):
            yield Obstacle(subject, "its host-mode ports are published on IPv4 only", stops=False)


def _get(value: Any, *path: str) -> Any:
    for name in path:
        value = (value or {}).get(name)
    return value


def _name(swarm_object: Json) -> str:
    return str(swarm_object["Spec"]["Name"])


def _engine(node: Json) -> tuple[int, ...]:
    """Return the major and minor version. An unknown version counts as the newest."""
    found = re.match(r"(\d+)\.(\d+)", _get(node, "Description", "Engine", "EngineVersion") or "")
    return (int(found[1]), int(found[2])) if found else (1_000,)


def _network_ids(service: Json) -> set[str]:
    spec = service["Spec"]
    attachments = _get(spec, "TaskTemplate", "Networks") or spec.get("Networks") or ()
    return {attachment["Target"] for attachment in attachments if attachment.get("Target")}


def _networks(service: Json, swarm: SwarmSnapshot) -> list[Json]:
    targets = _network_ids(service)
    return [network for network in swarm.networks if {network["Id"], network["Name"]} & targets]


def _ports(service: Json, mode: str) -> list[Json]:
    ports = _get(service, "Spec", "EndpointSpec", "Ports") or ()
    return [port for port in ports if (port.get("PublishMode") or "ingress") == mode]


def _subnets(network: Json) -> list[IPv4Network | IPv6Network]:
    configs = _get(network, "IPAM", "Config") or ()
    return [
        ip_network(config["Subnet"], strict=False) for config in configs if config.get("Subnet")
    ]


def _targets(container: Json, kind: str, directory: str) -> set[str]:
    names = (_get(reference, "File", "Name") for reference in container.get(kind) or ())
    return {posixpath.normpath(posixpath.join(directory, name)) for name in names if name}
