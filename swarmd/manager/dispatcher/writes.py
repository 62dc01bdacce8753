"""The dispatcher's writes, as functions on one store transaction. Pure.

The dispatcher owns `Node.status`, `Node.description`, and `Task.status` from ACCEPTED on; nothing
else is changed here. All functions write only what differs.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator

from swarmd import api
from swarmd.base import limits
from swarmd.base.errors import InvalidArgument, SwarmError
from swarmd.base.timestamps import seconds, timestamp
from swarmd.cluster.model.nodes import is_stopping
from swarmd.cluster.store import Transaction, View, edit
from swarmd.manager.batches import batched

log = logging.getLogger(__name__)

READY = api.NodeStatus.READY
DOWN = api.NodeStatus.DOWN
UNKNOWN = api.NodeStatus.UNKNOWN
DISCONNECTED = api.NodeStatus.DISCONNECTED
PENDING_UNPUBLISH = api.VolumePublishStatus.PENDING_UNPUBLISH

# The texts users see in `docker node inspect`.
HEARTBEAT_FAILURE = "heartbeat failure"
UNKNOWN_HEARTBEAT_FAILURE = 'heartbeat failure for node in "unknown" state'
MOVED_TO_UNKNOWN = 'Node moved to "unknown" state due to leadership change in cluster'
FINDING_MANAGER = "node is currently trying to find new manager"
STOPPING = "swarmd was stopped; its tasks stay for a while, in case it is restarted"
NODE_NOT_FOUND = "node not found"

STAMP_BYTES = 128  # meta, applied_by and applied_at
# Maximum bytes and published ports of one task's status. A larger one keeps its state and the start
# of its texts. A port of 2 bytes takes some 60 in memory, so the size alone is not enough.
STATUS_BYTES_MAX = 16 << 10
STATUS_PORTS_MAX = 1024
STATUS_TEXT_MAX = 1024  # characters
# Maximum size of a node's description in bytes. A larger one is refused. SwarmKit managers have no
# limit, and Docker Engines need a few thousand bytes. A node object that fills a whole entry of the
# log could not be set to DOWN any more, nor to UNKNOWN by the next leader.
DESCRIPTION_BYTES_MAX = 256 << 10
# Maximum number of generic resources, plugins, labels and CSI drivers in a node's description
# together. A description with more is refused. Managers look at them for each task, and each may
# take only 2 bytes of the description.
DESCRIPTION_ITEMS_MAX = 4096
# Maximum size of a node object that can still be written: an entry without the space for state and
# message. Larger ones come from Docker Engine leaders.
NODE_BYTES_MAX = limits.ENTRY_BYTES_MAX - 512


def node_batches(view: View, node_ids: Iterable[str]) -> Iterator[list[str]]:
    """Split node ids into lists whose node objects each fit into one transaction.

    A node that is too large for any log entry is left out and logged: an error would end the
    leadership.
    """
    sized = []
    for node_id in node_ids:
        node = view.get(api.Node, node_id)
        if node is None:
            continue
        size = node.ByteSize()
        if size > NODE_BYTES_MAX:
            log.warning("node %s is too large to be written, its state stays", node_id)
        else:
            sized.append((node_id, size))
    return batched(sized)


def check_description(description: api.NodeDescription) -> None:
    """Raise InvalidArgument if a description is too large, or has too many items."""
    size = description.ByteSize()
    if size > DESCRIPTION_BYTES_MAX:
        raise InvalidArgument(
            f"node description of {size} bytes is larger than {DESCRIPTION_BYTES_MAX}"
        )
    engine = description.engine
    count = len(description.resources.generic) + len(description.csi_info)
    count += len(engine.plugins) + len(engine.labels)
    plugins = description.csi_info[:DESCRIPTION_ITEMS_MAX]
    count += sum(len(plugin.accessible_topology.segments) for plugin in plugins)
    if count > DESCRIPTION_ITEMS_MAX:
        raise InvalidArgument(
            f"node description has {count} resources, plugins and labels, "
            f"more than {DESCRIPTION_ITEMS_MAX}"
        )


def task_batches(
    view: View, task_ids: Iterable[str], added_bytes: Callable[[str], int]
) -> Iterator[list[str]]:
    """Split task ids into lists whose task objects each fit into one transaction.

    `added_bytes` returns how much a write may add to a task. A task that does not fit into an entry
    at all is left out and logged, so that it does not block the others.
    """
    sized = []
    for task_id in task_ids:
        task = view.get(api.Task, task_id)
        if task is None:
            continue
        size = task.ByteSize() + added_bytes(task_id) + STAMP_BYTES
        if size > limits.BATCH_BYTES_MAX:
            log.warning("report of task %s is too large to be written, left out", task_id)
        else:
            sized.append((task_id, size))
    return batched(sized)


def mark_ready(
    tx: Transaction, node_id: str, description: api.NodeDescription | None, addr: str
) -> None:
    """Set a node that has registered to READY, with its description and observed address.

    Without a `description` or an `addr`, it keeps its old one. Raises SwarmError `node not found`.
    """
    node = tx.get(api.Node, node_id)
    if node is None:
        raise SwarmError(NODE_NOT_FOUND)
    draft = as_ready(node, description, addr)
    if draft != node:
        tx.update(draft)


def mark_refused(tx: Transaction, node_id: str, reason: str, addr: str) -> bool:
    """Set a node that may not register to DOWN, with the reason.

    Returns False if the store says so already.
    """
    node = tx.get(api.Node, node_id)
    if node is None or (node.status.state, node.status.message) == (DOWN, reason):
        return False
    draft = edit(node)
    draft.status.state = DOWN
    draft.status.message = reason
    draft.status.addr = addr
    tx.update(draft)
    return True


def as_ready(node: api.Node, description: api.NodeDescription | None, addr: str) -> api.Node:
    """Return a copy of the node as it is after its registration.

    Without a `description` or an `addr`, it keeps its old one. A node that announces a stop is
    DISCONNECTED: it keeps its tasks and gets no new ones.
    """
    draft = edit(node)
    draft.status.state = READY
    draft.status.message = ""
    if addr:
        draft.status.addr = addr
    if description is not None:
        draft.description.CopyFrom(description)
    if is_stopping(draft.description):
        draft.status.state, draft.status.message = DISCONNECTED, STOPPING
    return draft


def mark_nodes(
    tx: Transaction, node_ids: Iterable[str], state: api.NodeStatus.State, message: str
) -> None:
    """Set state and message of those nodes that exist; address and description stay.

    A node that is DOWN already keeps the message that says why.
    """
    for node_id in node_ids:
        node = tx.get(api.Node, node_id)
        if node is None:
            continue
        if node.status.state == state and (state == DOWN or node.status.message == message):
            continue
        draft = edit(node)
        draft.status.state = state
        draft.status.message = message
        tx.update(draft)


def orphan_tasks(tx: Transaction, task_ids: Iterable[str]) -> None:
    """Mark tasks as ORPHANED: they may still run on a node that has been down for a long time."""
    for task_id in task_ids:
        task = tx.get(api.Task, task_id)
        if task is None or not may_progress(task):
            continue
        draft = edit(task)
        draft.status.state = api.TaskState.ORPHANED
        tx.update(draft)


def may_progress(task: api.Task) -> bool:
    """True for a task that was assigned to a node and is not known to have ended."""
    return api.TaskState.ASSIGNED <= task.status.state <= api.TaskState.RUNNING


def shortened(status: api.TaskStatus) -> api.TaskStatus:
    """Return a copy of the status, shortened if it is too large or has too many ports.

    The status itself would keep its whole request in memory while it waits to be written.
    """
    if status.ByteSize() <= STATUS_BYTES_MAX and len(status.port_status.ports) <= STATUS_PORTS_MAX:
        copy = api.TaskStatus()
        copy.CopyFrom(status)
        return copy
    short = api.TaskStatus(
        timestamp=status.timestamp,
        state=status.state,
        message=status.message[:STATUS_TEXT_MAX],
        err=status.err[:STATUS_TEXT_MAX],
    )
    short.DiscardUnknownFields()  # the timestamp can have any number of them
    return short


def has_new_information(task: api.Task, status: api.TaskStatus) -> bool:
    """Whether a report tells something new about a task. An earlier state is nothing new."""
    if task.status.state != status.state:
        return bool(task.status.state < status.state)
    stored = api.TaskStatus()
    stored.CopyFrom(task.status)
    fresh = api.TaskStatus()
    fresh.CopyFrom(status)
    for copy in (stored, fresh):
        copy.ClearField("applied_by")
        copy.ClearField("applied_at")
    return bool(stored != fresh)


def set_statuses(
    tx: Transaction, statuses: Iterable[tuple[str, api.TaskStatus]], leader_id: str, now: float
) -> list[float]:
    """Write task reports; skip unknown tasks, and reports that contain nothing new.

    Returns the creation times of the tasks that have just started to run.
    """
    begun, applied_at = [], timestamp(now)
    for task_id, status in statuses:
        task = tx.get(api.Task, task_id)
        if task is None or not has_new_information(task, status):
            continue
        if task.status.state < status.state == api.TaskState.RUNNING:
            begun.append(seconds(task.meta.created_at))
        draft = edit(task)
        stored = draft.status
        stored.CopyFrom(status)
        stored.applied_by = leader_id
        stored.applied_at.CopyFrom(applied_at)
        tx.update(draft)
    return begun


def is_published(view: View, volume_id: str, node_id: str) -> bool:
    """Whether this volume exists and was published to this node."""
    volume = view.get(api.Volume, volume_id)
    return volume is not None and any(s.node_id == node_id for s in volume.publish_status)


def mark_unpublished(tx: Transaction, pairs: Iterable[tuple[str, str]]) -> None:
    """Mark volumes as released by nodes: pairs of (volume id, node id)."""
    for volume_id, node_id in pairs:
        volume = tx.get(api.Volume, volume_id)
        if volume is None:
            continue
        draft = edit(volume)
        for status in draft.publish_status:
            if status.node_id == node_id:
                status.state = PENDING_UNPUBLISH
                break
        if draft != volume:
            tx.update(draft)
