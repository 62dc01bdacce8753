"""The tasks assigned to this node, and their statuses. No I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import TypeVar

from swarmd import api
from swarmd.worker.engine.base import Payloads

T = TypeVar("T")
REMOVE = api.AssignmentChange.REMOVE


class AssignedTasks:
    """The tasks assigned to this node with their newest statuses, and their secrets and configs."""

    def __init__(self) -> None:
        self.tasks: dict[str, api.Task] = {}
        self._secrets: dict[str, api.Secret] = {}
        self._configs: dict[str, api.Config] = {}
        self.payloads = Payloads(self._secrets, self._configs)
        self._statuses: dict[str, api.TaskStatus] = {}
        self._unpublished: dict[str, None] = {}

    def __len__(self) -> int:
        return len(self.tasks)

    def assign(self, changes: Iterable[api.AssignmentChange]) -> None:
        """Replace all tasks, secrets and configs by those of a COMPLETE assignments message."""
        listed = list(changes)
        items = [change.assignment for change in listed]
        _keep(self.tasks, {item.task.id for item in items})
        _keep(self._secrets, {item.secret.id for item in items})
        _keep(self._configs, {item.config.id for item in items})
        self.update(listed)

    def update(self, changes: Iterable[api.AssignmentChange]) -> None:
        """Apply an INCREMENTAL assignments message: added, changed and removed items."""
        for change in changes:
            item, gone = change.assignment, change.action == REMOVE
            match item.WhichOneof("item"):
                case "task":
                    self._on_task(item.task, gone=gone)
                case "secret":
                    _put(self._secrets, item.secret.id, None if gone else item.secret)
                case "config":
                    _put(self._configs, item.config.id, None if gone else item.config)
                case "volume" if gone:
                    # Volumes are never mounted here, but the manager waits for this report.
                    self._unpublished[item.volume.id] = None
        _keep(self._statuses, self.tasks)

    def report(self, task_id: str, status: api.TaskStatus) -> None:
        """Store a task's new status. Ignored if the task was removed meanwhile."""
        if task_id in self.tasks:
            self.tasks[task_id].status.CopyFrom(status)
            self._statuses[task_id] = status

    def statuses(self) -> dict[str, api.TaskStatus]:
        """Return the statuses that a new session must report, by task id."""
        return dict(self._statuses)

    def take_unpublished(self) -> list[str]:
        """Return the ids of CSI volumes to report as not mounted here, and clear the list."""
        ids = list(self._unpublished)
        self._unpublished.clear()
        return ids

    def _on_task(self, task: api.Task, *, gone: bool) -> None:
        if gone:
            self.tasks.pop(task.id, None)
            return
        copy = api.Task()
        copy.CopyFrom(task)
        # Keep our status. The manager's copy may be older, or may mark the task as ended while its
        # container still runs.
        if (own := self.tasks.get(task.id)) is not None:
            copy.status.CopyFrom(own.status)
        self.tasks[task.id] = copy


def _keep(items: dict[str, T], ids: Container[str]) -> None:
    """Drop the items whose ids are not in `ids`."""
    for id in [id for id in items if id not in ids]:
        del items[id]


def _put(items: dict[str, T], id: str, item: T | None) -> None:
    """Set `items[id]` to `item`, or delete it if `item` is None."""
    if item is None:
        items.pop(id, None)
    else:
        items[id] = item
