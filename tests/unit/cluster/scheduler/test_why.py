"""Why a waiting task cannot run on each node."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.cluster.scheduler.why import verdicts
from swarmd.cluster.store import Store
from tests.harness.manager.localstore import LocalCommitter

GIB = 1 << 30
LACKS = "insufficient resources: the task needs"


def a_node(id: str, **labels: str) -> api.Node:
    """A ready node with 2 CPUs and 1 GiB."""
    node = api.Node(id=id)
    node.spec.annotations.labels.update(labels)
    node.description.hostname = f"host-{id}"
    node.description.engine.SetInParent()
    node.description.resources.nano_cpus = 2 * 10**9
    node.description.resources.memory_bytes = GIB
    node.status.state = api.NodeStatus.State.READY
    return node


def a_task(id: str = "t", cpus: float = 0.0, memory: int = 0) -> api.Task:
    task = api.Task(id=id, service_id="s", slot=1, desired_state=api.TaskState.RUNNING)
    task.status.state = api.TaskState.PENDING
    task.spec.resources.reservations.nano_cpus = int(cpus * 10**9)
    task.spec.resources.reservations.memory_bytes = memory
    return task


def reasons(task: api.Task, *others: api.Node | api.Task) -> list[tuple[str, str]]:
    """Return (host, reason) for each node, in a cluster with these objects and the task."""
    store = Store()
    committer = LocalCommitter(store, ManualClock())
    for each in (*others, task):
        committer.write(lambda tx, obj=each: tx.create(obj))
    return [(found.hostname, found.reason) for found in verdicts(store.view(), task)]


def test_each_node_gives_its_first_reason() -> None:
    drained, down, bare = (a_node(id, zone="a") for id in "bcf")
    bare.description.ClearField("engine")
    drained.spec.availability = api.NodeSpec.Availability.DRAIN
    down.status.state = api.NodeStatus.State.DOWN
    full = a_task("other", memory=GIB // 2)
    full.node_id, full.status.state = "d", api.TaskState.RUNNING
    task = a_task(memory=GIB * 3 // 4)
    task.spec.placement.constraints.extend(["node.labels.zone==a", "node.labels.disk!=slow"])
    slow = a_node("e", zone="a", disk="slow")
    others = (drained, down, a_node("d"), slow, bare, full)
    assert reasons(task, a_node("a", zone="a"), *others) == [
        ("host-a", ""),
        ("host-b", "not available for new tasks: the node is drained"),
        ("host-c", "not available for new tasks: the node is down"),
        ("host-d", f"{LACKS} 768 MiB of memory, the node has 512 MiB unreserved"),
        ("host-e", "scheduling constraints not satisfied: node.labels.disk!=slow"),
        ("host-f", "no container engine"),
    ]


def test_memory_is_told_in_the_unit_that_people_use() -> None:
    text = f"{LACKS} 40 GiB of memory, the node has 1 GiB unreserved"
    assert reasons(a_task(memory=40 * GIB), a_node("a")) == [("host-a", text)]


def test_a_port_in_use_is_named_with_its_holder() -> None:
    task, holder = a_task(), a_task("other")
    holder.node_id, holder.status.state = "a", api.TaskState.RUNNING
    holder.service_annotations.name = "proxy"
    for each, ports in ((task, (80, 443)), (holder, (443,))):
        for port in ports:
            each.endpoint.ports.add(published_port=port, publish_mode=api.PortConfig.HOST)
    text = "host-mode port already in use: 443/tcp by proxy.1"
    assert reasons(task, a_node("a"), holder) == [("host-a", text)]


def test_a_task_does_not_stand_in_its_own_way() -> None:
    task = a_task(cpus=1.5)
    task.node_id = "a"
    assert reasons(task, a_node("a"), a_node("b")) == [("host-a", "")]


@pytest.mark.parametrize("state", [api.TaskState.ASSIGNED, api.TaskState.FAILED])
def test_a_task_with_its_place_is_not_explained(state: api.TaskState) -> None:
    task = a_task(cpus=9)
    task.status.state = state
    assert reasons(task, a_node("a")) == []


def test_a_missing_plugin_is_named() -> None:
    node, task = a_node("a"), a_task()
    node.description.engine.plugins.add(type="Network", name="bridge")
    task.networks.add().network.driver_state.name = "overlay"
    assert reasons(task, node) == [("host-a", "missing plugin: network overlay")]
