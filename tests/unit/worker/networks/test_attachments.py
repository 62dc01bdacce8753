"""Containers in swarm networks: unassigned attachments, concurrent disconnects, forged labels."""

from __future__ import annotations

import asyncio
from copy import deepcopy
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.errors import Unavailable
from swarmd.cluster.model.networks import (
    ATTACHMENT_LABEL,
    OVERLAY_PREFIX,
    REQUESTED_LABEL,
    engine_name,
)
from swarmd.dataplane.protocol import TaskConfig, TaskState
from swarmd.transport.http.errors import HTTPError, not_found
from swarmd.worker.networks.attachments import ContainerAttacher
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.overlay import VNI_OPTION
from swarmd.worker.networks.tasknetworks import TaskNetworks
from tests.harness.virtual import run_virtual


class EngineWithoutNetworks:
    def calls(self) -> EngineWithoutNetworks:
        return self

    async def get(self, path: str) -> list[object]:
        return []


async def call_manager(method: str, request: object) -> api.AttachNetworkResponse:
    return api.AttachNetworkResponse(attachment_id="t1")


@pytest.mark.parametrize(
    ("unusable", "cause"), [("apt install conntrack", "apt install conntrack"), ("", "drained")]
)
def test_the_error_names_what_keeps_the_node_from_the_network(unusable: str, cause: str) -> None:
    async def create() -> None:
        endpoints = Endpoints(cast(Any, None), lambda: unusable)
        attacher = TaskNetworks(cast(Any, EngineWithoutNetworks()), endpoints).attachments
        async with Tasks() as tasks:
            tasks.spawn(attacher.run(call_manager), "attachments")
            await asyncio.sleep(0)
            with pytest.raises(HTTPError, match=f"attaching to network failed.*{cause}"):
                async with attacher.creating({"HostConfig": {"NetworkMode": "back"}}):
                    pass

    run_virtual(create())


class EngineWithContainer:
    """Runs the container c1, which was created in the default bridge with a published port."""

    def __init__(self) -> None:
        self.networks: dict[str, object] = {"bridge": {}}

    def calls(self) -> EngineWithContainer:
        return self

    async def get(self, path: str, **query: object) -> object:
        if path != "/containers/c1/json":
            return []
        return {
            "Id": "c1",
            "Name": "/web",
            "Config": {},
            "State": {"Status": "running", "Running": True},
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostPort": "8080"}]}},
            "NetworkSettings": {"Networks": deepcopy(self.networks)},
        }

    def join_overlay(self, name: str, number: int) -> api.Task:
        """Put the container into an overlay network, and return its attachment."""
        task = api.Task(id=name, spec={"attachment": {"container_id": "c1"}})
        network = task.networks.add(addresses=[f"10.0.{number}.5/24"]).network
        network.id, network.driver_state.name = f"{number:025}", "overlay"
        network.driver_state.options[VNI_OPTION] = str(4096 + number)
        network.ipam.configs.add(subnet=f"10.0.{number}.0/24", gateway=f"10.0.{number}.1")
        self.networks[OVERLAY_PREFIX + engine_name(name, network.id)] = {}
        return task


def test_the_last_of_two_concurrent_disconnects_frees_the_ports_for_the_engine() -> None:
    """The engine binds the ports while it disconnects the last overlay network."""
    service = AsyncMock(put_task=AsyncMock(side_effect=Unavailable("not running")))
    engine, endpoints = EngineWithContainer(), Endpoints(service, lambda: "")
    ports_held = []

    async def disconnect(container_id: str, name: str) -> None:
        await asyncio.sleep(1)
        ports_held.append([port.published for port in endpoints.wanted[container_id].ports])
        del engine.networks[name]

    async def disconnect_both() -> None:
        copies = AsyncMock(disconnect=disconnect)
        attacher = ContainerAttacher(cast(Any, engine), endpoints, copies, AsyncMock())
        attacher.inspect(engine.join_overlay("front", 1))
        attacher.inspect(engine.join_overlay("back", 2))
        await attacher.settle()
        requests = [attacher.disconnect(name, "c1") for name in ("front", "front", "back")]
        assert await asyncio.gather(*requests) == [True, False, True]

    run_virtual(disconnect_both())
    assert ports_held == [[8080], []]


class EngineWithImpostor(EngineWithContainer):
    """Also runs c2, which has left its overlay network, and whose label names `victim`."""

    def __init__(self, victim: str) -> None:
        super().__init__()
        self.victim = victim

    async def get(self, path: str, **query: Any) -> object:
        labels = {ATTACHMENT_LABEL: self.victim}
        impostor = {
            "Id": "c2",
            "Name": "/impostor",
            "HostConfig": {"NetworkMode": OVERLAY_PREFIX + "left"},
        }
        if path == "/containers/json":
            (wanted,) = query["filters"]["label"]
            matches = wanted in (ATTACHMENT_LABEL, f"{ATTACHMENT_LABEL}={self.victim}")
            return [{**impostor, "Labels": labels}] if matches else []
        if path == "/containers/c2/json":
            return {**impostor, "Config": {"Labels": labels}, "State": {"Status": "exited"}}
        if path == "/containers/task1/json":
            raise not_found("No such container: task1")
        return await super().get(path, **query)


@pytest.mark.parametrize("victim", ["task1", "c1"])
def test_a_label_does_not_take_the_endpoint_of_a_task_or_of_another_container(victim: str) -> None:
    service = AsyncMock(put_task=AsyncMock(side_effect=Unavailable("not running")))
    engine, endpoints = EngineWithImpostor(victim), Endpoints(service, lambda: "")
    call_manager = AsyncMock()

    async def sweep() -> None:
        await endpoints.update(TaskConfig("task1", TaskState.SERVING, "db", (), service_id="db"))
        attacher = ContainerAttacher(cast(Any, engine), endpoints, AsyncMock(), AsyncMock())
        attacher.inspect(engine.join_overlay("back", 1))
        async with Tasks() as tasks:
            tasks.spawn(attacher.run(call_manager), "attacher")
            await attacher.sweep()
            await asyncio.sleep(1)
            with pytest.raises(HTTPError, match="of another container: create it again"):
                await attacher.connect("back", "c2", {})

    run_virtual(sweep())
    assert endpoints.wanted.keys() == {"task1", "c1"}
    call_manager.assert_not_called()


@pytest.mark.parametrize("label", [ATTACHMENT_LABEL, REQUESTED_LABEL])
async def test_a_new_container_does_not_inherit_a_label_of_swarmd_from_its_image(
    label: str,
) -> None:
    calls = AsyncMock(get=AsyncMock(return_value={"Config": {"Labels": {label: "forged"}}}))
    attacher = TaskNetworks(AsyncMock(calls=lambda: calls), Endpoints.without_service()).attachments
    async with attacher.creating({"Image": "app"}) as request:
        assert request == {"Image": "app", "Labels": {ATTACHMENT_LABEL: "", REQUESTED_LABEL: ""}}
