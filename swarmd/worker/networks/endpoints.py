"""The desired overlay endpoints of this node's containers, synced to the network service.

Only `require` fails when the network service is unavailable. Every other change is remembered and
sent by `sync` later, so that a restart of the service never fails a running task.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

from msgspec.structs import replace

from swarmd.base.aio import until
from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.dataplane.client import NetworkClient
from swarmd.dataplane.protocol import Port, TaskConfig, TaskResult, TaskState
from swarmd.worker.engine.base import TaskFailed

log = logging.getLogger(__name__)

# The delay between withdrawing a task and stopping it, so that all nodes learn of the withdrawal.
# Docker Engine has the same delay.
DRAIN_SECONDS = 2.0
# How long to wait for the network service to start, and for the manager to give this node its
# address in a new network.
REQUIRE_TIMEOUT_SECONDS = 60.0
RETRY_SECONDS = 0.5
# A task is stopped and its state reported even if the service hangs.
UPDATE_TIMEOUT_SECONDS = 5.0


class Endpoints:
    """The tasks that the network service is to hold, by id."""

    def __init__(self, client: NetworkClient, why_unusable: Callable[[], str]) -> None:
        """`why_unusable` says why this node can have no overlay networks; "" if it can."""
        self._client = client
        self.why_unusable = why_unusable
        self.wanted: dict[str, TaskConfig] = {}
        self.exposed: dict[str, tuple[str, ...]] = {}
        """The exposed ports of running containers, such as "80/tcp", by the task's id."""
        self.on_change: Callable[[str], None] = lambda task_id: None
        """Called for a task that is broken, or that reached the network service late."""
        self._applied: dict[str, tuple[TaskConfig, TaskResult]] = {}
        self._unsent: set[str] = set()
        self._has_read_service = False  # until then it may hold tasks that `wanted` lacks
        self._withdrawn_at: dict[str, float] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._synced = asyncio.Event()

    @classmethod
    def without_service(cls) -> Endpoints:
        """Return the endpoints of a node that has no network service."""
        return cls(NetworkClient(Path(os.devnull)), lambda: "this node has no overlay networks")

    def task_ids(self) -> list[str]:
        """Return the ids of all tasks, also of those that an earlier run of swarmd has left."""
        return [id for id, config in self.wanted.items() if config.service_id]

    def host_ports(self, task_id: str) -> tuple[Port, ...]:
        """Return a task's host-mode ports with the numbers that they have got."""
        return self._applied[task_id][1].host_ports if task_id in self._applied else ()

    def applied(self, task_id: str) -> tuple[TaskConfig, TaskResult] | None:
        """Return a task as the service holds it; None if it does not, or if that is unknown."""
        return self._applied.get(task_id)

    def note_exposed(self, task_id: str, info: Mapping[str, Any]) -> None:
        """Take `exposed` from an inspection. The engine lists no ports in a macvlan network."""
        ports = info["Config"].get("ExposedPorts") if info["State"].get("Running") else None
        self.exposed[task_id] = tuple(ports or ())

    async def missing_parents(self, names: Collection[str]) -> set[str]:
        """Return those of these parent devices that are gone for good. Raises `Unavailable`."""
        usable = (await self._client.status()).parents if names else None
        return set() if usable is None else set(filter(None, names)) - usable

    async def require(self, config: TaskConfig) -> TaskResult:
        """Add or change a task and wait until that is in force. Raises `TaskFailed`."""
        before = self.wanted.get(config.id)
        self.wanted[config.id] = config
        deadline = asyncio.get_running_loop().time() + REQUIRE_TIMEOUT_SECONDS
        try:
            while True:
                synced = self._synced
                try:
                    await self._send(config.id, always=True)  # its devices may be new
                except Unavailable as error:
                    if why := self.why_unusable():
                        raise TaskFailed(why) from error
                    if asyncio.get_running_loop().time() > deadline:
                        raise TaskFailed(error.message) from error
                    await until(synced, RETRY_SECONDS)
                else:
                    if config.id not in self._applied:
                        raise TaskFailed("the container was disconnected meanwhile")
                    return self._applied[config.id][1]
        except (InvalidArgument, TaskFailed) as error:
            await (self.delete(config.id) if before is None else self.update(before))
            raise TaskFailed(error.message) from error

    async def update(self, config: TaskConfig) -> None:
        """Add or change a task, now if the service responds and else later."""
        self.wanted[config.id] = config
        await self._try_send(config.id)

    async def withdraw(self, task_id: str) -> None:
        """Take a serving task out of its service: it loses its names and new connections."""
        config = self.wanted.get(task_id)
        if config is not None and config.state is TaskState.SERVING:
            await self.update(replace(config, state=TaskState.DRAINING))
            self._withdrawn_at[task_id] = asyncio.get_running_loop().time()

    async def drain(self, task_id: str, seconds: float | None = None) -> None:
        """Withdraw a task, and return `seconds` after that, by default `DRAIN_SECONDS`."""
        await self.withdraw(task_id)
        if task_id in self._withdrawn_at:
            end = self._withdrawn_at[task_id] + (DRAIN_SECONDS if seconds is None else seconds)
            await asyncio.sleep(end - asyncio.get_running_loop().time())

    async def delete(self, task_id: str) -> bool:
        """Remove a task. Returns whether there was one."""
        self._withdrawn_at.pop(task_id, None)
        self.exposed.pop(task_id, None)
        if self.wanted.pop(task_id, None) is None:
            if not (self._has_read_service or self.why_unusable()):
                self._unsent.add(task_id)
            return False
        await self._try_send(task_id)
        return True

    async def sync(self, *, restarted: bool) -> None:
        """Send what the service has missed. Raises `Unavailable`.

        `restarted`: this is the first contact with the service's process, so its tasks are read.
        """
        if restarted:
            held = await self._client.tasks()
            self._has_read_service = True
            for task_id, config in held.items():
                if task_id not in self._unsent:
                    self.wanted.setdefault(task_id, config)
            for task_id in self._applied.keys() - held.keys():
                del self._applied[task_id]
                self._unsent.add(task_id)
        self._synced.set()
        self._synced = asyncio.Event()
        for task_id in list(self._unsent):
            await self._try_send(task_id)
            if task_id in self._applied:
                self.on_change(task_id)

    def forget(self) -> None:
        """Drop all tasks: the node has left its swarm, and the service has removed them."""
        for known in (self.wanted, self.exposed, self._applied, self._unsent, self._withdrawn_at):
            known.clear()

    async def _try_send(self, task_id: str) -> None:
        self._unsent.add(task_id)
        try:
            with suppress(Unavailable, TimeoutError):
                async with asyncio.timeout(UPDATE_TIMEOUT_SECONDS):
                    await self._send(task_id)
        except InvalidArgument as error:
            log.warning("task %s is not in its networks: %s", task_id, error.message)

    async def _send(self, task_id: str, *, always: bool = False) -> None:
        async with self._locks.setdefault(task_id, asyncio.Lock()):
            config = self.wanted.get(task_id)
            if config is None:
                self._applied.pop(task_id, None)
                await self._client.delete_task(task_id)
            elif task_id not in self._applied or self._applied[task_id][0] != config:
                self._applied.pop(task_id, None)  # unknown if the call fails
                self._applied[task_id] = (config, await self._client.put_task(config))
            elif always:
                self._applied[task_id] = (config, await self._client.put_task(config))
            if self.wanted.get(task_id) == config:
                self._unsent.discard(task_id)
