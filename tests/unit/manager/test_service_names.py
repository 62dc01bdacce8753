"""What a node is told about the services in its networks."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing
from ipaddress import IPv4Address

import pytest

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.base.limits import CHUNK_BYTES_MAX
from swarmd.cluster.store import Object, Store, Transaction, edit
from swarmd.dataplane import protocol
from swarmd.dataplane.server import REQUEST_SIZE_MAX_BYTES
from swarmd.manager.services.allocated import NODES_PER_NETWORK_MAX, AllocatedNetworks
from swarmd.manager.services.names import ServiceNames
from tests.harness.manager.localstore import LocalCommitter, RpcClient
from tests.harness.virtual import run_virtual


def overlay(name: str) -> api.Network:
    spec = {"annotations": {"name": name}}
    return api.Network(id=f"{name}-id", spec=spec, driver_state={"name": "overlay"})


def service(name: str, network: str, virtual_ip: str = "") -> api.Service:
    made = api.Service(id=f"{name}-id", spec={"annotations": {"name": name}})
    made.spec.task.networks.add(target=f"{network}-id", aliases=[f"{name}-alias"])
    if virtual_ip:
        made.endpoint.virtual_ips.add(network_id=f"{network}-id", addr=virtual_ip)
    return made


def test_a_node_follows_the_services_of_its_own_networks() -> None:
    def create(tx: Transaction) -> None:
        for made in (overlay("front"), overlay("back")):
            tx.create(made)
        tx.create(api.Node(id="n1", attachments=[{"network": overlay("front")}]))
        tx.create(service("web", "front", "10.0.1.2/24"))
        tx.create(service("db", "back"))

    def attach(tx: Transaction) -> None:
        node = api.Node()
        node.CopyFrom(tx.get(api.Node, "n1"))
        node.attachments.add(network=overlay("back"))
        tx.update(node)

    async def watch() -> None:
        store = Store()
        committer = LocalCommitter(store, ManualClock())
        stream = ServiceNames(store).watch_names(api.WatchNamesRequest(), RpcClient("n1"))

        async def told() -> list[tuple[str, ...]]:
            response = await asyncio.wait_for(anext(stream), 10)
            return [(s.network_id, *s.names, s.virtual_ip) for s in response.services]

        web, db = ("front-id", "web", "web-alias", "10.0.1.2"), ("back-id", "db", "db-alias", "")
        assert await told() == []
        await committer.update(create)
        assert await told() == [web]
        await committer.update(attach)
        assert await told() == [web, db]
        await committer.update(lambda tx: tx.delete(api.Service, "web-id"))
        assert await told() == [db]
        await stream.aclose()

    run_virtual(watch())


LONGEST = ".".join(["x" * 63] * 4)[:253]


@pytest.mark.parametrize(
    ("count", "aliases", "kept", "warning"),
    [
        (11, ["\x01" * 261_644, "a b", "a..b", "x" * 64, LONGEST + "x", "db.test."], 3, ""),
        (1, [f"alias-{number}" for number in range(1000)], 256, "more than 256 names"),
        (300, [LONGEST] * 254, 256, "too many names"),
    ],
)
def test_no_aliases_make_a_response_too_large_or_displace_a_usual_service(
    count: int, aliases: list[str], kept: int, warning: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[str] = []
    for source in (ServiceNames, AllocatedNetworks):  # their throttles would depend on other tests
        logger = logging.getLogger(source.__module__)
        monkeypatch.setattr(logger, "warning", lambda text, *values: warnings.append(text % values))
    objects = [overlay("front"), api.Node(id="n1", attachments=[{"network": overlay("front")}])]
    for number in range(count):
        objects.append(large := service(f"large{number}", "front"))
        large.spec.task.networks[0].aliases.extend(aliases)
    objects.append(service("web", "front"))

    async def first_response() -> api.WatchNamesResponse:
        store = Store()
        committer = LocalCommitter(store, ManualClock())
        for made in objects:
            await committer.update(lambda tx, made=made: tx.create(made))
        stream = ServiceNames(store).watch_names(api.WatchNamesRequest(), RpcClient("n1"))
        async with aclosing(stream):
            return await anext(stream)

    response = run_virtual(first_response())
    told = [protocol.NamedService(s.network_id, tuple(s.names)) for s in response.services]
    assert response.ByteSize() < CHUNK_BYTES_MAX
    assert len(protocol.encode(told)) < REQUEST_SIZE_MAX_BYTES / 2
    assert ("web", "web-alias") in [named.names for named in told]
    assert {len(named.names) for named in told} == {2, kept}
    assert [warning in text for text in warnings] == [True] * bool(warning)


def test_a_node_is_told_of_other_nodes_and_of_the_ports_of_old_tasks() -> None:
    ingress = overlay("ingress")
    ingress.spec.ingress = True
    web = api.Service(id="web-id", spec={"annotations": {"name": "web"}})
    web.endpoint.virtual_ips.add(network_id=ingress.id, addr="10.0.0.2/16")
    web.endpoint.ports.add(target_port=80, published_port=8080)
    task = api.Task(id="t1", service_id=web.id, endpoint=web.endpoint, status={"state": "RUNNING"})
    task.service_annotations.name = "web"
    task.networks.add(network=ingress)

    def node(number: int) -> api.Node:
        attachment = {"network": ingress, "addresses": [f"{IPv4Address('10.0.1.0') + number}/16"]}
        return api.Node(id=f"n{number}", attachments=[attachment], status={"addr": "192.0.2.1"})

    async def watch() -> None:
        store = Store()
        committer = LocalCommitter(store, ManualClock())
        stream = ServiceNames(store).watch_names(api.WatchNamesRequest(), RpcClient("n0"))

        async def create(*objects: Object) -> None:
            for made in objects:
                await committer.update(lambda tx, made=made: tx.create(made))

        async def told() -> tuple[int, list[int], list[int]]:
            response = await asyncio.wait_for(anext(stream), 10)
            now, former = (
                [port.published for named in services for port in named.ports]
                for services in (response.services, response.former_services)
            )
            return len(response.networks[0].nodes), now, former

        await create(ingress, node(0), web)
        assert await told() == (1, [8080], [])
        await create(task, node(1))
        assert await told() == (2, [8080], [])
        await committer.update(lambda tx: tx.delete(api.Service, web.id))
        assert await told() == (2, [], [8080])
        await committer.update(lambda tx: tx.delete(api.Task, task.id))
        assert await told() == (2, [], [])
        silent = edit(store.view().get(api.Node, "n1"))
        silent.status.state = api.NodeStatus.State.DOWN
        await committer.update(lambda tx: tx.update(silent))
        assert [listed.down for listed in (await anext(stream)).networks[0].nodes] == [False, True]
        await committer.update(lambda tx: tx.delete(api.Node, "n1"))
        assert await told() == (1, [], [])
        await create(*map(node, range(1, NODES_PER_NETWORK_MAX + 1)))
        assert await told() == (0, [], [])
        await create(node(1000))  # in a large network, a new node costs the others nothing
        with pytest.raises(TimeoutError):
            await told()

    run_virtual(watch())
