"""Applies the plans of `standalone.py` to the network service, the engine and the managers.

`apply` is level-triggered: it reads the container anew, and each of its steps may be repeated.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple

from swarmd.cluster.model.networks import is_overlay
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.networks import standalone
from swarmd.worker.networks.assignments import Assignments
from swarmd.worker.networks.dns import ContainerDns, host_servers
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.enginenetworks import EngineNetworks
from swarmd.worker.networks.inspection import Inspection, inspect_container
from swarmd.worker.networks.networks import LocalEndpoint, interface_fault, node_endpoints
from swarmd.worker.networks.records import AttachmentRecord, AttachmentRecords
from swarmd.worker.networks.requests import with_user_settings
from swarmd.worker.networks.standalone import NO_CHANGE, Change, Host, Plan

log = logging.getLogger(__name__)

# Creates or starts a container. It gets an endpoint for each of `Change.joins`, in that order.
EngineCall = Callable[[Sequence[LocalEndpoint]], Awaitable[object]]


class Planned(NamedTuple):
    """The latest plan of a container."""

    name: str
    plan: Plan


async def _no_call(endpoints: Sequence[LocalEndpoint]) -> None:
    pass


class Reconciler:
    """Gives standalone containers what their plans say. Calls for one key must not overlap."""

    def __init__(
        self,
        engine: EngineConnector,
        endpoints: Endpoints,
        networks: EngineNetworks,
        dns: ContainerDns,
        records: AttachmentRecords,
        assignments: Assignments,
    ) -> None:
        self._calls = engine.calls
        self._endpoints = endpoints
        self._networks = networks
        self._dns = dns
        self._records = records
        self._assignments = assignments
        self.latest: dict[str, Planned] = {}
        """By key, the existing containers that were planned since the agent started."""

    async def apply(
        self, key: str, change: Change = NO_CHANGE, call: EngineCall = _no_call
    ) -> Plan:
        """Plan a container, and apply the difference. Returns the plan.

        After a `change`, successful or not, call this again without one: only what the engine has
        really done frees an address. Raises the engine's `HTTPError`, `SwarmError` from the network
        service or the managers, and `ValueError` for an unusable network.
        """
        await self._records.adopt_key(self._calls(), key)
        record, attachments = self._records.get(key), self._assignments.of(key)
        async with self._networks.unchanging():
            container = await inspect_container(self._calls(), record.container_id)
        host = await self._host(record, container)
        plan = standalone.plan(container, record, attachments, host, change)
        self._remember(record, container, plan)
        joined = await self._update_service(key, plan, change)
        if change != NO_CHANGE:
            await self._update_engine(container, change, joined, partial(call, joined))
            return plan
        unused = [attachment for attachment in attachments if attachment not in plan.kept]
        if unused and container is None:
            await self._networks.remove_leftovers(record.container_id)
        for attachment in unused:
            await self._assignments.detach(attachment.id)
        if unused or container is None:
            await self._networks.remove_unused()
        await self._update_rules(key, container, plan)
        return plan

    async def _host(self, record: AttachmentRecord, container: Inspection | None) -> Host:
        if container is None or not record.gateway:  # The engine handles outside names.
            return Host()
        networks = await self._calls().get("/networks") if len(container.endpoints) > 1 else []
        internal = frozenset(network["Name"] for network in networks if network.get("Internal"))
        return Host((await self._dns.engine_defaults()).servers, host_servers(), internal)

    def _remember(self, record: AttachmentRecord, container: Inspection | None, plan: Plan) -> None:
        former = self.latest.pop(record.key, None)
        if container is None:
            self._records.delete(record.key)
            return
        self._records.add(record)
        self.latest[record.key] = Planned(container.name, plan)
        if plan.losses and not (former and former.plan.losses):
            log.warning("%s", standalone.loss_text(container.name, plan.losses))

    async def _update_service(self, key: str, plan: Plan, change: Change) -> list[LocalEndpoint]:
        """Tell the network service the plan. Returns an endpoint for each of `change.joins`."""
        overlays = {}
        if plan.config is None:
            await self._endpoints.delete(key)
        elif not change.joins:
            await self._endpoints.update(plan.config)
        else:  # The engine needs the devices, so this waits for them.
            result = await self._endpoints.require(plan.config)
            found = await self._networks.overlay_endpoints(plan.config, result)
            ids = (interface.network_id for interface in result.interfaces)
            overlays = dict(zip(ids, found, strict=True))
        joined = []
        for connection in change.joins:
            network = connection.network
            endpoint = overlays[network.id] if is_overlay(network) else node_endpoints([network])[0]
            joined.append(with_user_settings(endpoint, connection.settings))
        return joined

    async def _update_engine(
        self,
        container: Inspection | None,
        change: Change,
        joined: Sequence[LocalEndpoint],
        call: Callable[[], Awaitable[object]],
    ) -> None:
        if container is None:
            with self._networks.pinned(joined):
                await self._networks.ensure(joined)
                await call()
            return
        for name in change.leaves:
            await self._networks.disconnect(container.id, name)
        if local := change.joins_local:
            endpoint = LocalEndpoint(local.name, settings=local.settings.json)
            add = partial(self._networks.add, container.id, endpoint)
            await self._networks.with_first_network(container.json, add)
        if joined:
            container = await inspect_container(self._calls(), container.id) or container
            await self._networks.start(container.json, joined, call)
            await self._verify(container.id, joined)

    async def _verify(self, container_id: str, endpoints: Sequence[LocalEndpoint]) -> None:
        """Raise `TaskFailed` if a running container lacks its addresses.

        MACs are not compared. Engine 28.0 to 29.2 chooses a random one for a network that is
        connected after the creation, and the next plan publishes whichever the container has.
        """
        container = await inspect_container(self._calls(), container_id)
        interfaces = [endpoint.interface for endpoint in endpoints if endpoint.interface]
        if container and (fault := interface_fault(container.json, interfaces, macs=False)):
            raise TaskFailed(fault)

    async def _update_rules(self, key: str, container: Inspection | None, plan: Plan) -> None:
        if container is None:
            self._dns.forget(key)
        elif plan.config is None:
            await self._dns.apply(key, container, plan.rules)
        elif applied := self._endpoints.applied(key):  # Otherwise the network service is away.
            self._endpoints.note_exposed(key, container.json)
            await self._dns.apply(key, container, plan.rules, applied)
