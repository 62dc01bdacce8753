"""Shared logic of drains and rebalances: the moves in progress, and whether another may begin.

A move lasts for as long as the old task has its mark, which is until the replacement is healthy and
the service's update delay has passed. So the marks alone tell a new leader the progress of each
move.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property

from msgspec import Struct

from swarmd import api
from swarmd.cluster.model.freshness import is_up_to_date
from swarmd.cluster.model.moves import Cause, Mark, mark_of, set_mark
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.states import has_ended, is_unplaced, is_wanted, reported_at, takes_tasks
from swarmd.cluster.orchestrator import updatestatus
from swarmd.cluster.orchestrator.moves import replacements
from swarmd.cluster.orchestrator.settings import UpdateSettings
from swarmd.cluster.orchestrator.tasks import created_at, is_start_first
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Change, PlanContext, Update
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.scheduler.csi import Volumes
from swarmd.cluster.scheduler.filters import Filter, explanation, filters_for, first_failing_filter
from swarmd.cluster.scheduler.nodes import Occupancy
from swarmd.cluster.store import View, edit

# Seconds between checks for free capacity, which can appear whenever any task ends.
RECHECK_SECONDS = 2.0

_State = api.TaskState
_ENDED_BY_ITSELF = (_State.COMPLETE, _State.FAILED, _State.REJECTED)


class Move(Struct, frozen=True):
    """A marked task, and the replacements that were made for its mark, the current one last."""

    old: api.Task
    mark: Mark
    attempts: Sequence[api.Task]

    @property
    def new(self) -> api.Task | None:
        """The replacement that starts or runs."""
        return self.attempts[-1] if self.attempts and is_live(self.attempts[-1]) else None

    @property
    def failure(self) -> str:
        """The error of the most recent failed replacement, or "" if none has failed."""
        return last_failure(self.attempts)


def is_live(task: api.Task) -> bool:
    """True for a task that has neither ended nor been told to stop."""
    return is_wanted(task) and not has_ended(task)


def last_failure(tasks: Sequence[api.Task]) -> str:
    """Return the error of the last of `tasks` that ended by itself; "" if none did."""
    failed = [task for task in tasks if task.status.state in _ENDED_BY_ITSELF]
    return (max(failed, key=reported_at).status.err or "it exited") if failed else ""


def hostname(view: View, node_id: str) -> str:
    """Return the host name of a node, or else its id."""
    node = view.get(api.Node, node_id)
    return node_id if node is None else node_name(node)


class MovePlan:
    """Collects the changes of one plan of the mover, and what it has read for them."""

    def __init__(self, view: View, context: PlanContext) -> None:
        self.view = view
        self.now = context.now
        self.changes: list[Change] = []
        self.wake_at = math.inf
        self.services: dict[str, ServiceMoves] = {}
        self._context = context
        self._changed: set[str] = set()

    def service(self, id: str) -> ServiceMoves | None:
        """Return the moves of a service; None if it does not exist."""
        if id not in self.services and (service := self.view.get(api.Service, id)) is not None:
            self.services[id] = ServiceMoves(self, service)
        return self.services.get(id)

    @cached_property
    def occupancy(self) -> Occupancy:
        """The resource usage of all nodes. Computing it reads every task."""
        return Occupancy(self.view)

    @cached_property
    def awaits_nodes(self) -> bool:
        """True until a new leader has heard from all nodes.

        Until then, it underestimates capacity.
        """
        unknown = api.NodeStatus.State.UNKNOWN
        return any(node.status.state == unknown for node in self.view.all(api.Node))

    @cached_property
    def mark_id(self) -> str:
        """The id for the marks of this plan."""
        return self._context.new_id()

    @property
    def capacity(self) -> int:
        """How many more changes this plan can have."""
        return CHANGES_PER_PLAN_MAX - len(self.changes)

    def add(self, change: Change) -> None:
        """Add a change. One that does not fit is left to the next plan, which follows at once."""
        if self.capacity:
            self.changes.append(change)

    def mark(
        self, task: api.Task, mark: Mark | None, provided: Callable[[View], bool] | None = None
    ) -> None:
        """Give a task a mark, or remove it, unless this plan changes the task already."""
        if task.id not in self._changed and mark_of(task) != mark:
            self._changed.add(task.id)
            draft = edit(task)
            set_mark(draft, mark)
            self.add(Update(draft, provided))

    def wake(self, at: float) -> None:
        """Plan again at `at` (seconds since the epoch) or earlier, if that is still to come."""
        if at > self.now:
            self.wake_at = min(self.wake_at, at)


class ServiceMoves:
    """The moves of one service, whichever nodes are drained and whether it is rebalanced."""

    def __init__(self, plan: MovePlan, service: api.Service) -> None:
        self.service = service
        self.config = UpdateSettings.of(service)
        self.slots: defaultdict[int, list[api.Task]] = defaultdict(list)
        """All tasks of each slot, also the former ones."""
        self.live: defaultdict[int, list[api.Task]] = defaultdict(list)
        self.moves: dict[str, Move] = {}
        """By the id of the marked task."""
        self._plan = plan
        self._view = plan.view
        self._reasons: dict[str, str] = {}
        marked = []
        for task in plan.view.by(api.Task, "service", service.id):
            self.slots[task.slot].append(task)
            if is_live(task):
                self.live[task.slot].append(task)
            if task.annotations.indices and (mark := mark_of(task)) is not None:
                marked.append((task, mark))
        for task, mark in marked:
            if mark.cause is not Cause.TIMEOUT or is_live(task):
                self.moves[task.id] = Move(
                    task, mark, replacements(task, mark, self.slots[task.slot])
                )

    def healthy_at(self, task: api.Task) -> float:
        """Return when a task counts as healthy, in seconds since the epoch; may be infinity."""
        node = self._view.get(api.Node, task.node_id)
        ready = node is not None and node.status.state == api.NodeStatus.State.READY
        if not ready or task.status.state != _State.RUNNING:
            return math.inf
        return self.config.probation_end(task, self._plan.now)

    def is_healthy(self, slot: int) -> bool:
        """True if a slot has a healthy task. If it will have one soon, plan again then."""
        at = min(map(self.healthy_at, self.live.get(slot, ())), default=math.inf)
        self._plan.wake(at)
        return at <= self._plan.now

    def has_completed(self, slot: int) -> bool:
        """True if the last task of a slot has exited with 0, and is not restarted."""
        tasks = self.slots[slot]
        last = max(tasks, key=created_at)
        return last.status.state == _State.COMPLETE and not any(map(is_wanted, tasks))

    def is_over(self, move: Move) -> bool:
        """True if the old task of a move has been replaced, and the update delay has passed."""
        slot, now = move.old.slot, self._plan.now
        if self.has_completed(slot):
            return True
        if is_live(move.old) or not self.is_healthy(slot):
            return False
        at = min(map(reported_at, self.live[slot])) + self.config.delay
        self._plan.wake(at)
        return not now < at <= now + self.config.delay  # it is later if the clock was set back

    def is_futile(self, move: Move) -> bool:
        """True for a move whose old task is still there, but that cannot succeed as it is."""
        new = move.new
        if self.why_stays(move.old):
            return True
        if new is None:
            return move.mark.cause is Cause.REBALANCE and bool(move.attempts)
        if new.status.state == _State.RUNNING:
            return False
        if new.node_id:
            node = self._view.get(api.Node, new.node_id)
            return node is None or not takes_tasks(node)
        if self._plan.awaits_nodes:
            return False
        return bool(new.status.err and self.why_none_fits(move.old, move.mark.target))

    def bound_volume(self) -> str:
        """Return the name of a volume that binds a task of the service to its node, or ""."""
        bindings = Bindings(self._view)
        found = (
            volumerules.requirement(bindings, task)
            for tasks in self.live.values()
            for task in tasks
        )
        return next(
            (need.volume for need in found if need and len(need.preferred or need.nodes) <= 1), ""
        )

    def why_stays(self, task: api.Task) -> str:
        """Return why the state of its service's update forbids moving a task; "" if it does not.

        A replacement would get the current spec, which only an update may roll out.
        """
        state = self.service.update_status.state
        if state in updatestatus.UNDER_WAY:
            return "an update of the service is in progress"
        if is_up_to_date(self.service, task, self._view.get(api.Node, task.node_id)):
            return ""
        if state in updatestatus.PAUSED:
            return "an update of the service is paused: finish it or roll it back"
        return "it has an earlier spec than its service: update the service"

    def why_none_fits(self, task: api.Task, target: str = "") -> str:
        """Return why no node, or not `target`, can take a replacement of `task`; "" if one can."""
        if target not in self._reasons:
            without = "" if is_start_first(self.service) else task.id
            filters = filters_for(task, Volumes(self._view, without))
            rejections: Counter[Filter] = Counter()
            for info in self._plan.occupancy.all():
                if target in ("", info.node.id):
                    if (rejection := first_failing_filter(filters, info)) is None:
                        self._reasons[target] = ""
                        return ""
                    rejections[rejection] += 1
            self._reasons[target] = f"no suitable node ({explanation(rejections.items())})"
            self._plan.wake(self._plan.now + RECHECK_SECONDS)
        return self._reasons[target]

    @cached_property
    def busy(self) -> set[int]:
        """The slots that count against the service's parallelism.

        All slots with a move count. If moves are stop-first, every other slot without a healthy
        task counts too, unless its task cannot find a node anyway.
        """
        found = {move.old.slot for move in self.moves.values()}
        if not is_start_first(self.service):
            for slot, tasks in self.slots.items():
                placed = any(is_wanted(task) and not is_unplaced(task) for task in tasks)
                if placed and not self.is_healthy(slot):
                    found.add(slot)
        return found

    def may_begin(self, slot: int = 0) -> bool:
        """True if the service's parallelism allows a move in `slot`; 0 stands for an idle one."""
        limit = self.config.parallelism
        return not limit or len(self.busy) - (slot in self.busy) < limit

    def begin(
        self, task: api.Task, mark: Mark, provided: Callable[[View], bool] | None = None
    ) -> None:
        """Mark a task."""
        self._plan.mark(task, mark, provided)
        self.busy.add(task.slot)

    def awaited(self, slot: int = 0) -> tuple[str, bool]:
        """Say for which other slot a move in `slot` waits, and whether that one keeps failing."""
        others = sorted(self.busy - {slot})
        failing = [(other, error) for other in others if (error := self.failure_in(other))]
        name = self.service.spec.annotations.name
        if failing:
            return f"{name}.{failing[0][0]} is not healthy: {failing[0][1]}", True
        return f"waiting for {name}.{others[0]}" if others else "", False

    def failure_in(self, slot: int) -> str:
        """Return why tasks in a slot have failed, if it has no healthy one or its move is stuck."""
        for move in self.moves.values():
            if move.old.slot == slot and is_live(move.old):
                return move.failure
        return "" if self.is_healthy(slot) else last_failure(self.slots[slot])

    def progress(self, new: api.Task | None) -> str:
        """Say how far the replacement `new` is."""
        if new is None or not new.node_id:
            return (new is not None and new.status.err) or "its replacement needs a node"
        where = f"its replacement on {hostname(self._view, new.node_id)}"
        if new.status.state < _State.READY:
            return f"{where} is being prepared"
        if new.desired_state < _State.RUNNING:
            return f"{where} is ready to start"
        if new.status.state < _State.RUNNING:
            return f"{where} is starting, or not healthy yet"
        return f"{where} runs"
