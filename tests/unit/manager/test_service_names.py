"""What a node is told about the services in its networks."""

from __future__ import annotations

import asyncio

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.cluster.store import Store, Transaction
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
