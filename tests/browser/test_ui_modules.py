"""The page's modules without I/O: what they conclude from a swarm, and how they write it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import BrowserContext, Page, Route

from swarmd import api
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.engineapi.convert.task import task_json, task_row
from swarmd.ui.files import find_file
from tests.harness.ca.ca_kit import NOW as CA_NOW
from tests.harness.ca.ca_kit import World
from tests.harness.lab.browser import Browser, require_browser

SITE = "http://page.example"
NOW = 1_800_000_000_000
# Calls a function of a module with a swarm that is built from the daemon's JSON.
CONCLUDE = """async ([module, name, given, now]) => {
  const read = modules.objects;
  const swarm = new modules.model.Swarm();
  swarm.listNodes(given.nodes.map(read.node));
  swarm.listServices(given.services.map(read.service));
  swarm.listTasks(given.tasks.map(read.task));
  const { validity } = modules.certificate;
  swarm.certificates = new Map(given.certificates.map(([id, pem]) => [id, validity(pem)]));
  swarm.warnings = given.warnings;
  return modules[module][name](swarm, now);
}"""
CALL = "async ([module, name, given]) => modules[module][name](...given)"
Json = dict[str, Any]


@pytest.fixture(scope="module")
def profile() -> Iterator[BrowserContext]:
    """Return a profile in which `SITE` serves an empty page and the modules."""
    require_browser()

    def respond(route: Route) -> None:
        path = route.request.url.removeprefix(SITE)
        file = find_file(path) if path.endswith(".js") else None
        body = file.plain if file else b"<!doctype html><main></main>"
        route.fulfill(body=body, content_type=file.content_type if file else "text/html")

    with Browser() as browser:
        found = browser.profile()
        found.route(f"{SITE}/**", respond)
        yield found


@pytest.fixture
def page(profile: BrowserContext) -> Iterator[Page]:
    """Return an empty page that has the modules in `window.modules`."""
    with profile.new_page() as found:
        found.goto(SITE)
        found.evaluate("async () => { window.modules = await import('/page.js'); }")
        yield found


def call(page: Page, module: str, name: str, *given: Any) -> Any:
    """Call a function of a module."""
    return page.evaluate(CALL, [module, name, given])


def a_node(name: str, manager: str = "", **more: Any) -> Json:
    """Return a node. `manager` is its reachability."""
    status = {"ManagerStatus": {"Reachability": manager, "Leader": name == "m1"}} if manager else {}
    return {
        "ID": name,
        "Version": {"Index": 1},
        "Spec": {"Role": "manager" if manager else "worker", "Availability": "active"},
        "Description": {"Hostname": name},
        "Status": {"State": "down" if manager == "unreachable" else "ready"},
        **status,
        **more,
    }


def a_service(replicas: int = 1, **more: Any) -> Json:
    return {
        "ID": "web",
        "Version": {"Index": 1},
        "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": replicas}}},
        **more,
    }


def a_task(state: str, desired: str = "running", slot: int = 1, **status: Any) -> Json:
    """Return a task that reached its state an hour ago."""
    at = "2027-01-15T07:00:00Z"
    return {
        "ID": f"{state}{slot}",
        "Version": {"Index": 1},
        "CreatedAt": at,
        "ServiceID": "web",
        "Slot": slot,
        "NodeID": "" if state == "pending" else "w1",
        "DesiredState": desired,
        "Status": {"State": state, "Timestamp": at, **status},
    }


def conclude(
    page: Page,
    name: str,
    nodes: list[Json],
    services: Any = (),
    tasks: Any = (),
    certificates: Any = (),
    warnings: Any = (),
    now: int = NOW,
) -> Any:
    """Call a function of attention.ts with a swarm."""
    given = {
        "nodes": nodes,
        "services": services,
        "tasks": tasks,
        "certificates": certificates,
        "warnings": warnings,
    }
    return page.evaluate(CONCLUDE, ["attention", name, given, now])


def notices(page: Page, nodes: list[Json], *services: Json, tasks: tuple[Json, ...] = ()) -> Any:
    """Return the texts that the page shows as "needs attention"."""
    return [notice["text"] for notice in conclude(page, "notices", nodes, services, tasks)]


MANAGERS = [a_node(name, "reachable") for name in ("m1", "m2", "m3")]


def test_a_healthy_swarm_needs_no_attention(page: Page) -> None:
    assert notices(page, MANAGERS, a_service(), tasks=(a_task("running"),)) == []


def test_warnings_of_the_daemon_are_not_said_twice(page: Page) -> None:
    warnings = ["WARNING: Running Swarm in a two-manager configuration. Refer to x.", "WARNING: y"]
    assert [
        notice["text"] for notice in conclude(page, "notices", MANAGERS[:2], warnings=warnings)
    ] == [
        "Nothing can be changed without both of the two managers; three can lose one.",
        "y",
    ]


def test_lost_managers_are_named_with_what_follows(page: Page) -> None:
    away = [a_node(name, "unreachable") for name in ("m2", "m3")]
    (one,) = notices(page, [MANAGERS[0], MANAGERS[1], away[1]])
    assert one == "1 manager does not answer: m3. No other may be lost."
    (two,) = notices(page, [MANAGERS[0], *away])
    assert two.startswith("Only 1 of 3 managers answer: nothing can be changed")


def test_certificates_that_were_not_renewed_are_named(page: Page) -> None:
    world = World()  # its certificates are valid for 90 days
    found = [(name, world.pair(name, MANAGER_ROLE).cert_pem.decode()) for name in ("m1", "m2")]

    def said(days: float, *certificates: tuple[str, str]) -> list[str]:
        now = int((CA_NOW + days * 86400) * 1000)
        all = conclude(page, "notices", MANAGERS, certificates=certificates, now=now)
        return [notice["text"] for notice in all]

    assert said(80, *found) == []
    assert said(86.5, found[0]) == ["The certificate of m1 was not renewed. It expires in 3 days."]
    assert said(86.5, *found) == [
        "The certificates of m1 and m2 were not renewed. The first expires in 3 days."
    ]


def test_tasks_left_on_a_node_that_is_down_do_not_count_as_running(page: Page) -> None:
    nodes = [*MANAGERS, a_node("w1", Status={"State": "down"}), a_node("w2")]
    tasks = (a_task("running"), {**a_task("running"), "ID": "new", "NodeID": "w2"})
    assert conclude(page, "taskCounts", nodes, [a_service()], tasks) == {"running": 1, "wanted": 1}
    (text,) = notices(page, nodes, a_service(), tasks=tasks)
    assert text == "1 node is down: w1. If it will not return: docker node rm w1"


def test_tasks_are_known_again_when_their_node_is_back(page: Page) -> None:
    states = """async ([nodes, task]) => {
      const read = modules.objects;
      const swarm = new modules.model.Swarm();
      swarm.listTasks([read.task(task)]);
      return nodes.map((node) => {
        swarm.listNodes([read.node(node)]);
        return swarm.tasksOf("web")[0].state;
      });
    }"""
    nodes = [
        a_node("w1", Version={"Index": at}, Status={"State": state})
        for at, state in enumerate(("ready", "down", "ready"))
    ]
    assert page.evaluate(states, [nodes, a_task("running")]) == ["running", "unknown", "running"]


@pytest.mark.parametrize(
    ("name", "others", "manager", "command"),
    [
        ("w1", [], False, "swarmctl node rm w1"),
        ("w1", ["w1"], False, "swarmctl node rm id1"),
        ("w1; reboot", [], False, "swarmctl node rm id1"),
        ("m2", ["m1"], True, "swarmctl node demote m2 && swarmctl node rm m2"),
    ],
)
def test_a_ui_that_may_only_read_names_the_command_that_removes_a_node(
    page: Page, name: str, others: list[str], manager: bool, command: str
) -> None:
    node = {"id": "id1", "name": name, "state": "down", "manager": manager}
    nodes = [node, *({"name": other} for other in others)]
    app = {"api": {"session": {}}, "feed": {"ours": True}, "swarm": {"nodes": nodes}}
    assert f"'{command}'" in str(call(page, "actions", "nodeActions", app, node))


@pytest.mark.parametrize(
    ("tasks", "said"),
    [
        ((a_task("pending", Err="no suitable node (x on 3 nodes)"),), "No suitable node (x on 3"),
        ((a_task("rejected", Err="No such image: web:9"),), "No such image: web:9."),
        ((a_task("failed", ContainerStatus={"ExitCode": 137}),), "it was killed (SIGKILL)"),
        ((a_task("failed", Err="task: non-zero exit (137): out of memory"),), "ran out of memory"),
        ((a_task("failed", Err="dockerexec: unhealthy container: no db"),), "check failed: no db."),
        ((a_task("preparing"),), "A task's node pulls the image"),
        ((a_task("preparing", Err="no address is left in network a"),), "No address is left"),
    ],
    ids=lambda value: value[0]["Status"]["State"] if isinstance(value, tuple) else "",
)
def test_the_reason_of_a_task_that_does_not_run_is_said(
    page: Page, tasks: tuple[Json, ...], said: str
) -> None:
    (text,) = notices(page, [*MANAGERS, a_node("w1")], a_service(), tasks=tasks)
    assert text.startswith("web runs 0 of 1 tasks.") and said in text


def test_done_tasks_of_a_job_are_not_counted_as_running_nor_for_its_next_run(page: Page) -> None:
    def a_run(number: int, *states: str) -> list[Json]:
        tasks = [a_task(state, "complete", slot) for slot, state in enumerate(states)]
        return [
            {**task, "ID": f"{number} {slot}", "JobIteration": {"Index": number}}
            for slot, task in enumerate(tasks)
        ]

    job = a_service(JobStatus={"JobIteration": {"Index": 2}})
    job["Spec"]["Mode"] = {"ReplicatedJob": {"TotalCompletions": 3}}
    tasks = [*a_run(1, "complete", "complete", "complete"), *a_run(2, "complete", "running")]
    assert conclude(page, "taskCounts", MANAGERS, [job], tasks) == {"running": 1, "wanted": 2}


def test_a_scheduled_job_lacks_no_task_between_its_runs(page: Page) -> None:
    spec = {"Name": "web", "Mode": {"ReplicatedJob": {"TotalCompletions": 2}}}
    job = a_service(Spec=spec, Schedule={})
    assert notices(page, MANAGERS, job) == []
    assert conclude(page, "taskCounts", MANAGERS, [job]) == {"running": 0, "wanted": 0}


def test_a_task_that_runs_is_warned_of_until_its_service_is_changed(page: Page) -> None:
    times = [f"2027-01-15T07:59:{second}Z" for second in (10, 20, 30)]
    failed = a_task("failed", "shutdown", Timestamp=times[1], ContainerStatus={"ExitCode": 1})
    tasks = (a_task("running", Timestamp=times[2]), failed)
    (text,) = notices(page, MANAGERS, a_service(UpdatedAt=times[0]), tasks=tasks)
    assert text.startswith("web runs 1 of 1 tasks. A task ended with exit code 1")
    assert notices(page, MANAGERS, a_service(UpdatedAt=times[2]), tasks=tasks) == []


@pytest.mark.parametrize(
    "mode",
    [{"Replicated": {"Replicas": 1}}, {"Global": {}}, {"ReplicatedJob": {"TotalCompletions": 1}}],
)
def test_a_task_that_is_not_restarted_needs_attention(page: Page, mode: Json) -> None:
    service = a_service(Spec={"Name": "web", "Mode": mode})
    failed = a_task("failed", "shutdown", ContainerStatus={"ExitCode": 3})
    (text,) = notices(page, MANAGERS, service, tasks=(failed,))
    assert text.endswith("A task ended with exit code 3. It is not started again.")
    assert notices(page, MANAGERS, service, tasks=(failed, a_task("running", slot=2))) == []
    assert notices(page, MANAGERS, a_service(0), tasks=(failed,)) == []


def test_exit_code_0_needs_attention_only_if_the_task_is_restarted(page: Page) -> None:
    at = "2027-01-15T07:59:58Z"
    ended = a_task("complete", "shutdown", Timestamp=at)
    waiting = {**a_task("ready", "ready"), "CreatedAt": at}
    (text,) = notices(page, MANAGERS, a_service(), tasks=(ended, waiting))
    assert text.endswith("A task ended, although it should run. It is started again after a pause.")
    assert notices(page, MANAGERS, a_service(), tasks=(ended,)) == []


def test_a_missing_plugin_is_explained(page: Page) -> None:
    assert "overlay" in call(page, "reasons", "advice", "Missing plugin on 1 node.")


def test_a_paused_update_names_its_cause(page: Page) -> None:
    message = "update paused due to failure or early termination of task rejected2"
    service = a_service(2, UpdateStatus={"State": "paused", "Message": message})
    tasks = (a_task("running"), a_task("rejected", "shutdown", 2, Err="No such image: box:9"))
    (text,) = notices(page, MANAGERS, service, tasks=tasks)
    assert text == "The update of web is paused. No such image: box:9."
    (text,) = notices(page, MANAGERS, service, tasks=tasks[:1])
    assert text == f"The update of web is paused. U{message[1:]}."


@pytest.mark.parametrize(
    ("module", "name", "given", "result"),
    [
        ("words", "harmless", ["a\u202eb\x1b\x00"], "a<U+202E>b\u241b\u2400"),
        ("words", "plainLine", ["\x1b[1;31mred\x1b[0m\r"], "red"),
        ("words", "list", [["a", "b", "c", "d"]], "a, b, c and 1 more"),
        ("words", "list", [["a", "b"]], "a and b"),
        ("words", "span", [90_000], "90 seconds"),
        ("words", "span", [3 * 3_600_000], "3 hours"),
        ("words", "bytes", [1536], "1.5 KiB"),
        ("parts", "taskName", [{"slot": 0}, {"name": "a", "mode": "replicated-job"}], "a.0"),
        ("parts", "taskName", [{}, {"name": "a", "mode": "global"}, {"name": "w"}], "a on w"),
        (
            "join",
            "joinLine",
            ["x", "SWMTKN-1-a-b", "[::1]:2377"],
            "x --token SWMTKN-1-a-b [::1]:2377",
        ),
        ("join", "joinLine", ["x", "SWMTKN-1-a-b", "10.0.0.1:2377; reboot"], ""),
        ("join", "joinLine", ["x", "SWMTKN-1-a-b\nreboot", "10.0.0.1:2377"], ""),
        ("join", "joinLine", ["x", "SWMTKN-1-a-b", "10.0.0.1:2377\n"], ""),
        ("networks", "sizeOf", ["10.0.0.0/24"], 254),
        ("networks", "sizeOf", ["fd00::/64"], 0),
        ("networks", "isIn", ["10.0.1.7/24", "10.0.0.0/23"], True),
        ("networks", "isIn", ["10.0.2.7/24", "10.0.0.0/23"], False),
        ("networks", "isIn", ["192.168.0.1/24", "192.168.0.0/24"], True),
    ],
)
def test_words_and_numbers(page: Page, module: str, name: str, given: Any, result: Any) -> None:
    assert call(page, module, name, *given) == result


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("", "Type how many"),
        ("-5", "fewer than 0"),
        ("2.5", "whole number"),
        ("1e999", "whole number"),
        ("0", ""),
        ("30000", ""),
    ],
)
def test_an_invalid_number_of_tasks_is_explained(page: Page, typed: str, said: str) -> None:
    found = call(page, "actions", "fault", typed)
    assert said in found and bool(said) == bool(found)


@pytest.mark.parametrize(
    ("present", "wanted", "update", "said"),
    [
        (3, 4, "completed", ""),
        (0, 0, "", ""),
        (3, 0, "", "from 3 to 0 tasks?"),
        (1, 2000, "", "from 1 to 2,000 tasks?"),
        (4, 5, "paused", "The paused update then resumes, with box:nosuch."),
    ],
)
def test_scaling_is_doubted_if_it_may_do_harm(
    page: Page, present: int, wanted: int, update: str, said: str
) -> None:
    service = {
        "name": "web",
        "replicas": present,
        "image": "box:nosuch",
        "update": {"state": update},
    }
    found = call(page, "actions", "doubt", service, wanted)
    assert said in found and bool(said) == bool(found)


@pytest.mark.parametrize(
    ("managers", "reachability", "said"),
    [
        (["reachable", ""], "reachable", "2 managers, of which none may fail."),
        (["reachable", "reachable", ""], "reachable", "3 managers, of which 1 may fail."),
        (["reachable", "unreachable", ""], "reachable", "3 managers, of which none may fail."),
        (["reachable", "reachable", "unreachable"], "", "2 managers, of which none may fail."),
    ],
)
def test_a_new_role_is_asked_for_with_what_follows(
    page: Page, managers: list[str], reachability: str, said: str
) -> None:
    nodes = [{"id": at, "reachability": one} for at, one in enumerate(managers)]
    changed = {**nodes[-1], "reachability": reachability}
    assert said in call(page, "actions", "prospect", nodes, changed)


def test_the_row_of_a_task_says_the_same_as_its_json(page: Page) -> None:
    task = api.Task(id="t", service_id="s", node_id="n", slot=2)
    task.meta.version.index, task.job_iteration.index = 3, 4
    task.meta.created_at.FromNanoseconds(1_800_000_000_123_999_999)
    task.status.timestamp.FromNanoseconds(1_800_000_001_500_000_000)
    task.status.state, task.desired_state = api.TaskState.FAILED, api.TaskState.SHUTDOWN
    task.status.err, task.status.container.exit_code = "broken", 5
    task.spec.container.image = "web:1"
    reserved = task.spec.resources.reservations
    reserved.nano_cpus, reserved.memory_bytes = 6, 7
    task.networks.add(addresses=["10.0.0.2/24", "fd00::2/64"]).network.id = "back"
    whole = call(page, "objects", "task", task_json(task, (1, 50)))
    assert all(whole.values()), "each field needs a value here"
    assert call(page, "objects", "row", task_row(task)) == whole


def test_names_are_sorted_by_their_numbers_and_not_by_case(page: Page) -> None:
    script = """(names) => modules.model
      .byName(new Map(names.map((name) => [name, { name, id: name }]))).map(({ name }) => name)"""
    names = ["db", "node-2", "Node-10", "node-10a", "Web"]
    assert page.evaluate(script, names[::-1]) == names


# Shows the topology with tasks that are made here, because their JSON would be 10 MB.
CROWDED = """async ([nodes, service, task, number]) => {
  const { objects: read, model: { Swarm }, topology: { TOPOLOGY }, dom: { patch } } = modules;
  const swarm = new Swarm();
  swarm.listNodes(nodes.map(read.node));
  swarm.listServices([read.service(service)]);
  const places = ["", ...swarm.nodes.keys()];
  swarm.listTasks(Array.from({ length: number }, (_, at) =>
    read.task({ ...task, ID: `t${at}`, Slot: at + 1, NodeID: places[at % places.length] })));
  const main = document.querySelector("main");
  const api = { session: { changes: false } };
  patch(main, TOPOLOGY.show({ api, swarm, path: ["web"], now: Date.now() }));
  const found = { elements: main.querySelectorAll("*").length, text: main.textContent };
  TOPOLOGY.leave();
  patch(main);
  return found;
}"""


def test_the_topology_of_very_many_tasks_stays_small(page: Page) -> None:
    nodes, number = [a_node(f"w{at}") for at in range(9)], 30_000
    given = [nodes, a_service(number), a_task("running"), number]
    found = page.evaluate(CROWDED, given)
    assert found["elements"] < 10_000
    assert found["text"].count("and 2900 more tasks") == 10
    assert f"The first 1000 of {number} are shown." in found["text"]


@pytest.mark.parametrize("old", ["running", "shutdown"])
def test_a_task_that_waited_flies_from_the_former_node_of_its_slot(page: Page, old: str) -> None:
    script = """([nodes, service, steps]) => {
      const { objects: read, model: { Swarm }, topology: { TOPOLOGY }, dom: { patch } } = modules;
      const [main, swarm] = [document.querySelector("main"), new Swarm()];
      const app = { feed: {}, swarm, path: [], now: Date.now() };
      swarm.listNodes(nodes.map(read.node));
      swarm.listServices([read.service(service)]);
      const found = steps.map((task) => {
        swarm.putTask(read.task(task));
        patch(main, TOPOLOGY.show(app));
        TOPOLOGY.follow(app);
        return [...document.querySelectorAll(".flying")].map((one) => one.remove()).length;
      });
      TOPOLOGY.leave();
      patch(main);
      return found;
    }"""
    new = a_task("pending") | {"CreatedAt": "2027-01-15T07:30:00Z"}
    placed = [new | {"NodeID": "w2", "Version": {"Index": index}} for index in (2, 3)]
    given = [[a_node("w1"), a_node("w2")], a_service(), [a_task(old, "shutdown"), new, *placed]]
    assert page.evaluate(script, given) == [0, 0, 1, 0]


def test_a_changed_list_keeps_its_elements_and_the_focus(page: Page) -> None:
    script = """async () => {
      const { h, patch } = modules.dom;
      const main = document.querySelector("main");
      const show = (...names) => patch(main, names.map((name) => h("button", {key: name}, name)));
      show("a", "b", "c");
      const [a, b, c] = main.children;
      b.focus();
      show("c", "new", "b", "a");
      const same = main.children[0] === c && main.children[2] === b && main.children[3] === a;
      return [main.textContent, same, document.activeElement === b];
    }"""
    assert page.evaluate(script) == ["cnewba", True, True]


def test_the_changes_of_an_update_are_named_without_values_of_variables(page: Page) -> None:
    def spec(image: str, replicas: int, *env: str, digest: str = "a") -> Json:
        container = {"Image": f"{image}@sha256:{digest * 64}", "Env": env}
        template = {"ContainerSpec": container, "ForceUpdate": replicas}
        return {"TaskTemplate": template, "Mode": {"Replicated": {"Replicas": replicas}}}

    old, new = spec("web:1", 3, "KEY=secret", "A=1"), spec("web:2", 3, "KEY=other", "A=1", "B=2")
    found = call(page, "history", "differences", old, new)
    assert [list(one.values()) for one in found] == [
        ["Image", "web:1", "web:2"],
        ["Env KEY", "a value", "another value"],
        ["Env B", "", "a value"],
    ]
    (stopped,) = call(page, "history", "differences", spec("web:1", 0), spec("web:1", 3))
    assert stopped == {"setting": "Replicas", "before": "0", "after": "3"}
    (again,) = call(page, "history", "differences", spec("web:1", 3), spec("web:1", 3, digest="b"))
    assert again["after"] == "web:1@sha256:bbbbbbbb"


SECRET = {
    "SecretID": "x" * 25,
    "SecretName": "pw2",
    "File": {"Name": "pw", "UID": "7", "Mode": 0o400},
}
CONTAINER = {
    "Secrets": [SECRET],
    "Configs": [{"ConfigName": "site", "File": {"Name": "site", "UID": "0", "Mode": 0o444}}],
    "Mounts": [{"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True}],
    "Healthcheck": {"Test": ["CMD-SHELL", "wget -q localhost"], "Interval": 5 * 10**9},
    "Env": ["KEY=hush"],
}
TEMPLATE = {"ContainerSpec": CONTAINER, "Resources": {"Limits": {"MemoryBytes": 64 << 20}}}


def test_settings_are_shown_in_words(page: Page) -> None:
    port = {"PublishedPort": 81, "TargetPort": 80, "PublishMode": "host"}
    spec = {"TaskTemplate": TEMPLATE, "EndpointSpec": {"Ports": [port]}}
    changed = {
        one["setting"]: one["after"] for one in call(page, "history", "differences", {}, spec)
    }
    assert changed == {
        "Secrets": "pw2 as pw (owner 7:0, mode 0400)",
        "Configs": "site",
        "Mounts": "/a at /b (bind, read-only)",
        "Healthcheck Test": "wget -q localhost",
        "Healthcheck Interval": "5 s",
        "Env KEY": "a value",
        "Resources Limits Memory": "64 MiB",
        "EndpointSpec Ports": "81 → 80/tcp (only on the task's node)",
    }
    shown = dict(call(page, "settings", "taskSettings", spec))
    assert (shown["Secrets"], shown["Variables"]) == (changed["Secrets"], "KEY")
    assert shown["Health check"] == "wget -q localhost, every 5 s"


def test_events_are_shown_in_words(page: Page) -> None:
    digest = "@sha256:" + "a" * 64
    event = {
        "image.old": f"web:1{digest}",
        "image.new": f"web:2{digest}",
        "updatestate.new": "updating",
    }
    text = call(page, "history", "eventText", list(map(list, event.items())))
    assert text == "image web:1 → web:2, an update started"


@pytest.mark.parametrize(
    ("state", "images", "current"),
    [("completed", "222", 3), ("updating", "221", 2), ("updating", "222", 0)],
)
def test_tasks_that_an_update_need_not_replace_count_as_updated(
    page: Page, state: str, images: str, current: int
) -> None:
    update = {"state": state, "started": 5}
    service = {"mode": "replicated", "replicas": 3, "image": "2", "update": update}
    tasks = [{"desired": "running", "state": "running", "created": 1, "image": i} for i in images]
    assert call(page, "facts", "updated", service, tasks) == {"running": current, "wanted": 3}


def test_a_finished_job_is_done(page: Page) -> None:
    job = {"mode": "replicated-job", "replicas": 1, "iteration": 0}
    tasks = [{"desired": "complete", "state": "complete", "iteration": 0}]
    assert call(page, "facts", "progressText", job, tasks) == "1 of 1 done"


def test_a_log_is_read_whatever_its_pieces(page: Page) -> None:
    """Frames of a log arrive cut at any byte, also within a letter."""
    script = """async (size) => {
      const { frames } = modules.logs;
      const words = [[1, "größer\\n"], [2, ""], [1, "x".repeat(300)]];
      const bytes = words.flatMap(([stream, text]) => {
        const data = new TextEncoder().encode(text);
        return [stream, 0, 0, 0, 0, 0, data.length >> 8, data.length & 255, ...data];
      });
      const split = frames();
      const found = [];
      for (let at = 0; at < bytes.length; at += size) {
        found.push(...split(Uint8Array.from(bytes.slice(at, at + size))));
      }
      return found;
    }"""
    whole = [[False, "größer\n"], [True, ""], [False, "x" * 300]]
    for size in (1, 7, 1000):
        assert page.evaluate(script, size) == whole


def test_the_log_of_a_terminal_may_have_endless_lines(page: Page) -> None:
    script = """async () => {
      const { plainLines } = modules.logs;
      const split = plainLines();
      const bytes = (text) => new TextEncoder().encode(text);
      const found = [...split(bytes("a\\nb")), ...split(bytes("c\\n"))];
      for (let at = 0; at < 2000; at += 1) split(bytes("x".repeat(10000)));
      const ends = split(bytes("y\\nlast\\n"));
      return [...found, ...ends].map(([, text]) => text.length > 9 ? text.length : text);
    }"""
    assert page.evaluate(script) == ["a", "bc", 1 << 14, "last"]


@pytest.mark.parametrize(
    ("reason", "help_text"),
    [
        ("No suitable node (scheduling constraints not satisfied on 2 nodes)", "label"),
        ("No suitable node (insufficient resources on 2 nodes)", "Reserve less"),
        ("No suitable node (host-mode port already in use on 2 nodes)", "port is taken"),
        ("Bind for 0.0.0.0:80 failed: port is already allocated.", "port is taken"),
        ("No suitable node (unsupported platform on 2 nodes)", ""),
        ("No suitable node (cannot fulfill requested CSI volume mounts on 2 nodes)", ""),
        ("No such image: portainer/agent:latest.", "image's name"),
        ("It ended with exit code 137: it was killed (SIGKILL)", "memory"),
        ("Its node starts it.", ""),
    ],
)
def test_a_reason_comes_with_advice(page: Page, reason: str, help_text: str) -> None:
    found = call(page, "reasons", "advice", reason)
    assert help_text in found and bool(help_text) == bool(found)
