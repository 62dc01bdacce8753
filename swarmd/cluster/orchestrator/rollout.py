"""Rolling updates: replace the tasks of a service a few slots at a time, and monitor the new ones.

Start reading at `advance`, which most plans call once. The phases of a slot are in `phases.py`.
docs/design/updates.md explains the design with an example.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.logins import is_same_but_for_login
from swarmd.cluster.model.states import is_running, is_unplaced, is_wanted, reported_at
from swarmd.cluster.orchestrator import overlap, takeover, updatestatus
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.phases import Phase, SlotEvent, SlotUpdate, event_of, next_phase
from swarmd.cluster.orchestrator.tasks import Slot, TasksBySlot, created_at
from swarmd.cluster.scheduler.dependencies import waiting_reason
from swarmd.cluster.scheduler.successors import fits_instead_of, uses_node

# Seconds between checks whether the services that an update waits for are ready.
DEPENDENCY_SECONDS = 1.0

_State = api.TaskState


class Rollout(Struct):
    """The progress of one update of a service to one spec. It lives in the planner's memo.

    A plan must not change the memo that it was given, so it works on a `copy`.
    """

    spec: api.ServiceSpec
    total: int
    """The number of slots that the update replaces. The failure ratio refers to it."""
    placed_before: int
    """The number of slots that had a task on a node when the update began."""
    queue: deque[Slot]
    """The slots in the phase QUEUED, in the order of their turns."""
    active: dict[Slot, SlotUpdate]
    """The slots in the phases between QUEUED and DONE. The parallelism limits their number."""
    started_at: dict[str, float | None]
    """For the id of each new task, when it began to run, or None if it has not."""
    failed: list[str] = field(default_factory=list)
    """The ids of the new tasks that count as failures."""
    monitor_end: float = math.inf
    """When the update is complete if no task fails. It is set once all slots are DONE."""

    def copy(self) -> Rollout:
        """Return a copy that can be changed."""
        return replace(
            self,
            queue=self.queue.copy(),
            active=self.active.copy(),
            started_at=self.started_at.copy(),
            failed=self.failed.copy(),
        )

    def leads_to(self, spec: api.ServiceSpec) -> bool:
        """True if this is the update to `spec`. A new registry login does not interrupt it."""
        return is_same_but_for_login(self.spec, spec)

    def apply(
        self, slot: Slot, event: SlotEvent, *, task_id: str = "", delay_end: float = 0.0
    ) -> None:
        """Move a slot to its phase after `event`. A queued slot must have left the queue before."""
        phase = next_phase(self.active.get(slot, SlotUpdate()).phase, event)
        if phase in (Phase.QUEUED, Phase.DONE):
            self.active.pop(slot, None)
        else:
            self.active[slot] = SlotUpdate(phase, task_id, delay_end)
        if phase is Phase.QUEUED:
            self.queue.appendleft(slot)

    def awaited(self) -> dict[Slot, str]:
        """Return, by slot, the ids of the new tasks that have not taken over yet."""
        return {
            slot: update.task_id
            for slot, update in self.active.items()
            if update.phase is not Phase.DELAYING
        }


def advance(changes: ServiceChanges, rollout: Rollout | None, slots: TasksBySlot) -> Rollout | None:
    """Take the next step of a service's update, and return the progress for the next plan.

    `rollout` and the result are None while there is no update. `slots` has the live tasks.
    """
    service = changes.service
    slots = overlap.resolve_updates(changes, slots)  # This goes on after a pause or the end, too.
    if service.update_status.state in updatestatus.PAUSED:
        return None
    if rollout is not None and rollout.leads_to(service.spec):
        rollout = rollout.copy()
    elif (rollout := _begin(changes, slots)) is None:
        return None
    if not service.HasField("update_status"):  # A client sent the same spec, which clears it.
        updatestatus.start(changes)

    live_tasks = _monitor(changes, rollout)
    if not changes.settings.tolerates(len(rollout.failed), rollout.total):
        updatestatus.fail(changes, rollout.failed[-1])
        return rollout  # The progress is needed again if the new status cannot be stored.
    _follow_new_tasks(changes, rollout, slots)
    _end_delays(changes, rollout)
    if _may_have_failed_unseen(changes, live_tasks):
        changes.wake(changes.now + overlap.UNREPORTED_SECONDS)
        return rollout

    # A running task is not stopped for a new one that would have to wait for another service.
    dependency = waiting_reason(changes.view, service) if rollout.queue else ""
    queued_tasks = (task for slot in rollout.queue for task in slots.get(slot, ()))
    if dependency and any(map(is_running, queued_tasks)):
        changes.wake(changes.now + DEPENDENCY_SECONDS)
    else:
        _start_slots(changes, rollout, slots)
    if service.update_status.state in updatestatus.UNDER_WAY:
        awaited = (changes.view.get(api.Task, id) for id in rollout.awaited().values())
        updatestatus.report_wait(changes, filter(None, awaited), dependency)
    return rollout if rollout.queue or rollout.active else _finish(changes, rollout)


def _begin(changes: ServiceChanges, slots: TasksBySlot) -> Rollout | None:
    """Return a new rollout if the service has slots to update."""
    state = changes.service.update_status.state
    taking_over = takeover.is_taking_over(changes)
    # Before a rollback begins here, failed tasks may have been restarted with the restored spec.
    resumes = taking_over or state == api.UpdateStatus.UpdateState.ROLLBACK_STARTED
    replaced = takeover.find_replacements(changes) if resumes else {}
    active = {
        slot: SlotUpdate(Phase.STARTING, replaced[slot].task_id)
        for slot, tasks in slots.items()
        if slot in replaced and (changes.settings.start_first or len(tasks) == 1)
    }
    queue = [slot for slot in slots if slot not in active and _is_dirty(changes, slots[slot])]
    if not queue and not replaced:
        if state in updatestatus.UNDER_WAY:
            updatestatus.complete(changes)
        return None
    if not changes.service.HasField("update_status"):
        updatestatus.start(changes)
        return None  # The rollout begins in the next plan, after this status is stored.
    queue.sort(key=lambda slot: _queue_position(slots[slot]))
    for slot, tasks in slots.items():
        if len(tasks) == 1 and _is_inherited(changes, tasks[0]):
            active[slot] = SlotUpdate(Phase.STARTING, tasks[0].id)
    count_placed = takeover.estimate_placed if taking_over else _count_placed
    return Rollout(
        spec=changes.service.spec,
        total=len({*queue, *replaced}),
        placed_before=count_placed(changes, slots),
        queue=deque(queue),
        active=active,
        started_at={task.task_id: task.started_at for task in replaced.values()},
    )


def _is_dirty(changes: ServiceChanges, tasks: Sequence[api.Task]) -> bool:
    """True if a slot has a task that is out of date, or several tasks.

    A completed update does not return to the slots in which it has tolerated a failure. There the
    restart policy decides whether the new spec is tried again.
    """
    if len(tasks) == 1 and changes.is_up_to_date(tasks[0]):
        return False
    if changes.service.update_status.state not in updatestatus.COMPLETED:
        return True
    return not changes.is_of_present_spec(max(changes.tasks_there(tasks[0]), key=created_at))


def _queue_position(tasks: Sequence[api.Task]) -> int:
    """Return the position of a slot in the queue: the lowest number goes first."""
    if all(map(is_unplaced, tasks)):
        return 0  # Otherwise its old task would take the room that other slots give up.
    return 2 if any(map(is_running, tasks)) else 1  # A slot that is down has nothing to lose.


def _is_inherited(changes: ServiceChanges, task: api.Task) -> bool:
    """True for a task that an earlier update is still starting, and that suits the current spec.

    The slot of such a task is down, so the new update waits for it before it takes down another.
    """
    starting = task.status.state < _State.RUNNING and is_wanted(task)
    if not starting or changes.is_of_present_spec(task) or not changes.is_up_to_date(task):
        return False
    return not is_unplaced(task) or changes.stopping_predecessor(task) is not None


def _count_placed(changes: ServiceChanges, slots: TasksBySlot) -> int:
    """Return how many slots have a task on a node, even one that is stopping."""
    return sum(
        any(map(uses_node, tasks)) or changes.stopping_predecessor(tasks[0]) is not None
        for tasks in slots.values()
    )


def _monitor(changes: ServiceChanges, rollout: Rollout) -> list[api.Task]:
    """Record which new tasks have started or failed, and return those that have not ended.

    A task has failed if it ends by itself before it has taken over, or within the monitoring period
    after its start.
    """
    settings = changes.settings
    counts_failures = settings.failure_action != api.UpdateConfig.FailureAction.CONTINUE
    awaited, failed = set(rollout.awaited().values()), set(rollout.failed)
    live_tasks = []
    for id, started_at in rollout.started_at.items():
        task = changes.view.get(api.Task, id)
        if task is None or id in failed:
            continue
        state = task.status.state
        if state <= _State.RUNNING:
            live_tasks.append(task)
            if state == _State.RUNNING and started_at is None:
                rollout.started_at[id] = min(reported_at(task), changes.now)
        elif counts_failures and (state != _State.SHUTDOWN or is_wanted(task)):
            early = started_at is None or reported_at(task) - started_at <= settings.monitor
            if early or id in awaited:
                rollout.failed.append(id)
    return live_tasks


def _follow_new_tasks(changes: ServiceChanges, rollout: Rollout, slots: TasksBySlot) -> None:
    """Move each slot that waits for its new task to the phase that fits the state of that task."""
    new_tasks = {slot: changes.view.get(api.Task, id) for slot, id in rollout.awaited().items()}
    events = {slot: event_of(task, slots.get(slot, ())) for slot, task in new_tasks.items()}
    stuck = next((new_tasks[slot] for slot in events if events[slot] is SlotEvent.NO_ROOM), None)
    waits_for_room = stuck is not None and not _may_leave_unplaced(changes, rollout, stuck, slots)
    # The order is reversed because each slot that is queued again goes to the front.
    for slot, event in reversed(events.items()):
        if event is None or (event is SlotEvent.NO_ROOM and waits_for_room):
            continue
        task = new_tasks[slot]
        if task is None:
            rollout.apply(slot, event)
        else:
            delay_end = reported_at(task) + changes.settings.delay
            rollout.apply(slot, event, task_id=task.id, delay_end=delay_end)


def _may_leave_unplaced(
    changes: ServiceChanges, rollout: Rollout, task: api.Task, slots: TasksBySlot
) -> bool:
    """True if the update may continue although its new `task` has no node.

    Two conditions must hold. First, as many slots have a node as before the update, which shows
    that the service already lacked capacity. Second, nothing indicates that the new spec
    fits on no node.
    """
    placed = sum(any(map(uses_node, tasks)) for tasks in slots.values())
    if placed < min(rollout.placed_before, len(slots)):
        return False
    running = [other for tasks in slots.values() for other in tasks if is_running(other)]
    if any(map(changes.is_up_to_date, running)):
        return True
    if not running:
        return bool(rollout.queue)  # There is nothing to lose by trying the other slots.
    one_per_node = {other.node_id: other for other in running}
    return any(fits_instead_of(changes.view, task, other) for other in one_per_node.values())


def _end_delays(changes: ServiceChanges, rollout: Rollout) -> None:
    """Finish the slots whose update delay is over, and plan again when the next one is."""
    for slot, update in list(rollout.active.items()):
        if update.phase is Phase.DELAYING:
            end = _wait(changes, update.delay_end, changes.settings.delay)
            if end is None:
                rollout.apply(slot, SlotEvent.DELAY_OVER)
            else:
                rollout.active[slot] = update._replace(delay_end=end)


def _may_have_failed_unseen(changes: ServiceChanges, tasks: Sequence[api.Task]) -> bool:
    """True if one of `tasks` is on a node that has not yet connected to this new leader."""
    nodes = (changes.view.get(api.Node, id) for id in {task.node_id for task in tasks})
    unknown = api.NodeStatus.State.UNKNOWN
    return any(node is not None and node.status.state == unknown for node in nodes)


def _start_slots(changes: ServiceChanges, rollout: Rollout, slots: TasksBySlot) -> None:
    """Take slots from the queue until as many are active as the parallelism allows."""
    limit = changes.settings.parallelism or rollout.total
    while rollout.queue and len(rollout.active) < limit and changes.has_capacity():
        slot = rollout.queue.popleft()
        if slot not in slots:
            rollout.apply(slot, SlotEvent.NODE_UNAVAILABLE)
        elif new := _choose_task(changes, slot, slots[slot]):
            rollout.apply(slot, SlotEvent.TASK_CHOSEN, task_id=new.id)
            if new.status.state < _State.RUNNING:
                rollout.started_at.setdefault(new.id, None)
        else:
            delay_end = changes.now + changes.settings.delay
            rollout.apply(slot, SlotEvent.UP_TO_DATE, delay_end=delay_end)
            changes.wake(delay_end)


def _choose_task(changes: ServiceChanges, slot: Slot, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the task that is to take over a slot, or None if there is none to wait for.

    A task is created unless the slot has one that is up to date, for example after a restart.
    That task may have taken over already, or the restart policy may have given it up.
    """
    candidates = list(filter(changes.is_up_to_date, tasks))
    if not candidates:
        return replace_tasks(changes, slot, tasks)
    best = max(candidates, key=lambda task: (task.desired_state, task.status.state))
    if not changes.settings.start_first:
        changes.desire((task for task in tasks if task is not best), _State.SHUTDOWN)
    is_starting = is_wanted(best) and best.status.state < _State.RUNNING
    return best if is_starting or len(tasks) > 1 else None


def replace_tasks(changes: ServiceChanges, slot: Slot, tasks: Sequence[api.Task]) -> api.Task:
    """Create and return a new task for `slot`, and stop the slot's live `tasks`.

    With start-first, the oldest running task is left for `overlap.py` to stop.
    """
    number, node_id = (slot, "") if isinstance(slot, int) else (0, slot)
    running = filter(is_running, tasks) if changes.settings.start_first else ()
    stays = min(running, key=created_at, default=None)
    old = [task for task in tasks if task is not stays]
    return changes.create(slot=number, node_id=node_id, desired=_State.READY, instead_of=old)


def _finish(changes: ServiceChanges, rollout: Rollout) -> Rollout | None:
    """Monitor the last new tasks. Then mark the update as complete, and return None."""
    end = _wait(changes, rollout.monitor_end, changes.settings.monitor)
    if end is None:
        updatestatus.complete(changes)
        return None
    rollout.monitor_end = end
    return rollout


def _wait(changes: ServiceChanges, end: float, seconds_max: float) -> float | None:
    """Plan again at the time `end` and return it, or return None if that time has come.

    The wait is cut to `seconds_max`, so that a clock that was set back cannot prolong it.
    """
    end = min(end, changes.now + seconds_max)
    if end <= changes.now:
        return None
    changes.wake(end)
    return end


# The other parts of the orchestrator use the functions below.


def observe(changes: ServiceChanges, rollout: Rollout | None) -> Rollout | None:
    """Return the progress with the new tasks that have started or failed, and change nothing.

    A plan that does not call `advance` must call this, since a failed task may soon be deleted.
    """
    if rollout is not None and rollout.leads_to(changes.service.spec):
        rollout = rollout.copy()
        _monitor(changes, rollout)
    return rollout


def awaits_task(changes: ServiceChanges, rollout: Rollout | None) -> bool:
    """True while an update waits for a new task, and so must see a failure before the restart.

    Docker Engine counts failures and restarts tasks concurrently. Counting first gives the result
    that Docker Engine usually has.
    """
    if rollout is None:
        return takeover.is_taking_over(changes)
    return rollout.leads_to(changes.service.spec) and bool(rollout.awaited())


def leaves_out(service: api.Service, rollout: Rollout | None, slot: Slot) -> bool:
    """True if the update to the current spec skips `slot`, or is already done with it.

    An update lists its slots when it begins, so it leaves out a node that returns later.
    """
    if rollout is None:
        return service.update_status.state in updatestatus.COMPLETED
    return (
        rollout.leads_to(service.spec) and slot not in rollout.active and slot not in rollout.queue
    )
