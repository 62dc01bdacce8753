"""Containers in swarm networks: unassigned attachments, concurrent disconnects, forged labels."""

from __future__ import annotations

import asyncio
from copy import deepcopy
from pathlib import Path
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
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.networks.attachments import ContainerAttacher
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.overlay import VNI_OPTION
from swarmd.worker.networks.records import AttachmentRecords
from swarmd.worker.networks.tasknetworks import TaskNetworks
from tests.harness.virtual import run_virtual

VICTIM = "t" * 25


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
def test_the_error_names_what_keeps_the_node_from_the_network(
    unusable: str, cause: str, tmp_path: Path
) -> None:
    async def create() -> None:
        endpoints = Endpoints(cast(Any, None), lambda: unusable)
        attacher = TaskNetworks(cast(Any, EngineWithoutNetworks()), endpoints, tmp_path).attachments
        async with Tasks() as tasks:
            tasks.spawn(attacher.run(call_manager), "attachments")
            await asyncio.sleep(0)
            with pytest.raises(HTTPError, match=f"attaching to network failed.*{cause}"):
                await attacher.create({"HostConfig": {"NetworkMode": "back"}}, "", AsyncMock())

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


def test_the_last_of_two_concurrent_disconnects_frees_the_ports_for_the_engine(
    tmp_path: Path,
) -> None:
    """The engine binds the ports while it disconnects the last overlay network."""
    service = AsyncMock(put_task=AsyncMock(side_effect=Unavailable("not running")))
    engine, endpoints = EngineWithContainer(), Endpoints(service, lambda: "")
    ports_held = []

    async def disconnect(container_id: str, name: str) -> None:
        await asyncio.sleep(1)
        ports_held.append([port.published for port in endpoints.wanted[container_id].ports])
        del engine.networks[name]

    async def disconnect_both() -> None:
        networks = AsyncMock(disconnect=disconnect, unchanging=asyncio.Lock)
        records = AttachmentRecords(tmp_path)
        attacher = ContainerAttacher(cast(Any, engine), endpoints, networks, AsyncMock(), records)
        attacher.inspect(engine.join_overlay("front", 1))
        attacher.inspect(engine.join_overlay("back", 2))
        await attacher.settle()
        requests = [attacher.disconnect(name, "c1") for name in ("front", "front", "back")]
        assert await asyncio.gather(*requests) == [True, False, True]

    run_virtual(disconnect_both())
    assert ports_held == [[8080], []]


class EngineWithImpostor(EngineWithContainer):
    """The image of c1 has swarmd's labels, with the id of a task and another port."""

    async def get(self, path: str, **query: Any) -> object:
        ports = '{"PortBindings": {"80/tcp": [{"HostPort": "443"}]}}'
        config = {"Labels": {ATTACHMENT_LABEL: VICTIM, REQUESTED_LABEL: ports}}
        if path == "/containers/json":
            return [{"Id": "c1", **config}]
        if path == "/images/forged/json":
            return {"Config": config}
        found = await super().get(path, **query)
        return found | {"Config": config, "Image": "forged"} if isinstance(found, dict) else found


def test_the_labels_of_an_image_take_no_endpoint_and_publish_no_port(tmp_path: Path) -> None:
    service = AsyncMock(put_task=AsyncMock(side_effect=Unavailable("not running")))
    engine, endpoints = EngineWithImpostor(), Endpoints(service, lambda: "")
    task, call_manager = TaskConfig(VICTIM, TaskState.SERVING, "db", (), "db"), AsyncMock()

    async def sweep() -> None:
        await endpoints.update(task)
        attacher = TaskNetworks(cast(Any, engine), endpoints, tmp_path).attachments
        attacher.inspect(engine.join_overlay("back", 1))
        async with Tasks() as tasks:
            tasks.spawn(attacher.run(call_manager), "attacher")
            await attacher.sweep()
            await asyncio.sleep(1)

    run_virtual(sweep())
    assert endpoints.wanted[VICTIM] == task
    assert [port.published for port in endpoints.wanted["c1"].ports] == [8080]
    call_manager.assert_not_called()
