"""How many tasks a job wants, and which of them its run still lacks. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from itertools import islice
from typing import NamedTuple

from swarmd import api
from swarmd.base import limits
from swarmd.base.labels import JOB_SIZE_LABEL, SCHEDULE_LABEL
from swarmd.cluster.model import constraints
from swarmd.cluster.model.states import is_wanted, reported_at, takes_tasks

_State = api.TaskState
_SIZE = re.compile(r"(\d{1,20})/(\d{1,20})", re.ASCII)
_UINT64_MAX = 2**64 - 1
_MAY_RUN = (api.NodeStatus.State.READY, api.NodeStatus.State.UNKNOWN)


class JobSize(NamedTuple):
    """How many tasks of a replicated job may run at once, and how many must complete."""

    concurrent: int
    total: int


def has_job_mode(spec: api.ServiceSpec) -> bool:
    """True for the two modes of jobs, whose tasks run to completion."""
    return spec.WhichOneof("mode") in ("replicated_job", "global_job")


def job_size(spec: api.ServiceSpec) -> JobSize:
    """Return the size of a replicated job, also after `store_size`; zeros for other services."""
    if not spec.HasField("replicated_job"):
        return JobSize(0, 0)
    job = spec.replicated_job
    found = _SIZE.fullmatch(spec.annotations.labels.get(JOB_SIZE_LABEL, ""))
    concurrent, total = (min(int(n), _UINT64_MAX) for n in found.groups()) if found else (0, 0)
    return JobSize(job.max_concurrent or concurrent, job.total_completions or total)


def store_size(spec: api.ServiceSpec, *, waits: bool = False) -> None:
    """Put the size of a replicated job where it is stored. Can be repeated.

    The size of a job that is scheduled, or that `waits` for another reason, moves into a label. A
    Docker Engine leader then sees a job without tasks, and runs nothing. See
    docs/decisions/0090-scheduled-jobs.md.
    """
    if not spec.HasField("replicated_job"):
        return
    size, job, labels = job_size(spec), spec.replicated_job, spec.annotations.labels
    labels.pop(JOB_SIZE_LABEL, None)
    if waits or SCHEDULE_LABEL in labels:
        labels[JOB_SIZE_LABEL], size = f"{size.concurrent}/{size.total}", JobSize(0, 0)
    job.max_concurrent, job.total_completions = size


def normalized(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a duplicate of a spec that is the same whether or not its job waits."""
    spec = deepcopy(spec)
    store_size(spec)
    return spec


def next_slots(spec: api.ServiceSpec, tasks: Sequence[api.Task]) -> Iterator[int]:
    """Yield the slots that should get a task now, in the run of a replicated job with `tasks`."""
    concurrent, total = job_size(spec)
    # A SwarmKit manager may have stored any number.
    total = min(total, limits.TASKS_PER_SERVICE_MAX)
    complete = len({task.slot for task in tasks if task.status.state == _State.COMPLETE})
    at_work = sum(is_wanted(task) and task.status.state != _State.COMPLETE for task in tasks)
    at_work += _count_recently_failed_slots(tasks)
    count = min(concurrent - at_work, total - complete - at_work)
    taken = {task.slot for task in tasks}
    return islice((slot for slot in range(total) if slot not in taken), max(count, 0))


def _count_recently_failed_slots(tasks: Sequence[api.Task]) -> int:
    """Return the number of slots that have failed permanently since the last completed task.

    They count as running tasks until another task completes. So a job whose tasks all fail stops,
    instead of trying all its slots.
    """
    done = [task for task in tasks if task.status.state == _State.COMPLETE]
    last = max(map(reported_at, done), default=0.0)
    alive = {task.slot for task in tasks if is_wanted(task)} | {task.slot for task in done}
    return len({task.slot for task in tasks if reported_at(task) > last} - alive)


def next_nodes(
    spec: api.ServiceSpec, tasks: Sequence[api.Task], nodes: Iterable[api.Node]
) -> Iterator[api.Node]:
    """Yield the nodes that lack a task in the run of a global job with `tasks`.

    They are ready, or a new leader has not heard from them yet.
    """
    # If a task was shut down because its node was drained, the job runs there again later.
    done = {task.node_id for task in tasks if task.status.state != _State.SHUTDOWN}
    accepted = constraints.readable(spec.task.placement)
    for node in nodes:
        available = node.status.state in _MAY_RUN and takes_tasks(node)
        if node.id not in done and available and constraints.node_matches(accepted, node):
            yield node
