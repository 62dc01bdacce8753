"""One real swarm that uses each feature once, with the engine and the clients of this system.

Other modules test each feature in depth. This one shows that the features work with other versions
of Python, OpenSSL, nft, the engine and the docker CLI: `make test-debian SUITE=trixie` runs it with
those of Debian 13. Each test leaves the swarm as it found it.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmctl.stack.compose import find_program
from tests.harness.lab.compose import FIXTURES, require_compose
from tests.harness.lab.engines import Engine, Lan, require_engine, wait_until
from tests.harness.lab.overlay import CASES, PROGRAMS, WEB, Lab
from tests.harness.lab.podman import Podman
from tests.harness.lab.quorum import change, rest, wait_listed
from tests.harness.lab.swarmds import Swarmd
from tests.harness.lab.workstation import Workstation

pytestmark = [pytest.mark.engine, pytest.mark.timeout(500)]

# scripts/debian.sh sets the variable. Its suites have Podman 5, and Debian 12 has not.
ENGINES = {"docker": Engine} | ({"podman": Podman} if "SWARMD_TEST_SUITE" in os.environ else {})
# The services that all tests share, and the number of their tasks.
SERVICES = {"web": 2, "both": 1, "probe": 1}
WEB_HOSTS = {"m-web", "w-web"}
STACKS = {case: f"{case}.yml" for case in CASES} | {
    "dot-env": "dot-env/compose.yml",
    "inline-config": "inline-config.yml",
    "shm-size": "shm-size.yml",
}
PATIENCE_SECONDS = 90


@pytest.fixture(scope="module", params=ENGINES)
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Run the manager m and the worker w, with three services in two networks.

    `web` runs on both nodes in the network back, `probe` on m in front, and `both` on w in both.
    """
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as made:
        made.start_engines("m", "w", kind=ENGINES[request.param])
        manager = made.node("m", manager=True, args=("-H", "tcp://0.0.0.0:2376"))
        made.node("w")
        for name in ("front", "back"):
            manager.docker("network", "create", "--driver=overlay", "--attachable", name)
        manager.docker("secret", "create", "word", "-", stdin="hush")
        manager.docker("config", "create", "page", "-", stdin="<html>")
        made.service(
            "web",
            *("--mode=global", "--hostname={{.Node.Hostname}}-web", "--restart-delay=1s"),
            *("--network=name=back,alias=shop", "--publish=8080:80"),
            *("--secret=source=word,uid=7,mode=0400", "--config=source=page,target=/page"),
            script=f"echo started on $(hostname); {WEB}",
        )
        made.service(
            "both",
            *("--network=front", "--network=back", "--hostname=both-task", "--restart-delay=1s"),
            *("--publish=8081:80", "--publish=mode=host,published=8082,target=80"),
            on="w",
        )
        made.service("probe", "--network=front", on="m")
        wait_for_services(made)
        yield made


@pytest.fixture(autouse=True)
def remove_other_services(lab: Lab) -> Iterator[None]:
    """Remove the services of a test, also if it fails."""
    yield
    for service in lab.get("/services"):
        if service["Spec"]["Name"] not in SERVICES:
            rest(lab.manager, "DELETE", f"/services/{service['ID']}")


def wait_for_services(lab: Lab) -> None:
    for name, count in SERVICES.items():
        lab.wait_running(name, count)


def wait_equal(observe: Callable[[], object], wanted: object) -> None:
    """Wait until `observe()` returns `wanted`. The failure shows what it returned last."""
    seen = None

    def matches() -> bool:
        nonlocal seen
        seen = observe()
        return seen == wanted

    try:
        wait_until("it is as wanted", matches, PATIENCE_SECONDS, pause=0.2)
    except TimeoutError:
        pytest.fail(f"wanted {wanted!r}, last saw {seen!r}")


def wget(url: str, times: int = 1) -> str:
    """Return a shell script that prints the responses to requests for `url`."""
    return "; ".join([f"busybox timeout 3 busybox wget -qO- {url}"] * times)


def from_task(lab: Lab, host: str, service: str, url: str, times: int = 1) -> set[str]:
    """Return the distinct responses that a task of `service` on `host` gets."""
    return set(lab.inside(host, service, wget(url, times)).stdout.split())


def from_client(lab: Lab, host: str, port_and_path: str, times: int = 1) -> set[str]:
    """Return the distinct responses that a machine outside the swarm gets from `host`."""
    script = wget(f"http://{lab.nodes[host].ip}:{port_and_path}", times)
    return set(lab.lan.host("client").run(["sh", "-c", script], check=False).stdout.split())


def ctl(lab: Lab, *words: str) -> str:
    """Run swarmctl at the manager, and return its output."""
    return str(lab.manager.ctl(*words, timeout=180).stdout)


def addresses(lab: Lab, service: str, network: str) -> set[str]:
    """Return the addresses that the running tasks of a shared service have in a network."""
    return {
        attachment["Addresses"][0].partition("/")[0]
        for task in lab.wait_running(service, SERVICES[service])
        for attachment in task["NetworksAttachments"]
        if attachment["Network"]["Spec"]["Name"] == network
    }


# Nodes and networks


def test_both_nodes_have_joined_and_name_their_engine(lab: Lab) -> None:
    wait_listed(lab.manager, m="Ready Leader", w="Ready")
    for name, engine in lab.engines.items():
        described = lab.get(f"/nodes/{name}")["Description"]["Engine"]["EngineVersion"]
        assert described == rest(engine, "GET", "/version")["Version"]


def test_names_resolve_to_the_tasks_and_the_virtual_ip(lab: Lab) -> None:
    def resolve(name: str) -> set[str]:
        answer = lab.inside("m", "web", f"nslookup -type=a {name}.").stdout.partition("Name:")[2]
        return {line.split()[1] for line in answer.splitlines() if line.startswith("Address:")}

    back = lab.get("/networks/back")["Id"]
    virtual_ips = lab.get("/services/web")["Endpoint"]["VirtualIPs"]
    [virtual_ip] = [entry["Addr"] for entry in virtual_ips if entry["NetworkID"] == back]
    wait_equal(lambda: resolve("tasks.web"), addresses(lab, "web", "back"))
    assert resolve("web") == resolve("shop") == {virtual_ip.partition("/")[0]}
    assert resolve("probe") == set(), "it is in another network"


def test_the_virtual_ip_leads_to_the_tasks_on_both_nodes(lab: Lab) -> None:
    wait_equal(lambda: from_task(lab, "w", "both", "web", times=4), WEB_HOSTS)


@pytest.mark.parametrize(("client", "network"), [("probe", "front"), ("web", "back")])
def test_a_task_in_two_networks_is_reached_in_each(lab: Lab, client: str, network: str) -> None:
    [address] = addresses(lab, "both", network)
    for target in (address, "both"):
        wait_equal(lambda target=target: from_task(lab, "m", client, target), {"both-task"})


@pytest.mark.parametrize("host", ["m", "w"])
def test_the_mesh_leads_to_all_tasks_with_the_clients_address(lab: Lab, host: str) -> None:
    wait_equal(lambda: from_client(lab, host, "8080", times=4), WEB_HOSTS)
    wait_equal(lambda: from_client(lab, host, "8081"), {"both-task"})
    assert from_client(lab, host, "8080/cgi-bin/peer", times=4) == {lab.lan.host("client").ip}


def test_a_host_mode_port_answers_on_its_node_only(lab: Lab) -> None:
    wait_equal(lambda: from_client(lab, "w", "8082"), {"both-task"})
    assert from_client(lab, "m", "8082") == set()
    assert ":8082->80/tcp" in lab.nodes["w"].docker("ps").stdout


def test_tasks_reach_a_server_outside_the_swarm(lab: Lab, tmp_path: Path) -> None:
    (tmp_path / "index.html").write_text("outside")
    outside = lab.lan.host("client")
    outside.popen(["busybox", "httpd", "-f", "-p", "8000", "-h", str(tmp_path)])
    url = f"http://{outside.ip}:8000"
    wait_equal(lambda: from_task(lab, "m", "probe", url), {"outside"})
    wait_equal(lambda: from_task(lab, "w", "both", url), {"outside"})


def test_network_check_finds_no_fault(lab: Lab) -> None:
    def check() -> tuple[list[str], bool]:
        lines = lab.manager.ctl("network", "check", check=False).stdout.splitlines()
        probed = any("network back: packets of 1450 bytes pass" in line for line in lines)
        return [line for line in lines if line.startswith("FAULT")], probed

    wait_equal(check, ([], True))


# Services


def test_a_task_has_its_secret_and_its_config(lab: Lab) -> None:
    script = "stat -c '%u %a' /run/secrets/word; cat /run/secrets/word /page"
    assert lab.inside("w", "web", script).stdout == "7 400\nhush<html>"


def test_a_task_runs_only_while_it_is_healthy(lab: Lab) -> None:
    def state() -> str:
        return str(lab.tasks("checked")[0]["Status"]["State"])

    def check_after(script: str) -> None:
        container = lab.container("w", "checked")
        engine.docker("exec", container, "sh", "-c", script, check=False)
        if isinstance(engine, Podman):
            engine.run_health_check(container)

    engine = lab.engines["w"]
    # Docker Engine ends the start period at the first success. Podman would wait for its end.
    start_period = "--health-start-period=" + ("0s" if isinstance(engine, Podman) else "1h")
    check = ("--health-cmd=test -e /tmp/well", "--health-interval=1s", "--health-retries=1")
    lab.service("checked", *check, start_period, "--restart-condition=none", on="w")
    wait_equal(lambda: bool(engine.docker("ps", "--quiet", "--filter=name=checked").stdout), True)
    wait_equal(state, "starting")
    check_after("touch /tmp/well")
    wait_equal(state, "running")
    check_after("rm /tmp/well")
    wait_equal(state, "failed")
    assert "unhealthy container" in lab.error_of("checked", "failed")


def test_a_rolling_update_and_its_rollback_replace_all_tasks(lab: Lab) -> None:
    def wait_for(state: str, edition: str) -> None:
        wait_equal(lambda: lab.get("/services/rolled").get("UpdateStatus", {}).get("State"), state)
        wait_equal(lambda: from_task(lab, "m", "probe", "rolled", times=4), {edition})

    pace = ("--update-monitor=1s", "--rollback-monitor=1s", "--rollback-parallelism=2")
    lab.service("rolled", "--replicas=2", "--network=front", "--hostname=first", *pace)
    lab.wait_running("rolled", 2)
    lab.manager.docker("service", "update", "--detach", "--hostname=second", "rolled")
    wait_for("completed", "second")
    lab.manager.docker("service", "rollback", "--detach", "rolled")
    wait_for("rollback_completed", "first")


def test_logs_come_from_both_nodes(lab: Lab) -> None:
    lines = lab.manager.docker("service", "logs", "--raw", "web").stdout.splitlines()
    assert set(lines) == {f"started on {name}" for name in WEB_HOSTS}


def test_a_command_runs_in_a_task_on_another_node(lab: Lab) -> None:
    done = lab.manager.ctl("task", "exec", "both", "sh", "-c", "hostname; exit 42", check=False)
    assert (done.returncode, done.stdout) == (42, "both-task\n"), done.stderr


def test_stats_show_the_memory_of_tasks_on_both_nodes(lab: Lab) -> None:
    rows = ctl(lab, "stats", "--no-stream", "--format={{.Node}} {{.MemUsage}}", "web").splitlines()
    usage = dict(row.split()[:2] for row in rows)
    assert set(usage) == {"m", "w"}
    assert all(text.endswith(("KiB", "MiB")) for text in usage.values()), usage


def test_a_job_runs_by_hand_and_by_the_clock(lab: Lab) -> None:
    def completed() -> set[str]:
        runs = lab.get("/services/job")["Schedule"]["Runs"]
        return {run["Trigger"] for run in runs if run["Result"] == "complete"}

    never = "--label=swarmd.schedule=0 3 29 2 *"
    lab.service("job", "--mode=replicated-job", never, on="w", script="echo done")
    ctl(lab, "service", "run", "job")
    assert lab.manager.docker("service", "logs", "--raw", "job").stdout == "done\n"
    ctl(lab, "service", "update", "--schedule=*/3 * * * * *", "job")
    wait_equal(lambda: "schedule" in completed(), True)


def test_task_why_explains_a_failure(lab: Lab) -> None:
    lab.service("crash", "--restart-condition=none", on="w", script="echo last words; exit 3")
    wait_equal(lambda: [task["Status"]["State"] for task in lab.tasks("crash")], ["failed"])
    assert "exit code 3\n\nLast log lines:\n  last words\n" in ctl(lab, "task", "why", "crash")


def test_the_stack_cases_pass(lab: Lab) -> None:
    def verdict(case: str) -> str:
        variables = ("CASE_WORD=quince", f"CASE_DOCKER={shutil.which('docker')}")
        swarmctl = (sys.executable, "-m", "swarmctl", "-H", f"unix://{lab.manager.socket}")
        file = str(FIXTURES / "stacks" / STACKS[case])
        deploy = ("stack", "deploy", "--detach", "--resolve-image=never", "-c", file, case)
        lab.manager.run(["env", *variables, *swarmctl, *deploy], timeout=180)
        return lab.verdict(case)

    lab.manager.docker("network", "create", "--driver=overlay", "edge")
    for name in ("left", "right"):
        lab.manager.docker("network", "create", "--driver=bridge", "--scope=swarm", name)
    with ThreadPoolExecutor(len(STACKS)) as pool:
        verdicts = dict(zip(STACKS, pool.map(verdict, STACKS), strict=True))
    ctl(lab, "stack", "rm", *STACKS)
    failures = [f"{case}: {text}" for case, text in verdicts.items() if text != "PASS"]
    assert not failures, "\n".join(failures)


# Containers that are no tasks, through swarmd's socket


def test_a_plain_container_joins_an_attachable_network(lab: Lab) -> None:
    node = lab.nodes["w"]
    options = ("--name=solo", "--hostname=solo", "--network=front", "--publish=8090:80")
    node.docker("run", "--detach", "--stop-timeout=0", *options, "busybox", "sh", "-c", WEB)
    wait_equal(lambda: from_task(lab, "m", "probe", "solo"), {"solo"})
    wait_equal(lambda: from_client(lab, "w", "8090"), {"solo"})
    assert node.docker("exec", "solo", "sh", "-c", wget("both")).stdout == "both-task\n"
    node.docker("rm", "--force", "solo")


def test_compose_joins_an_attachable_network(lab: Lab, tmp_path: Path) -> None:
    app = {"image": "busybox", "hostname": "app", "networks": ["front"], "stop_signal": "KILL"}
    project = {
        "services": {"app": app | {"command": ["sh", "-c", WEB.replace("$", "$$")]}},
        "networks": {"front": {"external": True}},
    }
    (tmp_path / "compose.yaml").write_text(json.dumps(project))
    node = lab.nodes["w"]
    compose = ["env", "-C", str(tmp_path), f"DOCKER_HOST=unix://{node.socket}", str(find_program())]
    node.run([*compose, "--project-name=plain", "up", "--detach"])
    wait_equal(lambda: from_task(lab, "m", "probe", "app"), {"app"})
    node.run([*compose, "--project-name=plain", "down"])
    assert node.docker("ps", "--all", "--quiet", "--filter=name=plain").stdout == ""


def test_a_built_image_runs_as_a_service(lab: Lab, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCOPY fruit /\nRUN cp /fruit /built\n")
    (tmp_path / "fruit").write_text("figs\n")
    node = lab.manager
    classic = ["DOCKER_BUILDKIT=0"] if isinstance(lab.engines["m"], Podman) else []
    docker = ["env", *classic, "docker", "-H", f"unix://{node.socket}"]
    node.run([*docker, "build", "--network=host", "--tag=built", str(tmp_path)], timeout=180)
    job = ("--name=built", "--mode=replicated-job", "--constraint=node.hostname==m")
    ctl(lab, "service", "create", "--no-resolve-image", *job, "built", "cat", "/built")
    assert node.docker("service", "logs", "--raw", "built").stdout == "figs\n"


def test_files_are_copied_into_a_task_and_out_of_it(lab: Lab, tmp_path: Path) -> None:
    there = f"{lab.container('m', 'probe')}:/tmp/copied"
    (tmp_path / "sent").write_bytes(content := os.urandom(1_000_000))
    lab.manager.docker("cp", str(tmp_path / "sent"), there)
    lab.manager.docker("cp", there, str(tmp_path / "received"))
    assert (tmp_path / "received").read_bytes() == content


def test_events_of_the_swarm_and_of_the_engine_come_in_one_stream(lab: Lab, tmp_path: Path) -> None:
    node, output = lab.manager, tmp_path / "events"

    def cause_events() -> set[str]:
        """Repeat the actions, because the client does not tell when it has subscribed."""
        node.docker("config", "create", "event", "-", stdin="x")
        node.docker("config", "rm", "event")
        node.docker("rm", node.docker("create", "busybox", "true").stdout.strip())
        return set(output.read_text().splitlines()) & wanted

    wanted = {"config create", "container create"}
    follow = ["docker", "-H", f"unix://{node.socket}", "events", "--format={{.Type}} {{.Action}}"]
    with output.open("w") as file:
        events = lab.lan.host("m").popen(follow, stdout=file, env=node.environment())
    wait_equal(cause_events, wanted)
    events.kill()


# Administration


def test_rotated_and_expired_tokens_are_refused(lab: Lab) -> None:
    short_lived = ctl(lab, "token", "create", "--quiet", "--ttl=1s").strip()
    former = ctl(lab, "join-token", "--quiet", "worker").strip()
    current = ctl(lab, "join-token", "--quiet", "--rotate", "worker").strip()
    with Swarmd("late", lan=lab.lan) as late:
        join = ("swarm", "join", f"{lab.manager.ip}:2377", "--token")
        assert "A valid join token is necessary" in late.docker(*join, former, check=False).stderr
        wait_equal(lambda: ctl(lab, "token", "ls", "--format={{.State}}"), "expired\n")
        assert "join token expired" in late.docker(*join, short_lived, check=False).stderr
        late.docker(*join, current)
        wait_listed(lab.manager, late="Ready")
        late.docker("swarm", "leave")
    lab.manager.docker("node", "rm", "--force", "late")


def test_a_backup_is_restored_on_another_machine(lab: Lab, tmp_path: Path) -> None:
    (tmp_path / "phrase").write_text("correct horse battery staple\n")
    backup = (f"--passphrase-file={tmp_path}/phrase", f"{tmp_path}/backup")
    ctl(lab, "backup", "create", *backup)
    with Lan() as elsewhere, Swarmd("spare", lan=elsewhere) as spare:
        spare.ctl("backup", "restore", f"--advertise-addr={spare.ip}", *backup)
        assert rest(spare, "GET", "/services/web")["Spec"] == lab.get("/services/web")["Spec"]


def test_a_viewer_reads_over_tls_and_changes_nothing(lab: Lab, tmp_path: Path) -> None:
    ctl(lab, "user", "create", "ann", "--role=viewer", f"--out={tmp_path}/ann")
    workstation = Workstation(lab.lan, tmp_path)
    listed = workstation.docker("ann", lab.manager, "service", "ls", "--format={{.Name}}")
    assert set(SERVICES) <= set(listed.stdout.split()), listed.stderr
    assert "viewer" in workstation.docker("ann", lab.manager, "service", "rm", "web").stderr
    ctl(lab, "user", "revoke", "ann")
    assert "ann was revoked" in workstation.docker("ann", lab.manager, "service", "ls").stderr


def test_a_worker_is_promoted_and_demoted(lab: Lab) -> None:
    worker = lab.nodes["w"]
    change(lab.manager, "promote", "w")
    wait_listed(worker, m="Ready Leader", w="Ready Reachable")
    worker.docker("config", "create", "through-w", "-", stdin="x")
    lab.manager.docker("config", "rm", "through-w")
    change(lab.manager, "demote", "w")
    wait_listed(lab.manager, m="Ready Leader", w="Ready")
    wait_equal(lambda: rest(worker, "GET", "/info")["Swarm"]["ControlAvailable"], False)
    wait_equal(lambda: from_client(lab, "w", "8080", times=4), WEB_HOSTS)


def test_a_drain_moves_the_tasks_to_the_other_node(lab: Lab) -> None:
    def nodes() -> set[str]:
        return {task["NodeID"] for task in lab.wait_running("moved", 2)}

    spread = ("--replicas=2", "--update-order=start-first", "--update-monitor=1s")
    lab.service("moved", *spread, "--network=front")
    assert len(nodes()) == 2
    lab.manager.docker("service", "scale", "--detach", "both=0")  # it could run nowhere else
    try:
        ctl(lab, "node", "drain", "w")
        assert nodes() == {lab.get("/nodes/m")["ID"]}
        wait_equal(lambda: lab.engines["w"].docker("ps", "--quiet").stdout, "")
        wait_equal(lambda: from_client(lab, "w", "8080", times=4), {"m-web"})
    finally:
        change(lab.manager, "update", "--availability=active", "w")
        lab.manager.docker("service", "scale", "--detach", "both=1")
        wait_for_services(lab)


def test_services_answer_after_a_restart_of_the_engine(lab: Lab) -> None:
    def container_ids() -> list[str]:
        tasks = lab.wait_running("both")
        return [task["Status"]["ContainerStatus"]["ContainerID"] for task in tasks]

    engine, before = lab.engines["w"], container_ids()
    engine.stop(PATIENCE_SECONDS)
    engine.start()
    # Podman's containers outlive its service. Docker Engine stops them, and they are replaced.
    wait_equal(lambda: container_ids() == before, isinstance(engine, Podman))
    wait_equal(lambda: from_client(lab, "m", "8080", times=4), WEB_HOSTS)
    wait_equal(lambda: from_task(lab, "m", "probe", "both"), {"both-task"})
    wait_for_services(lab)
    assert lab.manager.ctl("task", "exec", "both", "hostname").stdout == "both-task\n"
