"""Keeps a task from starting while another task that has its local volume is still stopping.

The orchestrator does that only within one slot, and not for a node that was down. This check also
covers a node that returns with its old task, and the tasks of a removed service. A task also
waits here for the reports that its placement depends on.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.extensions import seconds_to_stop
from swarmd.cluster.model.names import slot_name
from swarmd.cluster.model.states import WAITING_FOR, is_wanted
from swarmd.cluster.model.volumes import is_path
from swarmd.cluster.scheduler import pathrules, volumerules
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.scheduler.mounts import (
    announced_sources,
    host_paths,
    is_single,
    mounted_volumes,
)
from swarmd.cluster.scheduler.successors import uses_node
from swarmd.cluster.store import View

# A task that has not ended this long after its grace period is not expected to report any more.
STOP_MARGIN_SECONDS = 60.0
# How long nodes have to report on a service's host paths. A silent node then counts as unknown.
REPORT_SECONDS = 30.0


class Wait(NamedTuple):
    """Why a task waits, and until when at most, in seconds since the epoch."""

    until: float
    reason: str


def report_wait(
    bindings: Bindings, service: api.Service, task: api.Task, now: float
) -> Wait | None:
    """Return the wait of a task for nodes that may have its data, but have not reported yet."""
    if bindings.awaits_reports:  # The state of a new leader may be older than the nodes' disks.
        for source in volumerules.bound_sources(bindings, service, task.spec, task.slot):
            reason = f"{WAITING_FOR}all nodes to reconnect, and to report their copies of {source}"
            return Wait(now + REPORT_SECONDS, reason)
    until = min(seconds(service.meta.updated_at), seconds(task.meta.created_at)) + REPORT_SECONDS
    paths = [mount.path for mount in host_paths(service, task.spec, task.slot)]
    for path in (*paths, *filter(is_path, announced_sources(service))) if now < until else ():
        if bindings.is_unanswered(path):
            return Wait(until, f"{WAITING_FOR}the nodes to report whether they have {path}")
    return None


def handover_wait(view: View, bindings: Bindings, task: api.Task, now: float) -> Wait | None:
    """Return the wait of a bound task without a node, or None if it may be placed now."""
    service = view.get(api.Service, task.service_id)
    if service is None or service.spec.update.order == api.UpdateConfig.UpdateOrder.START_FIRST:
        return None
    volumes = set(bindings.own_volumes(service, task.spec, task.slot))
    written = (mount for mount in host_paths(service, task.spec, task.slot) if mount.writes)
    volumes |= {
        m.path for m in written if is_single(service) and pathrules.binds(bindings, service, m)
    }
    requirement = volumerules.requirement(bindings, task) if volumes else None
    waits = []
    for node_id in (requirement.preferred or requirement.nodes) if requirement else ():
        node = view.get(api.Node, node_id)
        if node is None or bindings.node_state(node_id) != "ready":
            continue  # The filters give the reason.
        for other in _stopping(view, node_id):
            sources = (m.source.rstrip("/") for m in other.spec.container.mounts if not m.readonly)
            common = volumes & {*mounted_volumes(other), *filter(is_path, sources)}
            if common and not _is_held_by_orchestrator(task, other):
                # A node that was down learns of the stop when it returns, which is no later than
                # its last update.
                told_at = max(seconds(other.meta.updated_at), seconds(node.meta.updated_at))
                grace = seconds_to_stop(other)
                reason = (
                    f"{WAITING_FOR}an earlier task, {slot_name(other)}, to stop: it still has the "
                    f"volume {min(common)} on node {bindings.hostname(min(common), node_id)}"
                )
                waits.append(Wait(told_at + grace + STOP_MARGIN_SECONDS, reason))
    return min((wait for wait in waits if wait.until > now), default=None)


def _stopping(view: View, node_id: str) -> Iterator[api.Task]:
    """Yield the tasks that have to leave a node. Those of a removed service may not know it yet."""
    for task in filter(uses_node, view.by(api.Task, "node", node_id)):
        if not is_wanted(task) or view.get(api.Service, task.service_id) is None:
            yield task


def _is_held_by_orchestrator(task: api.Task, other: api.Task) -> bool:
    """True for a replacement that only pulls its image until `other` has stopped in its slot."""
    is_same_slot = (task.service_id, task.slot) == (other.service_id, other.slot)
    return is_same_slot and task.desired_state < api.TaskState.RUNNING
