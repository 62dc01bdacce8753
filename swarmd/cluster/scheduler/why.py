"""For users: why a waiting task runs on none of the nodes, with a reason for each node."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from swarmd import api
from swarmd.base.labels import ALLOW_FLAG, not_allowed
from swarmd.cluster.model import constraints
from swarmd.cluster.model.extensions import permissions
from swarmd.cluster.model.names import slot_name
from swarmd.cluster.model.nodes import NO_OVERLAY_LABEL, is_stopping, swarmd_version
from swarmd.cluster.scheduler.csi import Volumes, cluster_mounts
from swarmd.cluster.scheduler.filters import (
    Filter,
    filters_for,
    first_failing_filter,
    missing_plugins,
    wanted_plugins,
)
from swarmd.cluster.scheduler.nodes import NodeInfo, Occupancy, host_ports
from swarmd.cluster.store import View
from swarmd.gocompat.units import size_text

_State, _Availability = api.NodeStatus.State, api.NodeSpec.Availability
_AVAILABILITIES = {_Availability.PAUSE: "paused", _Availability.DRAIN: "drained"}


class Verdict(Struct, frozen=True):
    """One node, and why it cannot run a certain task; "" if it can."""

    node_id: str
    hostname: str
    reason: str


def verdicts(view: View, task: api.Task) -> list[Verdict]:
    """Return for each node why it cannot run the waiting `task`.

    The result is empty for a task that is assigned. A task that already has a node (of a global
    service) is checked against that node only.
    """
    if task.status.state > api.TaskState.PENDING:
        return []
    volumes = Volumes(view)
    filters = filters_for(task, volumes)
    occupancy = Occupancy(view)
    if task.node_id:
        own = occupancy.nodes.get(task.node_id)
        return [] if own is None else [_verdict(filters, task, own, volumes)]
    return [_verdict(filters, task, info, volumes) for info in occupancy.all()]


def _verdict(
    filters: Iterable[Filter], task: api.Task, info: NodeInfo, volumes: Volumes
) -> Verdict:
    rejection = first_failing_filter(list(filters), info)
    reason = "" if rejection is None else rejection.text
    if rejection is not None and rejection.name in _DETAILS:
        reason += f": {_DETAILS[rejection.name](task, info)}"
    elif rejection is not None and rejection.name == "volumes":
        reason += f": {volumes.choose(cluster_mounts(task), info.node).rejection}"
    return Verdict(info.node.id, info.node.description.hostname, reason)


def _readiness(task: api.Task, info: NodeInfo) -> str:
    state = info.node.status.state
    if state == _State.DISCONNECTED and is_stopping(info.node.description):
        return "swarmd was stopped there"
    if state != _State.READY:
        return f"the node is {_State.Name(state).lower()}"
    return f"the node is {_AVAILABILITIES.get(info.node.spec.availability, 'not active')}"


def _missing(task: api.Task, info: NodeInfo) -> str:
    wanted = task.spec.resources.reservations
    if wanted.nano_cpus > info.free.cpus:
        needed, left = wanted.nano_cpus / 1e9, max(info.free.cpus, 0) / 1e9
        return f"the task needs {needed:g} CPUs, the node has {left:g} unreserved"
    if wanted.memory_bytes > info.free.memory:
        size, free = size_text(wanted.memory_bytes, " "), size_text(max(info.free.memory, 0), " ")
        return f"the task needs {size} of memory, the node has {free} unreserved"
    return "generic resources"


def _unmet(task: api.Task, info: NodeInfo) -> str:
    return ", ".join(
        expression
        for expression in task.spec.placement.constraints
        if not constraints.node_matches(constraints.parse([expression]), info.node)
    )


def _no_overlay(task: api.Task, info: NodeInfo) -> str:
    return info.node.description.engine.labels.get(NO_OVERLAY_LABEL, "")


def _not_allowed(task: api.Task, info: NodeInfo) -> str:
    if not swarmd_version(info.node):
        return "the node runs Docker Engine without swarmd"
    missing = not_allowed(permissions(task), info.node.description.engine.labels)
    return f"swarmd there lacks {ALLOW_FLAG} {','.join(missing)}"


def _plugins(task: api.Task, info: NodeInfo) -> str:
    missing = missing_plugins(wanted_plugins(task), info)
    return ", ".join(f"{kind.lower()} {name}" for kind, name in missing)


def _ports(task: api.Task, info: NodeInfo) -> str:
    return ", ".join(
        f"{number}/{api.PortConfig.Protocol.Name(protocol).lower()} by {slot_name(holder)}"
        for protocol, number, address in host_ports(task)
        for holder in info.holders((protocol, number, address))
    )


_DETAILS = {
    "ports": _ports,
    "ready": _readiness,
    "resources": _missing,
    "constraints": _unmet,
    "overlay": _no_overlay,
    "plugins": _plugins,
    "privileges": _not_allowed,
}
