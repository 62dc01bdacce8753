"""Replicated services: a given number of slots with one live task each."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

from swarmd import api
from swarmd.base import limits
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.orchestrator import moves, rollout
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.restart import fill, filling, still_stopping
from swarmd.cluster.orchestrator.rollout import Rollout
from swarmd.cluster.orchestrator.tasks import created_at
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.bindings import Bindings

# No more tasks are created while this many tasks of a service have no node. Further tasks would
# find no node either, and each task costs memory on every manager.
UNASSIGNED_MAX = 10_000
# Seconds until a service that has reached `UNASSIGNED_MAX` is planned again.
RECHECK_SECONDS = 5.0

_State = api.TaskState
Slots: TypeAlias = dict[int, Sequence[api.Task]]


def reconcile(
    changes: ServiceChanges, tasks: Sequence[api.Task], progress: Rollout | None, *, purge: bool
) -> Rollout | None:
    """Create, remove and update the tasks of a replicated service.

    `progress` is that of the service's update, or None without one. Returns the new progress.
    `purge`: delete the tasks of slots that are no longer needed, also those of nodes that are down.
    SwarmKit managers do so whenever the service itself was changed.
    """
    bindings = Bindings(changes.view)
    if strays := volumerules.strays(bindings, changes.service):
        changes.desire(strays, _State.REMOVE)  # The next plan fills a slot if none is left.
        return rollout.observe(changes, progress)
    live, dead = _slots(changes.service, tasks)
    # A SwarmKit manager may have stored any number.
    wanted = min(changes.service.spec.replicated.replicas, limits.TASKS_PER_SERVICE_MAX)
    if wanted >= len(live):
        for slot in _free_numbers(live, _creatable_count(changes, live, wanted - len(live))):
            if not changes.has_capacity():
                return progress
            fill(changes, dead.pop(slot, ()), slot=slot)
        for task in (task for held in dead.values() for task in held):
            if purge and not still_stopping(task, changes.view):
                changes.delete([task])
            else:
                changes.desire([task], _State.REMOVE)
        kept = live
    else:
        if bindings.binds_slots(changes.service):
            # New tasks fill the lowest slots. With a gap, they would get another replica's data.
            kept = dict(list(live.items())[:wanted])
        else:
            kept = _keep(live, wanted)
        # The newest task decides: once it is marked for removal, its slot is free.
        surplus = sorted((t for t in tasks if t.slot not in kept), key=created_at, reverse=True)
        changes.desire(surplus, _State.REMOVE)
        if not changes.has_capacity():
            return progress
    # Updates start with the highest slot, so the oldest tasks are replaced last.
    return rollout.advance(changes, progress, moves.advance(changes, dict(reversed(kept.items()))))


def _slots(service: api.Service, tasks: Iterable[api.Task]) -> tuple[Slots, Slots]:
    """Return the live slots with their current tasks, and the free slots with their old tasks.

    Both are sorted by slot number. For most slots only the task that should run is read, and not
    the former ones.
    """
    live: dict[int, Sequence[api.Task]] = {}
    former: list[api.Task] = []
    last = _State.COMPLETE
    for task in tasks:
        if task.desired_state > last:
            former.append(task)
        else:
            slot = task.slot
            live[slot] = (*live[slot], task) if slot in live else (task,)
    dead: defaultdict[int, list[api.Task]] = defaultdict(list)
    for task in former:
        if (slot := task.slot) not in live:
            dead[slot].append(task)
    for slot, held in list(dead.items()):
        if found := filling(service, held):
            live[slot] = found
            del dead[slot]
    return {slot: live[slot] for slot in sorted(live)}, {slot: dead[slot] for slot in sorted(dead)}


def _creatable_count(changes: ServiceChanges, live: Slots, missing: int) -> int:
    """Return how many of the missing tasks may be created now."""
    if len(live) + missing <= UNASSIGNED_MAX:
        return missing
    assigned = _State.ASSIGNED
    unassigned = sum(task.status.state < assigned for held in live.values() for task in held)
    if unassigned + missing > UNASSIGNED_MAX:
        changes.wake(changes.now + RECHECK_SECONDS)
    return min(missing, UNASSIGNED_MAX - unassigned)


def _free_numbers(live: Mapping[int, object], count: int) -> Iterable[int]:
    """Yield the `count` lowest slot numbers that no live task has."""
    number = 0
    while count > 0:
        number += 1
        if number not in live:
            count -= 1
            yield number


def _keep(live: Slots, wanted: int) -> Slots:
    """Choose `wanted` of the live slots to keep, after the service was scaled down.

    Slots with a running task are kept first. Then come those whose task is starting, is waiting for
    a node, or is no longer restarted. Ties are broken so that the tasks stay evenly spread.
    """
    best = {slot: min(held, key=_distance_from_running) for slot, held in live.items()}
    on_node: Counter[str] = Counter()
    ranked = []
    for distance, slot in sorted(
        (_distance_from_running(task), slot) for slot, task in best.items()
    ):
        on_node[best[slot].node_id] += 1
        ranked.append((distance, on_node[best[slot].node_id], slot))
    return {slot: live[slot] for slot in sorted(slot for *_, slot in sorted(ranked)[:wanted])}


def _distance_from_running(task: api.Task) -> int:
    """Return how far a task is from running, from 0 to 3."""
    if task.status.state == _State.RUNNING:
        return 0
    if has_ended(task):
        return 3
    return 1 if task.node_id else 2
