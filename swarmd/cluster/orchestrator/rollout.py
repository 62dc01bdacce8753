"""Updates of a service: replace its tasks, a few at a time, and monitor the new ones.

A `Rollout` is one update of a service to one spec. The planner keeps it from plan to plan. A new
leader derives the progress of the former leader from the stored tasks (`_replaced`). A place is a
slot of a replicated service or a node of a global one; `TasksBySlot` contains the live tasks of
each.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from types import MappingProxyType
from typing import Any, TypeAlias

from msgspec import Struct, field
from msgspec.structs import replace

from swarmd import api
from swarmd.base.timestamps import seconds, timestamp
from swarmd.cluster.model.freshness import is_up_to_date, keep_placement, missing_dependencies
from swarmd.cluster.model.networks import ingress_problem
from swarmd.cluster.model.ports import port_conflict
from swarmd.cluster.model.states import (
    NO_ADDRESS,
    WAITS_FOR_PREDECESSOR,
    has_ended,
    is_wanted,
    reported_at,
)
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.restart import still_stopping
from swarmd.cluster.orchestrator.tasks import created_at, is_global
from swarmd.cluster.scheduler.dependencies import waiting_reason
from swarmd.cluster.scheduler.successors import fits_instead_of, needs_capacity, uses_node
from swarmd.cluster.store import View

SlotOrNode: TypeAlias = int | str  # a slot, or a node id
TasksBySlot: TypeAlias = dict[Any, Sequence[api.Task]]

MONITOR_SECONDS = 5.0
# With start-first, a new task without a health check must run for the monitoring period before the
# old one is stopped, but within these limits: all that time, both run.
PROBATION_MIN_SECONDS = 2.0
PROBATION_MAX_SECONDS = 5.0
# When an update has waited so long for a task, its status says so, behind `WAITING`.
SLOW_TASK_SECONDS = 10.0
WAITING = "; waiting for "
# Seconds between checks whether the services that an update waits for are ready.
DEPENDENCY_SECONDS = 1.0
# Seconds between checks whether a new leader has heard from the nodes of the new tasks.
UNREPORTED_SECONDS = 1.0
DEFAULT_CONFIG = api.UpdateConfig(parallelism=1)

_State = api.TaskState
_Update = api.UpdateStatus.UpdateState
_Action = api.UpdateConfig.FailureAction
_UNKNOWN = api.NodeStatus.State.UNKNOWN
PAUSED = (_Update.PAUSED, _Update.ROLLBACK_PAUSED)
UNDER_WAY = (_Update.UPDATING, _Update.ROLLBACK_STARTED)
DONE = (_Update.COMPLETED, _Update.ROLLBACK_COMPLETED)


class SlotUpdate(Struct, frozen=True):
    """The update of one slot or node: first its new `task` must run, then the update delay passes.

    `rest_until` is the end of the delay, in seconds since the epoch.
    """

    task: str = ""
    rest_until: float | None = None


class Rollout(Struct, frozen=True):
    """The progress of one update of a service.

    `total` is the number of slots or nodes whose tasks were out of date at its start, and
    `capacity` the number of those that had a task on a node, out of date or not.
    """

    spec: api.ServiceSpec
    total: int
    capacity: int
    queue: tuple[SlotOrNode, ...]
    work: Mapping[SlotOrNode, SlotUpdate] = field(default_factory=lambda: MappingProxyType({}))
    made: Mapping[str, float | None] = field(default_factory=lambda: MappingProxyType({}))
    """Tasks created by this run: id -> start in seconds since the epoch, None until it runs."""
    failed: tuple[str, ...] = ()
    watch_until: float | None = None
    """Set after the last place was updated: the run is complete if no task fails until then."""


class Config(Struct, frozen=True):
    """How to update a service: the settings of its spec for updates or rollbacks, with defaults."""

    parallelism: int
    delay: float
    monitor: float
    action: int
    ratio: float
    start_first: bool

    @classmethod
    def of(cls, service: api.Service) -> Config:
        """Return the rollback settings during a rollback, otherwise the update settings."""
        back = service.update_status.state == _Update.ROLLBACK_STARTED
        name = "rollback" if back else "update"
        configured = getattr(service.spec, name) if service.spec.HasField(name) else DEFAULT_CONFIG
        delay = seconds(configured.delay)
        monitor = seconds(configured.monitor) if configured.HasField("monitor") else MONITOR_SECONDS
        return cls(
            parallelism=configured.parallelism,
            delay=delay,
            monitor=delay + 1.0 if delay >= monitor else monitor,
            action=configured.failure_action,
            ratio=configured.max_failure_ratio,
            start_first=configured.order == api.UpdateConfig.UpdateOrder.START_FIRST,
        )


def advance(changes: ServiceChanges, run: Rollout | None, slots: TasksBySlot) -> Rollout | None:
    """Take the next step of a service's update. Returns its progress, to be passed in next time.

    Without an update, `run` and the result are None. `slots` has the live tasks of each slot or
    node.
    """
    service = changes.service
    config = Config.of(service)
    address_is_due = cache(partial(_frees_address, changes, slots))
    slots = {
        at: tasks if len(tasks) == 1 else _end_overlap(changes, tasks, config, address_is_due)
        for at, tasks in slots.items()
    }
    if service.update_status.state in PAUSED:
        return None
    if run is None or run.spec != service.spec:
        run = _begin(changes, slots)
        if run is None:
            return None
    if not service.HasField("update_status"):  # an equal spec was sent, which clears the status
        _report(changes, _Update.UPDATING, "update in progress")
    made = _CreatedTasks(run, changes.view)
    run = _take_note(run, config, made, changes.now)
    if run.failed and _as_float32(len(run.failed) / run.total) > config.ratio:
        _act_on_failure(changes, config, run.failed[-1])
        return run  # wait until the new status is stored
    run = _go_on(changes, run, config, slots)
    if _is_unreported(made, changes.view):
        changes.wake(changes.now + UNREPORTED_SECONDS)
        return run
    # A task that runs is not stopped for one that would have to wait for another service.
    dependency = waiting_reason(changes.view, service) if run.queue else ""
    if dependency and any(_runs(task) for slot in run.queue for task in slots.get(slot, ())):
        changes.wake(changes.now + DEPENDENCY_SECONDS)
    else:
        run = _take_up(changes, run, config, slots)
    if service.update_status.state in UNDER_WAY:
        _report_wait(changes, run, dependency)
    return _finish(changes, run, config)


def _end_overlap(
    changes: ServiceChanges,
    tasks: Sequence[api.Task],
    config: Config,
    address_is_due: Callable[[], bool],
) -> Sequence[api.Task]:
    """Stop those of a place's several tasks that are no longer needed, and return the others.

    The oldest running task with the wanted spec stays: at once if it was there first, as after a
    rollback, or else when it has proved itself. A new task that cannot be placed beside the old one
    gets its room, which makes this place stop-first. So does one without an address, unless another
    place is about to free one.
    """
    clean = sorted((task for task in tasks if is_clean(changes, task)), key=created_at)
    if not clean or changes.capacity < len(tasks):
        return tasks
    kept = next((task for task in clean if _runs(task)), clean[-1])
    if _runs(kept):
        older = (task for task in tasks if created_at(task) < created_at(kept))
        if any(map(_runs, older)) and not has_proved_itself(changes, kept, config):
            return tasks
    elif not _needs_capacity_of(kept, tasks) or (
        kept.status.state == _State.NEW and address_is_due()
    ):
        return tasks
    elif changes.service.update_status.state in PAUSED:
        changes.desire([kept], _State.SHUTDOWN)  # the new spec has failed elsewhere
        return [task for task in tasks if task is not kept]
    _stop_others(changes, tasks, kept.id)
    return [kept]


def _needs_capacity_of(task: api.Task, tasks_there: Sequence[api.Task]) -> bool:
    """True if the scheduler or the allocator says that `task` lacks what its predecessor has."""
    if not is_unplaced(task):
        return False
    held = (each.network for other in tasks_there for each in other.networks)
    errors = {NO_ADDRESS + network.spec.annotations.name for network in held}
    return task.status.message == WAITS_FOR_PREDECESSOR or task.status.err in errors


def _frees_address(changes: ServiceChanges, slots: TasksBySlot) -> bool:
    """True if a task of the service is stopping, or runs beside a successor that is not stuck."""
    tasks = changes.view.by(api.Task, "service", changes.service.id)
    return any(still_stopping(task, changes.view) for task in tasks) or any(
        len(there) > 1 and not any(map(is_unplaced, there)) for there in slots.values()
    )


def has_proved_itself(changes: ServiceChanges, task: api.Task, config: Config) -> bool:
    """True if a running task is healthy or has lived some seconds. If not, plan again later."""
    node = changes.view.get(api.Node, task.node_id)
    if node is None or node.status.state != api.NodeStatus.State.READY:
        changes.wake(changes.now + UNREPORTED_SECONDS)  # it may have failed meanwhile
        return False
    until = probation_end(task, config, changes.now)
    if until <= changes.now:
        return True
    changes.wake(until)
    return False


def probation_end(task: api.Task, config: Config, now: float) -> float:
    """Return from when on a running task counts as healthy, in seconds since the epoch.

    A task with a health check only runs once it is healthy. A manager cannot know of a health check
    that is in the image.
    """
    since = reported_at(task)
    checked = task.spec.container.healthcheck.test[:1] in (["CMD"], ["CMD-SHELL"])
    if checked or since > now + PROBATION_MAX_SECONDS:  # the latter: a clock was set back
        return now
    return since + min(max(config.monitor, PROBATION_MIN_SECONDS), PROBATION_MAX_SECONDS)


def may_need_stop_first(task: api.Task, tasks_there: Sequence[api.Task]) -> bool:
    """True for a task that is to run beside another one, but has no node for that yet.

    It is not started until it has: it may have to wait for the end of the other one after all.
    """
    if task.status.state >= _State.ASSIGNED or not needs_capacity(task):
        return False
    return any(uses_node(other) and is_wanted(other) for other in tasks_there)


def _runs(task: api.Task) -> bool:
    return task.status.state == _State.RUNNING and is_wanted(task)


def is_unplaced(task: api.Task) -> bool:
    """True if a task was looked at, and no address or no node was found for it."""
    return task.status.state <= _State.PENDING and bool(task.status.err)


def observe(changes: ServiceChanges, run: Rollout | None) -> Rollout | None:
    """Return the update's progress with the new tasks that have started or failed; change nothing.

    For plans that do not call `advance`: a failed task may be deleted before the next one does.
    """
    if run is None or run.spec != changes.service.spec:
        return run
    return _take_note(
        run, Config.of(changes.service), _CreatedTasks(run, changes.view), changes.now
    )


def _take_note(run: Rollout, config: Config, made: _CreatedTasks, now: float) -> Rollout:
    run = _note_starts(run, made, now)
    return run if config.action == _Action.CONTINUE else _count_failures(run, config, made)


def _as_float32(number: float) -> float:
    """Round to the precision of a stored failure ratio, so that 7 of 10 is not more than 0.7."""
    return float(struct.unpack("f", struct.pack("f", number))[0])


def _begin(changes: ServiceChanges, slots: TasksBySlot) -> Rollout | None:
    """Start to update a service if any of its tasks is out of date. Returns the update's progress.

    If no task is out of date, an update that was under way is marked as complete.
    """
    service = changes.service
    # Replacements of failed tasks may have got the former spec before the rollback begins here.
    back = service.update_status.state == _Update.ROLLBACK_STARTED
    done = _replaced(changes) if back or is_taken_over(changes) else {}
    start_first = Config.of(service).start_first
    # Two tasks in one place are normal only if the update starts new tasks first.
    work = {
        slot_or_node: SlotUpdate(done[slot_or_node][0])
        for slot_or_node, tasks in slots.items()
        if slot_or_node in done and (start_first or len(tasks) == 1)
    }
    dirty = [
        slot_or_node
        for slot_or_node, tasks in slots.items()
        if slot_or_node not in work and _is_dirty(changes, tasks)
    ]
    if not dirty and not done:
        complete_if_under_way(changes)
        return None
    if not service.HasField("update_status"):
        _report(changes, _Update.UPDATING, "update in progress")
        return None  # the run starts after the status is stored
    # Slots without a node go first, or their old tasks would take the room that others give up.
    # Then those that do not run, as where an earlier update was at work: they are down already.
    dirty.sort(key=lambda at: (not all(map(is_unplaced, slots[at])), any(map(_runs, slots[at]))))
    # For the same reason, the run waits for those tasks of an earlier update that it keeps.
    kept = {at: tasks[0] for at, tasks in slots.items() if len(tasks) == 1}
    work |= {at: SlotUpdate(task.id) for at, task in kept.items() if _is_inherited(changes, task)}
    return Rollout(
        spec=service.spec,
        total=len({*dirty, *done}),
        capacity=_capacity(changes, slots),
        queue=tuple(dirty),
        work=MappingProxyType(work),
        made=MappingProxyType(dict(done.values())),
    )


def _is_inherited(changes: ServiceChanges, task: api.Task) -> bool:
    """True for a task that was made before the spec's last change, is good for it, and starts."""
    starts = task.status.state < _State.RUNNING and is_wanted(task)
    if not starts or changes.is_of_present_spec(task) or not is_clean(changes, task):
        return False
    return not is_unplaced(task) or _predecessor_is_stopping(changes, task)


def _predecessor_is_stopping(changes: ServiceChanges, task: api.Task) -> bool:
    """True if a predecessor of `task` still stops, on a node that can take another task."""
    old = (other for other in changes.tasks_there(task) if not is_wanted(other))
    return any(uses_node(other) and not changes.lost[other.node_id] for other in old)


def _capacity(changes: ServiceChanges, slots: TasksBySlot) -> int:
    """Return how many slots had a task on a node when the update began.

    After a change of leader that is not known, so all count but those known to have had no node.
    """
    if not is_taken_over(changes):
        return sum(
            any(map(uses_node, tasks)) or _predecessor_is_stopping(changes, tasks[0])
            for tasks in slots.values()
        )
    count = 0
    for tasks in slots.values():
        old = (t for t in changes.tasks_there(tasks[0]) if not changes.is_of_present_spec(t))
        last = max(old, key=created_at, default=None)
        count += last is None or (bool(last.node_id) and last.status.state >= _State.ASSIGNED)
    return count


def _count_placed(slots: TasksBySlot) -> int:
    return sum(any(map(uses_node, tasks)) for tasks in slots.values())


def is_taken_over(changes: ServiceChanges) -> bool:
    """True in the first plan for a service whose update was started by a former leader."""
    return changes.context.memo is None and changes.service.update_status.state in UNDER_WAY


def _replaced(changes: ServiceChanges) -> dict[SlotOrNode, tuple[str, float | None]]:
    """Return the tasks that have the new spec already, by slot or node.

    They were created by a former leader's update or, in a rollback, when a failed task was
    restarted.

    In each slot or on each node, it is the first task with the new spec. A task without a
    predecessor was created by scaling, not by the update. Only if it has failed it is included,
    because its predecessor may have been deleted.

    With each task comes its start time, or None if it has not ended or has no predecessor. The
    store does not have this time; it is taken to be the moment when the predecessor stopped.
    """
    service = changes.service
    began = seconds(service.update_status.started_at)
    found: dict[SlotOrNode, tuple[str, float | None]] = {}
    last: dict[SlotOrNode, api.Task] = {}
    for task in sorted(changes.view.by(api.Task, "service", service.id), key=created_at):
        slot_or_node: SlotOrNode = task.node_id if is_global(service) else task.slot
        before, last[slot_or_node] = last.get(slot_or_node), task
        if created_at(task) < began or (before and before.desired_state == _State.REMOVE):
            continue
        if before is None:
            if task.status.state == _State.FAILED and task.spec_version == service.spec_version:
                found[slot_or_node] = (task.id, None)
        elif before.spec_version != task.spec_version == service.spec_version:
            since = max(created_at(task), reported_at(before)) if has_ended(task) else None
            found.setdefault(slot_or_node, (task.id, since))
    return found


def is_past(service: api.Service, run: Rollout | None) -> bool:
    """True if the update to the current spec is over, or has listed the slots or nodes to update.

    Out-of-date tasks in other slots, such as nodes that return later, are not part of the update.
    """
    if run is not None:
        return run.spec == service.spec
    return service.update_status.state in DONE


def is_watching(run: Rollout | None, changes: ServiceChanges) -> bool:
    """True when an update must count a failed task before that task is replaced.

    That is so while it waits for a new task to run. In stock managers, counting and replacing run
    concurrently; this rule has their usual result.
    """
    if run is None:
        return is_taken_over(changes)
    if run.spec != changes.service.spec:
        return False
    return any(item.rest_until is None for item in run.work.values())


def is_planned(run: Rollout | None, slot_or_node: SlotOrNode) -> bool:
    """True when the update `run` is replacing the tasks of this slot or node, or will."""
    return run is not None and (slot_or_node in run.work or slot_or_node in run.queue)


def _is_dirty(changes: ServiceChanges, tasks: Sequence[api.Task]) -> bool:
    """True if a slot or node has a task that is out of date, or several tasks.

    Once the update has ended, it does not return to slots where it has tolerated a failure. There
    the restart policy decides whether the new spec is tried again.
    """
    if len(tasks) == 1 and is_clean(changes, tasks[0]):
        return False
    if changes.service.update_status.state not in DONE:
        return True
    return not changes.is_of_present_spec(max(changes.tasks_there(tasks[0]), key=created_at))


def is_clean(changes: ServiceChanges, task: api.Task) -> bool:
    """True if a task has the spec that its service wants."""
    if changes.is_of_present_spec(task):
        return True
    node = changes.view.get(api.Node, task.node_id) if task.node_id else None
    return is_up_to_date(changes.service, task, node)


class _CreatedTasks:
    """The tasks that an update has created, and their states. They are read once for each plan."""

    def __init__(self, run: Rollout, view: View) -> None:
        found = ((id, view.get(api.Task, id)) for id in run.made)
        self.tasks = {id: task for id, task in found if task is not None}
        self.states = {id: task.status.state for id, task in self.tasks.items()}


def _note_starts(run: Rollout, made: _CreatedTasks, now: float) -> Rollout:
    """Return the update's progress with the start times of new tasks that run now."""
    fresh = {
        id: min(reported_at(made.tasks[id]), now)
        for id, state in made.states.items()
        if state == _State.RUNNING and run.made[id] is None
    }
    return replace(run, made=MappingProxyType({**run.made, **fresh})) if fresh else run


def _count_failures(run: Rollout, config: Config, made: _CreatedTasks) -> Rollout:
    """Return the update's progress, with new tasks that ended too early noted in `failed`."""
    failed = run.failed
    awaited = {item.task for item in run.work.values()}  # these have not taken over yet
    for id, state in made.states.items():
        if state <= _State.RUNNING or id in failed:
            continue
        task, since = made.tasks[id], run.made[id]
        if state == _State.SHUTDOWN and not is_wanted(task):
            continue  # it did as it was told
        if since is not None and reported_at(task) - since > config.monitor and id not in awaited:
            continue
        failed = (*failed, id)
    return replace(run, failed=failed) if failed != run.failed else run


def _is_unreported(made: _CreatedTasks, view: View) -> bool:
    """True while a new task may have failed without the leader's knowledge.

    After a change of leader, the next step waits until the nodes have connected or count as down.
    """
    going = (id for id, state in made.states.items() if state <= _State.RUNNING)
    nodes = (view.get(api.Node, id) for id in {made.tasks[id].node_id for id in going})
    return any(node is not None and node.status.state == _UNKNOWN for node in nodes)


def _go_on(changes: ServiceChanges, run: Rollout, config: Config, slots: TasksBySlot) -> Rollout:
    """Finish the update of each slot or node whose new task is running and whose delay is over.

    If the new task was not created, or lost its node, the slot or node is put back into the queue.
    """
    work = dict(run.work)
    again: list[SlotOrNode] = []
    unplaced: dict[SlotOrNode, api.Task] = {}
    for slot_or_node, item in run.work.items():
        if item.rest_until is None:
            task = changes.view.get(api.Task, item.task)
            if task is None and item.task:  # refused: the old task had changed meanwhile
                again.append(slot_or_node)
                del work[slot_or_node]
                continue
            if task is not None and task.status.state < _State.RUNNING:
                if not is_wanted(task):  # its node was lost: put the place back into the queue
                    again.append(slot_or_node)
                    del work[slot_or_node]
                elif slot_or_node not in slots:  # its node was paused, and keeps what it has
                    del work[slot_or_node]
                elif is_unplaced(task) and not any(map(_runs, slots[slot_or_node])):
                    unplaced[slot_or_node] = task
                continue
            if task is not None and _runs(task) and len(slots.get(slot_or_node, ())) > 1:
                continue  # until `_end_overlap` has stopped the old task
            since = changes.now if task is None else min(changes.now, reported_at(task))
            item = SlotUpdate(rest_until=since + config.delay)
        assert item.rest_until is not None
        # It would be later if the clock was set back.
        rest_until = min(item.rest_until, changes.now + config.delay)
        if rest_until > changes.now:
            work[slot_or_node] = SlotUpdate(rest_until=rest_until)
            changes.wake(rest_until)
        else:
            del work[slot_or_node]
    if unplaced and _may_stay_unplaced(changes, run, next(iter(unplaced.values())), slots):
        work = {
            slot_or_node: item
            for slot_or_node, item in work.items()
            if slot_or_node not in unplaced
        }
    return replace(run, work=MappingProxyType(work), queue=(*again, *run.queue))


def _may_stay_unplaced(
    changes: ServiceChanges, run: Rollout, task: api.Task, slots: TasksBySlot
) -> bool:
    """True if the update may go on although its new `task` has no node.

    That is so if as many tasks have a node as before the update, so that the service lacked room
    anyway, and if the new spec is not one that fits nowhere.
    """
    if _count_placed(slots) < min(run.capacity, len(slots)):
        return False
    running = [other for tasks in slots.values() for other in tasks if _runs(other)]
    if any(is_clean(changes, other) for other in running):
        return True
    if not running:
        return bool(run.queue)  # there is nothing to lose
    one_per_node = {other.node_id: other for other in running}
    return any(fits_instead_of(changes.view, task, other) for other in one_per_node.values())


def _report_wait(changes: ServiceChanges, run: Rollout, dependency: str) -> None:
    """Let the update's status say which service or task it has been waiting for, and why."""
    status = changes.service.update_status
    message = status.message.partition(WAITING)[0]
    tasks = (changes.view.get(api.Task, item.task) for item in run.work.values() if item.task)
    awaited = [task for task in tasks if task is not None and task.status.state < _State.RUNNING]
    if dependency:
        message += f"; {dependency}"
    elif awaited:
        task = min(awaited, key=created_at)
        if (slow_at := created_at(task) + SLOW_TASK_SECONDS) > changes.now:
            changes.wake(slow_at)
        else:
            message += f"{WAITING}task {task.id}: {_hindrance(changes, task)}"
            changes.wake(changes.now + SLOW_TASK_SECONDS)  # not every step of a task causes a plan
    if message != status.message:
        changes.edit_service().update_status.message = message


def _hindrance(changes: ServiceChanges, task: api.Task) -> str:
    if task.desired_state < _State.RUNNING:
        for other in changes.tasks_there(task):
            if uses_node(other) and not is_wanted(other) and not changes.lost[other.node_id]:
                return f"task {other.id} has not stopped yet"
        if task.status.state == _State.READY:
            return "its restart delay is not over"
    if task.status.state == _State.STARTING:
        return "it is starting, or not healthy yet"
    return task.status.err or f"its state is {_State.Name(task.status.state).lower()}"


def _take_up(changes: ServiceChanges, run: Rollout, config: Config, slots: TasksBySlot) -> Rollout:
    """Start to update further slots or nodes, up to the configured parallelism."""
    work, made, queue = dict(run.work), dict(run.made), list(run.queue)
    limit = config.parallelism or run.total
    while queue and len(work) < limit:
        if not changes.has_capacity():
            break
        slot_or_node = queue.pop(0)
        if slot_or_node not in slots:
            continue  # its node was lost
        tasks = slots[slot_or_node]
        clean = [task for task in tasks if is_clean(changes, task)]
        if clean:
            kept = max(clean, key=lambda task: (task.desired_state, task.status.state))
            if not config.start_first:
                _stop_others(changes, tasks, kept.id)
            starting = kept.status.state < _State.RUNNING
            if starting:
                made.setdefault(kept.id, None)
            item = SlotUpdate(kept.id if starting or len(tasks) > 1 else "")
        else:
            item = SlotUpdate(
                replace_tasks(changes, slot_or_node, tasks, start_first=config.start_first)
            )
            made[item.task] = None
        if not item.task:
            item = SlotUpdate(rest_until=changes.now + config.delay)
            changes.wake(changes.now + config.delay)
        work[slot_or_node] = item
    return replace(
        run, queue=tuple(queue), work=MappingProxyType(work), made=MappingProxyType(made)
    )


def replace_tasks(
    changes: ServiceChanges,
    slot_or_node: SlotOrNode,
    tasks: Sequence[api.Task],
    *,
    start_first: bool,
) -> str:
    """Create a new task for the slot or node `slot_or_node`, and return its id.

    The old `tasks` stop now. With `start_first`, the oldest one that runs stays for the time being.
    """
    slot, node_id = (slot_or_node, "") if isinstance(slot_or_node, int) else (0, slot_or_node)
    stays = min(filter(_runs, tasks), key=created_at, default=None) if start_first else None
    old = [task for task in tasks if task is not stays]
    return changes.create(slot=slot, node_id=node_id, desired=_State.READY, instead_of=old).id


def _stop_others(changes: ServiceChanges, tasks: Sequence[api.Task], kept: str) -> None:
    changes.desire((task for task in tasks if task.id != kept), _State.SHUTDOWN)


def _finish(changes: ServiceChanges, run: Rollout, config: Config) -> Rollout | None:
    """Mark the update as complete when its last new tasks have been monitored long enough.

    Returns None then, and the update's progress before that.
    """
    if run.queue or run.work:
        return run
    until = changes.now + config.monitor
    if run.watch_until is not None:
        until = min(until, run.watch_until)  # it would be later if the clock was set back
    if until > changes.now:
        changes.wake(until)
        return replace(run, watch_until=until)
    _complete(changes)
    return None


def complete_if_under_way(changes: ServiceChanges) -> None:
    """Mark the service's update or rollback as complete, if it has one."""
    if changes.service.update_status.state in UNDER_WAY:
        _complete(changes)


def _complete(changes: ServiceChanges) -> None:
    if changes.service.update_status.state == _Update.ROLLBACK_STARTED:
        _report(changes, _Update.ROLLBACK_COMPLETED, "rollback completed")
    else:
        _report(changes, _Update.COMPLETED, "update completed")


def _report(changes: ServiceChanges, state: api.UpdateStatus.UpdateState, message: str) -> None:
    """Write the state of the update into the service."""
    status = changes.edit_service().update_status
    status.state, status.message = state, message
    if state == _Update.UPDATING:  # a rollback keeps the start time of the update that failed
        status.started_at.CopyFrom(timestamp(changes.now))
    elif state in DONE:
        status.completed_at.CopyFrom(timestamp(changes.now))


def _act_on_failure(changes: ServiceChanges, config: Config, task_id: str) -> None:
    """Pause the update or roll it back, as configured, because too many new tasks have failed.

    `task_id` is the last of them, for the status text.
    """
    cause = f"due to failure or early termination of task {task_id}"
    back = changes.service.update_status.state == _Update.ROLLBACK_STARTED
    if back:
        what = "rollback" if config.action == _Action.ROLLBACK else "update"
        _report(changes, _Update.ROLLBACK_PAUSED, f"{what} paused {cause}")
    elif config.action == _Action.ROLLBACK and changes.service.HasField("previous_spec"):
        if why := _why_no_rollback(changes.service, changes.view):
            _report(changes, _Update.PAUSED, f"update paused {cause}; cannot roll back: {why}")
        else:
            _roll_back(changes)
            _report(changes, _Update.ROLLBACK_STARTED, f"update rolled back {cause}")
    else:
        _report(changes, _Update.PAUSED, f"update paused {cause}")


def _why_no_rollback(service: api.Service, view: View) -> str:
    """Return why the previous spec cannot run any more; "" if it can."""
    spec = service.previous_spec
    services = view.all(api.Service) if spec.endpoint != service.spec.endpoint else ()
    return (
        missing_dependencies(spec, view.get)
        or port_conflict(spec, (other for other in services if other.id != service.id))
        or ingress_problem(spec, view.all(api.Network))
    )


def _roll_back(changes: ServiceChanges) -> None:
    service = changes.edit_service()
    service.spec.CopyFrom(service.previous_spec)
    keep_placement(service.spec, changes.service.spec)
    if service.HasField("previous_spec_version"):
        service.spec_version.CopyFrom(service.previous_spec_version)
    else:
        service.ClearField("spec_version")
    service.ClearField("previous_spec")
    # There is no previous spec now. Its version tells the control API when the spec changed.
    service.previous_spec_version.CopyFrom(service.meta.version)
