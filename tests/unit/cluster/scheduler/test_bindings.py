"""The rules that keep a task with its local volumes, through the scheduler and the binder."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarmctl.stack import compose
from swarmctl.stack.convert import convert
from swarmd import api
from swarmd.base.errors import Conflict, FailedPrecondition
from swarmd.cluster.controllers.volumes import choice as choices
from swarmd.cluster.controllers.volumes import transfers, volumes
from swarmd.cluster.controllers.volumes.binder import VolumeBinder
from swarmd.cluster.controllers.volumes.bindingreaper import KEEP_SECONDS, BindingReaper
from swarmd.cluster.model import templating
from swarmd.cluster.model.states import REJECTED_BY_ENFORCER
from swarmd.cluster.model.transfers import Phase, Transfer
from swarmd.cluster.model.volumes import (
    BINDINGS,
    EXCLUSIVE_VOLUMES_LABEL,
    EXISTING_VOLUMES_LABEL,
    LOCAL_VOLUMES_LABEL,
    SHARED_VOLUMES_LABEL,
    labelled_volumes,
)
from swarmd.cluster.planning import Plan, make_where_possible
from swarmd.cluster.scheduler import Scheduler
from swarmd.cluster.scheduler.bindingchanges import store_binding
from swarmd.cluster.scheduler.mounts import bound_volumes
from swarmd.cluster.scheduler.planner import KEY
from swarmd.cluster.scheduler.why import verdicts
from swarmd.cluster.store import Batch, Object, edit
from swarmd.daemon.objectmetrics import volume_metrics
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.service import service_spec
from swarmd.gocompat.template.budget import StepBudget
from tests.harness.lab.compose import FIXTURES, require_compose
from tests.harness.services.layouts import a_node, a_service, tasks_on
from tests.harness.services.planners import StoreCommitter, a_context, carry_out, settle, store_of

State = api.TaskState
OFF = {"swarmd.volume-binding": "off"}


def service(name: str, *sources: str, on: str = "", replicas: int = 1) -> api.Service:
    made = a_service(name, replicas)
    for source in sources:
        made.spec.task.container.mounts.add(type="VOLUME", source=source, target=f"/{source}")
    if on:
        made.spec.task.placement.constraints.append(f"node.hostname=={on}")
    return made


def driver(name: str, **options: str) -> dict[str, Any]:
    return {"volume_options": {"driver_config": {"name": name, "options": options}}}


@pytest.mark.parametrize(
    ("mount", "spec", "bound"),
    [
        ({}, {}, ["data"]),
        ({"readonly": True}, {}, ["data"]),
        (driver("local", type="none", o="bind", device="/srv"), {}, ["data"]),
        (driver("local", type="nfs"), {}, []),
        (driver("", type="other", o="rw,addr=10.0.0.1"), {}, []),
        (driver("local", type="tmpfs"), {}, []),
        (driver("sshfs"), {}, []),
        ({"source": ""}, {}, []),
        ({"type": "BIND"}, {}, []),
        ({"volume_options": {"labels": OFF}}, {}, []),
        ({}, {"annotations": {"labels": OFF}}, []),
        ({}, {"global": {}}, []),
        ({}, {"global_job": {}}, []),
        ({}, {"replicated": {"replicas": 2}}, []),
        ({}, {"replicated_job": {"max_concurrent": 1, "total_completions": 5}}, ["data"]),
        ({}, {"replicated_job": {"max_concurrent": 2, "total_completions": 5}}, []),
        ({"source": "d{{.Task.Slot}}"}, {"replicated": {"replicas": 3}}, ["d2"]),
        ({"source": "{{.Service.Name}}-{{ .Task.Slot }}"}, {}, ["db-2"]),
        ({"source": "{{.Service.Name}}"}, {"replicated": {"replicas": 3}}, []),
        ({"source": "d{{.Task.ID}}"}, {}, []),
        ({"source": "d{{.Node.Hostname}}"}, {}, []),
        ({"source": "d{{.Nothing}}"}, {}, []),
    ],
)
def test_which_volumes_are_bound(
    mount: dict[str, Any], spec: dict[str, Any], bound: list[str]
) -> None:
    db = service("db")
    db.spec.MergeFrom(api.ServiceSpec(**spec))
    fields: dict[str, Any] = {"type": "VOLUME", "source": "data"} | mount
    db.spec.task.container.mounts.add(**fields)
    assert bound_volumes(db, db.spec.task, 2) == bound


class Swarm:
    """The nodes a, b and c. A task without a binding goes to the least busy one, a before b."""

    def __init__(self, **reports: str) -> None:
        self.store = store_of(api.Cluster(id="c", spec={"annotations": {"name": "default"}}))
        self.committer, self.scheduler = StoreCommitter(self.store), Scheduler()
        self._numbers, self._is_due = itertools.count(1), False
        for id in "abc":
            self.write(a_node(id))
            self.report(id, reports.get(id, ""))
        self.store.subscribe(self._on_batch)

    def _on_batch(self, batch: Batch) -> None:
        for event in batch.events:
            self._is_due |= KEY in self.scheduler.keys_for(event, self.store.view())

    def write(self, obj: Object) -> None:
        self.committer.now(lambda tx: (tx.update if obj.HasField("meta") else tx.create)(obj))

    def commit(self, plan: Plan) -> None:
        assert not self.committer.now(lambda tx: make_where_possible(plan.changes, tx))

    def settle(self) -> None:
        """Let the scheduler plan when an event or a plan asks for it, and then the binder."""
        for _ in range(10):
            if self._is_due:
                plan = self.scheduler.plan(self.store.view(), KEY, a_context(seed=self.number()))
                self._is_due = plan.wake_at is not None
                self.commit(plan)
            for key in VolumeBinder().all_keys(self.store.view()):
                context = a_context(seed=self.number())
                self.commit(VolumeBinder().plan(self.store.view(), key, context))

    def number(self) -> int:
        return next(self._numbers)

    def node(self, id: str) -> api.Node:
        return edit(next(node for node in self.store.view().all(api.Node) if node.id == id))

    def report(self, id: str, names: str, label: str = LOCAL_VOLUMES_LABEL) -> None:
        node = self.node(id)
        node.description.engine.labels[label] = names
        self.write(node)

    def lose(self, id: str) -> None:
        node = self.node(id)
        node.status.state = api.NodeStatus.State.DOWN
        self.write(node)

    def tasks(self, name: str) -> list[api.Task]:
        return self.store.view().by(api.Task, "service", name)

    def add(self, *services: api.Service, running_on: str = "") -> None:
        """Create services with waiting tasks, or with tasks that another leader has placed."""
        for made in services:
            self.write(made)
            for task in tasks_on(made, running_on or [""] * made.spec.replicated.replicas):
                task.status.state = State.RUNNING if running_on else State.PENDING
                self.write(task)

    def deploy(self, *services: api.Service) -> str:
        """Return the node of each new task, or "-" for one that waits. The tasks then run."""
        self.add(*services)
        return self.places(*(made.id for made in services))

    def places(self, *names: str) -> str:
        self.settle()
        tasks = [task for name in names for task in self.tasks(name)]
        for task in map(edit, tasks):
            if task.status.state == State.ASSIGNED:
                task.status.state = State.RUNNING
                self.write(task)
        self.settle()
        return "".join(task.node_id or "-" for task in tasks)

    def delete(self, kind: type[Object], id: str) -> None:
        self.committer.now(lambda tx: tx.delete(kind, id))

    def remove(self, *names: str) -> None:
        for name in names:
            for task in self.tasks(name):
                self.delete(api.Task, task.id)
            self.delete(api.Service, name)

    def release(self, volume: str, node: str = "", *, empty: bool = False) -> None:
        view = self.store.view()
        if kind := BINDINGS.registration(view, lambda: "e"):
            self.write(kind)
            view = self.store.view()
        binding, _ = choices.release(view, volume, node, 1000, empty=empty or not node)
        self.commit(Plan(tuple(store_binding(view, binding, lambda: f"r{self.number()}"))))

    def error(self, name: str) -> str:
        return self.tasks(name)[0].status.err


def with_db_on_c() -> Swarm:
    """The volume `data` is bound to c, and its service has been removed."""
    swarm = Swarm()
    assert swarm.deploy(service("db", "data", on="c")) == "c"
    swarm.remove("db")
    return swarm


@pytest.mark.parametrize(
    ("services", "places"),
    [
        ([service("db", "data")], "c"),
        ([service("renamed", "data")], "c"),
        ([service("db", "new", "data")], "c"),
        ([service("db", "DATA")], "a"),
        ([service("db", "data", on="b")], "-"),
        ([service("renamed", "data", on="b")], "-"),
        ([service("db", "data"), service("logs", "data", on="b")], "cb"),
        ([service("db", "data", replicas=2)], "ab"),
        ([service("app", "new"), service("backup", "new", "data")], "cc"),
    ],
)
def test_binding_outlives_its_service(services: list[api.Service], places: str) -> None:
    assert with_db_on_c().deploy(*services) == places


@pytest.mark.parametrize(
    ("reports", "services", "places"),
    [
        ({}, [service("x", "v"), service("y", "v"), service("z", "v")], "aaa"),
        ({}, [service("x", "v"), service("y", "v", on="c")], "cc"),
        ({}, [service("x", "v", on="b"), service("y", "v", on="c")], "bc"),
        ({}, [service("x", "v"), service("y", "w"), service("z", "v", "w")], "aaa"),
        ({}, [service("x", "v"), service("y", "w")], "ab"),
        ({}, [service("x", "v{{.Task.Slot}}", replicas=3)], "abc"),
        ({"a": "v3", "c": "v1,v2"}, [service("x", "v{{.Task.Slot}}", replicas=3)], "cca"),
        ({"c": "u,v"}, [service("x", "v")], "c"),
        ({"c": "v"}, [service("x", "v", on="a")], "-"),
        ({"b": "v", "c": "v"}, [service("x", "v")], "-"),
        ({"b": "v", "c": "v"}, [service("x", "v", on="b"), service("y", "v", on="c")], "bc"),
        ({"b": "v", "c": "w"}, [service("x", "v", "w")], "-"),
    ],
)
def test_first_placement(reports: dict[str, str], services: list[api.Service], places: str) -> None:
    assert Swarm(**reports).deploy(*services) == places


def test_group_label_brings_volumes_together_before_their_common_user_exists() -> None:
    swarm, app = with_db_on_c(), service("app", "files")
    swarm.deploy(service("db", "data"))
    app.spec.annotations.labels["swarmd.volume-group"] = "data"
    assert swarm.deploy(app) == "c"


def test_running_tasks_give_the_bindings_and_each_service_keeps_its_copy() -> None:
    swarm = Swarm(a="v", b="v", c="v")
    swarm.add(service("x", "v"), running_on="c")
    swarm.add(service("y", "v"), running_on="b")
    swarm.settle()
    swarm.remove("x", "y")
    assert swarm.deploy(service("x", "v"), service("y", "v")) == "cb"


def test_constraints_label_places_a_volume_for_a_sharer_that_does_not_exist_yet() -> None:
    swarm, app = Swarm(), service("app", "data")
    app.spec.annotations.labels["swarmd.volume-constraints"] = "node.hostname!=a,node.hostname!=b"
    assert swarm.deploy(app) + swarm.deploy(service("backup", "data", on="c")) == "cc"


@pytest.mark.parametrize(
    ("reports", "failed_on", "constraint", "place"),
    [
        ("", "b", "", "b"),
        ("bc", "b", "", "b"),
        ("bc", "b", "node.hostname!=c", "b"),
        ("bc", "", "node.hostname!=c", "b"),
        ("bc", "", "", "-"),
        ("c", "", "", "c"),
    ],
)
def test_service_that_is_stopped_during_an_upgrade_keeps_its_copy(
    reports: str, failed_on: str, constraint: str, place: str
) -> None:
    swarm, db = Swarm(**dict.fromkeys(reports, "data")), service("db", "data")
    db.spec.task.placement.constraints.extend([constraint] if constraint else [])
    swarm.write(db)
    for old in tasks_on(db, failed_on):
        old.id, old.status.state, old.desired_state = "db-0", State.FAILED, State.SHUTDOWN
        swarm.write(old)
    swarm.add(service("backup", "data"), running_on="c")
    swarm.settle()
    [new] = tasks_on(db, [""])
    new.status.state = State.PENDING
    swarm.write(new)
    assert swarm.places("db") == failed_on + place
    if place == "-":
        swarm.release("data", "b")
        assert swarm.places("db", "backup") == "bc"


def test_new_service_shares_the_bound_copy_whatever_other_nodes_report() -> None:
    swarm = Swarm(a="data", c="data")
    swarm.add(service("db", "data"), running_on="c")
    swarm.settle()
    assert swarm.deploy(service("backup", "data")) == "c"


@pytest.mark.parametrize("choice", "bc")
def test_operator_chooses_the_copy_of_a_renamed_service(choice: str) -> None:
    swarm, renamed = Swarm(b="data", c="data"), service("postgres", "data")
    assert swarm.deploy(service("backup", "data", on="c"), service("db", "data", on="b")) == "cb"
    [warning] = volumes.deploy_warnings(swarm.store.view(), renamed)
    assert "postgres will wait: volume data exists on the nodes b, c" in warning
    swarm.remove("db")
    assert swarm.deploy(renamed) == "-"
    assert swarm.error("postgres").startswith("volume data exists on the nodes b, c. Choose")
    swarm.release("data", choice)
    assert swarm.places("postgres") == choice
    assert all(copy.is_bound for copy in volumes.inventory(swarm.store.view())["data"])


@pytest.mark.parametrize(("port", "places"), [(53, "ab"), (54, "aa")])
def test_sharers_with_one_host_port_get_their_own_copies(port: int, places: str) -> None:
    swarm, first, second = Swarm(), service("dns1", "zones"), service("dns2", "zones")
    first.spec.endpoint.ports.add(published_port=53, target_port=53, publish_mode="HOST")
    second.spec.endpoint.ports.add(published_port=port, target_port=53, publish_mode="HOST")
    swarm.deploy(first)
    swarm.report("a", "zones")
    warnings = list(volumes.deploy_warnings(swarm.store.view(), second))
    assert ["empty copy of the volume zones, because its ports" in w for w in warnings] == (
        [True] if port == 53 else []
    )
    swarm.add(second)
    assert swarm.places("dns1", "dns2") == places


STACK_FILES = [*FIXTURES.glob("stacks/*.yml"), *FIXTURES.glob("compose/*.yaml")]


@pytest.mark.parametrize(
    "file", sorted(f for f in STACK_FILES if "\nvolumes:" in f.read_text()), ids=lambda f: f.name
)
def test_no_task_of_a_stack_file_waits_because_of_binding(file: Path) -> None:
    recorded = file.with_suffix(".json")
    if recorded.exists():
        model = compose.parse_model(recorded.read_text())
    else:
        require_compose()
        model = compose.parse_model(
            compose.run_config([f"--file={file}", "--profile=*"], b"", "--format=json")
        )
    stack = convert(compose.Project("app", model, defaultdict(lambda: b"data")), (1, 52))

    def placed(labels: dict[str, str]) -> int:
        swarm = Swarm()
        for node in map(swarm.node, "bc"):
            node.role = node.spec.desired_role = api.NodeRole.MANAGER
            swarm.write(node)
        for key, json in stack.services.items():
            spec = service_spec(Fields(json, "swarm.ServiceSpec"), (1, 52), key)
            made = a_service(key, spec.replicated.replicas)
            made.spec.annotations.labels.update(labels)
            made.spec.endpoint.CopyFrom(spec.endpoint)
            made.spec.task.container.mounts.extend(spec.task.container.mounts)
            constraints = (text for text in spec.task.placement.constraints if "labels" not in text)
            made.spec.task.placement.constraints.extend(constraints)
            swarm.add(made)
        return len(swarm.places(*stack.services).replace("-", ""))

    assert placed({}) == placed(OFF) > 0


def with_container_on_c() -> Swarm:
    """The service `db` has had a container with the volume `data` on c, and has no task now."""
    swarm = Swarm()
    assert swarm.deploy(service("db", "data", on="c")) == "c"
    task = edit(swarm.tasks("db")[0])
    task.status.container.container_id = "1234"
    swarm.write(task)
    swarm.settle()
    swarm.delete(api.Task, task.id)
    return swarm


@pytest.mark.parametrize(
    ("event", "existing"), [("nothing", ["data"]), ("release", []), ("new deploy", [])]
)
def test_node_is_told_not_to_create_a_volume_while_a_service_that_used_it_exists(
    event: str, existing: list[str]
) -> None:
    swarm, db = with_container_on_c(), service("db", "data", on="c")
    if event == "release":
        swarm.release("data")
    if event == "new deploy":
        swarm.remove("db")
        swarm.settle()
        db.id = "another"
        swarm.write(db)
    [task] = tasks_on(db, [""])
    task.status.state = State.PENDING
    swarm.write(task)
    assert swarm.places(db.id) == "c"
    assert labelled_volumes(swarm.tasks(db.id)[0], EXISTING_VOLUMES_LABEL) == existing


def test_only_bound_volumes_of_stop_first_services_are_exclusive() -> None:
    swarm = Swarm()
    swarm.deploy(service("x", "u"), start_first(service("y", "v")), service("z", "w", replicas=2))
    found = [labelled_volumes(swarm.tasks(name)[0], EXCLUSIVE_VOLUMES_LABEL) for name in "xyz"]
    assert found == [["u"], [], []]


def without_report(swarm: Swarm) -> None:
    node = swarm.node("c")
    del node.description.engine.labels[LOCAL_VOLUMES_LABEL]
    swarm.write(node)


@pytest.mark.parametrize(
    ("events", "is_kept"),
    [
        ([], False),
        ([lambda swarm: swarm.report("a", "data")], False),
        ([lambda swarm: swarm.report("c", "data")], True),
        ([lambda swarm: swarm.report("c", "a," * 8100)], True),
        ([lambda swarm: swarm.write(service("db", "other"))], True),
        ([lambda swarm: swarm.write(service("renamed", "data"))], True),
        ([lambda swarm: swarm.write(tasks_on(service("db", "data"), "c")[0])], True),
        ([lambda swarm: swarm.lose("c")], True),
        ([lambda swarm: swarm.delete(api.Node, "c")], True),
        ([lambda swarm: swarm.delete(api.Node, "c"), lambda swarm: swarm.release("data")], False),
        ([without_report], True),
        ([without_report, lambda swarm: swarm.release("data")], False),
        ([lambda swarm: swarm.report("c", "data"), lambda swarm: swarm.release("data")], True),
    ],
)
def test_binding_is_deleted_only_when_its_services_and_its_data_are_gone(
    events: list[Callable[[Swarm], None]], is_kept: bool
) -> None:
    swarm = with_db_on_c()
    for event in events:
        event(swarm)
    assert not settle(BindingReaper(), swarm.store, now=KEEP_SECONDS)
    settle(BindingReaper(), swarm.store, now=2 * KEEP_SECONDS)
    assert bool(BINDINGS.all(swarm.store.view())) == is_kept


def test_task_that_is_placed_before_the_binder_has_run_joins_the_running_one() -> None:
    swarm = Swarm()
    swarm.write(api.Extension(id="e", annotations={"name": BINDINGS.name}))
    swarm.add(service("x", "v"), running_on="c")
    assert swarm.deploy(service("y", "v")) == "c"


def test_binding_is_committed_with_the_assignment_or_not_at_all() -> None:
    swarm = with_db_on_c()
    swarm.add(service("x", "v"))
    plan = Scheduler().plan(swarm.store.view(), KEY, a_context(seed=999))
    swarm.commit(plan)
    assert {binding.volume for _, binding in BINDINGS.all(swarm.store.view())} == {"data", "v"}
    swarm.add(service("db", "data"))
    plan = Scheduler().plan(swarm.store.view(), KEY, a_context())
    swarm.release("data", "b", empty=True)
    with pytest.raises(Conflict):
        carry_out(swarm.store, plan)


@pytest.mark.parametrize("label", [LOCAL_VOLUMES_LABEL, SHARED_VOLUMES_LABEL])
def test_report_of_another_node_does_not_change_a_binding(label: str) -> None:
    swarm = with_db_on_c()
    swarm.report("a", "data,../x,\x1b[2J", label)
    swarm.lose("c")
    assert swarm.deploy(service("db", "data")) == "-"
    assert list(volumes.inventory(swarm.store.view())) == ["data"]


def test_external_volume_is_not_bound_if_its_node_reports_shared_storage() -> None:
    swarm = Swarm()
    swarm.report("c", "data", SHARED_VOLUMES_LABEL)
    assert swarm.deploy(service("db", "data", on="c")) == "c"
    swarm.remove("db")
    assert swarm.deploy(service("db", "data")) == "a"


@pytest.mark.parametrize(("message", "place"), [("preparing", "b"), (REJECTED_BY_ENFORCER, "-")])
def test_new_volume_is_not_bound_to_a_node_that_could_not_prepare_its_task(
    message: str, place: str
) -> None:
    swarm, db = Swarm(), service("db", "data")
    swarm.add(db)
    swarm.settle()
    rejected, [second] = edit(swarm.tasks("db")[0]), tasks_on(db, [""])
    rejected.status.state, rejected.status.message = State.REJECTED, message
    second.id, second.status.state = "db-next", State.PENDING
    swarm.write(rejected)
    swarm.lose("a")
    swarm.write(second)
    assert swarm.places("db") == f"a{place}"


def test_waiting_task_names_volume_node_and_ways_out_until_it_is_released() -> None:
    swarm = with_db_on_c()
    swarm.lose("c")
    assert swarm.deploy(service("db", "data")) == "-"
    assert swarm.error("db") == (
        "volume data is on node c, which is down. The task starts when that node can run it. "
        "To continue without the data there, run `swarmctl volume release data --empty`"
    )
    reasons = [verdict.reason for verdict in verdicts(swarm.store.view(), swarm.tasks("db")[0])]
    assert reasons[0].startswith("volume data is on node c") and "node is down" in reasons[2]
    [sample] = next(volume_metrics(swarm.store.view())).samples
    assert (sample.labels, sample.value) == ({"volume": "data", "node": "c", "service": "db"}, 1)
    swarm.report("c", "data")
    swarm.release("data")
    assert swarm.places("db") == "a"
    swarm.report("a", "data")
    with pytest.raises(FailedPrecondition, match="in use on node a"):
        swarm.release("data")


def test_waiting_task_names_the_move_before_the_release_while_the_data_can_be_read() -> None:
    swarm = with_db_on_c()
    swarm.deploy(service("app", "files", on="b"))
    assert swarm.deploy(service("db", "data", on="a"), service("both", "data", "files")) == "--"
    error = swarm.error("db")
    assert error.index("swarmctl volume move") < error.index("without the data")
    assert swarm.error("both").endswith("`swarmctl volume move data b`")


def test_host_that_joins_anew_gets_its_volume_only_from_the_operator() -> None:
    swarm, again = with_db_on_c(), a_node("d")
    swarm.delete(api.Node, "c")
    again.description.hostname = "c"
    swarm.write(again)
    swarm.report("d", "data")
    assert swarm.deploy(service("db", "data")) == "-"
    assert "has joined again, run `swarmctl volume release data --node c`" in swarm.error("db")
    swarm.release("data", "d")
    assert swarm.places("db") == "d"


def test_operator_chooses_among_several_copies() -> None:
    swarm = Swarm(b="v", c="v")
    assert swarm.deploy(service("x", "v")) == "-"
    assert swarm.error("x").startswith("volume v exists on the nodes b, c. Choose")
    swarm.release("v", "c")
    assert swarm.places("x") == "c"


@pytest.mark.parametrize(("choice", "place"), [("", "a"), ("c", "c")])
@pytest.mark.parametrize("failed_on", ["", "b"])
def test_release_frees_a_task_that_waits_before_its_volume_was_bound(
    failed_on: str, choice: str, place: str
) -> None:
    swarm, db = Swarm(b="data"), service("db", "data")
    swarm.lose("b")
    for old in tasks_on(db, failed_on):
        old.id, old.status.state, old.desired_state = "db-0", State.FAILED, State.SHUTDOWN
        swarm.write(old)
    assert swarm.deploy(db) == f"{failed_on}-"
    swarm.release("data", choice, empty=True)
    assert swarm.places("db") == failed_on + place


@pytest.mark.parametrize("choice", "ab")
def test_release_chooses_the_copy_that_replicas_return_to(choice: str) -> None:
    swarm = Swarm(a="data", b="data")
    assert swarm.deploy(service("db", "data", replicas=2)) == "ab"
    swarm.release("data", choice)
    swarm.remove("db")
    assert swarm.deploy(service("db", "data")) == choice


def test_release_of_a_lost_node_keeps_the_copies_on_other_nodes() -> None:
    swarm = Swarm()
    assert swarm.deploy(service("x", "v", on="b"), service("y", "v", on="c")) == "bc"
    swarm.remove("x", "y")
    swarm.lose("c")
    swarm.release("v")
    assert [copy.node_id for copy in volumes.inventory(swarm.store.view())["v"]] == ["b"]


def test_move_is_refused_if_the_task_would_return_in_another_slot() -> None:
    swarm, db = Swarm(), service("db", "v{{.Task.Slot}}")
    for node in map(swarm.node, "ab"):
        node.description.engine.labels["swarmd.version"] = "1"
        node.description.engine.engine_version = "26.1.5"
        swarm.write(node)
    [task] = tasks_on(db, "a")
    task.slot, task.status.state = 2, State.RUNNING
    swarm.write(db)
    swarm.write(task)
    swarm.settle()
    request = api.MoveVolumeRequest(volume="v2", target_id="b")
    with pytest.raises(FailedPrecondition, match="Scale it to 2 first"):
        transfers.new_move(swarm.store.view(), "id", request)


def test_move_waits_for_the_stop_delay_of_a_task() -> None:
    def deadline(delay: str) -> float:
        swarm, db = Swarm(), service("db", "data")
        db.spec.task.container.labels["swarmd.stop-delay"] = delay
        move = Transfer("move", ("data",), swarm.deploy(db), ("c",), Phase.STOPPING)
        swarm.committer.now(lambda tx: transfers.store_new(tx, move, lambda: f"r{swarm.number()}"))
        plan = transfers.TransferPlanner().plan(swarm.store.view(), move.id, a_context(now=0))
        assert plan.wake_at is not None
        return plan.wake_at

    assert deadline("2m") - deadline("0s") == pytest.approx(120)


def test_setting_of_the_swarm_frees_a_waiting_task() -> None:
    swarm = with_db_on_c()
    swarm.lose("c")
    assert swarm.deploy(service("db", "data")) == "-"
    cluster = edit(swarm.store.view().all(api.Cluster)[0])
    cluster.spec.annotations.labels.update(OFF)
    swarm.write(cluster)
    assert swarm.places("db") == "a"


def start_first(made: api.Service) -> api.Service:
    made.spec.update.order = api.UpdateConfig.UpdateOrder.START_FIRST
    return made


@pytest.mark.parametrize(
    ("deployed", "warning"),
    [
        (service("db", "data"), ""),
        (service("x", "v{{.Task.Slot}}", replicas=3), ""),
        (service("x", "v", replicas=3), "each node has its own copy of the volume v"),
        (start_first(service("x", "v")), "two tasks have the volume v at once"),
        (service("db", "data", on="a"), "db will wait: volume data is on node c, which its const"),
        (service("x", "data", on="a"), "x gets an empty copy of the volume data"),
    ],
)
def test_deploy_warnings(deployed: api.Service, warning: str) -> None:
    swarm = with_db_on_c()
    swarm.deploy(service("db", "data"))
    warnings = list(volumes.deploy_warnings(swarm.store.view(), deployed))
    assert [warning in text for text in warnings] == ([True] if warning else [])


def test_all_names_of_a_spec_share_one_small_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    steps, spend = [], StepBudget.spend

    def counted(budget: StepBudget, *arguments: int, **options: int) -> None:
        steps.append(1)
        spend(budget, *arguments, **options)

    monkeypatch.setattr(StepBudget, "spend", counted)
    db = service("db", *(f"v{number}{{{{range 999999}}}}{{{{end}}}}" for number in range(10)))
    assert bound_volumes(db, db.spec.task, 1) == []
    assert 0 < len(steps) < 2 * templating.MANAGER_STEPS_MAX


@pytest.mark.parametrize("replicas", [1, 2])
def test_mounts_are_not_read_again_for_each_volume(
    monkeypatch: pytest.MonkeyPatch, replicas: int
) -> None:
    reads: list[int] = []

    def counted(driver: str, options: Any) -> bool:
        reads[-1] += 1
        return True

    monkeypatch.setattr("swarmd.cluster.model.volumes.is_local", counted)
    for count in (5, 50):
        reads.append(0)
        swarm = Swarm()
        swarm.add(service("db", *(f"v{number}" for number in range(count)), replicas=replicas))
        swarm.settle()
        view = swarm.store.view()
        assert len(volumes.inventory(view)) == count
        list(volumes.deploy_warnings(view, next(iter(view.all(api.Service)))))
    assert 0 < reads[1] <= 11 * reads[0]
