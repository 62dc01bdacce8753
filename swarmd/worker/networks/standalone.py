"""Plans the networks of a standalone container: one of `docker run`, which is no task. Pure.

`plan` reads the container's inspection, its record and its attachments. An attachment is a task
without a service, which holds its address in one network. `reconciler.py` applies plans.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from ipaddress import IPv4Address
from typing import NamedTuple

from msgspec import Struct, ValidationError, convert
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.networks import is_overlay
from swarmd.dataplane.protocol import Port, TaskConfig, TaskState
from swarmd.worker.networks.containerrules import NO_RULES, ContainerRules, Redirect, rules_for
from swarmd.worker.networks.inspection import (
    Endpoint,
    EndpointSettings,
    Inspection,
    PortBindings,
    RunState,
)
from swarmd.worker.networks.overlay import SHORT_ID_LENGTH, task_attachment
from swarmd.worker.networks.records import AttachmentRecord


class Publisher(Enum):
    """Who binds a container's ports on the host."""

    NOBODY = auto()
    ENGINE = auto()
    SWARMD = auto()


class DnsPath(Enum):
    """How a container's look-ups reach a server."""

    ENGINE = auto()  # swarmd has no part in them.
    GATEWAY = auto()  # The container was created with swarmd's resolver as its server.
    INTERCEPTED = auto()  # Rules put the resolver in front of the container's own servers.
    FALLBACK = auto()  # It has lost the resolver, so a rule leads to an outside server.


class Loss(Enum):
    """What a container loses with its last overlay network. The engine cannot take it over."""

    DNS = "its DNS server"
    PORTS = "its published ports"


class Connection(NamedTuple):
    """An attachment, with the container's settings in that network."""

    attachment: api.Task
    settings: EndpointSettings

    @property
    def network(self) -> api.Network:
        """The swarm's network."""
        return self.attachment.networks[0].network


class Change(Struct, frozen=True):
    """What a request is about to do to a container."""

    leaves: tuple[str, ...] = ()  # By the engine's names. It leaves before it joins.
    joins: tuple[Connection, ...] = ()
    joins_local: Endpoint | None = None  # A network that only the engine knows.
    starts: bool = False


NO_CHANGE = Change()


class Host(Struct, frozen=True):
    """What decides where a container's look-ups of outside names go."""

    engine_servers: tuple[str, ...] = ()  # The engine's option `dns`.
    servers: tuple[str, ...] = ()  # The host's own.
    internal_networks: frozenset[str] = frozenset()  # By the engine's names.


class Plan(Struct, frozen=True):
    """What a container is to have."""

    kept: tuple[api.Task, ...]  # Its other attachments are given back.
    config: TaskConfig | None  # What the network service holds; None without an overlay network.
    publisher: Publisher = Publisher.NOBODY
    dns: DnsPath = DnsPath.ENGINE
    rules: ContainerRules = NO_RULES
    losses: tuple[Loss, ...] = ()
    # The engine has tried to restart it before the devices of its networks existed.
    needs_start: bool = False
    # It runs with an address that the managers no longer hold for it, as after a restore.
    lacks_attachment: bool = False


def plan(
    container: Inspection | None,
    record: AttachmentRecord,
    attachments: Sequence[api.Task],
    host: Host,
    change: Change = NO_CHANGE,
) -> Plan:
    """Return what a container needs now or, with a `change`, before the engine carries that out.

    `container` is None before its creation and after its removal. Raises `ValueError` for an
    unusable network or port.
    """
    connections = list(_connections(container, attachments, change))
    kept = tuple(connection.attachment for connection in connections)
    overlays = {found.network.id: found for found in connections if is_overlay(found.network)}
    if container is None:
        return Plan(kept, _addresses(record.key, overlays) if overlays else None)

    others = _other_networks(container, overlays, change)
    publisher = _publisher(container, record, change, has_other_network=bool(others))
    dns = _dns_path(record, has_overlay=bool(overlays))
    config, rules = None, NO_RULES
    if overlays:
        ports = ports_of(_bindings(container, record)) if publisher is Publisher.SWARMD else ()
        config = replace(
            _with_names(_addresses(record.key, overlays), container),
            ports=ports,
            client_address=not others,
            routes_replies=bool(ports and others),
            dns_redirected=dns is DnsPath.INTERCEPTED,
            dns_servers=record.dns_servers if record.gateway else container.dns_servers,
            engine_dns_servers=host.engine_servers,
            other_egress=bool(others - host.internal_networks),
            links=tuple(link for found in connections for link in found.settings.links),
        )
        rules = rules_for(config, container, record.gateway)
    elif dns is DnsPath.FALLBACK:
        rules = ContainerRules(fallback=_fallback(record, host))
    # Tools rearrange a new container's networks in any order, so only its start checks them.
    losses = () if container.state is RunState.CREATED else losses_of(container, record)
    has_failed = container.failed_on_network and not container.is_started
    needs_start = bool(kept) and has_failed and container.has_restart_policy
    lacks_attachment = (
        container.state is RunState.RUNNING
        and not container.is_task
        and any(
            endpoint.is_overlay and endpoint.network_id not in overlays
            for endpoint in container.endpoints
        )
    )
    return Plan(kept, config, publisher, dns, rules, losses, needs_start, lacks_attachment)


# Networks


def is_needed(attachment: api.Task, container: Inspection) -> bool:
    """True if a container uses an attachment, and is to keep it.

    A stopped container gives its address back, unless the user chose the address or the engine may
    restart the container automatically.
    """
    network = attachment.networks[0].network
    endpoint = container.swarm_endpoints.get(network.id)
    if endpoint is None or (
        is_overlay(network) and not suits(attachment, endpoint.settings.address)
    ):
        return False
    is_static = any(requested.addresses for requested in attachment.spec.networks)
    return is_static or container.has_restart_policy or container.state is not RunState.EXITED


def suits(attachment: api.Task, address: str) -> bool:
    """True if an attachment holds this IPv4 address. Any attachment suits the address ""."""
    held = (cidr.partition("/")[0] for cidr in attachment.networks[0].addresses)
    return not address or address in held


def _connections(
    container: Inspection | None, attachments: Sequence[api.Task], change: Change
) -> Iterator[Connection]:
    """A network that the container is about to leave is included: it still uses the address."""
    joins = {connection.network.id: connection for connection in change.joins}
    for attachment in attachments:
        network_id = attachment.networks[0].network.id
        if network_id not in joins and container and is_needed(attachment, container):
            yield Connection(attachment, container.swarm_endpoints[network_id].settings)
    yield from joins.values()


def _other_networks(
    container: Inspection, overlays: Mapping[str, Connection], change: Change
) -> set[str]:
    """Return the engine's names of the networks that may take the default route from `overlays`."""
    return {
        endpoint.name
        for endpoint in container.endpoints
        if endpoint.network_id not in overlays
        and not (endpoint.is_overlay and endpoint.name in change.leaves)
    }


def _addresses(key: str, overlays: Mapping[str, Connection]) -> TaskConfig:
    attachments = tuple(
        replace(task_attachment(attachment.networks[0]), mac=settings.mac, aliases=settings.aliases)
        for attachment, settings in overlays.values()
    )
    return TaskConfig(key, TaskState.PREPARED, key, attachments)


def _with_names(config: TaskConfig, container: Inspection) -> TaskConfig:
    aliases = filter(None, (container.id[:SHORT_ID_LENGTH], container.hostname))
    return replace(
        config,
        state=TaskState.SERVING if container.state is RunState.RUNNING else TaskState.PREPARED,
        container_name=container.name,
        task_aliases=tuple(dict.fromkeys(aliases)),
    )


# Ports


def _publisher(
    container: Inspection, record: AttachmentRecord, change: Change, *, has_other_network: bool
) -> Publisher:
    """Decide who binds the ports. They change hands nowhere else.

    The engine binds the ports that it knows only while a bridge has the default route, and fails
    if they are taken then. So it gets the first try, and swarmd takes what it has left unbound.
    """
    if not (_bindings(container, record) and (container.is_started or change.starts)):
        return Publisher.NOBODY
    joins_overlay = [is_overlay(connection.network) for connection in change.joins]
    staying = (endpoint for endpoint in container.endpoints if endpoint.name not in change.leaves)
    has_overlay = any(joins_overlay) or any(endpoint.is_overlay for endpoint in staying)
    if record.port_bindings:
        return Publisher.SWARMD if has_overlay else Publisher.NOBODY
    gains_other_network = not change.starts and (change.joins_local or not all(joins_overlay))
    if gains_other_network or not has_overlay:
        return Publisher.ENGINE
    is_unbound = container.state is RunState.RUNNING and not container.engine_publishes
    return Publisher.SWARMD if is_unbound or not has_other_network else Publisher.ENGINE


def _bindings(container: Inspection, record: AttachmentRecord) -> PortBindings:
    on_any_port: PortBindings = {name: [{}] for name in container.publish_all}
    return on_any_port | (record.port_bindings or container.port_bindings)


def ports_of(bindings: PortBindings) -> tuple[Port, ...]:
    """Convert Docker's port bindings. Raises `ValueError` for a malformed one."""
    return tuple(_port(name, host) for name, hosts in bindings.items() for host in hosts or ())


def _port(name: str, host: Mapping[str, str | None]) -> Port:
    target, _, transport = name.partition("/")
    first, _, last = (host.get("HostPort") or "0").partition("-")
    is_range = bool(last and int(first))
    fields = {
        "protocol": transport.lower() or "tcp",
        "target": int(target),
        "published": 0 if is_range else int(first),
        "published_range": (int(first), int(last)) if is_range else None,
        "mode": "host",
        "host_address": (host.get("HostIp") or "").strip("[]") or None,
    }
    try:
        return convert(fields, Port)
    except ValidationError as error:
        raise ValueError(f"the port {name} cannot be published: {error}") from None


# Names, and what is lost without an overlay network


def _dns_path(record: AttachmentRecord, *, has_overlay: bool) -> DnsPath:
    if record.gateway:
        return DnsPath.GATEWAY if has_overlay else DnsPath.FALLBACK
    return DnsPath.INTERCEPTED if has_overlay else DnsPath.ENGINE


def _fallback(record: AttachmentRecord, host: Host) -> Redirect | None:
    """Choose the first IPv4 server that the container would have had without swarmd."""
    for server in record.dns_servers or host.engine_servers or host.servers:
        with suppress(ValueError):
            if not IPv4Address(server).is_loopback:
                return Redirect(IPv4Address(record.gateway), IPv4Address(server))
    return None


def losses_of(container: Inspection, record: AttachmentRecord) -> tuple[Loss, ...]:
    """Return what a container lacks because it has left its last overlay network."""
    if any(endpoint.is_overlay for endpoint in container.endpoints):
        return ()
    withheld = {Loss.DNS: record.gateway, Loss.PORTS: record.port_bindings}
    return tuple(loss for loss in Loss if withheld[loss])


def warnings_of(name: str, found: Plan) -> Iterator[str]:
    """Yield what an operator must do for the container `name`, which has this plan."""
    if found.losses:
        yield loss_text(name, found.losses)
    if found.lacks_attachment:
        yield f"{name} must be restarted: the swarm no longer has its address in an overlay network"


def loss_text(name: str, losses: Sequence[Loss]) -> str:
    """Return what the user is told about the losses of the container `name`."""
    return (
        f"{name} was created in an overlay network, and without one it lacks "
        f"{' and '.join(loss.value for loss in losses)}: connect it to an overlay network, or "
        "create it again without one"
    )
