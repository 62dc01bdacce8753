"""Creates and removes the engine networks, and connects containers to them.

All calls may be repeated, and raise the engine's errors as `HTTPError`.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from http import HTTPStatus

from msgspec import Struct

from swarmd.cluster.model.networks import OVERLAY_PREFIX, original_of, with_swarm_names
from swarmd.dataplane.protocol import TaskConfig, TaskResult
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.transport.http.jsonclient import segment
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.ownership import task_by_name
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.networks import LocalEndpoint, overlay_endpoints

log = logging.getLogger(__name__)

# Managers may give out an address again while its last container still stops.
ADDRESS_TIMEOUT_SECONDS = 60.0
ADDRESS_RETRY_SECONDS = 0.5
# The error texts of Docker Engine and Podman for an address that is in use.
_SUBNET_TAKEN = ("overlaps", "failed to allocate gateway", "already used")
# Engine 28 and newer put other words before this. A busy host port has "address" in lower case.
_ADDRESS_TAKEN = ("Address already in use", "is already allocated to container")


class BrokenContainer(Struct, frozen=True):
    """A running container that has lost its interface in an overlay network."""

    name: str
    task_id: str  # empty if it is no task
    reason: str


class EngineNetworks:
    """The networks that swarmd has made on this node's engine."""

    def __init__(self, engine: EngineConnector, endpoints: Endpoints) -> None:
        self._engine = engine
        self._calls = engine.calls
        self._endpoints = endpoints
        self._lock = asyncio.Lock()  # held while a network is created or removed
        self._pinned: Counter[str] = Counter()

    def unchanging(self) -> asyncio.Lock:
        """Return a lock under which no container is out of a network that is being replaced."""
        return self._lock

    @contextmanager
    def pinned(self, endpoints: Sequence[LocalEndpoint]) -> Iterator[None]:
        """Keep these networks within a `with` block, although they have no container yet."""
        names = Counter(endpoint.name for endpoint in endpoints)
        self._pinned += names
        try:
            yield
        finally:
            self._pinned -= names

    async def overlay_endpoints(
        self, config: TaskConfig, result: TaskResult
    ) -> list[LocalEndpoint]:
        """Return a container's endpoints in the engine networks of its overlays."""
        return overlay_endpoints(config, result, await self._engine.dialect())

    async def broken_containers(self) -> dict[str, BrokenContainer]:
        """Return by id the containers that run in a network whose parent device is gone.

        Raises `Unavailable` if the network service does not respond.
        """
        async with self._lock:
            # The engine is asked first: a parent exists before its network, and never comes back.
            networks = [network for network in await self._list() if _is_overlay(network)]
            parents = {network["Name"]: await self._parent(network) for network in networks}
            missing = await self._endpoints.missing_parents(parents.values())
            return {
                user["Id"]: BrokenContainer(
                    (user.get("Names") or [user["Id"]])[0].lstrip("/"),
                    task_by_name(user),
                    "the container has lost its interface in the network "
                    f"{with_swarm_names(name)}, because the device {parent} was deleted",
                )
                for name, parent in parents.items()
                if parent in missing
                for user in filter(_is_running, await self._users(name))
            }

    async def ensure(self, endpoints: Sequence[LocalEndpoint]) -> dict[str, str]:
        """Create the networks that the engine lacks, and replace those on a former parent device.

        Returns their ids by name.
        """
        wanted = [(endpoint, endpoint.create) for endpoint in endpoints if endpoint.create]
        if not wanted:
            return {}
        ids = {}
        async with self._lock:
            known = {network["Name"]: network for network in await self._list()}
            if any(endpoint.name not in known for endpoint, _ in wanted):
                await self._remove_unused()  # a removed network's subnet may be given out again
            for endpoint, request in wanted:
                if (network := known.get(endpoint.name)) is None:
                    ids[endpoint.name] = await self._create(request)
                elif await self._is_outdated(network, endpoint):
                    ids[endpoint.name] = await self._replace(request)
                else:
                    ids[endpoint.name] = network["Id"]
        return ids

    async def connect(self, info: Json, endpoints: Sequence[LocalEndpoint]) -> None:
        """Put the container, whose inspection is `info`, in these networks at these addresses."""
        ids = await self.ensure(endpoints)
        present = (info.get("NetworkSettings") or {}).get("Networks") or {}
        for endpoint in endpoints:
            found = present.get(endpoint.name)
            if endpoint.name in present:
                if _is_current(found or {}, endpoint, ids.get(endpoint.name, "")):
                    continue
                with suppress(HTTPError):  # replacing the network may have done it
                    await self.disconnect(info["Id"], endpoint.name)
            elif endpoint.create is None and endpoint.name == info["HostConfig"].get("NetworkMode"):
                continue  # Podman lists `bridge` and `host` under other names, or not at all
            await self.with_first_network(info, partial(self.add, info["Id"], endpoint))

    async def add(self, container_id: str, endpoint: LocalEndpoint) -> None:
        """Connect a container to one more network, which exists."""
        body = {"Container": container_id, "EndpointConfig": endpoint.settings}
        await self._post(f"/networks/{segment(endpoint.name)}/connect", body)

    async def disconnect(self, container_id: str, name: str) -> None:
        """Take a container out of a network, even if that is gone."""
        body = {"Container": container_id, "Force": True}
        await self._post(f"/networks/{segment(name)}/disconnect", body)

    async def start(
        self, info: Json, endpoints: Sequence[LocalEndpoint], start: Callable[[], Awaitable[object]]
    ) -> None:
        """Connect a container and call `start`. Waits while its address is still in use."""
        deadline = asyncio.get_running_loop().time() + ADDRESS_TIMEOUT_SECONDS
        overlays = [endpoint for endpoint in endpoints if endpoint.interface is not None]
        with self.pinned(endpoints):
            while True:
                await self.connect(info, endpoints)
                try:
                    await self.with_first_network(info, start)
                except HTTPError as error:
                    late = asyncio.get_running_loop().time() > deadline
                    if late or not (overlays and _is_address_taken(error)):
                        raise
                    await asyncio.sleep(ADDRESS_RETRY_SECONDS)
                    info = await self._calls().get(f"/containers/{segment(info['Id'])}/json")
                else:
                    return

    async def with_first_network(self, info: Json, call: Callable[[], Awaitable[object]]) -> None:
        """Start or connect a container with `call`, even if its first network has been removed.

        Engine 26 and 28 still look for that network's name, so they get a placeholder.
        """
        try:
            await call()
        except HTTPError as error:
            if not _lacks_first_network(info, error):
                raise
        else:
            return
        name = info["HostConfig"]["NetworkMode"]
        async with self._lock:
            await self._calls().post("/networks/create", {"Name": name, "ConfigOnly": True})
            try:
                await call()
            finally:
                await self._calls().delete(f"/networks/{segment(name)}")

    async def remove_leftovers(self, container_id: str) -> None:
        """Remove the endpoints of a removed container, which would keep its name and addresses.

        Docker Engine leaves them if the container was connected while it waited for its restart.
        """
        for network in await self._list():
            with suppress(HTTPError):  # The network has gone, or a new container has the name.
                details = await self._calls().get(f"/networks/{segment(network['Name'])}")
                if endpoint := (details.get("Containers") or {}).get(container_id):
                    await self.disconnect(endpoint["Name"], network["Name"])

    async def remove_unused(self) -> None:
        """Remove networks that no container needs. A failure is logged; the next call retries."""
        async with self._lock:
            await self._remove_unused()

    async def _remove_unused(self) -> None:
        for network in await self._list():
            name = network["Name"]
            if self._is_wanted(name):
                continue
            users = await self._users(name)
            # Ended containers do not hold an overlay network, whose subnet another one may get.
            is_held = any(map(_is_running, users)) if _is_overlay(network) else bool(users)
            if not is_held and not self._is_wanted(name):
                await self._remove(name, users)

    def _is_wanted(self, name: str) -> bool:
        _, network_id = original_of(name) or ("", "")
        return name in self._pinned or any(
            attachment.network.id == network_id
            for config in self._endpoints.wanted.values()
            for attachment in config.connected
        )

    async def _remove(self, name: str, users: Sequence[Json]) -> None:
        try:
            if users and (await self._engine.dialect()).ended_containers_hold_networks:
                for container in users:
                    if task_by_name(container):
                        await self.disconnect(container["Id"], name)
            await self._calls().delete(f"/networks/{segment(name)}")
        except Unreachable:
            raise
        except HTTPError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                log.warning("the unused network %s cannot be removed: %s", name, error.message)

    async def _is_outdated(self, network: Json, endpoint: LocalEndpoint) -> bool:
        """Whether a network is on a former parent device, and no container still works in it."""
        if endpoint.interface is None:
            return False
        parent = await self._parent(network)
        if parent == endpoint.interface.parent:
            return False
        is_used = any(map(_is_running, await self._users(endpoint.name)))
        return not is_used or bool(await self._endpoints.missing_parents([parent]))

    async def _replace(self, request: Json) -> str:
        """Create a network anew. Tasks that ran in it fail, and other containers move along."""
        name = request["Name"]
        log.info("moving the engine network %s to its new device", name)
        holders = await self._users(name)
        if not (await self._engine.dialect()).ended_containers_hold_networks:
            holders = list(filter(_is_running, holders))
        moving = {}
        try:
            for holder in holders:
                id, task_id = holder["Id"], task_by_name(holder)
                # It may be gone by now. Podman disconnects it, but reports the missing interface.
                with suppress(HTTPError):
                    if not task_id:
                        info = await self._calls().get(f"/containers/{segment(id)}/json")
                        moving[id] = _endpoint_in(info, name)
                    await self.disconnect(id, name)
                if task_id:
                    self._endpoints.on_change(task_id)
            await self._calls().delete(f"/networks/{segment(name)}")
            return await self._create(request)
        finally:
            for container_id, endpoint in moving.items():
                try:
                    await self.add(container_id, endpoint)
                except HTTPError as error:
                    log.warning("container %s is no longer in %s: %s", container_id, name, error)

    async def _parent(self, network: Json) -> str:
        return await (await self._engine.dialect()).macvlan_parent(self._calls(), network)

    async def _users(self, name: str) -> list[Json]:
        filters = {"network": [name]}
        return await self._calls().get("/containers/json", all=True, filters=filters) or []

    async def _post(self, path: str, body: Json) -> None:
        """Send a request, and ignore a successful response's body: Podman's "OK" is not JSON."""
        client = self._calls().client
        head, data = await client.call("POST", path, json.dumps(body).encode(), "application/json")
        if head.status >= HTTPStatus.BAD_REQUEST:
            client.decode(head, data)

    async def _list(self) -> list[Json]:
        return [
            network
            for network in await self._calls().get("/networks") or []
            if original_of(network["Name"])
        ]

    async def _create(self, request: Json) -> str:
        try:
            return await (await self._engine.dialect()).create_network(self._calls(), request)
        except Unreachable:
            raise
        except HTTPError as error:
            name, _ = original_of(request["Name"]) or (request["Name"], "")
            text = f"creating network {name} failed: {error.message}"
            if _is_overlay(request) and any(words in text for words in _SUBNET_TAKEN):
                subnet = request["IPAM"]["Config"][0]["Subnet"]
                text += f": another network of this node's engine uses {subnet}; remove one of them"
            status = HTTPStatus.BAD_REQUEST if error.status < 500 else error.status
            raise HTTPError(status, text) from error


def _is_overlay(network: Json) -> bool:
    """True for the engine network of an overlay, and for the request that creates one."""
    return network.get("Driver") == "macvlan" and network["Name"].startswith(OVERLAY_PREFIX)


def _is_running(listed: Json) -> bool:
    return listed["State"] not in ("exited", "created")


def _endpoint_in(info: Json, name: str) -> LocalEndpoint:
    """Return what connects an inspected container to the network `name` as it is now."""
    found = (info["NetworkSettings"].get("Networks") or {}).get(name) or {}
    kept = ("Aliases", "Links", "MacAddress", "DriverOpts", "GwPriority")
    settings = {key: found[key] for key in kept if found.get(key)}
    if address := _address(found):
        settings["IPAMConfig"] = {"IPv4Address": address}
    return LocalEndpoint(name, settings=settings)


def _address(found: Json) -> str:
    """Return the address of an endpoint. Podman tells it only while the container runs."""
    return (found.get("IPAMConfig") or {}).get("IPv4Address") or found.get("IPAddress") or ""


def _is_current(found: Json, wanted: LocalEndpoint, network_id: str) -> bool:
    """True if a container's endpoint is as wanted, and not in a former network of this name."""
    if wanted.interface is None:
        return True
    same_network = (found.get("NetworkID") or "") in ("", network_id, wanted.name)
    return same_network and _address(found) == str(wanted.interface.address)


def _is_address_taken(error: HTTPError) -> bool:
    return any(words in error.message for words in _ADDRESS_TAKEN)


def _lacks_first_network(info: Json, error: HTTPError) -> bool:
    is_ours = original_of(info["HostConfig"].get("NetworkMode") or "") is not None
    return is_ours and "network matching network mode" in error.message
