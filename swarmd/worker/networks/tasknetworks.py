"""Takes a task through its networks: connected before its start, published, drained, released."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.extensions import stop_delay
from swarmd.cluster.model.networks import is_overlay, is_predefined
from swarmd.dataplane.dns.resolvconf import ResolvConf
from swarmd.dataplane.ports.sourceports import budget_problem, source_ports
from swarmd.dataplane.protocol import TaskConfig, TaskState
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import segment
from swarmd.worker.engine.base import Container, Health, Phase, TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.networks.attachments import ContainerAttacher
from swarmd.worker.networks.containerrules import rules_for
from swarmd.worker.networks.dns import ContainerDns
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.enginenetworks import BrokenContainer, EngineNetworks
from swarmd.worker.networks.inspection import Inspection, container_of_event, endpoints_of
from swarmd.worker.networks.networks import (
    LocalEndpoint,
    interface_fault,
    node_endpoints,
    with_networks,
    with_options,
)
from swarmd.worker.networks.overlay import has_overlay, port_status, task_config
from swarmd.worker.networks.records import AttachmentRecords
from swarmd.worker.networks.resolvfiles import ResolvFiles

log = logging.getLogger(__name__)

RUNNING = api.TaskState.RUNNING
WATCH_INTERVAL_SECONDS = 2.0


class TaskNetworks:
    """The executor's steps that concern networks. `spec` is always the expanded container spec.

    They raise `TaskFailed`, `ValueError` for an unusable network, and the engine's `HTTPError`.
    """

    def __init__(self, engine: EngineConnector, endpoints: Endpoints, state_dir: Path) -> None:
        self._engine = engine
        self.endpoints = endpoints
        self.engine_networks = EngineNetworks(engine, endpoints)
        self._broken: dict[str, BrokenContainer] = {}  # by the container's id
        self.dns = ContainerDns(engine, ResolvFiles(state_dir / "resolv"))
        records = AttachmentRecords(state_dir / "attachments")
        self.attachments = ContainerAttacher(
            engine, endpoints, self.engine_networks, self.dns, records
        )
        self._container_ids: dict[str, str] = {}  # of tasks in overlay networks, by the task's id

    @asynccontextmanager
    async def prepared(
        self, task: api.Task, spec: api.ContainerSpec
    ) -> AsyncIterator[list[LocalEndpoint]]:
        """Create the task's networks, and keep them while the block creates its container."""
        endpoints = await self._require(task, spec)
        with self.engine_networks.pinned(endpoints):
            await self.engine_networks.ensure(endpoints)
            yield endpoints

    async def create_request(
        self, task: api.Task, body: Json, endpoints: Sequence[LocalEndpoint]
    ) -> Json:
        """Return `body`, for POST /containers/create, with the `prepared` networks and DNS."""
        connect_all = (await self._engine.dialect()).creates_with_all_networks
        body = with_networks(body, endpoints, connect_all=connect_all)
        if defaults := await self._dns_defaults(task):
            host = await self.dns.with_resolver(body["HostConfig"], endpoints, defaults, task.id)
            return body | {"HostConfig": host}
        return body

    async def start(
        self,
        task: api.Task,
        spec: api.ContainerSpec,
        info: Json,
        start: Callable[[], Awaitable[object]],
    ) -> None:
        """Call `start` once the container, whose inspection is `info`, has all its networks.

        Raises `TaskFailed` if the engine then gives it another address or MAC than it was asked to.
        """
        await self.engine_networks.start(info, await self._require(task, spec), start)
        if self.endpoints.applied(task.id):
            info = await self._engine.calls().get(f"/containers/{segment(info['Id'])}/json")
            self.verify(task, info)
            await self.redirect(task, info)

    async def redirect(self, task: api.Task, info: Json) -> None:
        """Give a running container the rules and routes that it needs, unless that is done.

        swarmd may have ended just after the container's start, so every inspection calls this. A
        failure ends only a task that is starting.
        """
        if not (applied := self.endpoints.applied(task.id)):
            return
        container = Inspection.parse(info)
        self._container_ids[task.id] = container.id
        self.endpoints.note_exposed(task.id, info)
        if container.id in self.endpoints.wanted:
            # `network connect` has added an overlay network, so `attachments` sets the rules.
            self.dns.forget(task.id)
            return
        try:
            await self.dns.apply(task.id, container, rules_for(applied[0], container), applied)
        except HTTPError as error:
            if task.status.state < RUNNING:
                raise
            log.warning("%s", error.message)

    def on_event(self, event: Json) -> None:
        """Note an event of the engine. A task is inspected again when its networks change."""
        self.attachments.on_event(event)
        if event.get("Type") == "network":
            changed = container_of_event(event)
            for task_id, container_id in self._container_ids.items():
                if container_id == changed:
                    self.endpoints.on_change(task_id)

    def forget(self, task_id: str) -> None:
        """Note that a task or an attachment is being removed."""
        self.attachments.forget(task_id)
        self.dns.forget(task_id)
        self.dns.files.delete(task_id)
        self._container_ids.pop(task_id, None)

    def verify(self, task: api.Task, info: Json) -> None:
        """Raise `TaskFailed` if the container runs without its networks, addresses or MACs."""
        applied = self.endpoints.applied(task.id)
        if max(task.desired_state, task.status.state) > RUNNING or not info["State"].get("Running"):
            return
        connected = {endpoint.network_id for endpoint in endpoints_of(info)}
        for network in (attachment.network for attachment in task.networks):
            if not (is_overlay(network) or is_predefined(network) or network.id in connected):
                name = network.spec.annotations.name
                raise TaskFailed(f"the container is not connected to the network {name}")
        if applied and (fault := interface_fault(info, applied[1].interfaces)):
            raise TaskFailed(fault)

    async def _dns_defaults(self, task: api.Task) -> ResolvConf | None:
        """Return the engine's DNS settings; None if the container keeps them unchanged."""
        if not has_overlay(task):
            return None
        networks = (attachment.network for attachment in task.networks)
        has_bridge = any(
            network.driver_state.name == "bridge" and not is_predefined(network)
            for network in networks
        )
        return await self.dns.for_creation(has_bridge=has_bridge)

    async def observe(
        self,
        task: api.Task,
        spec: Callable[[], Awaitable[api.ContainerSpec]],
        seen: Container | None,
        info: Json | None,
    ) -> Container | None:
        """Publish or release a task as its container is now. Returns `seen` with its host ports.

        `info` is the inspection from which `seen` was read.
        """
        if not has_overlay(task):
            return seen
        ending = task.desired_state > RUNNING or task.status.state > RUNNING
        if seen is None or seen.phase is not Phase.RUNNING:
            if ending or (seen is not None and seen.phase is Phase.ENDED):
                await self.release(task.id)
            return seen
        if not ending and seen.id in self._broken:
            raise TaskFailed(self._broken[seen.id].reason)
        known = self.endpoints.wanted.get(task.id)
        draining = known is not None and known.state is TaskState.DRAINING
        if not (ending or draining or seen.health is Health.UNHEALTHY):
            state = TaskState.PREPARED if seen.health is Health.PENDING else TaskState.SERVING
            await self.endpoints.update(await self._config(task, await spec(), state, info))
        return replace(seen, ports=port_status(self.endpoints.host_ports(task.id)))

    async def watch_parents(self, parents: Callable[[], frozenset[str] | None]) -> None:
        """Fail the tasks that have lost an interface, until cancelled.

        `parents` returns the latest `DataplaneStatus.parents`. The engine is asked only when they
        change, and while a container is broken.
        """
        compared, self._broken = None, {}
        while True:
            if (current := parents()) is not None and (current != compared or self._broken):
                try:
                    self._broken = await self.engine_networks.broken_containers()
                    compared = current
                except (HTTPError, SwarmError) as error:
                    log.debug("engine networks cannot be compared with their devices: %s", error)
                for container in self._broken.values():
                    if container.task_id:
                        self.endpoints.on_change(container.task_id)
            await asyncio.sleep(WATCH_INTERVAL_SECONDS)

    def warnings(self) -> list[str]:
        """Return what an operator should know about the names and ports of containers."""
        plain = (container for container in self._broken.values() if not container.task_id)
        broken = (f"{container.name} must be restarted: {container.reason}" for container in plain)
        return [self.dns.warning, *self.attachments.warnings(), *broken]

    async def drain(self, task: api.Task) -> None:
        """Take a task out of service, and return when its stop delay is over."""
        delay = stop_delay(task)
        if has_overlay(task):
            await self.endpoints.drain(task.id, delay)
        elif delay and task.status.state == RUNNING:  # a proxy may find it by its host's port
            await asyncio.sleep(delay)

    async def release(self, task_id: str) -> None:
        """Free the addresses and ports of a task whose container has ended."""
        if await self.endpoints.delete(task_id):
            await self.engine_networks.remove_unused()

    async def leave(self) -> None:
        """Remove the engine networks of a swarm that this node has left."""
        self.endpoints.forget()
        await self.attachments.disconnect_all()
        await self.engine_networks.remove_unused()

    async def _require(self, task: api.Task, spec: api.ContainerSpec) -> list[LocalEndpoint]:
        ports = ((port.protocol, port.published_port) for port in task.endpoint.ports)
        if problem := budget_problem(ports, source_ports()):
            raise TaskFailed(problem)
        found = node_endpoints(attachment.network for attachment in task.networks)
        if has_overlay(task):
            config = await self._config(task, spec, TaskState.PREPARED)
            result = await self.endpoints.require(config)
            found += await self.engine_networks.overlay_endpoints(config, result)
        dialect = await self._engine.dialect()
        return [with_options(endpoint, task, dialect) for endpoint in found]

    async def _config(
        self, task: api.Task, spec: api.ContainerSpec, state: TaskState, info: Json | None = None
    ) -> TaskConfig:
        config = task_config(task, spec, state, Inspection.parse(info) if info else None)
        if self.endpoints.why_unusable():
            return config
        dns = await self._dns_defaults(task)
        if dns is None:
            return replace(config, dns_redirected=True)
        return replace(config, engine_dns_servers=dns.servers)
