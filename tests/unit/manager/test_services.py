"""Health and ResourceAllocator over a local store."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import (
    InvalidArgument,
    NotFound,
    NotLeader,
    PermissionDenied,
    ResourceExhausted,
)
from swarmd.base.timestamps import timestamp
from swarmd.cluster.store import Store
from swarmd.manager.services.health import HealthService
from swarmd.manager.services.resource import ResourceAllocator
from tests.harness.manager.localstore import LocalCommitter, LocalWorld, RpcClient

S = api.TaskState
SERVING = api.HealthCheckResponse.SERVING
NOT_SERVING = api.HealthCheckResponse.NOT_SERVING


class World(LocalWorld):
    """A store with its committer."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.store = Store(strict=True)
        self.committer = LocalCommitter(self.store, self.clock)
        self.allocator = ResourceAllocator(self.committer, self.clock, SeededEntropy(5))


@pytest.fixture
def world() -> World:
    return World()


# Health --------------------------------------------------------------------------------


async def test_health_knows_its_names_only() -> None:
    health = HealthService("Raft")

    async def check(name: str) -> int:
        return (await health.check(api.HealthCheckRequest(service=name), RpcClient("x"))).status

    assert await check("") == SERVING
    assert await check("Raft") == NOT_SERVING
    health.set("Raft", True)
    assert await check("Raft") == SERVING
    health.set("Raft", False)
    assert await check("Raft") == NOT_SERVING
    with pytest.raises(NotFound) as caught:
        await check("ControlAPI")
    assert caught.value.message == "unknown service"


# Attachments ---------------------------------------------------------------------------


def a_network(id: str, name: str, attachable: bool = True) -> api.Network:
    spec = api.NetworkSpec(annotations=api.Annotations(name=name), attachable=attachable)
    return api.Network(id=id, spec=spec)


async def attach(world: World, target: str, *addresses: str) -> str:
    request = api.AttachNetworkRequest(container_id="c1")
    request.config.target = target
    request.config.addresses.extend(addresses)
    return (await world.allocator.attach_network(request, RpcClient("a"))).attachment_id


@pytest.mark.parametrize("target", ["net1", "Overlay"])
async def test_an_attachment_is_a_task_like_the_stock_one(world: World, target: str) -> None:
    world.put(a_network("net1", "overlay"))
    id = await attach(world, target, "10.0.1.5")
    task = world.store.view().get(api.Task, id)
    assert task is not None
    expected = api.Task(id=id, node_id="a", desired_state=S.RUNNING, meta=task.meta)
    expected.spec.attachment.container_id = "c1"
    expected.spec.networks.add(target="net1", addresses=["10.0.1.5"])
    expected.status.state = S.NEW
    expected.status.message = "created"
    expected.status.timestamp.CopyFrom(timestamp(world.clock.now()))
    assert task == expected
    assert len(id) == 25


async def test_networks_that_cannot_be_attached(world: World) -> None:
    world.put(a_network("net1", "inner", attachable=False))
    with pytest.raises(NotFound) as missing:
        await attach(world, "nothing")
    assert missing.value.message == "network nothing not found"
    for target in ("net1", "inner"):
        with pytest.raises(PermissionDenied) as refused:
            await attach(world, target)
        assert refused.value.message == f"network {target} not manually attachable"
    with pytest.raises(InvalidArgument, match="invalid argument"):
        await world.allocator.attach_network(api.AttachNetworkRequest(), RpcClient("a"))
    assert world.store.view().all(api.Task) == []


async def test_an_unknown_network_is_refused_by_the_newest_state_only(world: World) -> None:
    """A leader that was replaced in the meantime may not know the network yet."""
    world.committer.failure = NotLeader()
    with pytest.raises(NotLeader):
        await attach(world, "made-elsewhere")


async def test_a_request_to_attach_that_is_too_large_is_refused(world: World) -> None:
    world.put(a_network("net1", "inner"))
    request = api.AttachNetworkRequest(container_id="c" * 5000)
    request.config.target = "net1"
    with pytest.raises(InvalidArgument, match="larger than 4096"):
        await world.allocator.attach_network(request, RpcClient("a"))
    assert world.store.view().all(api.Task) == []


async def test_attachments_of_a_node_are_limited(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmd.manager.services.resource.ATTACHMENTS_PER_NODE_MAX", 2)
    world.put(a_network("net1", "inner"), api.Task(id="other", node_id="a"))
    first = await attach(world, "net1")
    await attach(world, "net1")
    with pytest.raises(ResourceExhausted):
        await attach(world, "net1")
    world.edit(api.Task, first, lambda draft: setattr(draft.status, "state", S.COMPLETE))
    third = await attach(world, "net1")
    held = {task.id for task in world.store.view().all(api.Task)}
    assert third in held and first not in held and len(held) == 3


async def test_only_the_own_attachment_can_be_detached(world: World) -> None:
    world.put(a_network("net1", "overlay"))
    id = await attach(world, "net1")

    async def detach(id: str, node: str) -> None:
        await world.allocator.detach_network(
            api.DetachNetworkRequest(attachment_id=id), RpcClient(node)
        )

    with pytest.raises(InvalidArgument) as empty:
        await detach("", "a")
    assert empty.value.message == "invalid argument"
    with pytest.raises(NotFound) as missing:
        await detach("x", "a")
    assert missing.value.message == "attachment x not found"
    with pytest.raises(PermissionDenied) as foreign:
        await detach(id, "b")
    assert foreign.value.message == f"attachment {id} doesn't belong to this node"
    await detach(id, "a")
    assert world.store.view().all(api.Task) == []
