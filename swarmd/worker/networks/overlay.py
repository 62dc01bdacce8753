"""Converts the swarm's networks and tasks to what the network service is told. Pure functions.

All raise `ValueError`, with a text for the user, for an object that describes no usable network.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_interface, ip_network
from typing import Literal

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import CLIENT_ADDRESS_LABEL, NAMESPACE_LABEL
from swarmd.cluster.model.names import task_name
from swarmd.cluster.model.networks import container_domains, is_ingress, is_overlay
from swarmd.cluster.model.ports import host_addresses, task_ports_problem
from swarmd.dataplane import protocol
from swarmd.dataplane.protocol import (
    Attachment,
    Network,
    NodeAttachment,
    Port,
    Subnet,
    TaskConfig,
    TaskState,
)
from swarmd.worker.networks.inspection import Inspection

VNI_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
MTU_OPTION = "com.docker.network.driver.mtu"
SHORT_ID_LENGTH = 12
_HOST = api.PortConfig.PublishMode.HOST
_TRANSPORTS: dict[int, protocol.Transport] = {
    api.PortConfig.Protocol.TCP: "tcp",
    api.PortConfig.Protocol.UDP: "udp",
    api.PortConfig.Protocol.SCTP: "sctp",
}


def has_overlay(task: api.Task) -> bool:
    """True if the task is in an overlay network, the ingress network included."""
    return any(is_overlay(attachment.network) for attachment in task.networks)


def network_of(network: api.Network, default_mtu: int = 0) -> Network:
    """Return an overlay network with its IPv4 subnets, each with the VXLAN id allocated for it.

    `default_mtu` counts if the network has no such option.
    Raises `ValueError` if it has no such subnet, or if its MTU is not a number.
    """
    name, options = network.spec.annotations.name, network.driver_state.options
    configs = [
        config for config in network.ipam.configs if ip_network(config.subnet, False).version == 4
    ]
    vnis = [int(vni) for vni in options.get(VNI_OPTION, "").split(",") if vni.isdecimal()]
    if not configs or len(vnis) < len(configs):
        raise ValueError(f"the network {name} has no IPv4 subnet with a VXLAN id")
    mtu = options.get(MTU_OPTION, str(default_mtu))
    if not mtu.isdecimal():
        raise ValueError(f"the network {name} has the MTU {mtu!r}, which is not a number")
    automatic = not any(config.subnet for config in network.spec.ipam.configs)
    found = Network(
        id=network.id,
        name=name,
        subnets=tuple(
            Subnet(IPv4Network(config.subnet, False), IPv4Address(config.gateway), vni, automatic)
            for config, vni in zip(configs, vnis, strict=False)
        ),
        ingress=is_ingress(network),
        internal=network.spec.internal,
        encrypted="encrypted" in options,  # as in Docker, whatever its value is
        dsr="dsr" in options,
        underlay_mtu=int(mtu) or 1500,
        domains=container_domains(network),
    )
    try:  # validate here, or one bad network would make the service reject all of them
        return protocol.decode(protocol.encode(found), Network)
    except InvalidArgument as error:
        raise ValueError(f"the network {name} has an unusable value: {error.message}") from error


def node_attachment(attachment: api.NetworkAttachment, default_mtu: int = 0) -> NodeAttachment:
    """Return the node's own address in a network. The devices get their MTU from this."""
    return NodeAttachment(network_of(attachment.network, default_mtu), _address(attachment))


def task_attachment(
    attachment: api.NetworkAttachment,
    virtual_ips: Iterable[api.Endpoint.VirtualIP] = (),
    stack: str = "",
) -> Attachment:
    """Return a task's address in an overlay network, with its service's virtual IP there.

    `stack` is that of the task; "" if it is in none.
    """
    network = attachment.network
    virtual_ip = _ipv4(vip.addr for vip in virtual_ips if vip.network_id == network.id)
    owner = network.spec.annotations.labels.get(NAMESPACE_LABEL, "")
    rank = 0 if owner == stack else 2 if owner else 1
    return Attachment(
        network_of(network), _address(attachment), tuple(attachment.aliases), virtual_ip, rank=rank
    )


def task_config(
    task: api.Task, spec: api.ContainerSpec, state: TaskState, container: Inspection | None = None
) -> TaskConfig:
    """Return a task that has an overlay network; `spec` is its spec with expanded templates.

    Host-mode ports are left out until the task starts: its predecessor may still have them.
    `container` is given once it runs, since `network connect` may add a network to it.
    """
    overlays = [attachment for attachment in task.networks if is_overlay(attachment.network)]
    started = task.status.state >= api.TaskState.STARTING
    label = task.service_annotations.labels.get(CLIENT_ADDRESS_LABEL, "")
    stack = task.service_annotations.labels.get(NAMESPACE_LABEL, "")
    virtual_ips = task.endpoint.virtual_ips
    # Such a task is rejected, unless an earlier version has already started it.
    ports = () if task_ports_problem(task) else task.endpoint.ports
    wants_address = label.lower() not in ("false", "0")
    container_id, endpoints = (container.id, container.endpoints) if container else ("", ())
    # Any other network may take the default route, and with it the replies to a port's clients.
    only_overlays = len(overlays) == len(task.networks) and all(
        endpoint.is_overlay for endpoint in endpoints
    )
    has_host_port = any(port.publish_mode == _HOST for port in ports)
    return TaskConfig(
        id=task.id,
        state=state,
        container_name=task_name(task),
        attachments=tuple(
            task_attachment(attachment, virtual_ips, stack) for attachment in overlays
        ),
        service_id=task.service_id,
        service_name=task.service_annotations.name,
        task_aliases=tuple(filter(None, (container_id[:SHORT_ID_LENGTH], spec.hostname))),
        ports=tuple(
            _port(port, address or None, task.status.port_status.ports)
            for port in ports
            if started or port.publish_mode != _HOST
            for address in host_addresses(port, task.spec, task.endpoint.spec) or [""]
        ),
        dns_servers=tuple(spec.dns_config.nameservers),
        other_egress=any(
            not (is_overlay(attachment.network) or attachment.network.spec.internal)
            for attachment in task.networks
        ),
        client_address=wants_address and only_overlays,
        routes_replies=wants_address and has_host_port and not only_overlays,
    )


def port_status(ports: Iterable[Port]) -> tuple[api.PortConfig, ...]:
    """Return the host-mode ports among `ports`, as a task's status lists them."""
    return tuple(
        api.PortConfig(
            protocol=port.protocol.upper(),
            target_port=port.target,
            published_port=port.published,
            publish_mode=_HOST,
        )
        for port in ports
        if port.mode == "host"
    )


def _port(port: api.PortConfig, address: str | None, reported: Sequence[api.PortConfig]) -> Port:
    """Convert a port. One that this node chose keeps the number that the task has reported."""
    key = (port.protocol, port.target_port)
    chosen = [port.published_port for port in reported if (port.protocol, port.target_port) == key]
    published = port.published_port or (chosen[0] if len(chosen) == 1 else 0)
    mode: Literal["host", "ingress"] = "host" if port.publish_mode == _HOST else "ingress"
    transport = _TRANSPORTS.get(port.protocol, "tcp")
    return Port(transport, port.target_port, published, mode, port.name, address)


def _address(attachment: api.NetworkAttachment) -> IPv4Address:
    address = _ipv4(attachment.addresses)
    if address is None:
        name = attachment.network.spec.annotations.name
        raise ValueError(f"no IPv4 address was allocated in the network {name}")
    return address


def _ipv4(texts: Iterable[str]) -> IPv4Address | None:
    found = (ip_interface(text).ip for text in texts if text)
    return next((address for address in found if isinstance(address, IPv4Address)), None)
