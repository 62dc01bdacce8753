"""Takes a task through its networks: connected before its start, published, drained, released."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmd import api
from swarmd.worker.executor.attachments import ContainerAttacher
from swarmd.worker.executor.base import Container, Health, Phase
from swarmd.worker.executor.client import EngineConnector
from swarmd.worker.executor.copies import NetworkCopies
from swarmd.worker.executor.endpoints import Endpoints
from swarmd.worker.executor.networks import Json, LocalEndpoint, node_endpoints, overlay_endpoints
from swarmd.worker.executor.overlay import has_overlay, port_status, task_config
from swarmd.worker.network.protocol import TaskState

RUNNING = api.TaskState.RUNNING


class TaskNetworks:
    """The executor's steps that concern networks. `spec` is always the expanded container spec.

    They raise `TaskFailed`, `ValueError` for an unusable network, and the engine's `HTTPError`.
    """

    def __init__(self, engine: EngineConnector, endpoints: Endpoints) -> None:
        self._engine = engine
        self.endpoints = endpoints
        self.copies = NetworkCopies(engine, endpoints)
        self.attachments = ContainerAttacher(engine, endpoints, self.copies)

    @asynccontextmanager
    async def prepared(
        self, task: api.Task, spec: api.ContainerSpec
    ) -> AsyncIterator[list[LocalEndpoint]]:
        """Create the task's networks, and keep them while the block creates its container."""
        endpoints = await self._require(task, spec)
        with self.copies.pinned(endpoints):
            await self.copies.ensure(endpoints)
            yield endpoints

    async def start(
        self,
        task: api.Task,
        spec: api.ContainerSpec,
        info: Json,
        start: Callable[[], Awaitable[object]],
    ) -> None:
        """Call `start` once the container, whose inspection is `info`, has all its networks."""
        await self.copies.start(info, await self._require(task, spec), start)

    async def observe(
        self,
        task: api.Task,
        spec: Callable[[], Awaitable[api.ContainerSpec]],
        seen: Container | None,
    ) -> Container | None:
        """Publish or release a task as its container is now. Returns `seen` with its host ports."""
        if not has_overlay(task):
            return seen
        ending = task.desired_state > RUNNING or task.status.state > RUNNING
        if seen is None or seen.phase is not Phase.RUNNING:
            if ending or (seen is not None and seen.phase is Phase.ENDED):
                await self.release(task.id)
            return seen
        known = self.endpoints.wanted.get(task.id)
        draining = known is not None and known.state is TaskState.DRAINING
        if not (ending or draining or seen.health is Health.UNHEALTHY):
            state = TaskState.PREPARED if seen.health is Health.PENDING else TaskState.SERVING
            await self.endpoints.update(task_config(task, await spec(), state, seen.id))
        return replace(seen, ports=port_status(self.endpoints.host_ports(task.id)))

    async def release(self, task_id: str) -> None:
        """Free the addresses and ports of a task whose container has ended."""
        if await self.endpoints.delete(task_id):
            await self.copies.remove_unused()

    async def leave(self) -> None:
        """Remove the engine's copies of the networks of a swarm that this node has left."""
        self.endpoints.forget()
        await self.attachments.disconnect_all()
        await self.copies.remove_unused()

    async def _require(self, task: api.Task, spec: api.ContainerSpec) -> list[LocalEndpoint]:
        found = node_endpoints(one.network for one in task.networks)
        if has_overlay(task):
            config = task_config(task, spec, TaskState.PREPARED)
            result = await self.endpoints.require(config)
            dialect = await self._engine.dialect()
            found += overlay_endpoints(config, result, podman=dialect.is_podman)
        return found
