"""Collects the stored state that `swarmctl network check` compares with gossip. No I/O."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import InvalidArgument, NotFound
from swarmd.cluster.model.networks import is_overlay
from swarmd.cluster.model.nodes import NO_OVERLAY_LABEL
from swarmd.cluster.store import View
from swarmd.dataplane.protocol import CheckRequest, ExpectedService
from swarmd.transport.rpc.address import split


def check_request(view: View, reference: str) -> CheckRequest:
    """Return the request for one network (a name or the start of an id), or with "" for all.

    Raises `NotFound`, or `InvalidArgument` for a network that is not an overlay network.
    """
    network = _find_network(view, reference) if reference else api.Network()
    nodes = {n.id: n for n in view.all(api.Node) if n.status.state == api.NodeStatus.State.READY}
    addresses = {id: _address(node) for id, node in nodes.items()}
    return CheckRequest(
        network=network.id,
        network_name=network.spec.annotations.name,
        hostnames={addresses[id]: node.description.hostname for id, node in nodes.items()},
        expected_members=tuple(addresses[id] for id, node in nodes.items() if _has_overlay(node)),
        services=tuple(
            expected
            for service in view.all(api.Service)
            for expected in _expected(
                service, list(view.by(api.Task, "service", service.id)), addresses
            )
        ),
    )


def nodes_without_overlay(view: View) -> dict[str, str]:
    """Return, by host name, why ready nodes that have an engine take no part in the networks."""
    return {
        node.description.hostname: why
        for node in view.all(api.Node)
        if node.status.state == api.NodeStatus.State.READY
        and (why := node.description.engine.labels.get(NO_OVERLAY_LABEL))
    }


def _find_network(view: View, reference: str) -> api.Network:
    networks = list(view.all(api.Network))
    found = [network for network in networks if network.spec.annotations.name == reference]
    found = found or [network for network in networks if network.id.startswith(reference)]
    if len(found) != 1:
        raise NotFound(f"network {reference} not found")
    if not is_overlay(found[0]):
        raise InvalidArgument(f"{reference} is not an overlay network, so it connects no hosts")
    return found[0]


def _address(node: api.Node) -> str:
    return split(node.manager_status.addr)[0] if node.manager_status.addr else node.status.addr


def _has_overlay(node: api.Node) -> bool:
    return any((p.type, p.name) == ("Network", "overlay") for p in node.description.engine.plugins)


def _expected(
    service: api.Service, tasks: list[api.Task], addresses: dict[str, str]
) -> list[ExpectedService]:
    """Return a service once for each network in which it should have a running task."""
    running: dict[str, dict[str, str]] = {}
    for task in tasks:
        if task.desired_state not in (api.TaskState.READY, api.TaskState.RUNNING):
            continue
        for attachment in task.networks:
            found = running.setdefault(attachment.network.id, {})
            if task.status.state == api.TaskState.RUNNING and task.node_id in addresses:
                for address in attachment.addresses[:1]:
                    found[address.partition("/")[0]] = addresses[task.node_id]
    return [
        ExpectedService(id, service.spec.annotations.name, task_ids)
        for id, task_ids in running.items()
    ]
