"""Distinguishes the containers that this daemon created from all others.

Labels alone prove nothing: an image can carry any label, and `docker commit` copies those of a
task. So the executor keeps a record of each container. Where there is none (the state directory
was lost, or a Docker Engine made the container), it goes by the name, which no image can set.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Generic, TypeVar

import msgspec

from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.container import LABEL, task_of

log = logging.getLogger(__name__)

R = TypeVar("R", bound=msgspec.Struct)

_FILE_NAME = re.compile(r"[0-9A-Za-z_-]{1,64}")
_SWARM_ID = re.compile(r"[0-9a-z]{25}")


class ContainerRecord(msgspec.Struct, frozen=True):
    """What was made for one task."""

    name: str
    container_id: str = ""  # empty until the engine has returned the id
    abandoned: bool = False  # the node has left the task's swarm


class RecordFiles(Generic[R]):
    """A directory with one JSON file for each record."""

    def __init__(self, directory: Path, kind: type[R]) -> None:
        self._kind = kind
        self._directory = directory
        self._unsaved: dict[str, R] = {}  # a full disk must not end a task

    def get(self, key: str) -> R | None:
        """Return a record; None if it is missing or damaged."""
        if key in self._unsaved:
            return self._unsaved[key]
        try:
            data = path_below(self._directory, key).read_bytes()
            return msgspec.json.decode(data, type=self._kind)
        except (OSError, ValueError, msgspec.DecodeError, TaskFailed):
            return None

    def put(self, key: str, record: R) -> None:
        """Store a record. Raises `TaskFailed` for a malformed key."""
        path, draft = path_below(self._directory, key), self._directory / ".draft"
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            draft.write_bytes(msgspec.json.encode(record))
            draft.replace(path)
            self._unsaved.pop(key, None)
        except OSError as error:
            log.warning("the record of %s is kept in memory only: %s", key, error)
            self._unsaved[key] = record

    def delete(self, key: str) -> None:
        """Delete a record if there is one."""
        self._unsaved.pop(key, None)
        with suppress(OSError, TaskFailed):
            path_below(self._directory, key).unlink()

    def all(self) -> dict[str, R]:
        """Return all records, by their keys."""
        ids = set(self._unsaved)
        with suppress(OSError):
            ids.update(path.name for path in self._directory.iterdir())
        return {id: record for id in sorted(ids) if (record := self.get(id))}


class Records(RecordFiles[ContainerRecord]):
    """One file for each task, written before anything is made for it and deleted last."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, ContainerRecord)

    def is_task(self, listed: Mapping[str, Any]) -> bool:
        """True if an entry of GET /containers/json is the container of a task."""
        record = self.get(task_of(listed.get("Labels") or {}))
        return (record and record.container_id) == listed["Id"] or bool(task_by_name(listed))


def path_below(directory: Path, task_id: str) -> Path:
    """Return a task's path in `directory`. Raises `TaskFailed` unless the id is a plain name."""
    if not _FILE_NAME.fullmatch(task_id):
        raise TaskFailed(f"{task_id!r:.80} is not the id of a task")
    return directory / task_id


def task_by_name(listed: Mapping[str, Any]) -> str:
    """Return the task that a container is named after, or "".

    `listed` is an entry of GET /containers/json. Its name must be the one in its labels, and end
    with the task's id.
    """
    labels = listed.get("Labels") or {}
    task_id, name = task_of(labels), str(labels.get(f"{LABEL}.task.name"))
    named = name.endswith(f".{task_id}") and f"/{name}" in (listed.get("Names") or [])
    return task_id if named and _SWARM_ID.fullmatch(task_id) else ""
