"""Tasks get cluster volumes on the nodes where a stock manager has published them."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import Conflict
from swarmd.cluster.model.states import WAITS_FOR_PREDECESSOR
from swarmd.cluster.scheduler import Scheduler
from swarmd.cluster.scheduler.planner import KEY
from swarmd.cluster.scheduler.why import verdicts
from swarmd.cluster.store import Batch, Object, edit
from swarmd.manager.dispatcher.assignments import AssignmentSet
from tests.harness.services.planners import (
    StoreCommitter,
    a_context,
    carry_out,
    plan_twice,
    store_of,
)

S = api.TaskState
REFUSED = "cannot fulfill requested CSI volume mounts"
UNPUBLISHED = "not published on this node, and swarmd cannot publish volumes"


def a_node(id: str) -> api.Node:
    plugin = {"plugin_name": "csi", "accessible_topology": {"segments": {"zone": id, "rack": "1"}}}
    return api.Node(
        id=id, status={"state": "READY"}, description={"engine": {}, "csi_info": [plugin]}
    )


def a_volume(name: str, nodes: str, sharing: str = "NONE", scope: str = "MULTI_NODE") -> api.Volume:
    """A volume of the group `disks`, published on the nodes whose ids are the letters `nodes`."""
    volume = api.Volume(id=f"id-{name}", spec={"access_mode": {"scope": scope, "sharing": sharing}})
    volume.spec.annotations.name, volume.spec.group, volume.spec.driver.name = name, "disks", "csi"
    for id in nodes:
        volume.publish_status.add(node_id=id, state="PUBLISHED")
    return volume


def a_task(slot: int, *sources: str, readonly: bool = False) -> api.Task:
    task = api.Task(id=f"t{slot}", service_id="s", slot=slot, desired_state=S.RUNNING)
    task.status.state, task.spec_version.index = S.PENDING, 1 + readonly
    for at, source in enumerate(sources):
        task.spec.container.mounts.add(
            type="CLUSTER", source=source, target=f"/{at}", readonly=readonly
        )
    return task


class Lab:
    """The nodes a, b and c, and a scheduler that plans only when an event or a plan asks for it."""

    def __init__(self, *objects: Object) -> None:
        service = api.Service(id="s", spec={"annotations": {"name": "s"}})
        self.store = store_of(*map(a_node, "abc"), service, *objects)
        self.committer, self.scheduler = StoreCommitter(self.store), Scheduler()
        self.woken = True
        self.store.subscribe(self.on_batch)
        self.settle()

    def on_batch(self, batch: Batch) -> None:
        for event in batch.events:
            self.woken |= KEY in self.scheduler.keys_for(event, self.store.view())

    def settle(self) -> None:
        while self.woken:
            plan = plan_twice(self.scheduler, self.store, KEY, a_context())
            self.woken = plan.wake_at is not None
            if plan.changes:
                carry_out(self.store, plan)

    def write(self, obj: Object) -> None:
        self.committer.now(lambda tx: (tx.update if obj.HasField("meta") else tx.create)(obj))
        self.settle()

    def tasks(self) -> list[api.Task]:
        return self.store.view().all(api.Task)

    def places(self) -> str:
        """The node of each task; `-` for one that waits."""
        return "".join("-" if t.status.state == S.PENDING else t.node_id for t in self.tasks())

    def why(self) -> list[str]:
        """What each node has against the last task."""
        found = verdicts(self.store.view(), self.tasks()[-1])
        return [each.reason.removeprefix(f"{REFUSED}: ") for each in found]


def test_a_successor_asks_for_the_volume_of_its_predecessor() -> None:
    service = api.Service(id="u", spec={"annotations": {"name": "u"}}, update_status={})
    old, new = a_task(1, "data"), a_task(2, "data")
    old.service_id = new.service_id = service.id
    new.slot = old.slot
    lab = Lab(service, a_volume("data", "b"), old)
    lab.write(new)
    assert (lab.places(), lab.tasks()[1].status.message) == ("b-", WAITS_FOR_PREDECESSOR)


def test_a_task_is_replaced_where_its_volume_is_once_it_has_ended() -> None:
    lab = Lab(a_volume("data", "b"), a_task(1, "data"), a_task(2, "data"))
    assert lab.tasks()[1].status.err == f"no suitable node ({REFUSED} on 3 nodes)"
    assert lab.why()[:2] == [f"data: {UNPUBLISHED}", "data: in use, and cannot be shared"]
    old = edit(lab.tasks()[0])
    old.desired_state = S.SHUTDOWN
    lab.write(old)
    assert lab.places() == "b-"
    old = edit(lab.tasks()[0])
    old.status.state = S.SHUTDOWN
    lab.write(old)
    told = AssignmentSet("b")
    told.load(lab.store.view())
    volume, _, new = (change.assignment for change in told.take())
    assert volume.volume.id == "id-data"
    assert list(new.task.volumes) == [
        api.VolumeAttachment(id="id-data", source="data", target="/0")
    ]


@pytest.mark.parametrize("spread", [False, True])
@pytest.mark.parametrize(
    ("sharing", "scope", "readonly", "places"),
    [
        ("NONE", "MULTI_NODE", True, "b---"),
        ("ALL", "MULTI_NODE", False, "bcbc"),
        ("ALL", "SINGLE_NODE", False, "bbbb"),
        ("ONE_WRITER", "MULTI_NODE", False, "b---"),
        ("ONE_WRITER", "MULTI_NODE", True, "bcbc"),
        ("READ_ONLY", "MULTI_NODE", False, "----"),
        ("READ_ONLY", "MULTI_NODE", True, "bcbc"),
    ],
)
def test_scope_and_sharing_hold_within_one_plan(
    sharing: str, scope: str, readonly: bool, places: str, spread: bool
) -> None:
    tasks = [a_task(slot, "data", readonly=readonly) for slot in range(1, 5)]
    for task in tasks if spread else ():
        task.spec.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"
    assert Lab(a_volume("data", "bc", sharing, scope), *tasks).places() == places


def test_readers_and_one_writer_share_a_volume() -> None:
    lab = Lab(a_volume("data", "b", "ONE_WRITER"))
    for slot, readonly in enumerate([True, False, False, True], 1):
        lab.write(a_task(slot, "data", readonly=readonly))
    assert lab.places() == "bb-b"


def test_each_mount_gets_its_own_volume_of_a_group() -> None:
    task = a_task(1, "group:disks", "group:disks")
    lab = Lab(a_volume("x", "a"), a_volume("y", "b"), a_volume("z", "b"), task)
    assert lab.places() == "b"
    assert [each.id for each in lab.tasks()[0].volumes] == ["id-y", "id-z"]


def test_tasks_of_a_global_service_get_volumes() -> None:
    one, two = a_task(1, "data"), a_task(2, "data")
    one.node_id, two.node_id = "a", "b"
    lab = Lab(a_volume("data", "b"), one, two)
    assert lab.places() == "-b"
    assert [len(task.volumes) for task in lab.tasks()] == [0, 1]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"spec": {"availability": "PAUSE"}}, "paused"),
        ({"spec": {"availability": "DRAIN"}}, "drained"),
        ({"spec": {"annotations": {"name": "other"}}}, "no such volume"),
    ],
)
def test_a_task_starts_when_its_volume_is_available(change: dict[str, Any], reason: str) -> None:
    volume = a_volume("data", "a")
    volume.MergeFrom(api.Volume(**change))
    lab = Lab(volume, a_task(1, "data"))
    assert lab.why()[0] == f"data: {reason}"
    volume = edit(lab.store.view().all(api.Volume)[0])
    volume.spec.CopyFrom(a_volume("data", "a").spec)
    lab.write(volume)
    assert lab.places() == "a"


@pytest.mark.parametrize(
    "state", ["PENDING_PUBLISH", "PENDING_NODE_UNPUBLISH", "PENDING_UNPUBLISH"]
)
def test_a_volume_that_arrives_or_leaves_is_not_used(state: str) -> None:
    volume = a_volume("data", "")
    volume.publish_status.add(node_id="a", state=state)
    assert Lab(volume, a_task(1, "data")).why()[0] == f"data: {UNPUBLISHED}"


def test_a_node_must_have_all_segments_of_one_topology() -> None:
    volume = a_volume("data", "abc")
    volume.volume_info.accessible_topology.add(segments={"zone": "a", "rack": "2"})
    volume.volume_info.accessible_topology.add(segments={"zone": "c"})
    assert Lab(volume, a_task(1, "data")).places() == "c"


def test_a_node_needs_a_storage_plugin() -> None:
    node = a_node("d")
    node.description.ClearField("csi_info")
    lab = Lab(node, a_volume("data", "d"), a_task(1, "data"))
    assert lab.why()[-1] == "data: the node has no storage plugin"


def test_a_node_keeps_a_volume_until_it_is_removed() -> None:
    lab = Lab(a_volume("data", "ab"), a_task(1, "data"), a_task(2, "data"))
    assert lab.places() == "a-"
    lab.committer.now(lambda tx: tx.delete(api.Node, "a"))
    lab.settle()
    assert lab.places() == "ab"


def test_a_volume_that_is_drained_after_the_plan_gets_no_task() -> None:
    store = store_of(a_node("a"), api.Service(id="s"), a_volume("data", "a"), a_task(1, "data"))
    plan = Scheduler().plan(store.view(), KEY, a_context())
    volume = edit(store.view().all(api.Volume)[0])
    volume.spec.availability = api.VolumeSpec.VolumeAvailability.DRAIN
    StoreCommitter(store).now(lambda tx: tx.update(volume))
    with pytest.raises(Conflict):
        carry_out(store, plan)
