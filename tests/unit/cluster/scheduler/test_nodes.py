"""The sums of each node are right in whatever order events and newer states arrive."""

from __future__ import annotations

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.cluster.scheduler.nodes import NodeInfo, Occupancy
from swarmd.cluster.store import Action, Batch, Store, edit
from tests.harness.services import simswarm
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual

S = api.TaskState
GIB = 1 << 30
HOST = api.PortConfig.PublishMode.HOST


def a_task(id: str, node_id: str, state: int) -> api.Task:
    task = api.Task(id=id, node_id=node_id, service_id="s", desired_state=S.RUNNING)
    task.status.state = state
    task.spec.resources.reservations.memory_bytes = GIB
    task.endpoint.ports.add(published_port=80, publish_mode=HOST)
    return task


def sums(info: NodeInfo) -> tuple[object, ...]:
    return info.free.memory, +info.ports, info.active, +info.by_service


STATES = st.sampled_from([S.PENDING, S.ASSIGNED, S.RUNNING, S.FAILED, None])
STEPS = st.one_of(
    st.tuples(st.sampled_from(["t1", "t2"]), STATES), st.tuples(st.just("node"), st.integers(1, 3))
)


@given(st.lists(st.lists(STEPS, max_size=4), max_size=6))
def test_sums_agree_with_the_tasks(entries: list[list[tuple[str, int | None]]]) -> None:
    """The node may be counted again, from the newest state, before the events of that state."""
    store = Store(strict=True)
    tx = store.begin(1, 0.0)
    tx.create(api.Node(id="n"))
    store.commit(tx, 2)
    occupancy = Occupancy(store.view())
    batches: list[Batch] = []
    store.subscribe(batches.append)
    for index, entry in enumerate(entries, 2):
        tx = store.begin(index, 0.0)
        for id, value in entry:
            held = tx.get(api.Task, id)
            if id == "node":
                node = edit(tx.get(api.Node, "n") or api.Node())
                node.description.resources.memory_bytes = (value or 0) * GIB
                tx.update(node)
            elif held is None and value is not None:
                tx.create(a_task(id, "n", value))
            elif held is not None and value is None:
                tx.delete(api.Task, id)
            elif held is not None and value is not None:
                draft = edit(held)
                draft.status.state = value
                tx.update(draft)
        store.commit(tx, index + 1)
    view = store.view()
    for event in (event for batch in batches for event in batch.events):
        if isinstance(event.object, api.Node):
            occupancy.set_node(event.object, view)
        elif isinstance(event.object, api.Task) and event.action is Action.DELETE:
            occupancy.drop_task(event.object)
        elif isinstance(event.object, api.Task):
            occupancy.set_task(event.object)
    assert sums(occupancy.nodes["n"]) == sums(Occupancy(view).nodes["n"])


def a_service(name: str, gpus: int, memory: int = 0, port: int = 0) -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.task.container.image = "app:1"
    wanted = spec.task.resources.reservations
    wanted.memory_bytes = memory
    wanted.generic.add().discrete_resource_spec.CopyFrom(
        api.DiscreteGenericResource(kind="gpu", value=gpus)
    )
    if port:
        spec.endpoint.ports.add(target_port=80, published_port=port, publish_mode=HOST)
    return spec


async def states_of(swarm: SimSwarm, *specs: api.ServiceSpec) -> dict[str, str]:
    for spec in specs:
        await swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
        await asyncio.sleep(5)
    tasks = swarm.store.view().all(api.Task)
    return {task.service_annotations.name: S.Name(task.status.state) for task in tasks}


def test_a_global_task_gets_what_it_reserves_once_and_alone() -> None:
    async def script() -> dict[str, str]:
        async with simswarm.running(Behaviour()) as swarm:
            node = api.Node(id="n0", role=api.NodeRole.WORKER)
            node.description.hostname = "n0"
            node.description.engine.SetInParent()
            node.description.resources.memory_bytes = 4 * GIB
            for name in ("g1", "g2"):
                node.description.resources.generic.add().named_resource_spec.CopyFrom(
                    api.NamedGenericResource(kind="gpu", value=name)
                )
            await swarm.add_node(node, "n0")
            everywhere = a_service("everywhere", gpus=2, memory=3 * GIB, port=8080)
            getattr(everywhere, "global").SetInParent()
            one = a_service("one", gpus=1)
            one.replicated.replicas = 1
            return await states_of(swarm, everywhere, one)

    assert run_virtual(script()) == {"everywhere": "RUNNING", "one": "PENDING"}
