"""The meaning of the states of tasks and nodes.

A task's state number only grows, so states can be compared by `<`.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.nodes import lacks_engine

# Docker's `Task` has no field for the reason why it waits, only the texts in its status. They
# are stored, and other control loops act on them, perhaps under a leader of another version. Do not
# reword them, and read them only through the functions of this module.
WAITS_FOR_PREDECESSOR = "waiting for the task that it replaces to stop"  # the scheduler's message
NO_ADDRESS = "no address is left in network "  # the allocator's error, before the network's name
WAITING_FOR = "waiting for "  # the scheduler's error, before a dependency or a volume's last user
# The message of a task that a manager has rejected. Such a task may have been running.
REJECTED_BY_ENFORCER = "task rejected by constraint enforcer"


class Obstacle(Enum):
    """What an unplaced task lacks, according to the allocator or the scheduler."""

    ROOM_OF_PREDECESSOR = auto()  # It gets a node once the task that it replaces has stopped.
    ADDRESS_OF_PREDECESSOR = auto()  # A network is full, and a predecessor has an address in it.
    ADDRESS = auto()  # Another network is full.
    OTHER = auto()


def obstacle_of(task: api.Task, predecessors: Iterable[api.Task]) -> Obstacle | None:
    """Return why `task` is unplaced, or None if it is not. It is to replace `predecessors`."""
    if not is_unplaced(task):
        return None
    if task.status.message == WAITS_FOR_PREDECESSOR:
        return Obstacle.ROOM_OF_PREDECESSOR
    if not task.status.err.startswith(NO_ADDRESS):
        return Obstacle.OTHER
    held = {use.network.spec.annotations.name for old in predecessors for use in old.networks}
    full = task.status.err.removeprefix(NO_ADDRESS)
    return Obstacle.ADDRESS_OF_PREDECESSOR if full in held else Obstacle.ADDRESS


def waits_for_other_task(task: api.Task) -> bool:
    """True if an unplaced task waits for a dependency, or for another task to release a volume."""
    return task.status.err.startswith(WAITING_FOR)


def is_unplaced(task: api.Task) -> bool:
    """True if the allocator has found no address for the task, or the scheduler no node."""
    return task.status.state <= api.TaskState.PENDING and bool(task.status.err)


def is_running(task: api.Task) -> bool:
    """True if the task runs and has not been told to stop."""
    return task.status.state == api.TaskState.RUNNING and is_wanted(task)


def has_ended(task: api.Task) -> bool:
    """True when the task has reached a final state: everything after RUNNING.

    Until then it needs its addresses and attachments.
    """
    return task.status.state > api.TaskState.RUNNING


def was_rejected_by_node(task: api.Task) -> bool:
    """True if the task's node could not prepare it, so that its container never ran."""
    status = task.status
    return status.state == api.TaskState.REJECTED and status.message != REJECTED_BY_ENFORCER


def is_wanted(task: api.Task) -> bool:
    """True until the task is told to stop: its desired state is at most COMPLETE."""
    return task.desired_state <= api.TaskState.COMPLETE


def reported_at(task: api.Task) -> float:
    """Return when the task's current status was reported, in seconds since the epoch.

    The time is by a manager's clock if that was recorded, else by the node's.
    """
    status = task.status
    stamp = status.applied_at if status.HasField("applied_at") else status.timestamp
    return seconds(stamp)


def takes_tasks(node: api.Node) -> bool:
    """True when a node may get new tasks: it is active and has a container engine.

    A node of swarmd without an engine says so in its description, and would reject every task.
    """
    return node.spec.availability == api.NodeSpec.Availability.ACTIVE and not lacks_engine(node)


def fits_same_tasks(old: api.Node, new: api.Node) -> bool:
    """True if two versions of a node agree in all that a task can demand of it.

    `status.state` is left to the caller: new tasks need a node that is READY, while running ones
    stay until it is DOWN. Certificates do not count, since a root rotation changes all of them.
    """
    before, after = old.description, new.description
    return (
        old.spec == new.spec
        and old.role == new.role
        and old.status.addr == new.status.addr
        and takes_tasks(old) == takes_tasks(new)
        and before.hostname == after.hostname
        and before.platform == after.platform
        and before.resources == after.resources
        and before.engine == after.engine
        and before.csi_info == after.csi_info
    )
