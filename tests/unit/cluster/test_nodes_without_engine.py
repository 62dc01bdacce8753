"""Nodes that have no container engine get no tasks, until they have one."""

from __future__ import annotations

import asyncio
from collections import Counter

from swarmd import api
from swarmd.cluster.store import Transaction, edit
from tests.harness.services import simswarm
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual


def a_service(name: str) -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.task.container.image = "app:1"
    return spec


def placed(swarm: SimSwarm) -> Counter[tuple[str, str]]:
    """Return the number of tasks by service and node."""
    tasks = swarm.store.view().all(api.Task)
    return Counter((task.service_annotations.name, task.node_id) for task in tasks)


def test_a_node_gets_tasks_when_it_has_an_engine() -> None:
    async def script() -> tuple[Counter[tuple[str, str]], Counter[tuple[str, str]]]:
        async with simswarm.running(Behaviour()) as swarm:
            for name in ("bare", "full"):
                node = api.Node(id=name, role=api.NodeRole.WORKER)
                node.description.hostname = name
                if name == "full":
                    node.description.engine.SetInParent()
                await swarm.add_node(node, name)
            everywhere, job, web = map(a_service, ("everywhere", "job", "web"))
            getattr(everywhere, "global").SetInParent()
            job.global_job.SetInParent()
            web.replicated.replicas = 2
            for spec in (everywhere, job, web):
                await swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
            await asyncio.sleep(5)
            before = placed(swarm)

            def find_engine(tx: Transaction) -> None:
                node = tx.get(api.Node, "bare")
                assert node is not None
                draft = edit(node)
                draft.description.engine.SetInParent()
                tx.update(draft)

            await swarm.committer.update(find_engine)
            await asyncio.sleep(5)
            return before, placed(swarm)

    before, after = run_virtual(script())
    assert before == {("everywhere", "full"): 1, ("job", "full"): 1, ("web", "full"): 2}
    assert after == before | {("everywhere", "bare"): 1, ("job", "bare"): 1}
