"""How the nodes' reports on their copies and host paths place a task."""

from __future__ import annotations

import json
from unittest.mock import patch

import msgspec
import pytest

from swarmd import api
from swarmd.base.errors import FailedPrecondition
from swarmd.base.labels import NAMESPACE_LABEL, REPORT_LABEL
from swarmd.cluster.controllers.volumes import volumes
from swarmd.cluster.controllers.volumes.notices import notices
from swarmd.cluster.model.copies import CopyRecord, PathKind, RecordState, Report
from swarmd.cluster.model.volumes import BINDINGS, Binding, CopyState, binding_key
from swarmd.cluster.scheduler import pathrules
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.scheduler.handover import handover_wait
from swarmd.worker.volumes.copyrecords import Saved, refusal
from tests.harness.services.layouts import tasks_on
from tests.unit.cluster.scheduler.test_bindings import Swarm, service, with_db_on_c

PATH = "/srv/db"
KINDS = {kind.value[0]: kind for kind in PathKind}  # by their first letters


def record(swarm: Swarm, node: str, copy: CopyRecord) -> None:
    swarm.report(node, "data")
    swarm.report(node, msgspec.json.encode(Report({"data": copy})).decode(), REPORT_LABEL)


def moved(generation: int, to: str) -> CopyRecord:
    return CopyRecord("id", generation, RecordState.MOVED, moved_to=to)


def with_paths(kinds: str, swarm: Swarm | None = None) -> Swarm:
    swarm = swarm or Swarm()
    for node, letter in zip("abc", kinds, strict=True):
        report = Report(paths={PATH: KINDS[letter]})
        swarm.report(node, msgspec.json.encode(report).decode(), REPORT_LABEL)
    return swarm


def mounting(made: api.Service, *, readonly: bool = False, path: str = PATH) -> api.Service:
    mount = made.spec.task.container.mounts.add(type="BIND", source=path, target="/p")
    mount.readonly, mount.bind_options.createmountpoint = readonly, True
    return made


def restart(swarm: Swarm, name: str) -> str:
    """Replace the task of a service, and return its node."""
    [old], stored = swarm.tasks(name), swarm.store.view().get(api.Service, name)
    assert stored is not None
    swarm.delete(api.Task, old.id)
    [new] = tasks_on(stored, [""])
    new.status.state = api.TaskState.PENDING
    swarm.write(new)
    return swarm.places(name)


def warnings(swarm: Swarm, deployed: api.Service) -> str:
    return " ".join(volumes.deploy_warnings(swarm.store.view(), deployed))


@pytest.mark.parametrize(
    ("records", "place", "states"),
    [
        ({"c": moved(6, "b"), "b": CopyRecord("id", 6)}, "b", "current outdated"),
        ({"c": moved(6, "b"), "b": moved(7, "a")}, "a", "missing outdated outdated"),
        ({"b": CopyRecord("id", 6)}, "-", "outdated newest"),
        ({"b": CopyRecord("id", 4)}, "c", "current outdated"),
        ({"b": CopyRecord("id", 6, RecordState.RECEIVED)}, "c", "current spare"),
        ({"c": CopyRecord("id", 4)}, "-", "in doubt"),
        ({"c": CopyRecord("another", 9)}, "-", "in doubt"),
        ({"a": CopyRecord("guessed", 1 << 53)}, "c", "current not bound"),
        ({"a": moved(9, "a")}, "-", "in doubt outdated"),
    ],
)
def test_task_gets_the_newest_copy_or_waits(
    records: dict[str, CopyRecord], place: str, states: str
) -> None:
    swarm = Swarm()
    record(swarm, "c", CopyRecord("id", 5))
    assert swarm.deploy(service("db", "data")) == "c"
    for node, copy in records.items():
        record(swarm, node, copy)
    assert restart(swarm, "db") == place
    assert " ".join(c.state for c in volumes.inventory(swarm.store.view())["data"]) == states


def test_service_that_is_pinned_to_the_former_node_does_not_get_the_old_copy() -> None:
    swarm = Swarm()
    record(swarm, "c", moved(6, "b"))
    record(swarm, "b", CopyRecord("id", 6))
    assert swarm.deploy(service("db", "data")) + swarm.deploy(service("x", "data", on="c")) == "b-"
    assert "has an outdated copy on node c" in swarm.error("x")


@pytest.mark.parametrize("choice", "bc")
def test_admin_chooses_after_a_docker_leader_has_started_a_task_elsewhere(choice: str) -> None:
    swarm = with_db_on_c()
    swarm.add(service("db", "data"), running_on="b")
    for node in "bc":
        swarm.report(node, "data")
    swarm.settle()
    [doubt] = volumes.doubts(swarm.store.view())
    assert doubt.reason == "volume data exists on the nodes b, c" and restart(swarm, "db") == "-"
    swarm.release("data", choice)
    assert swarm.places("db") == choice and not volumes.doubts(swarm.store.view())


def test_empty_start_avoids_other_copies_and_a_choice_needs_one() -> None:
    swarm = with_db_on_c()
    swarm.report("a", "data")
    swarm.lose("c")
    assert swarm.deploy(service("db", "data")) == "-"
    with pytest.raises(FailedPrecondition, match="node b has no copy"):
        swarm.release("data", "b")
    with pytest.raises(FailedPrecondition, match="node a has a copy"):
        swarm.release("data", "a", empty=True)
    swarm.release("data", empty=True)
    assert swarm.places("db") == "b"


@pytest.mark.parametrize(("tentative", "state"), [(False, CopyState.USED), (True, CopyState.NEW)])
def test_binding_of_version_0_2_0_is_adopted(tentative: bool, state: CopyState) -> None:
    swarm, stored = Swarm(a="data"), BINDINGS.new("r", binding_key("data"), Binding("data"))
    copy = {"node_id": "c", "hostname": "c", "services": ["db"], "tentative": tentative}
    value = {"volume": "data", "copies": [copy], "abandoned": ["a"], "known_at_backup": ["c"]}
    stored.payload.value = json.dumps(value).encode()
    assert BINDINGS.decode(stored.payload).copies[0].state is state
    swarm.write(api.Extension(id="e", annotations={"name": BINDINGS.name}))
    swarm.write(stored)
    assert swarm.deploy(service("db", "data")) == "c"
    swarm.report("a", "{}", REPORT_LABEL)
    record(swarm, "c", CopyRecord("id", 1))
    assert notices(swarm.store.view())["a"].replaced == {"data": moved(1, "c")}


@pytest.mark.parametrize(
    ("before", "after", "places", "is_warned"),
    [
        ("mmm", "cmm", "aa-", False),
        ("mmm", "ccc", "aa-", False),  # A global service has created the others.
        ("mmm", "www", "aa-", False),
        ("mmm", "cuu", "aa-", False),
        ("mmm", "cmd", "aac", False),
        ("mmd", "mmd", "cc-", False),
        ("mmd", "mmm", "c--", False),
        ("med", "med", "ccb", True),
        ("mdd", "ddd", "bba", True),
        ("ess", "ess", "bbc", False),
        ("mff", "mff", "bbc", False),
    ],
)
def test_task_stays_with_its_directory(
    before: str, after: str, places: str, is_warned: bool
) -> None:
    """`places` are the task's first node, the next one, and that after the loss of the first."""
    swarm, db = with_paths(before), mounting(service("db"))
    assert ("do not follow" in warnings(swarm, db)) == is_warned
    first = swarm.deploy(db)
    second = restart(with_paths(after, swarm), "db")
    swarm.lose(first)
    assert first + second + restart(swarm, "db") == places


@pytest.mark.parametrize(
    ("kinds", "services", "places"),
    [
        ("mmm", [mounting(service("x", replicas=3))], "aaa"),
        ("mmm", [mounting(service("x", replicas=3), readonly=True)], "abc"),
        ("mmm", [mounting(service("x", replicas=3), path="/etc/timezone")], "abc"),
        ("ddd", [mounting(service("x", replicas=3))], "abc"),
        ("uuu", [mounting(service("x", replicas=3))], "abc"),
        ("mmm", [mounting(service("x", on="b")), mounting(service("y", on="c"))], "bc"),
        ("mmm", [mounting(service("x")), mounting(service("y", on="c"))], "cc"),
        ("ddd", [mounting(service("x")), mounting(service("y"))], "aa"),
        ("ddd", [mounting(service(name, replicas=3)) for name in "xy"], "abcabc"),
        ("cmw", [mounting(service("x"), readonly=True)], "c"),
        ("wdd", [mounting(service("x", replicas=3), readonly=True)], "abc"),
        ("sss", [mounting(service("x")), mounting(service("y"))], "ab"),
        ("fff", [mounting(service("x")), mounting(service("y"))], "ab"),
        ("mmm", [mounting(service("x", replicas=2), readonly=True), mounting(service("y"))], "aaa"),
        ("mmf", [service("x", "v"), mounting(service("y", "v", replicas=2), readonly=True)], "ccc"),
        ("mmm", [service("x", "v"), mounting(service("y", "v")), mounting(service("z"))], "aaa"),
    ],
)
def test_services_that_share_local_data_run_together(
    kinds: str, services: list[api.Service], places: str
) -> None:
    assert with_paths(kinds).deploy(*services) == places


def test_task_waits_for_the_one_of_a_removed_service_that_still_writes_to_its_directory() -> None:
    swarm = with_paths("mmd")
    assert swarm.deploy(mounting(service("db"))) == "c"
    swarm.delete(api.Service, "db")
    swarm.add(mounting(service("renamed")))
    view = swarm.store.view()
    wait = handover_wait(view, Bindings(view), swarm.tasks("renamed")[0], now=0)
    assert wait is not None and PATH in wait.reason


@pytest.mark.parametrize("generation", [1 << 53, 10**4300 - 1], ids=["highest", "unreadable"])
def test_no_reported_generation_prevents_a_choice(generation: int) -> None:
    swarm = Swarm()
    record(swarm, "c", CopyRecord("id", 5))
    assert swarm.deploy(service("db", "data")) == "c"
    record(swarm, "a", CopyRecord("id", generation))
    swarm.release("data", "c")
    assert restart(swarm, "db") == "c"


def test_node_cannot_move_its_copy_onto_the_bound_one_of_another() -> None:
    swarm = Swarm()
    record(swarm, "c", CopyRecord("other", 5))
    record(swarm, "a", CopyRecord("id", 5))
    assert swarm.deploy(service("db", "data", on="c"), service("x", "data", on="a")) == "ca"
    record(swarm, "a", moved(9, "c"))
    assert restart(swarm, "db") + restart(swarm, "x") == "c-"


def test_directory_that_a_reboot_clears_is_created_again() -> None:
    swarm = Swarm()
    assert swarm.deploy(mounting(service("x"), path="/tmp/cache")) == "a"
    swarm.report("a", json.dumps({"paths": {"/tmp/cache": "missing"}}), REPORT_LABEL)
    assert restart(swarm, "x") == "a"


def test_new_swarm_of_the_same_hosts_finds_the_newest_copy() -> None:
    swarm = Swarm()
    record(swarm, "a", moved(6, "formerid"))
    record(swarm, "b", CopyRecord("id", 5))
    record(swarm, "c", CopyRecord("id", 6))
    assert swarm.deploy(service("db", "data")) == "c"


def test_sharers_of_a_provided_directory_fail_over_together() -> None:
    swarm = with_paths("ddd")
    assert swarm.deploy(mounting(service("x")), mounting(service("y"))) == "aa"
    swarm.lose("a")
    assert restart(swarm, "x") + restart(swarm, "y") == "bb"


@pytest.mark.parametrize(
    ("nodes", "replicas", "places"), [("", 1, "-"), ("c", 1, "c"), ("", 2, "--"), ("c", 2, "cc")]
)
def test_external_volume_is_never_created(nodes: str, replicas: int, places: str) -> None:
    db = service("db", "data", replicas=replicas)
    db.spec.annotations.labels[NAMESPACE_LABEL] = "shop"
    db.spec.task.container.mounts[0].volume_options.SetInParent()
    assert Swarm(**dict.fromkeys(nodes, "data")).deploy(db) == places


@pytest.mark.parametrize("setting", ["update", "rollback"])
@pytest.mark.parametrize("is_directory", [False, True])
def test_deploy_warns_of_either_start_first(setting: str, is_directory: bool) -> None:
    db = mounting(service("db")) if is_directory else service("db", "data")
    getattr(db.spec, setting).order = api.UpdateConfig.UpdateOrder.START_FIRST
    assert f"use the {setting} order stop-first" in warnings(with_paths("mmm"), db)


@pytest.mark.parametrize("kinds", ["ddd", "wmm"])
def test_work_to_join_a_bound_directory_does_not_grow_with_its_users(kinds: str) -> None:
    counts = []
    for users in (2, 6):
        swarm = with_paths(kinds)
        swarm.deploy(*(mounting(service(f"x{number}")) for number in range(users)))
        with patch.object(pathrules, "requirement", wraps=pathrules.requirement) as rule:
            assert swarm.deploy(mounting(service("y"))) == "a"
        counts.append(rule.call_count)
    assert counts[0] == counts[1]


@pytest.mark.parametrize("state", [RecordState.MOVED, RecordState.RECEIVED])
def test_global_task_learns_how_to_run_on_the_node_that_a_volume_has_left(
    state: RecordState,
) -> None:
    saved, task = Saved({"data": CopyRecord("id", 6, state)}), api.Task(node_id="c")
    reason = refusal(saved, task, "data", exists=True)
    assert reason and ("volume rm data --node c`" in reason) == (state is RecordState.MOVED)
    assert not refusal(saved, task, "data", exists=False)
    assert "volume rm" not in refusal(saved, api.Task(slot=1), "data", exists=True)


@pytest.mark.parametrize(
    ("paths", "stacks", "places"),
    [
        ((PATH, f"{PATH}/up"), "ss", "aa"),
        ((f"{PATH}/up", PATH), "ss", "aa"),
        ((PATH, f"{PATH}2"), "ss", "ab"),
        ((PATH, f"{PATH}/up"), "st", "ab"),
    ],
)
def test_writers_of_nested_directories_in_a_stack_start_together(
    paths: tuple[str, str], stacks: str, places: str
) -> None:
    swarm, services = Swarm(), []
    for node in "abc":
        swarm.report(node, json.dumps({"paths": dict.fromkeys(paths, "missing")}), REPORT_LABEL)
    for name, path, stack in zip("xy", paths, stacks, strict=True):
        services.append(mounting(service(name), path=path))
        services[-1].spec.annotations.labels[NAMESPACE_LABEL] = stack
    assert swarm.deploy(*services) == places
