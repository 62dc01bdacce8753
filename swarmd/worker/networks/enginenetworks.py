"""Creates and removes the engine networks, and connects containers to them.

All calls may be repeated, and raise the engine's errors as `HTTPError`.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus

from swarmd.cluster.model.networks import original_of
from swarmd.dataplane.protocol import TaskConfig, TaskResult
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.transport.http.jsonclient import segment
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import task_of
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.networks import Json, LocalEndpoint, overlay_endpoints

log = logging.getLogger(__name__)

# Managers may give out an address again while its last container still stops.
ADDRESS_TIMEOUT_SECONDS = 60.0
ADDRESS_RETRY_SECONDS = 0.5
# The error texts of Docker Engine and Podman for an address that is in use.
_SUBNET_TAKEN = ("overlaps", "failed to allocate gateway", "already used")
# Engine 28 and newer put other words before this. A busy host port has "address" in lower case.
_ADDRESS_TAKEN = ("Address already in use", "is already allocated to container")


class EngineNetworks:
    """The networks that swarmd has made on this node's engine."""

    def __init__(self, engine: EngineConnector, endpoints: Endpoints) -> None:
        self._engine = engine
        self._calls = engine.calls
        self._endpoints = endpoints
        self._lock = asyncio.Lock()  # held while a network is created or removed
        self._pinned: Counter[str] = Counter()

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
        existing = {network["Name"]: network for network in await self._list()}
        endpoints = overlay_endpoints(config, result, await self._engine.dialect(), existing)
        for endpoint in endpoints:
            options = existing.get(endpoint.name, {}).get("Options") or {}
            if "bridge" in (options.get("macvlan_mode"), options.get("mode")):
                log.warning(
                    "containers in %s can forge ARP, because an earlier version has created that "
                    "network on this node: drain the node once to have it created again",
                    endpoint.name,
                )
        return endpoints

    async def ensure(self, endpoints: Sequence[LocalEndpoint]) -> dict[str, str]:
        """Create those of the networks that the engine lacks. Returns their ids by name."""
        requests = {
            endpoint.name: endpoint.create for endpoint in endpoints if endpoint.create is not None
        }
        if not requests:
            return {}
        async with self._lock:
            known = {network["Name"]: network["Id"] for network in await self._list()}
            if requests.keys() - known.keys():
                await self._remove_unused()  # a removed network's subnet may be given out again
            for name, request in requests.items():
                if name not in known:
                    known[name] = await self._create(request)
        return {name: known[name] for name in requests}

    async def connect(self, info: Json, endpoints: Sequence[LocalEndpoint]) -> None:
        """Put the container, whose inspection is `info`, in these networks at these addresses."""
        ids = await self.ensure(endpoints)
        present = (info.get("NetworkSettings") or {}).get("Networks") or {}
        for endpoint in endpoints:
            found = present.get(endpoint.name)
            if endpoint.name in present:
                if _is_current(found or {}, endpoint, ids.get(endpoint.name, "")):
                    continue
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
        """Connect a container and call `start`. Retries after temporary failures."""
        deadline = asyncio.get_running_loop().time() + ADDRESS_TIMEOUT_SECONDS
        overlays = [endpoint for endpoint in endpoints if endpoint.interface is not None]
        renewed = False
        with self.pinned(endpoints):
            while True:
                await self.connect(info, endpoints)
                try:
                    await self.with_first_network(info, start)
                except HTTPError as error:
                    late = asyncio.get_running_loop().time() > deadline
                    if overlays and not renewed and _is_stale(error):
                        renewed = await self._remove_stale(overlays, error)
                    elif overlays and not late and _is_address_taken(error):
                        await asyncio.sleep(ADDRESS_RETRY_SECONDS)
                    else:
                        raise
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

    async def remove_unused(self) -> None:
        """Remove networks that no container needs. A failure is logged; the next call retries."""
        async with self._lock:
            await self._remove_unused()

    async def _remove_unused(self) -> None:
        for network in await self._list():
            name = network["Name"]
            if self._is_wanted(name):
                continue
            users = await self._calls().get(
                "/containers/json", all=True, filters={"network": [name]}
            )
            # Ended containers do not hold an overlay network, whose subnet another one may get.
            if _is_overlay(network):
                holders = [
                    container
                    for container in users or []
                    if container["State"] not in ("exited", "created")
                ]
            else:
                holders = users
            if not holders and not self._is_wanted(name):
                await self._remove(name, users or [])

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
                    if task_of(container.get("Labels") or {}):
                        await self.disconnect(container["Id"], name)
            await self._calls().delete(f"/networks/{segment(name)}")
        except Unreachable:
            raise
        except HTTPError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                log.warning("the unused network %s cannot be removed: %s", name, error.message)

    async def _remove_stale(self, overlays: Sequence[LocalEndpoint], error: HTTPError) -> bool:
        """Remove networks that the engine lists but cannot use: it started before their devices."""
        log.info("recreating the engine's networks: %s", error.message)
        async with self._lock:
            for endpoint in overlays:
                path = f"/networks/{segment(endpoint.name)}"
                try:
                    if not (await self._calls().get(path)).get("Containers"):
                        await self._calls().delete(path)
                except HTTPError as failure:  # another task was quicker
                    log.debug("%s: %s", endpoint.name, failure.message)
        return True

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
    configured = (network.get("ConfigFrom") or {}).get("Network")
    pools = (network.get("IPAM") or {}).get("Config")
    return network.get("Driver") == "macvlan" and bool(pools) and not configured


def _is_current(found: Json, wanted: LocalEndpoint, network_id: str) -> bool:
    """True if a container's endpoint is as wanted, and not in a former network of this name."""
    if wanted.interface is None:
        return True
    address = (found.get("IPAMConfig") or {}).get("IPv4Address") or found.get("IPAddress")
    same_network = (found.get("NetworkID") or "") in ("", network_id, wanted.name)
    return same_network and (not address or address == str(wanted.interface.address))


def _is_address_taken(error: HTTPError) -> bool:
    return any(words in error.message for words in _ADDRESS_TAKEN)


def _lacks_first_network(info: Json, error: HTTPError) -> bool:
    is_ours = original_of(info["HostConfig"].get("NetworkMode") or "") is not None
    return is_ours and "network matching network mode" in error.message


def _is_stale(error: HTTPError) -> bool:
    return "network" in error.message and "not found" in error.message
