"""Attaches containers of `docker run` and `network connect` to the swarm's networks.

An attachment is a task without a service, which a manager creates on request and assigns here with
an address. `_settle` is level-triggered: from the container as the engine has it, it decides which
attachments stay, and what the network service holds. Calls raise `HTTPError` for the REST client.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from http import HTTPStatus
from typing import Any
from weakref import WeakValueDictionary

from google.protobuf.message import Message
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import until
from swarmd.base.entropy import SystemEntropy, new_id
from swarmd.base.errors import NotFound, SwarmError
from swarmd.cluster.model.networks import (
    ATTACHMENT_LABEL,
    REQUESTED_LABEL,
    container_names_warning,
    ipv6_problem,
    is_supported,
    original_of,
    with_swarm_names,
)
from swarmd.dataplane.protocol import TaskConfig
from swarmd.transport.http.errors import HTTPError, not_found
from swarmd.transport.http.jsonclient import segment
from swarmd.worker.engine.base import Container, Phase, TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import task_of
from swarmd.worker.engine.ownership import task_by_name
from swarmd.worker.networks import standalone
from swarmd.worker.networks.dns import ContainerDns, redirect_script
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.enginenetworks import EngineNetworks
from swarmd.worker.networks.networks import Json, LocalEndpoint, interface_fault, node_endpoints

log = logging.getLogger(__name__)

CallManager = Callable[[str, Message], Awaitable[Any]]
ASSIGNMENT_TIMEOUT_SECONDS = 20.0
SETTLE_INTERVAL_SECONDS = 30.0
_ACTIONS = ("start", "die", "died", "destroy", "remove", "rename", "connect", "disconnect")
ATTACH_FAILED = (
    "attaching to network failed, make sure your network options are correct and check manager logs"
)
NO_ADDRESS = (
    "the manager gave out no address; this node may be drained or paused, the address may be in "
    "use, or the network may be full"
)


class ContainerAttacher:
    """The attachments of this node. Implements `engineapi.Attacher`."""

    def __init__(
        self,
        engine: EngineConnector,
        endpoints: Endpoints,
        copies: EngineNetworks,
        dns: ContainerDns,
    ) -> None:
        self._calls = engine.calls
        self._endpoints = endpoints
        self._copies = copies
        self._dns = dns
        self._keys_by_id: dict[str, str] = {}  # the events of networks name only a container's id
        self._call_manager: CallManager | None = None
        self._tasks: dict[str, api.Task] = {}  # as assigned, by id
        self._released: set[str] = set()  # detached, but still assigned
        self._arrived = asyncio.Event()
        self._due: set[str] = set()  # keys of containers to settle
        self._changed = asyncio.Event()
        self._restarted: set[str] = set()
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.warnings: dict[str, str] = {}
        """What containers have lost with their last overlay network, by their keys."""

    @property
    def active(self) -> bool:
        """True while this node is in a swarm."""
        return self._call_manager is not None

    async def run(self, call_manager: CallManager) -> None:
        """Follow the containers while this node is in a swarm, until cancelled."""
        self._call_manager = call_manager
        try:
            while True:
                if not await until(self._changed, SETTLE_INTERVAL_SECONDS):
                    self._due |= self._keys()
                self._changed.clear()
                while self._due:
                    await self._settle_quietly(self._due.pop())
        finally:
            self._call_manager = None
            self._tasks.clear()
            self._released.clear()
            self.warnings.clear()

    # For the executor

    def inspect(self, task: api.Task) -> Container:
        """Note an assigned attachment. Returns it as a container that runs while it is wanted."""
        if task.desired_state > api.TaskState.RUNNING or not task.networks:
            self.forget(task.id)
            return Container(Phase.ENDED)
        if task.id not in self._tasks and task.id not in self._released:
            self._tasks[task.id] = task
            self._arrived.set()
            self._arrived = asyncio.Event()
            self._mark(_key(task))
        return Container(Phase.RUNNING)

    def forget(self, task_id: str) -> None:
        """Note that a task is no longer assigned."""
        self._released.discard(task_id)
        if task := self._tasks.pop(task_id, None):
            self._mark(_key(task))

    def on_event(self, event: Json) -> None:
        """Note an event of any container or network."""
        if (self._tasks or self.warnings) and event.get("Action") in _ACTIONS:
            actor = event.get("Actor") or {}
            attributes = actor.get("Attributes") or {}
            id = attributes.get("container") if event.get("Type") == "network" else None
            id = id or actor.get("ID") or ""
            key = attributes.get(ATTACHMENT_LABEL) or self._keys_by_id.get(id, id)
            if key in self._keys():
                self._mark(key)

    async def sweep(self) -> None:
        """Settle all containers. Call it only once all assigned attachments were looked at.

        Raises `HTTPError` if the engine does not list its containers.
        """
        held = (id for id, config in self._endpoints.wanted.items() if not config.service_id)
        for key in {*held, *self._keys()}:
            self._mark(key)
        # After a restart, only the engine knows the containers that have left their last overlay.
        filters = {"label": [ATTACHMENT_LABEL]}
        labelled = await self._calls().get("/containers/json", all=True, filters=filters)
        for container in labelled or ():
            key = container["Labels"][ATTACHMENT_LABEL]
            if key and not task_by_name(container) and standalone.has_left_overlays(container):
                self._mark(key)

    # For the REST API

    @asynccontextmanager
    async def creating(self, body: Json) -> AsyncIterator[Json | None]:
        """Yield the request with which the block creates a container; None if `body` will do."""
        named = standalone.named_networks(body)
        local = await self._calls().get("/networks") if named else []
        key = new_id(SystemEntropy())
        tasks = {}
        async with self._changing(key):
            for name, settings in named.items():
                if task := await self._attach_any(key, name, local or [], settings):
                    tasks[name] = task
            if not tasks:
                yield await self._without_inherited_labels(body)
                return
            primary = {"MacAddress": body.get("MacAddress")}
            macs = {
                _network_id(task): standalone.own_mac(named[name])
                or (standalone.own_mac(primary) if name == next(iter(named)) else None)
                for name, task in tasks.items()
            }
            found = await self._require(key, list(tasks.values()), None, macs)
            endpoints = {
                name: standalone.with_user_settings(found[_network_id(task)], named[name])
                for name, task in tasks.items()
            }
            has_bridge = any(
                name not in endpoints or not endpoints[name].interface for name in named
            )
            has_overlay = any(endpoint.interface for endpoint in endpoints.values())
            dns = await self._dns.for_creation(has_bridge=has_bridge) if has_overlay else None
            with self._copies.pinned(list(endpoints.values())):
                await self._copies.ensure(list(endpoints.values()))
                yield standalone.create_request(body, key, endpoints, dns)

    def creation_warnings(self, request: Json, name: str) -> list[str]:
        """Return the warnings for a container that a `request` of `creating` has created."""
        aliases = {
            original[1]: settings.get("Aliases") or ()
            for copy, settings in standalone.named_networks(request).items()
            if (original := original_of(copy))
        }
        names = (name.removeprefix("/"), request.get("Hostname") or "")
        warnings = (
            container_names_warning(
                task.networks[0].network, (*names, *aliases.get(_network_id(task), ()))
            )
            for task in self._of(request["Labels"][ATTACHMENT_LABEL])
        )
        return list(filter(None, warnings))

    async def start(self, container: str, start: Callable[[], Awaitable[object]]) -> bool:
        """Call `start` once a container has its addresses. False if it is in no swarm network."""
        info = await self._inspect(container)
        is_new = info and not _has_run(info) and info["NetworkSettings"].get("Networks")
        if info and is_new and (problem := standalone.overlay_problem(info)):
            raise HTTPError(HTTPStatus.CONFLICT, problem)
        if info is None or not standalone.copies_of(info) or _is_task(info):
            return False
        key = standalone.key_of(info)
        async with self._changing(key):
            await self._start(key, await self._inspect(info["Id"]) or info, start)
            with suppress(SwarmError):  # but the client is told if its names cannot work
                await self._settle(key)
        return True

    async def connect(self, network: str, container: str, settings: Json) -> bool:
        """Connect a container to a network. False if the engine can do that alone.

        For a container that does not run, this replaces its settings in that network. Raises
        `HTTPError`: 404 for an unknown container, 409 if it runs and is already connected.
        """
        local = await self._calls().get("/networks") or []
        info = await self._inspect(container)
        if not standalone.swarm_targets(network, local):
            first = info["HostConfig"].get("NetworkMode") or "" if info else ""
            lacks_first = original_of(first) and first not in {n["Name"] for n in local}
            if info is None or not (lacks_first or self._holds_engine_ports(info)):
                return False
            add = partial(self._copies.add, info["Id"], LocalEndpoint(network, settings=settings))
            async with self._changing(standalone.key_of(info)):
                await self._release_engine_ports(info)
                await self._copies.with_first_network(info, add)
            return True
        if info is None:
            raise not_found(f"No such container: {container}")
        key = standalone.key_of(info)
        if (await self._find(key) or info)["Id"] != info["Id"]:
            raise _label_conflict(info["Name"][1:])
        async with self._changing(key):
            info = await self._inspect(info["Id"]) or info
            task = self._reusable(key, info, network, settings)
            task = task or await self._attach_any(key, network, local, settings)
            if task is None:
                return False
            network_id = _network_id(task)
            if network_id in standalone.copies_of(info):
                await self._copies.disconnect(info["Id"], _replaceable_copy(info, network_id))
                info = await self._inspect(info["Id"]) or info
            others = [other for other in self._of(key) if _network_id(other) != network_id]
            macs = {network_id: standalone.own_mac(settings)}
            found = await self._require(key, [*others, task], info, macs)
            endpoint = standalone.with_user_settings(found[network_id], settings)
            if endpoint.interface is None:
                await self._release_engine_ports(info)
            await self._copies.start(info, [endpoint], partial(asyncio.sleep, 0))
            for former in self._of(key):
                if former is not task and _network_id(former) == network_id:
                    await self._detach(former)
            await self._verify(info["Id"], [endpoint])
            with suppress(SwarmError):  # but the client is told if its names cannot work
                await self._settle(key)
        return True

    async def disconnect(self, network: str, container: str) -> bool:
        """Disconnect a container from a network. False if it is in no such network of the swarm.

        Even its last overlay network is not refused: tools reconnect a container to change it.
        """
        info = await self._inspect(container)
        if info is None or standalone.find_copy(info, network) is None:
            return False
        key = standalone.key_of(info)
        async with self._changing(key):
            info = await self._inspect(info["Id"])  # Another request may have had the lock first.
            if info is None or (network_id := standalone.find_copy(info, network)) is None:
                return False
            if standalone.overlays_of(info) == {network_id}:
                await self._release_engine_ports(info)
            await self._copies.disconnect(info["Id"], standalone.copies_of(info)[network_id][0])
            self._update_warning(key, await self._inspect(info["Id"]))
        return True

    async def settle(self) -> None:
        """Give back the addresses of containers that have just ended, without further delay."""
        for key in self._keys():
            await self._settle_quietly(key)

    async def disconnect_all(self) -> None:
        """Take all containers out of the swarm's networks, which this node has left."""
        for container in await self._calls().get("/containers/json") or []:
            for copy, _ in standalone.copies_of(container).values():
                await self._copies.disconnect(container["Id"], copy)
            if standalone.copies_of(container) and (info := await self._inspect(container["Id"])):
                await self._dns.redirect(standalone.key_of(info), info, "")

    # Parts

    def _keys(self) -> set[str]:
        return {_key(task) for task in self._tasks.values()} | self.warnings.keys()

    def _of(self, key: str) -> list[api.Task]:
        return [task for task in self._tasks.values() if _key(task) == key]

    def _mark(self, key: str) -> None:
        self._due.add(key)
        self._changed.set()

    @asynccontextmanager
    async def _changing(self, key: str) -> AsyncIterator[None]:
        """Let one request at a time change a container, and settle it whatever the outcome."""
        if key in self._endpoints.task_ids():
            raise _label_conflict("the container")
        async with self._locks.setdefault(key, asyncio.Lock()):
            try:
                yield
            except (TaskFailed, ValueError) as error:
                raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, str(error)) from error
            finally:
                if self._of(key) or key in self._endpoints.wanted:
                    self._mark(key)  # in case the client goes away now
                    with suppress(SwarmError, HTTPError):
                        await self._settle(key)

    async def _without_inherited_labels(self, body: Json) -> Json | None:
        """Return a request that clears swarmd's labels; None if the image does not have them.

        `docker commit` copies them, so a new container would be taken for the committed one.
        """
        with suppress(HTTPError):  # the engine reports a missing image to the client
            image = await self._calls().get(f"/images/{segment(str(body.get('Image')))}/json")
            labels = (image.get("Config") or {}).get("Labels") or {}
            cleared = {ATTACHMENT_LABEL: "", REQUESTED_LABEL: ""}
            if any(labels.get(name) for name in cleared):
                return body | {"Labels": (body.get("Labels") or {}) | cleared}
        return None

    def _holds_engine_ports(self, info: Json) -> bool:
        """True if the network service publishes ports that the engine would publish in a bridge."""
        config = self._endpoints.wanted.get(standalone.key_of(info))
        return bool(config and config.ports and info["HostConfig"].get("PortBindings"))

    async def _release_engine_ports(self, info: Json) -> None:
        """Let the engine bind a container's ports. `_settle` takes them again if it does not."""
        if self._holds_engine_ports(info):
            config = self._endpoints.wanted[standalone.key_of(info)]
            await self._endpoints.update(replace(config, ports=()))

    def _reusable(self, key: str, info: Json, network: str, settings: Json) -> api.Task | None:
        """Return the attachment that a container has to `network`, if it suits `settings`."""
        network_id = standalone.find_copy(info, network)
        if network_id is None:
            return None
        _replaceable_copy(info, network_id)
        wanted = set(standalone.static_addresses(settings))
        for task in self._of(key):
            held = {address.partition("/")[0] for address in task.networks[0].addresses}
            if _network_id(task) == network_id and wanted <= held:
                return task
        return None

    async def _attach_any(
        self, key: str, name: str, local: Sequence[Json], settings: Json
    ) -> api.Task | None:
        """Attach to the swarm's network that the user calls `name`; None if there is none."""
        for target in standalone.swarm_targets(name, local):
            with suppress(NotFound):
                return await self._attach(key, target, settings)
        return None

    async def _attach(self, key: str, target: str, settings: Json) -> api.Task:
        """Ask for an attachment and wait for it. Raises `NotFound` if there is no such network."""
        request = api.AttachNetworkRequest(container_id=key)
        request.config.target = target
        request.config.addresses.extend(standalone.static_addresses(settings))
        try:
            response = await self._manager("ResourceAllocator/AttachNetwork", request)
        except NotFound:
            raise
        except SwarmError as error:
            text = f"Could not attach to network {target}: {error.status_text}"
            raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text) from error
        task_id = response.attachment_id
        try:
            async with asyncio.timeout(ASSIGNMENT_TIMEOUT_SECONDS):
                while task_id not in self._tasks:
                    await self._arrived.wait()
        except BaseException as error:  # one that never gets an address is never assigned
            with suppress(SwarmError):
                await self._detach(api.Task(id=task_id))
            if isinstance(error, TimeoutError):
                text = f"{ATTACH_FAILED}: {self._endpoints.why_unusable() or NO_ADDRESS}"
                raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text) from None
            raise
        task = self._tasks[task_id]
        if not is_supported(task.networks[0].network):
            raise TaskFailed(f"this node cannot connect containers to the swarm's network {target}")
        if problem := ipv6_problem(task.networks[0].network):
            raise TaskFailed(problem)
        return task

    async def _detach(self, task: api.Task) -> None:
        with suppress(NotFound):
            request = api.DetachNetworkRequest(attachment_id=task.id)
            await self._manager("ResourceAllocator/DetachNetwork", request)
        if self._tasks.pop(task.id, None):
            self._released.add(task.id)

    async def _manager(self, method: str, request: Message) -> Any:
        if self._call_manager is None:
            raise NotFound("this node is in no swarm")
        return await self._call_manager(method, request)

    async def _require(
        self,
        key: str,
        tasks: Sequence[api.Task],
        info: Json | None,
        macs: Mapping[str, str | None],
        *,
        starting: bool = False,
    ) -> dict[str, LocalEndpoint]:
        """Put a container into the network service. Returns its endpoints by network id."""
        found = node_endpoints(task.networks[0].network for task in tasks)
        if config := standalone.container_config(key, tasks, info, macs, starting=starting):
            config = await self._with_engine_settings(config, info)
            result = await self._endpoints.require(config)
            found += await self._copies.overlay_endpoints(config, result)
        return {(original_of(endpoint.name) or ("", ""))[1]: endpoint for endpoint in found}

    async def _with_engine_settings(self, config: TaskConfig, info: Json | None) -> TaskConfig:
        """Add what decides where the container's look-ups of outside names go."""
        if info is None or config.dns_redirected:
            return config
        other_egress = False
        if all(attachment.network.internal for attachment in config.attachments):
            joined = info["NetworkSettings"].get("Networks") or {}
            overlays = {attachment.network.id for attachment in config.attachments}
            other_egress = any(
                network["Name"] in joined
                and not network.get("Internal")
                and (original_of(network["Name"]) or ("", ""))[1] not in overlays
                for network in await self._calls().get("/networks") or []
            )
        servers = (await self._dns.engine_defaults()).servers
        return replace(config, engine_dns_servers=servers, other_egress=other_egress)

    async def _verify(self, container_id: str, endpoints: Sequence[LocalEndpoint]) -> None:
        """Raise `TaskFailed` if a running container lacks its addresses.

        MACs are not compared. Engine 28.0 to 29.2 chooses a random one for a network that is
        connected after the creation, and `_settle` publishes whichever the container has.
        """
        info = await self._inspect(container_id)
        interfaces = [endpoint.interface for endpoint in endpoints if endpoint.interface]
        if info and (fault := interface_fault(info, interfaces, macs=False)):
            raise TaskFailed(fault)

    async def _start(self, key: str, info: Json, start: Callable[[], Awaitable[object]]) -> None:
        held = {_network_id(t): t for t in self._of(key) if standalone.is_needed(t, info)}
        tasks, requested = [], {}
        for network_id, (copy, settings) in standalone.copies_of(info).items():
            task = held.get(network_id) or await self._attach_again(key, copy)
            tasks.append(task)
            requested[_network_id(task)] = (copy, settings)
        macs = {id: standalone.own_mac(settings) for id, (_, settings) in requested.items()}
        endpoints = []
        for id, endpoint in (await self._require(key, tasks, info, macs, starting=True)).items():
            copy, settings = requested[id]
            endpoints.append(standalone.with_user_settings(endpoint, settings))
            # Podman would not tell that it has the old address.
            if id not in held or copy != endpoint.name:
                await self._copies.disconnect(info["Id"], copy)
        await self._copies.start(await self._inspect(info["Id"]) or info, endpoints, start)
        await self._verify(info["Id"], endpoints)

    async def _attach_again(self, key: str, copy: str) -> api.Task:
        """Attach to the original of `copy` or, if it was removed, to a network of the same name."""
        name, network_id = original_of(copy) or (copy, copy)
        for target in (network_id, name):
            with suppress(NotFound):
                return await self._attach(key, target, {})
        raise not_found(f"network {name} not found")

    async def _settle_quietly(self, key: str) -> None:
        try:
            async with self._locks.setdefault(key, asyncio.Lock()):
                if info := await self._settle(key):
                    await self._restart(key, info)
        except (SwarmError, HTTPError) as error:  # the next round tries again
            log.info("the attachments of container %s are left as they are: %s", key, error)
        except Exception:  # no container may end the daemon
            log.exception("settling the attachments of container %s", key)

    async def _settle(self, key: str) -> Json | None:
        """Bring the service and the managers in line with a container. Returns its inspection."""
        info = await self._find(key)
        if key in self._endpoints.task_ids():  # Keys come from labels, which any image can set.
            return None
        self._update_warning(key, info)
        tasks = self._of(key)
        kept = [task for task in tasks if info and standalone.is_needed(task, info)]
        if config := standalone.container_config(key, kept, info, {}):
            await self._endpoints.update(await self._with_engine_settings(config, info))
        else:
            await self._endpoints.delete(key)
        for task in tasks:
            if task not in kept:
                await self._detach(task)
        if len(kept) < len(tasks) or info is None:
            await self._copies.remove_unused()
        self._keys_by_id = {id: known for id, known in self._keys_by_id.items() if known != key}
        if info and kept:
            self._keys_by_id[info["Id"]] = key
        await self._redirect_dns(key, info)
        return info if kept else None

    def _update_warning(self, key: str, info: Json | None) -> None:
        former = self.warnings.pop(key, "")
        if info is None or _is_task(info) or not _has_run(info):
            return
        if problem := standalone.overlay_problem(info):
            self.warnings[key] = problem
            if problem != former:
                log.warning("%s", problem)

    async def _redirect_dns(self, key: str, info: Json | None) -> None:
        """Redirect a container's DNS queries to the resolver, unless they already go there."""
        if info is None or key not in self._endpoints.wanted:
            script = await self._dns.fallback_script(info) if info and key in self.warnings else ""
            await self._dns.redirect(key, info, script)
        elif applied := self._endpoints.applied(key):
            self._endpoints.note_exposed(key, info)
            await self._dns.redirect(key, info, redirect_script(*applied, info))

    async def _restart(self, key: str, info: Json) -> None:
        """Start, once, a container that the engine failed to restart without our devices."""
        state = info["State"]
        failed = not state.get("Running") and "network" in (state.get("Error") or "")
        if failed and standalone.restart_policy(info) != "no" and key not in self._restarted:
            self._restarted.add(key)
            path = f"/containers/{segment(info['Id'])}/start"
            await self._start(key, info, partial(self._calls().post, path))

    async def _find(self, key: str) -> Json | None:
        """Inspect the container whose id is `key` or, if there is none, that has it as label."""
        if (info := await self._inspect(key)) and info["Id"] == key:
            return info
        filters = {"label": [f"{ATTACHMENT_LABEL}={key}"]}
        found = await self._calls().get("/containers/json", all=True, filters=filters)
        found = [
            container for container in found or () if not task_by_name(container)
        ]  # an image can have the label
        # Take the oldest container, because `docker commit` copies the label to images and their
        # containers.
        return await self._inspect(found[-1]["Id"]) if found else None

    async def _inspect(self, container: str) -> Json | None:
        try:
            return dict(await self._calls().get(f"/containers/{segment(container)}/json"))
        except HTTPError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return None
            raise


def _label_conflict(name: str) -> HTTPError:
    return HTTPError(
        HTTPStatus.CONFLICT,
        f"{name} has the label {ATTACHMENT_LABEL} of another container: "
        f"create it again with --label {ATTACHMENT_LABEL}= --label {REQUESTED_LABEL}=",
    )


def _key(task: api.Task) -> str:
    return task.spec.attachment.container_id


def _network_id(task: api.Task) -> str:
    return task.networks[0].network.id


def _is_task(info: Json) -> bool:
    task_id = task_of(info["Config"].get("Labels") or {})
    return bool(task_id) and str(info["Name"]).endswith(task_id)


def _has_run(info: Json) -> bool:
    """Tools rearrange a new container's networks in any order, so only its start checks them."""
    return bool(info["State"]["Status"] != "created")


def _replaceable_copy(info: Json, network_id: str) -> str:
    """Return the name of a container's copy of a network. Raises `HTTPError` if it is in use."""
    copy, _ = standalone.copies_of(info)[network_id]
    if info["State"].get("Running"):
        text = f"{info['Name'][1:]} is already attached to network {with_swarm_names(copy)}"
        raise HTTPError(HTTPStatus.CONFLICT, text)
    return copy
