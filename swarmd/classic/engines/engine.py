"""One engine of a classic cluster, and the loop that keeps our data about it up to date."""

from __future__ import annotations

import asyncio
import enum
import functools
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Any, Concatenate, ParamSpec

from msgspec import Struct

from swarmd.base.aio import Tasks, until
from swarmd.base.backoff import Backoff
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.classic.engines.calls import EngineCalls
from swarmd.classic.engines.enginestate import DEFAULT_OVERCOMMIT, EngineState
from swarmd.classic.engines.schemas import (
    CONTAINER,
    EVENT,
    IMAGE,
    INFO,
    INSPECTION,
    NETWORK,
    VOLUME,
    fitted,
    objects,
)
from swarmd.classic.scheduler.node import Node
from swarmd.gocompat.hostport import split_address
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.transport.http.jsonclient import segment

log = logging.getLogger("classic")

P = ParamSpec("P")

SPECS_SECONDS = 300.0
INSPECTIONS_AT_ONCE_MAX = 8
_VALIDATION = Backoff(base_seconds=1.0, cap_seconds=30.0)
# Container events that change nothing we keep.
_HARMLESS = frozenset(
    {"top", "resize", "export", "exec_create", "exec_start", "exec_detach", "exec_die", "attach"}
    | {"detach", "extract-to-dir", "copy", "archive-path"}
)


def reads_responses(
    refresh: Callable[Concatenate[Engine, P], Awaitable[None]],
) -> Callable[Concatenate[Engine, P], Awaitable[None]]:
    """Decorate a method so that a malformed response of the engine raises an `HTTPError`.

    A broken or hostile engine is then shown with an error, and the others are served as before.
    """

    @functools.wraps(refresh)
    async def reading(engine: Engine, /, *args: P.args, **kwargs: P.kwargs) -> None:
        try:
            await refresh(engine, *args, **kwargs)
        except (LookupError, TypeError, AttributeError, ValueError, RecursionError) as error:
            text = f"{engine.address} sent an invalid response: {error!r:.200}"
            raise HTTPError(502, text) from error

    return reading


class EngineStatus(enum.Enum):
    """An engine's state as `docker info` shows it."""

    PENDING = "Pending"
    HEALTHY = "Healthy"
    UNHEALTHY = "Unhealthy"
    DISCONNECTED = "Disconnected"


class EngineSettings(Struct, frozen=True):
    """How often an engine is checked, and after how many failures it counts as unhealthy.

    `overcommit`: the share by which containers may reserve more than the engine has.
    """

    refresh_seconds_min: float = 30.0
    refresh_seconds_max: float = 60.0
    failures_max: int = 3
    overcommit: float = DEFAULT_OVERCOMMIT


class Engine:
    """An engine of the cluster, and our data about it, which `run` keeps up to date."""

    def __init__(
        self,
        address: str,
        context: ssl.SSLContext | None,
        clock: Clock,
        entropy: Entropy,
        settings: EngineSettings,
        on_event: Callable[[Engine, dict[str, Any]], None],
    ) -> None:
        self.address = address
        self.ip = ""
        self.calls = EngineCalls(address, context)
        self.engine_state = EngineState(address, settings.overcommit)
        self.status = EngineStatus.PENDING
        self.error = ""
        self.failures = 0
        self.updated_at = clock.now()
        self._clock = clock
        self._entropy = entropy
        self._settings = settings
        self._on_event = on_event
        self._stale = asyncio.Event()
        self._full = False

    @property
    def id(self) -> str:
        """The id that the engine reports, with its address; "" before the first contact."""
        return self.engine_state.id

    @property
    def name(self) -> str:
        """The engine's host name; "" before the first contact."""
        return self.engine_state.name

    @property
    def healthy(self) -> bool:
        """Whether the engine responds."""
        return self.status is EngineStatus.HEALTHY

    @property
    def health(self) -> int:
        """Health in per cent; each failure in a row lowers it."""
        if not self.healthy or self.failures >= self._settings.failures_max:
            return 0
        return 100 - self.failures * 100 // self._settings.failures_max

    def node(self) -> Node:
        """Return the engine's data in the form that the scheduler needs."""
        return self.engine_state.node(self.health)

    def describe(self) -> dict[str, Any]:
        """Return this engine's facts, which inspections of its containers show as `Node`.

        The keys are those of Swarm v1: `ID`, `IP`, `Addr`, `Name`, `Cpus`, `Memory` (bytes),
        `Labels`.
        """
        engine_state = self.engine_state
        return {
            "ID": engine_state.id,
            "IP": self.ip,
            "Addr": self.address,
            "Name": engine_state.name,
            "Cpus": engine_state.cpus,
            "Memory": engine_state.memory,
            "Labels": engine_state.labels,
        }

    # Main loop

    async def run(self) -> None:
        """Connect to the engine, then keep the data about it up to date until cancelled."""
        attempt = 0
        while not await self._validated():
            await asyncio.sleep(_VALIDATION.delay(attempt, self._entropy))
            attempt += 1
        self.status = EngineStatus.HEALTHY
        log.info("Registered Engine %s at %s", self.name, self.address)
        self._emit("engine_connect")
        try:
            async with Tasks() as tasks:
                tasks.spawn(self._follow_events(), f"engine-events-{self.address}")
                await self._refresh_loop()
        finally:
            self.status = EngineStatus.DISCONNECTED
            log.info("Removed Engine %s", self.name)
            self._emit("engine_disconnect")

    async def _validated(self) -> bool:
        try:
            await self.refresh_specs()
            await self.refresh_all(full=True)
        except (HTTPError, SwarmError) as error:
            self._note(error.message)
            log.debug("Failed to validate pending node %s: %s", self.address, self.error)
            return False
        return True

    async def _refresh_loop(self) -> None:
        specs_at = self._clock.monotonic()
        while True:
            await until(self._stale, self._pause())
            self._stale.clear()
            try:
                old = self._clock.monotonic() - specs_at > SPECS_SECONDS
                if old or not self.healthy:
                    await self.refresh_specs()
                    specs_at = self._clock.monotonic()
                full, self._full = self._full, False
                await self.refresh_all(full=full)
            except (HTTPError, SwarmError) as error:
                self._note(error.message)
                log.debug("Engine refresh failed: %s: %s", self.name, self.error)

    def _pause(self) -> float:
        settings = self._settings
        if 0 < self.failures < settings.failures_max:
            return float(self.failures)  # after failures, check again soon
        extra = settings.refresh_seconds_min * max(0, self.failures - settings.failures_max)
        pause = self._entropy.uniform(settings.refresh_seconds_min, settings.refresh_seconds_max)
        return min(pause + extra, settings.refresh_seconds_max * 10)

    async def _follow_events(self) -> None:
        while True:
            try:
                async with self.checked() as calls:
                    await calls.client.call("GET", "/_ping")
                async with self.checked() as calls:
                    stream = calls.lines("GET", calls.target("/events"))
                    async with aclosing(stream):
                        async for event in stream:
                            await self._handle(event)
            except HTTPError as error:
                log.debug("events of %s: %s", self.name, error.message)
            self._stale.set()
            await asyncio.sleep(min(self.failures + 1, 10))

    async def _handle(self, event: dict[str, Any]) -> None:
        try:
            event = fitted(event, EVENT)
        except TypeError as error:
            log.debug("an event of %s is left out: %s", self.name, error)
            return
        try:
            await self._refresh_after(event)
        except (HTTPError, SwarmError) as error:
            log.debug("after an event of %s: %s", self.name, error.message)
        self._on_event(self, event)

    @reads_responses
    async def _refresh_after(self, event: dict[str, Any]) -> None:
        action = str(event.get("Action") or event.get("status") or "").partition(":")[0]
        actor = event.get("Actor") or {}
        id = str(actor.get("ID") or event.get("id") or "")
        match event.get("Type"):
            case "network":
                await self.refresh_networks()
            case "volume":
                await self.refresh_volumes()
            case "image":
                await self.refresh_images()
            case "container" if action == "commit":
                await self.refresh_images()
            case "container" if action not in _HARMLESS and id:
                await self.refresh_container(id)
            case "daemon" if action == "reload":
                await self.refresh_specs()

    def _emit(self, action: str) -> None:
        now = self._clock.now()
        event = {
            "status": action,
            "from": "swarm",
            "Type": "swarm",
            "Action": action,
            "Actor": {"ID": "", "Attributes": {}},
            "time": int(now),
            "timeNano": int(now * 1e9),
        }
        self._on_event(self, event)

    # Health

    @asynccontextmanager
    async def checked(self) -> AsyncIterator[EngineCalls]:
        """Within a `with` block, make requests to the engine, and note whether it responds.

        Yields the client for the requests. Errors in the block are raised again.
        """
        try:
            yield self.calls
        except Unreachable as error:
            self._failed(error.message)
            raise
        except HTTPError:
            self._responded()
            raise
        self._responded()

    def _failed(self, message: str) -> None:
        self.failures += 1
        self._note(message)
        if self.healthy and self.failures >= self._settings.failures_max:
            self.status = EngineStatus.UNHEALTHY
            log.error("Flagging engine %s as unhealthy: %s", self.name, message)
            self._emit("engine_disconnect")

    def _responded(self) -> None:
        self.failures = 0
        self.error = ""
        self.updated_at = self._clock.now()
        if self.status is EngineStatus.UNHEALTHY:
            self.status = EngineStatus.HEALTHY
            log.info("Engine %s came back to life", self.name)
            # Anything may have changed while the engine did not respond.
            self._full = True
            self._stale.set()
            self._emit("engine_reconnect")

    def _note(self, message: str) -> None:
        self.error = message.strip()
        self.updated_at = self._clock.now()

    # Refreshing; all raise `HTTPError`

    @reads_responses
    async def refresh_specs(self) -> None:
        """Read the engine's /info and /version again.

        Raises `SwarmError` when the engine cannot be a member of the cluster.
        """
        self.ip = await self._resolve()
        async with self.checked() as calls:
            version = await calls.client.get_json("/version")
            calls.negotiate(
                str(version.get("ApiVersion") or ""), str(version.get("MinAPIVersion") or "")
            )
            info = fitted(await calls.get("/info"), INFO)
        self.engine_state.take_specs(info, version, self._clock.now())

    async def _resolve(self) -> str:
        loop = asyncio.get_running_loop()
        try:
            host, port = split_address(self.address)
            found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:
            raise self.calls.client.gone(str(error)) from error
        return str(found[0][4][0])

    async def refresh_all(self, *, full: bool) -> None:
        """Read the engine's containers, images, volumes and networks again.

        Inspects a container only if its entry in the list has changed, or if `full` is true.
        """
        await self.refresh_containers(full=full)
        await self.refresh_images()
        await self.refresh_volumes()
        await self.refresh_networks()

    @reads_responses
    async def refresh_containers(self, *, full: bool = True) -> None:
        """Read the engine's containers again.

        Inspects a container only if its entry in the list has changed, or if `full` is true.
        """
        async with self.checked() as calls:
            summaries = objects(await calls.get("/containers/json", all=True), CONTAINER, "Id")
        present = {str(summary.get("Id")) for summary in summaries}
        engine_state = self.engine_state
        wanted = [s for s in summaries if full or engine_state.wants_inspection(s)]
        for start in range(0, len(wanted), INSPECTIONS_AT_ONCE_MAX):
            await self._inspect(wanted[start : start + INSPECTIONS_AT_ONCE_MAX])
        for summary in summaries:
            if str(summary.get("Id")) in engine_state.containers:
                engine_state.take_container(summary, None)
        for id in sorted(set(engine_state.containers) - present):
            del engine_state.containers[id]

    async def _inspect(self, summaries: Sequence[dict[str, Any]]) -> None:
        ids = [str(summary["Id"]) for summary in summaries]
        async with Tasks() as tasks:
            jobs = [tasks.spawn(self._inspection(id), "inspect") for id in ids]
            await asyncio.wait(jobs)
        for summary, job in zip(summaries, jobs, strict=True):
            outcome = job.result()
            if isinstance(outcome, HTTPError):
                raise outcome
            if outcome is not None:
                fitted(outcome, INSPECTION)
                self.engine_state.take_container(summary, outcome)

    async def _inspection(self, id: str) -> dict[str, Any] | HTTPError | None:
        """Return the engine's inspection of one container.

        None when the container has vanished; other errors are returned, because a task group would
        wrap them.
        """
        try:
            async with self.checked() as calls:
                found: dict[str, Any] = await calls.get(f"/containers/{segment(id)}/json")
                return found
        except HTTPError as error:
            return None if error.status == 404 else error

    @reads_responses
    async def refresh_container(self, id: str) -> None:
        """Read one container of the engine again, by its full id."""
        async with self.checked() as calls:
            response = await calls.get("/containers/json", all=True, filters={"id": [id]})
        found = objects(response, CONTAINER, "Id")
        lines = [summary for summary in found if summary.get("Id") == id]
        if lines:
            await self._inspect(lines)
        else:
            self.engine_state.containers.pop(id, None)

    @reads_responses
    async def refresh_images(self) -> None:
        """Read the engine's images again."""
        async with self.checked() as calls:
            response = await calls.get("/images/json", all=True)
        self.engine_state.images = objects(response, IMAGE, "Id")

    @reads_responses
    async def refresh_networks(self) -> None:
        """Read the engine's networks again."""
        async with self.checked() as calls:
            found = objects(await calls.get("/networks"), NETWORK, "Id", "Name")
        self.engine_state.networks = {str(network["Id"]): network for network in found}

    @reads_responses
    async def refresh_volumes(self) -> None:
        """Read the engine's volumes again."""
        async with self.checked() as calls:
            response = await calls.get("/volumes") or {}
        found = objects(response.get("Volumes"), VOLUME, "Name")
        self.engine_state.volumes = {str(volume["Name"]): volume for volume in found}
