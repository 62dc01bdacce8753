"""Prometheus metrics of single nodes, services and users, computed from a manager's store.

Every manager exports them; docs/guide/monitoring.md says how queries count them once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.base.schedule import schedule_of
from swarmd.base.timestamps import seconds
from swarmd.cluster.access import users
from swarmd.cluster.controllers.moves.drain import Step, drains
from swarmd.cluster.controllers.volumes.volumes import waiting_tasks
from swarmd.cluster.model import schedules
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.orchestrator.updatestatus import PAUSED
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.store import View

_FAILED = (api.TaskState.FAILED, api.TaskState.REJECTED)


def _family(name: str, text: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"swarmd_{name}", text, labels=labels)


def node_metrics(view: View) -> Iterator[GaugeMetricFamily]:
    """Yield state, tasks and resources of each node. Ids tell equal host names apart."""
    own = ("node", "node_id")
    ready = _family("node_ready", "1 if a node is ready", *own, "role", "availability")
    tasks = _family("node_tasks", "Tasks on a node that have not ended", *own)
    cpus = _family("node_cpus", "Processors of a node", *own, "count")
    memory = _family("node_memory_bytes", "Memory of a node", *own, "count")
    for node in view.all(api.Node):
        names = (node_name(node), node.id)
        role = "manager" if node.role == api.NodeRole.MANAGER else "worker"
        # A later version of Docker may store values that have no name here.
        availabilities = {number: name for name, number in api.NodeSpec.Availability.items()}
        availability = availabilities.get(node.spec.availability, "unknown").lower()
        is_ready = node.status.state == api.NodeStatus.State.READY
        ready.add_metric([*names, role, availability], is_ready)
        live = [task for task in view.by(api.Task, "node", node.id) if not has_ended(task)]
        tasks.add_metric(names, len(live))
        reserved = [task.spec.resources.reservations for task in live]
        for count, parts in (("total", [node.description.resources]), ("reserved", reserved)):
            cpus.add_metric([*names, count], sum(part.nano_cpus for part in parts) / 1e9)
            memory.add_metric([*names, count], sum(part.memory_bytes for part in parts))
    yield from (ready, tasks, cpus, memory)


def drain_metrics(view: View, now: float) -> Iterator[GaugeMetricFamily]:
    """Yield the number of tasks left on each draining node, by the progress of their move."""
    left = _family(
        "drain_tasks", "Tasks that a drain has yet to move or stop", "node", "node_id", "state"
    )
    for drain in drains(view, now):
        names = (node_name(drain.node), drain.node.id)
        for step in Step:
            left.add_metric([*names, step.value], sum(task.step is step for task in drain.tasks))
    yield left


def volume_metrics(view: View) -> Iterator[GaugeMetricFamily]:
    """Yield the tasks that wait for a volume. `node` is empty if the operator has to choose."""
    text = "Tasks that wait for the node of a local volume"
    family = _family("volume_waiting_tasks", text, "volume", "node", "service")
    bindings, counts = Bindings(view), Counter[tuple[str, str, str]]()
    for task, need in waiting_tasks(view):
        node = bindings.hostname(need.volume, *need.nodes) if len(need.nodes) == 1 else ""
        counts[need.volume, node, task.service_annotations.name] += 1
    for labels, count in counts.items():
        family.add_metric(labels, count)
    yield family


def user_metrics(view: View) -> Iterator[GaugeMetricFamily]:
    """Yield when each user's certificate expires. These are not renewed automatically."""
    expiry = _family("user_expiry_timestamp_seconds", "Expiry time of a user's certificate", "user")
    for resource, user in users.USERS.all(view):
        if users.USERS.key_of(resource) == user.name:
            expiry.add_metric([user.name], user.expires)
    yield expiry


def service_metrics(view: View) -> Iterator[GaugeMetricFamily]:
    """Yield stack and mode of each service, whether its update is paused, and its last failure."""
    info = _family("service_info", "Stack and mode of a service", "service", "stack", "mode")
    paused = _family("service_update_paused", "1 if an update or rollback is paused", "service")
    failure = _family(
        "service_last_failure_timestamp_seconds",
        "When a task of a service failed last; 0 if the task history has none",
        "service",
    )
    for service in view.all(api.Service):
        name, labels = service.spec.annotations.name, service.spec.annotations.labels
        mode = (service.spec.WhichOneof("mode") or "").replace("_", "-")
        info.add_metric([name, labels.get(NAMESPACE_LABEL, ""), mode], 1)
        paused.add_metric([name], service.update_status.state in PAUSED)
        tasks = view.by(api.Task, "service", service.id)
        times = (seconds(task.status.timestamp) for task in tasks if task.status.state in _FAILED)
        failure.add_metric([name], max(times, default=0))
    yield from (info, paused, failure)


def schedule_metrics(view: View) -> Iterator[GaugeMetricFamily]:
    """Yield the results and next time of each scheduled job. An invalid schedule is a failure."""
    failed = _family("schedule_last_run_failed", "1 if the last finished run failed", "service")
    overrun = _family(
        "schedule_overrun", "1 if a run is still in progress after the next one was due", "service"
    )
    success = _family(
        "schedule_last_success_timestamp_seconds",
        "When the last good run ended; 0 if none of the recorded runs was good",
        "service",
    )
    due = _family(
        "schedule_next_run_timestamp_seconds",
        "The earliest scheduled time that has not been processed yet",
        "service",
    )
    for service in view.all(api.Service):
        if not schedules.is_scheduled(service.spec):
            continue
        name = [service.spec.annotations.name]
        history = schedules.history_of(view, service.id)
        overrun.add_metric(name, history.is_overrun)
        finished = [r for r in history.runs if r.result in (schedules.COMPLETE, schedules.FAILED)]
        good = (run.ended_at or 0 for run in finished if run.result == schedules.COMPLETE)
        success.add_metric(name, max(good, default=0))
        try:
            schedule = schedule_of(service.spec.annotations.labels)
        except ValueError:  # a Docker Engine leader does not validate the label
            schedule = None
        has_failed = bool(finished) and finished[0].result == schedules.FAILED
        failed.add_metric(name, has_failed or schedule is None)
        if schedule is not None:
            history = history.for_schedule(schedule.cron, service)
            due.add_metric(name, history.next_time(schedule.cron, history.cursor))
    yield from (failed, overrun, success, due)
