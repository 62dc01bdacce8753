"""The interface between agent and executor: the state of containers, and the calls on them."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Protocol

from msgspec import Struct, field

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.base.errors import SwarmError, Unavailable
from swarmd.worker.engine.usage import Sample

NO_EXECUTOR = "no container executor on this node"

Publish = Callable[[api.VolumeOutput], Awaitable[None]]


class TaskFailed(SwarmError):
    """The task cannot run here. Its status shows the text.

    After any other error there is a retry.
    """


class NoEngine(Unavailable):
    """This host has no socket of a container engine now."""


class Phase(enum.Enum):
    """The state of a container: created, running or ended."""

    CREATED = "created"
    RUNNING = "running"
    ENDED = "ended"


class Health(enum.Enum):
    """The result of a container's health check."""

    UNCHECKED = "unchecked"  # the container has no health check
    PENDING = "pending"  # no result yet
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


class Container(Struct, frozen=True):
    """The state of a task's container: its phase, health and exit code, for example."""

    phase: Phase
    health: Health = Health.UNCHECKED
    id: str = ""
    pid: int = 0
    exit_code: int = 0
    stopped: bool = False  # it ended with code 0, but because it was told to
    out_of_memory: bool = False  # the kernel has killed a process at the memory limit
    health_output: str = ""  # of the last health check that failed
    ports: tuple[api.PortConfig, ...] = ()


class Payloads(Confidential, frozen=True):
    """The secrets and configs assigned to this node, by id."""

    secrets: Mapping[str, api.Secret] = field(default_factory=dict)
    configs: Mapping[str, api.Config] = field(default_factory=dict)


class ApiSocket(Protocol):
    """The socket of swarmd's API that a task gets in the place of the engine's."""

    def stands_for(self, source: str) -> bool:
        """True if a bind mount of the host's path `source` is to get this socket instead."""
        ...

    def is_bypassed_by(self, source: str) -> bool:
        """True if the host's path `source` is, or contains, another socket of swarmd or Docker."""
        ...

    def share(self) -> str:
        """Return the path to mount, which works over restarts of swarmd. Raises `TaskFailed`."""
        ...

    def is_lost(self, source: str) -> bool:
        """True if `source` is a path that `share` once gave, and nobody listens there any more."""
        ...


class Process(Protocol):
    """A command in the container of a task. Call `start` first and, in any case, `close` last."""

    async def start(self) -> None:
        """Start the command. Raises `SwarmError`."""
        ...

    async def read(self) -> api.ExecOutput | None:
        """Return the next piece of standard output or standard error; None at the end of both."""
        ...

    async def write(self, data: bytes) -> None:
        """Write to standard input, as fast as the command takes it; b"" ends the input."""
        ...

    async def resize(self, size: api.TerminalSize) -> None:
        """Set the size of the terminal, if there is one."""
        ...

    async def signal(self, name: str) -> None:
        """Send a signal, named without SIG. Raises `SwarmError` with the reason if it cannot."""
        ...

    async def is_running(self) -> bool:
        """False if the command has exited, even with output unread, or if that is not known."""
        ...

    async def wait(self) -> int:
        """Return the exit code, after the end of the output. Raises `SwarmError`."""
        ...

    async def close(self) -> None:
        """End the command if it still runs. Raises nothing."""
        ...


class Executor(Protocol):
    """Runs the containers of tasks. Calls may be repeated: what is done already is not done again.

    All calls raise `TaskFailed` when the task cannot continue, and `Unavailable` when a retry may
    succeed.
    """

    async def follow(self, changed: Callable[[str], None]) -> None:
        """Call `changed` with a task's id when its container changed, or with "" for all tasks.

        Returns when the source of events ends. The caller should then call it again.
        """
        ...

    async def check(self, task: api.Task) -> None:
        """Raise `TaskFailed` when this node cannot run `task` now, so that managers replace it."""
        ...

    async def inspect(self, task: api.Task) -> Container | None:
        """Return the state of the task's container, or None if it does not exist."""
        ...

    async def prepare(self, task: api.Task, payloads: Payloads) -> None:
        """Create the container, and before it everything it needs: image, files, volumes."""
        ...

    async def start(self, task: api.Task) -> None:
        """Start the container."""
        ...

    async def stop(self, task: api.Task) -> None:
        """Stop the container as its spec says. Returns when it has ended."""
        ...

    def erase_secrets(self, task_id: str) -> None:
        """Erase the secrets and configs of a task that has ended. Raises nothing."""
        ...

    async def remove(self, task_id: str) -> None:
        """Stop and remove the container and everything that was created for it."""
        ...

    async def tasks(self, node_id: str) -> list[str]:
        """Return the ids of the tasks that have a container or files on this node, `node_id`."""
        ...

    async def tasks_using(self, volume: str) -> list[str]:
        """Return the ids of the tasks whose containers have processes, and mount `volume`."""
        ...

    async def abandon(self, node_id: str) -> None:
        """Note that this node, `node_id`, leaves its swarm. The note outlasts a restart."""
        ...

    def abandoned(self) -> list[str]:
        """Return the ids of the tasks that `abandon` has noted, and that are not removed yet."""
        ...

    def logs(
        self, task: api.Task, options: api.LogSubscriptionOptions
    ) -> AsyncIterator[api.PublishLogsMessage]:
        """Iterate over the container's output; with `options.follow` until the container ends.

        Each item is a batch of lines that fits into one message to a manager.
        """
        ...

    async def exec(self, task: api.Task, spec: api.ExecSpec) -> Process:
        """Return a command for the task's running container, not started yet."""
        ...

    async def sample(self, task: api.Task) -> Sample | None:
        """Return the counters of the task's container; None unless it runs."""
        ...

    async def operate_on_volume(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        """Do what the leader asks with a local volume. `data` is what the leader sends."""
        ...


async def remove_abandoned(executor: Executor) -> str:
    """Remove the tasks of swarms that this node has left. Returns why one is left, or ""."""
    removals = [executor.remove(task_id) for task_id in executor.abandoned()]
    errors = [error for error in await asyncio.gather(*removals, return_exceptions=True) if error]
    return str(errors[0]) if errors else ""


class NoExecutor:
    """The executor of a node without a container engine: it refuses every task."""

    async def follow(self, changed: Callable[[str], None]) -> None:
        """Wait forever: there are no containers that could change."""
        await asyncio.Event().wait()

    async def check(self, task: api.Task) -> None:
        """Refuse the task, so that managers run it on another node. Always raises `TaskFailed`."""
        raise TaskFailed(NO_EXECUTOR)

    async def inspect(self, task: api.Task) -> Container | None:
        """Return None; there are no containers."""
        return None

    async def prepare(self, task: api.Task, payloads: Payloads) -> None:
        """Refuse the task: raise `TaskFailed`."""
        raise TaskFailed(NO_EXECUTOR)

    async def start(self, task: api.Task) -> None:
        """Refuse the task: raise `TaskFailed`."""
        raise TaskFailed(NO_EXECUTOR)

    async def stop(self, task: api.Task) -> None:
        """Do nothing; no container runs."""

    def erase_secrets(self, task_id: str) -> None:
        """Do nothing; there are no files."""

    async def remove(self, task_id: str) -> None:
        """Do nothing; there are no containers."""

    async def abandon(self, node_id: str) -> None:
        """Do nothing; there are no containers."""

    def abandoned(self) -> list[str]:
        """Return an empty list; there are no containers."""
        return []

    async def tasks(self, node_id: str) -> list[str]:
        """Return an empty list; there are no containers."""
        return []

    async def tasks_using(self, volume: str) -> list[str]:
        """Return an empty list; there are no containers."""
        return []

    async def exec(self, task: api.Task, spec: api.ExecSpec) -> Process:
        """Refuse the command: raise `TaskFailed`."""
        raise TaskFailed(NO_EXECUTOR)

    async def operate_on_volume(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        """Refuse the operation: raise `TaskFailed`."""
        raise TaskFailed(NO_EXECUTOR)

    async def sample(self, task: api.Task) -> Sample | None:
        """Return None; there are no containers."""
        return None

    async def logs(
        self, task: api.Task, options: api.LogSubscriptionOptions
    ) -> AsyncIterator[api.PublishLogsMessage]:
        """Return no lines; there are no containers."""
        nothing: tuple[api.PublishLogsMessage, ...] = ()
        for message in nothing:
            yield message
