"""Counts the restarts of a slot or node, also after the history limit has deleted its old tasks.

If the restart policy limits the attempts, each replacement carries a record of the restarts up to
its own. The record is an index entry of the task: SwarmKit managers keep those, and unlike labels
they do not reach the container. A SwarmKit manager writes no records, so its restarts are counted
from the stored tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.states import reported_at
from swarmd.cluster.orchestrator.tasks import created_at

RECORD_KEY = "swarmd.restarts"
# If more attempts are allowed, their times are rounded down to this many parts of the window, so
# that a record stays small.
RECORD_TIMES_MAX = 32


def count(task: api.Task, tasks_there: Sequence[api.Task]) -> int:
    """Return how many restarts led to `task`; if its policy has a window, those within it."""
    return _restarts(task, tasks_there).total()


def record(task: api.Task, tasks_there: Sequence[api.Task], now: float) -> api.IndexEntry:
    """Return the record for a task that replaces `task` now: "MILLISECONDS:COUNT ..."."""
    restarts = _restarts(task, tasks_there)
    restarts[_rounded(now, task.spec.restart)] += 1
    text = " ".join(f"{at}:{number}" for at, number in sorted(restarts.items()))
    return api.IndexEntry(key=RECORD_KEY, val=text)


def evidence(task: api.Task, tasks_there: Sequence[api.Task]) -> list[api.Task]:
    """Return the tasks from which the restarts of `task` are counted, from `task` backwards.

    The last one has a record, or is the first that was made from this spec.
    """
    found = [task]
    if _recorded(task) is not None:
        return found
    earlier = (other for other in tasks_there if created_at(other) < created_at(task))
    for other in sorted(earlier, key=created_at, reverse=True):
        if not is_same_series(other, task) or other.desired_state == api.TaskState.REMOVE:
            break
        found.append(other)
        if _recorded(other) is not None:
            break
    return found


def is_same_series(task: api.Task, other: api.Task) -> bool:
    """True for tasks of the same spec and the same run of a job. Each series counts anew."""
    return task.spec_version == other.spec_version and task.job_iteration == other.job_iteration


def _restarts(task: api.Task, tasks_there: Sequence[api.Task]) -> Counter[int]:
    policy = task.spec.restart
    *later, first = evidence(task, tasks_there)
    restarts = _recorded(first) or Counter()
    restarts.update(_rounded(created_at(other), policy) for other in later)
    if window := seconds(policy.window):
        since = _rounded(reported_at(task) - window, policy)
        return Counter({at: number for at, number in restarts.items() if at >= since})
    return restarts


def _rounded(at: float, policy: api.RestartPolicy) -> int:
    """Return a time in milliseconds since the epoch, as exact as the policy needs it."""
    window = seconds(policy.window)
    if not window:
        return 0
    many = policy.max_attempts > RECORD_TIMES_MAX
    step = max(1, int(window * 1000 / RECORD_TIMES_MAX)) if many else 1
    return int(at * 1000) // step * step


def _recorded(task: api.Task) -> Counter[int] | None:
    for entry in task.annotations.indices:
        if entry.key == RECORD_KEY:
            pairs = (item.split(":") for item in entry.val.split())
            return Counter({int(at): int(number) for at, number in pairs})
    return None
