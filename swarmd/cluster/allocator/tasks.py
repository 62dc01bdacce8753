"""Gives tasks their addresses and networks. After that a task waits for the scheduler."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_network

from swarmd import api
from swarmd.base.labels import PORT_ADDRESSES_LABEL
from swarmd.base.timestamps import seconds, timestamp
from swarmd.cluster.allocator.allocations import NextAddresses, is_allocated, is_overlay
from swarmd.cluster.allocator.ipam import CannotAllocate, parse_address
from swarmd.cluster.allocator.reservations import Reservations
from swarmd.cluster.allocator.services import needs_endpoint, uses_ingress
from swarmd.cluster.allocator.subnets import Block
from swarmd.cluster.store import View, edit

PENDING = "pending task scheduling"


def admit(
    task: api.Task, view: View, ingress: api.Network | None, reservations: Reservations, now: float
) -> api.Task:
    """Return a copy of the task with its networks, its service's endpoint, and state PENDING.

    `ingress` is the network of the routing mesh, if there is one. `reservations` knows which
    addresses are free. Raises CannotAllocate; then nothing stays taken there.
    """
    service = view.get(api.Service, task.service_id) if task.service_id else None
    draft = edit(task)
    if service is not None:
        if service.HasField("endpoint"):
            has_ports = service.endpoint.ports or service.spec.endpoint.ports
            if has_ports and service.endpoint.spec != service.spec.endpoint:
                # The task would lack its ports, or open a former spec's without their addresses.
                raise CannotAllocate("the service's new ports are not allocated yet")
            draft.endpoint.CopyFrom(service.endpoint)
            if _port_addresses(task.spec) != _port_addresses(service.spec.task):
                # The task is older than an update, and would open the new ports on all addresses.
                draft.endpoint.ClearField("ports")
        elif needs_endpoint(service):
            raise CannotAllocate("the service has no endpoint yet")
        else:
            draft.endpoint.SetInParent()  # an update that adds ports replaces tasks that have one
            if service.spec.HasField("endpoint"):
                draft.endpoint.spec.CopyFrom(service.spec.endpoint)
    mark = reservations.mark()
    try:
        attachments = _attachments(task, service, view, ingress, reservations)
    except CannotAllocate:
        reservations.undo_to(mark)
        raise
    draft.ClearField("networks")
    if attachments:
        draft.networks.extend(attachments)
    status = draft.status
    status.state, status.message, status.err = api.TaskState.PENDING, PENDING, ""
    status.timestamp.CopyFrom(timestamp(now))
    return draft


def after_newest_tasks(view: View) -> NextAddresses:
    """Return where a new leader begins to search: after the address of each network's newest task.

    Otherwise it could give away an address that was freed just before the change of leader. Ended
    tasks count, too: theirs are the addresses that were freed.
    """
    newest: dict[str, tuple[float, str]] = {}
    for task in view.all(api.Task):
        for attachment in task.networks or ():
            found = (
                seconds(task.meta.created_at),
                attachment.addresses[0] if attachment.addresses else "",
            )
            if found[1] and found > newest.get(attachment.network.id, (0.0, "")):
                newest[attachment.network.id] = found
    after = {}
    for id, (_, text) in newest.items():
        address = parse_address(text)
        if address is not None:
            after[id, str(ip_network(text, strict=False))] = int(address) + 1
    return after


def refuse(task: api.Task, reason: str) -> api.Task:
    """Return a copy of the task, with the `reason` why it has no addresses in its status."""
    draft = edit(task)
    draft.status.err = reason
    return draft


def _port_addresses(spec: api.TaskSpec) -> str:
    return spec.container.labels.get(PORT_ADDRESSES_LABEL, "")


def _attachments(
    task: api.Task,
    service: api.Service | None,
    view: View,
    ingress: api.Network | None,
    reservations: Reservations,
) -> list[api.NetworkAttachment]:
    """The networks of a task, each with an address.

    The routing mesh (`ingress`) comes first, if the service publishes a port there.
    """
    found = []
    if service is not None and uses_ingress(service.spec.endpoint):
        if ingress is None:
            raise CannotAllocate("there is no ingress network")
        found.append(_attach(ingress, api.NetworkAttachmentConfig(), reservations))
    targets = task.spec.networks or (service.spec.networks if service is not None else ())
    for target in targets or ():
        network = view.get(api.Network, target.target)
        if network is None:
            raise CannotAllocate(f"network {target.target} not found")
        if not is_allocated(network):
            name = network.spec.annotations.name
            raise CannotAllocate(f"network {name} has no addresses yet", network.id)
        found.append(_attach(network, target, reservations))
    return found


def _attach(
    network: api.Network, config: api.NetworkAttachmentConfig, reservations: Reservations
) -> api.NetworkAttachment:
    attachment = api.NetworkAttachment(
        network=network,
        aliases=config.aliases,
        driver_attachment_opts=config.driver_attachment_opts,
    )
    if is_overlay(network):
        attachment.addresses.append(_address(network, config.addresses, reservations))
    return attachment


def _address(network: api.Network, wanted: Sequence[str], reservations: Reservations) -> str:
    """Take the first of the `wanted` addresses that lies in the network; without one, any address.

    Raises `CannotAllocate` if the address is in use.
    """
    for text in wanted:
        address = parse_address(text)
        block = reservations.block_of(network.id, address) if address is not None else None
        if address is not None and block is not None:
            reservations.take_address(network.id, Block(block.subnet, None), address)
            return f"{address}/{block.subnet.prefixlen}"
    return reservations.any_address(network)
