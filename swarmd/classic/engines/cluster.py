"""All engines of a cluster. Discovery adds and removes them.

Searches use the data last read from the engines, without asking them again.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from swarmd.base.aio import Channel, Tasks, cancel_and_wait, first_of
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.base.limits import WATCH_EVENTS_MAX
from swarmd.classic.discovery.backends import DiscoveryBackend, watch
from swarmd.classic.engines.engine import Engine, EngineSettings, EngineStatus
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.node import EngineContainer, Node, find_container
from swarmd.classic.scheduler.select import ContainerScheduler

log = logging.getLogger("classic")

# Pause before an engine is used again after an unexpected error.
RESTART_SECONDS = 60


class ClusterEvent(Struct, frozen=True):
    """An event of one engine."""

    engine: Engine
    message: dict[str, Any]


class Cluster:
    """The engines, by address. `run` keeps them up to date."""

    def __init__(
        self,
        backend: DiscoveryBackend,
        scheduler: ContainerScheduler,
        clock: Clock,
        entropy: Entropy,
        *,
        context: ssl.SSLContext | None = None,
        settings: EngineSettings | None = None,
        heartbeat_seconds: float = 60.0,
    ) -> None:
        self.scheduler = scheduler
        self.clock = clock
        self.entropy = entropy
        self.engines: dict[str, Engine] = {}
        # Swarm id -> container that is being created, as the scheduler must count it.
        self.pending: dict[str, EngineContainer] = {}
        self._backend = backend
        self._context = context
        self._settings = settings or EngineSettings()
        self._heartbeat_seconds = heartbeat_seconds
        self._lives: dict[str, asyncio.Task[None]] = {}
        self._listeners: list[Channel[ClusterEvent]] = []

    async def run(self, ready: asyncio.Event) -> None:
        """Add and remove engines as discovery reports them, until cancelled.

        Sets `ready` immediately, without waiting for an engine, because engines come and go.
        """
        async with Tasks() as tasks:
            ready.set()
            async for addresses in watch(
                self._backend, self._heartbeat_seconds, _log_discovery_error
            ):
                for gone in sorted(set(self.engines) - set(addresses)):
                    await self._remove(gone)
                for new in addresses:
                    if new not in self.engines:
                        self._add(tasks, new)

    def _add(self, tasks: Tasks, address: str) -> None:
        engine = Engine(
            address, self._context, self.clock, self.entropy, self._settings, self._publish_event
        )
        self.engines[address] = engine
        self._lives[address] = tasks.spawn(self._supervise(engine), f"engine-{address}")

    async def _supervise(self, engine: Engine) -> None:
        """Run `engine` for ever. An unexpected error with one engine does not stop the others."""
        while True:
            try:
                await engine.run()
            except Exception as error:
                log.exception("engine %s is given up for %d s", engine.address, RESTART_SECONDS)
                cause = first_of(error) if isinstance(error, ExceptionGroup) else error
                engine.error = f"internal error: {cause!r:.200}"
            await asyncio.sleep(RESTART_SECONDS)

    async def _remove(self, address: str) -> None:
        log.info("discovery no longer names %s", address)
        await cancel_and_wait(self._lives.pop(address))
        self.engines.pop(address)

    # Searching

    def members(self) -> list[Engine]:
        """Return the engines that have responded at least once, sorted by name.

        Some may be unhealthy now.
        """
        return [engine for engine in self.everybody() if engine.status is not EngineStatus.PENDING]

    def everybody(self) -> list[Engine]:
        """Return all engines, also those that have not answered yet, sorted by name."""
        return sorted(self.engines.values(), key=lambda engine: (engine.name, engine.address))

    def nodes(self) -> list[Node]:
        """Return the engines as the scheduler sees them.

        Containers that are being created count, too.
        """
        nodes = []
        for engine in self.members():
            node = engine.node()
            for swarm_id, container in sorted(self.pending.items()):
                here = container.engine_id == node.id
                if here and not any(c.config.swarm_id == swarm_id for c in node.containers):
                    node.add(container)
            nodes.append(node)
        return nodes

    def containers(self) -> list[tuple[Engine, EngineContainer]]:
        """Return all containers with their engines."""
        return [
            (engine, engine.engine_state.containers[id])
            for engine in self.members()
            for id in sorted(engine.engine_state.containers)
        ]

    def container(self, wanted: str) -> tuple[Engine, EngineContainer] | None:
        """Return the container (and engine) that `wanted` names, or None. See `find_container`."""
        pairs = self.containers()
        found = find_container([container for _, container in pairs], wanted)
        return next((pair for pair in pairs if pair[1] is found), None)

    def name_is_taken(self, name: str) -> bool:
        """Whether a container, existing or being created, has this name."""
        bare = name.removeprefix("/")
        if not bare:
            return False
        taken = {known.removeprefix("/") for _, c in self.containers() for known in c.names}
        taken |= {known.removeprefix("/") for c in self.pending.values() for known in c.names}
        return bare in taken

    def select(self, config: ContainerConfig) -> list[Engine]:
        """Return the engines that may take the container, best first. Raises `NoNode`."""
        by_id = {engine.id: engine for engine in self.members()}
        return [by_id[node.id] for node in self.scheduler.select(config, self.nodes())]

    def any_engine(self) -> Engine:
        """Return a healthy engine, for a request that every engine can handle. Raises `NoNode`."""
        return self.select(ContainerConfig({}))[0]

    # Events

    def listen(self) -> tuple[Channel[ClusterEvent], Callable[[], None]]:
        """Return a channel with all events from now on, and a function that ends it.

        A listener that does not keep up is disconnected.
        """
        channel: Channel[ClusterEvent] = Channel(WATCH_EVENTS_MAX)
        self._listeners.append(channel)

        def leave() -> None:
            if channel in self._listeners:
                self._listeners.remove(channel)
            channel.close()

        return channel, leave

    @property
    def listeners(self) -> int:
        """How many channels from `listen` receive the engines' events now."""
        return len(self._listeners)

    def _publish_event(self, engine: Engine, message: dict[str, Any]) -> None:
        event = ClusterEvent(engine, message)
        for channel in list(self._listeners):
            if not channel.put_nowait(event):
                self._listeners.remove(channel)


def _log_discovery_error(error: SwarmError) -> None:
    log.error("Discovery error: %s", error.message)
