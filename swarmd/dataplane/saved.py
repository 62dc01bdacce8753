"""What swarmd has told the network service, in files, so that a restart can do without swarmd.

There is one file per task, so that a change costs the same among thousands. Nothing is synced to
disk: after a crash of the host there are no containers that the files could describe.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import TypeVar

from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import InvalidArgument
from swarmd.dataplane import protocol
from swarmd.dataplane.plan.absences import Absence
from swarmd.dataplane.plan.frames import SenderKey
from swarmd.dataplane.protocol import NodeConfig, TaskConfig

log = logging.getLogger(__name__)

T = TypeVar("T")


class SavedConfig:
    """The node's and the tasks' configuration. Change them only through the methods."""

    def __init__(self, directory: Path, entropy: Entropy) -> None:
        self._directory = directory
        self._entropy = entropy
        self._complete = True
        self.node = self._read(directory / protocol.SAVED_NODE.name, NodeConfig)
        # Oldest first.
        self.tasks: dict[str, TaskConfig] = {}
        for path in sorted(directory.glob("task-*.json"), key=lambda p: p.stat().st_mtime_ns):
            if task := self._read(path, TaskConfig):
                self.tasks[task.id] = task
        self.absences = self._read(directory / "absences.json", tuple[Absence, ...]) or ()
        # The `bound_numbers` that the kernel may hold.
        self.bound_numbers = self._read(directory / "ports.json", dict[str, int]) or {}
        self.sender_key = self._read(directory / "key.json", SenderKey) or self._new_sender_key()
        instance = self._read(directory / "instance.json", str)
        self.is_new = not (instance and self.node and self._complete)  # swarmd must tell all again
        self.instance = self._new_instance() if self.is_new or not instance else instance

    def put_node(self, node: NodeConfig) -> None:
        """Replace the node's configuration."""
        self._write(protocol.SAVED_NODE.name, node)
        self.node = node

    def put_task(self, task: TaskConfig) -> None:
        """Add or replace a task."""
        self._write(f"task-{task.id}.json", task)
        self.tasks[task.id] = task

    def put_absences(self, absences: tuple[Absence, ...]) -> None:
        """Replace the addresses whose node the gossip has dropped."""
        if absences != self.absences:
            self._write("absences.json", absences)
            self.absences = absences

    def put_bound_numbers(self, numbers: dict[str, int]) -> None:
        """Replace the router's numbers of the ports that have an address."""
        if numbers != self.bound_numbers:
            self._write("ports.json", numbers)
            self.bound_numbers = numbers

    def delete_task(self, task_id: str) -> None:
        """Remove a task, if it is known."""
        if self.tasks.pop(task_id, None):
            (self._directory / f"task-{task_id}.json").unlink(missing_ok=True)

    def clear(self) -> None:
        """Forget all, and begin a new instance."""
        for path in self._directory.glob("*.json"):
            path.unlink()
        self.node, self.tasks, self.absences, self.bound_numbers = None, {}, (), {}
        self.instance, self.sender_key = self._new_instance(), self._new_sender_key()

    def _new_sender_key(self) -> SenderKey:
        key = SenderKey(new_id(self._entropy).encode())
        self._write("key.json", key)
        return key

    def _new_instance(self) -> str:
        instance = new_id(self._entropy)
        self._write("instance.json", instance)
        return instance

    def _read(self, path: Path, kind: type[T]) -> T | None:
        try:
            return protocol.decode(path.read_bytes(), kind)
        except FileNotFoundError:
            return None
        except (OSError, InvalidArgument) as error:
            log.warning("ignoring the saved %s: %s", path.name, error)
            path.unlink()
            self._complete = False
            return None

    def _write(self, name: str, value: object) -> None:
        draft = self._directory / "draft"
        try:
            draft.write_bytes(protocol.encode(value))
            draft.replace(self._directory / name)
        except OSError as error:
            # A full disk must not stop tasks. Without the instance, a restart asks for all again.
            log.warning("cannot save %s: %s", name, error)
            (self._directory / "instance.json").unlink(missing_ok=True)
