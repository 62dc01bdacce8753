"""Restarts containers of failed nodes elsewhere, and cleans up when the node is back."""

from __future__ import annotations

import asyncio
import logging

from swarmd.base.aio import ChannelClosed
from swarmd.base.errors import SwarmError
from swarmd.classic.engines.cluster import Cluster
from swarmd.classic.engines.creation import ContainerCreator
from swarmd.classic.engines.engine import Engine
from swarmd.classic.scheduler.node import EngineContainer
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import segment

log = logging.getLogger("classic")


class Watchdog:
    """Creates the containers of a failed engine on others, if their reschedule policy asks for it.

    When the engine returns, its copies of these containers are removed.
    """

    def __init__(self, cluster: Cluster, creator: ContainerCreator) -> None:
        self._cluster = cluster
        self._creator = creator

    async def run(self, ready: asyncio.Event) -> None:
        """React to engines that fail and return, until cancelled. Sets `ready` once it listens."""
        while True:
            channel, leave = self._cluster.listen()
            ready.set()
            try:
                while True:
                    event = await channel.get()
                    match event.message.get("Action"):
                        case "engine_disconnect":
                            await self._reschedule(event.engine)
                        case "engine_connect" | "engine_reconnect":
                            await self._remove_duplicates(event.engine)
            except ChannelClosed:
                log.warning("the watchdog missed events: it starts over")
            finally:
                leave()

    async def _reschedule(self, engine: Engine) -> None:
        for id in sorted(engine.engine_state.containers):
            container = engine.engine_state.containers[id]
            if not container.config.reschedules() or engine.healthy:
                continue
            # Remove it first: it holds the name that the new container needs.
            del engine.engine_state.containers[id]
            try:
                await self._move(engine, container)
            except (HTTPError, SwarmError) as error:
                engine.engine_state.containers[id] = container
                log.error("Failed to reschedule container %s: %s", id, error.message)

    async def _move(self, engine: Engine, container: EngineContainer) -> None:
        names = container.names
        if not names:
            return
        config = container.config.copy()
        endpoints = config.body["NetworkingConfig"].get("EndpointsConfig") or {}
        # Addresses and network ids of the old node are not valid elsewhere.
        config.body["NetworkingConfig"]["EndpointsConfig"] = {
            name: {key: value for key, value in (settings or {}).items() if key == "Aliases"}
            for name, settings in endpoints.items()
            if name == config.network_mode
        }
        where, id = await self._creator.create(config, names[0].removeprefix("/"), "")
        log.info(
            "Rescheduled container %s from %s to %s as %s",
            *(container.id, engine.name, where.name, id),
        )
        if container.state.get("Running"):
            async with where.checked() as calls:
                await calls.post(f"/containers/{segment(id)}/start")
            await where.refresh_container(id)

    async def _remove_duplicates(self, engine: Engine) -> None:
        for id in sorted(engine.engine_state.containers):
            container = engine.engine_state.containers[id]
            swarm_id = container.config.swarm_id
            if not swarm_id or not container.config.reschedules():
                continue
            if not any(
                other is not engine and twin.config.swarm_id == swarm_id
                for other, twin in self._cluster.containers()
            ):
                continue
            log.info("container %s was rescheduled, removing it from %s", id, engine.name)
            try:
                async with engine.checked() as calls:
                    await calls.delete(f"/containers/{segment(id)}", force=True, v=True)
                await engine.refresh_container(id)
            except (HTTPError, SwarmError) as error:
                log.error("Failed to remove duplicate container %s: %s", id, error.message)
