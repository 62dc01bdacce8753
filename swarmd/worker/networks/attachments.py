"""Attaches containers of `docker run` and `network connect` to the swarm's networks.

A request gets its addresses from the managers, states what it wants as a `Change`, and has the
`Reconciler` apply that. An event or an assignment only marks a container, and `run` applies its
plan. All decisions about ports, names and routes are in `standalone.plan`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from http import HTTPStatus
from weakref import WeakValueDictionary

from swarmd import api
from swarmd.base.aio import uninterrupted, until
from swarmd.base.entropy import SystemEntropy, new_id
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.networks import with_swarm_names
from swarmd.transport.http.errors import HTTPError, not_found
from swarmd.transport.http.jsonclient import segment
from swarmd.worker.engine.base import Container, Phase, TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.networks import requests, standalone
from swarmd.worker.networks.assignments import Assignments, CallManager, key_of
from swarmd.worker.networks.containerrules import NO_RULES
from swarmd.worker.networks.dns import ContainerDns
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.enginenetworks import EngineNetworks
from swarmd.worker.networks.inspection import (
    Endpoint,
    EndpointSettings,
    Inspection,
    RunState,
    container_of_event,
    endpoints_of,
    inspect_container,
)
from swarmd.worker.networks.networks import LocalEndpoint
from swarmd.worker.networks.reconciler import Reconciler
from swarmd.worker.networks.records import AttachmentRecords, adoption_labels, new_record
from swarmd.worker.networks.standalone import Change, Connection

log = logging.getLogger(__name__)

SETTLE_INTERVAL_SECONDS = 30.0
# The engine finishes creating a container even if the client has gone, so its record is awaited.
CREATE_GRACE_SECONDS = 60.0
_ACTIONS = ("start", "die", "died", "destroy", "remove", "rename", "connect", "disconnect")


class ContainerAttacher:
    """Implements `engineapi.Attacher`. Its requests raise `HTTPError` for the REST client."""

    def __init__(
        self,
        engine: EngineConnector,
        endpoints: Endpoints,
        networks: EngineNetworks,
        dns: ContainerDns,
        records: AttachmentRecords,
    ) -> None:
        self._calls = engine.calls
        self._endpoints = endpoints
        self._networks = networks
        self._dns = dns
        self.records = records
        self._assignments = Assignments(endpoints.why_unusable)
        self._reconciler = Reconciler(engine, endpoints, networks, dns, records, self._assignments)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._marked: set[str] = set()  # the keys of the containers that `run` is to look at
        self._has_marks = asyncio.Event()
        # The keys whose `Plan.needs_start` was tried since the last sweep. A failure causes events.
        self._restarted: set[str] = set()

    @property
    def active(self) -> bool:
        """True while this node is in a swarm."""
        return self._assignments.call_manager is not None

    def warnings(self) -> list[str]:
        """Return a text for each container that has lost its address, DNS server or ports."""
        latest = self._reconciler.latest.values()
        return [text for name, plan in latest for text in standalone.warnings_of(name, plan)]

    # Requests

    async def create(
        self, body: Json, name: str, send: Callable[[Json], Awaitable[Json]]
    ) -> Json | None:
        """Create a container through `send`, and return the response for the client.

        `body` is that of POST /containers/create. Returns None if it names no swarm network.
        """
        key, response = new_id(SystemEntropy()), Json()
        joins: dict[str, Connection] = {}  # by the names that `body` uses

        async def create_in(endpoints: Sequence[LocalEndpoint]) -> None:
            requested, by_name = (
                requests.host_settings(body),
                dict(zip(joins, endpoints, strict=True)),
            )
            request = requests.create_request(body, by_name, adoption_labels(key, requested))
            overlays = [endpoint for endpoint in endpoints if endpoint.interface]
            has_bridge = len(overlays) < len(named)
            if overlays and (defaults := await self._dns.for_creation(has_bridge=has_bridge)):
                host = await self._dns.with_resolver(request["HostConfig"], overlays, defaults)
                request["HostConfig"] = host
            response.update(await send(request))
            given = requests.host_settings(request)
            self.records.add(new_record(key, response["Id"], requested, given))

        async with self._changing(key):
            named = requests.named_networks(body)
            for network, settings in named.items():
                if attachment := await self._attach(key, network, settings):
                    joins[network] = Connection(attachment, settings)
            if not joins:
                return None
            change = Change(joins=tuple(joins.values()))
            await uninterrupted(
                self._reconciler.apply(key, change, create_in), CREATE_GRACE_SECONDS
            )
        warnings = requests.creation_warnings(body, name, change.joins)
        return response | {"Warnings": [*(response.get("Warnings") or ()), *warnings]}

    async def start(self, name: str, start: Callable[[], Awaitable[object]]) -> bool:
        """Call `start` once a container has its addresses. False if it is in no swarm network."""
        async with self._changing_container(name) as (key, container):
            losses = standalone.losses_of(container, self.records.get(key))
            if losses and container.state is RunState.CREATED and container.endpoints:
                raise HTTPError(HTTPStatus.CONFLICT, standalone.loss_text(container.name, losses))
            if container.is_task or not container.swarm_endpoints:
                return False
            await self._start(key, container, start)
        return True

    async def connect(self, network: str, name: str, endpoint_config: Json) -> bool:
        """Connect a container to a network. False if the engine can do that alone.

        For a container that does not run, this replaces its settings in that network. The status
        is 404 for an unknown container, and 409 if it runs and is already connected.
        """
        async with self._changing_container(name) as (key, container):
            settings = EndpointSettings.parse(endpoint_config)
            present = requests.find_endpoint(container, network)
            if present and container.is_started:
                text = f"{container.name} is already attached to network {present.name}"
                raise HTTPError(HTTPStatus.CONFLICT, with_swarm_names(text))
            attachment = self._held(key, container, present) if present else None
            if attachment is None or not standalone.suits(attachment, settings.static_address):
                attachment = await self._attach(key, network, settings)
            if attachment:
                leaves = (present.name,) if present else ()
                change = Change(leaves, joins=(Connection(attachment, settings),))
            elif self._is_followed(key):
                change = Change(joins_local=Endpoint(network, settings))
            else:
                return False
            await self._reconciler.apply(key, change)
        return True

    async def disconnect(self, network: str, name: str) -> bool:
        """Disconnect a container from a network. False if it is in no such network of the swarm.

        Even its last overlay network is not refused: tools reconnect a container to change it.
        """
        if await inspect_container(self._calls(), name) is None:
            return False  # The name may be that of an endpoint without a container.
        async with self._changing_container(name) as (key, container):
            if endpoint := requests.find_endpoint(container, network):
                await self._reconciler.apply(key, Change(leaves=(endpoint.name,)))
        return endpoint is not None

    async def _start(
        self, key: str, container: Inspection, start: Callable[[], Awaitable[object]]
    ) -> None:
        leaves, joins = [], []
        for network_id, endpoint in container.swarm_endpoints.items():
            network = with_swarm_names(endpoint.name)
            attachment = self._held(key, container, endpoint)
            if attachment is None:
                # The endpoint has a former address. Its network may have been created again, too.
                leaves.append(endpoint.name)
                attachment = await self._assignments.attach(key, (network_id, network))
            if attachment is None:
                raise not_found(f"network {network} not found")
            joins.append(Connection(attachment, endpoint.settings))
        change = Change(tuple(leaves), tuple(joins), starts=True)
        await self._reconciler.apply(key, change, lambda _: start())

    def _held(self, key: str, container: Inspection, endpoint: Endpoint) -> api.Task | None:
        for attachment in self._assignments.of(key):
            is_there = attachment.networks[0].network.id == endpoint.network_id
            if is_there and standalone.is_needed(attachment, container):
                return attachment
        return None

    async def _attach(self, key: str, network: str, settings: EndpointSettings) -> api.Task | None:
        targets = requests.swarm_targets(network, await self._calls().get("/networks") or [])
        return await self._assignments.attach(key, targets, settings.static_address)

    @asynccontextmanager
    async def _changing_container(self, name: str) -> AsyncIterator[tuple[str, Inspection]]:
        """Like `_changing`. Yields a container's key, and its state after earlier requests."""
        container = await inspect_container(self._calls(), name)
        if container is None:
            raise not_found(f"No such container: {name}")
        await self.records.adopt(self._calls(), container)
        key = self.records.of(container.id).key
        async with self._changing(key):
            yield key, await inspect_container(self._calls(), container.id) or container

    @asynccontextmanager
    async def _changing(self, key: str) -> AsyncIterator[None]:
        """Let one request at a time change a container, and apply its plan whatever the outcome."""
        async with self._locks.setdefault(key, asyncio.Lock()):
            try:
                yield
            except BaseException as error:
                with suppress(HTTPError, ValueError):  # The client needs the first error.
                    await self._finish(key)
                if isinstance(error, TaskFailed | ValueError):
                    raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, str(error)) from error
                raise
            await self._finish(key)

    async def _finish(self, key: str) -> None:
        if self._is_followed(key):
            self._mark(key)  # for the case that the client goes away, or that no manager responds
            with suppress(SwarmError):
                await self._reconciler.apply(key)

    # Events and assignments

    async def run(self, call_manager: CallManager) -> None:
        """Follow the containers while this node is in a swarm, until cancelled."""
        self._assignments.call_manager = call_manager
        try:
            while True:
                if not await until(self._has_marks, SETTLE_INTERVAL_SECONDS):
                    self._marked |= self._assignments.containers()
                self._has_marks.clear()
                while self._marked:
                    await self._settle(self._marked.pop())
        finally:
            self._assignments.clear()
            self._reconciler.latest.clear()
            self._marked.clear()

    def inspect(self, task: api.Task) -> Container:
        """Note an assigned attachment. Returns it as a container that runs while it is wanted."""
        if task.desired_state > api.TaskState.RUNNING or not task.networks:
            self.forget(task.id)
            return Container(Phase.ENDED)
        if self._assignments.add(task):
            self._mark(key_of(task))
        return Container(Phase.RUNNING)

    def forget(self, task_id: str) -> None:
        """Note that a task is no longer assigned."""
        if attachment := self._assignments.remove(task_id):
            self._mark(key_of(attachment))

    def on_event(self, event: Json) -> None:
        """Note an entry of the engine's GET /events, about any container or network."""
        if event.get("Action") in _ACTIONS:
            key = self.records.of(container_of_event(event)).key
            if self._is_followed(key):
                self._mark(key)

    async def sweep(self) -> None:
        """Mark all containers. Call it only once all assigned attachments were looked at.

        Raises `HTTPError` if the engine does not respond.
        """
        await self.records.adopt_all(self._calls())
        self._restarted.clear()
        held = (key for key, config in self._endpoints.wanted.items() if not config.service_id)
        for key in {*held, *self.records.by_key, *self._assignments.containers()}:
            self._mark(key)

    async def settle(self) -> None:
        """Give back the addresses of containers that have just ended, without further delay."""
        for key in self._assignments.containers():
            await self._settle(key)

    async def disconnect_all(self) -> None:
        """Take all containers out of the swarm's networks, which this node has left."""
        for listed in await self._calls().get("/containers/json") or []:
            names = [endpoint.name for endpoint in endpoints_of(listed) if endpoint.network_id]
            for name in names:
                await self._networks.disconnect(listed["Id"], name)
            if names and (container := await inspect_container(self._calls(), listed["Id"])):
                await self._dns.apply(self.records.of(container.id).key, container, NO_RULES)

    def _is_followed(self, key: str) -> bool:
        """A record is not enough: a plan from before its assignments would cut a container off."""
        return key in self._reconciler.latest or bool(self._assignments.of(key))

    def _mark(self, key: str) -> None:
        self._marked.add(key)
        self._has_marks.set()

    async def _settle(self, key: str) -> None:
        try:
            async with self._locks.setdefault(key, asyncio.Lock()):
                plan = await self._reconciler.apply(key)
            if plan.needs_start and key not in self._restarted:
                self._restarted.add(key)
                id = self.records.get(key).container_id
                await self.start(
                    id, partial(self._calls().post, f"/containers/{segment(id)}/start")
                )
        except (SwarmError, HTTPError) as error:  # the next round tries again
            log.info("the attachments of container %s are left as they are: %s", key, error)
        except Exception:  # no container may end the daemon
            log.exception("settling the attachments of container %s", key)
