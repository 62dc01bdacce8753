"""The data of volumes on three real nodes: PostgreSQL's rows, killed moves, and users over TLS.

Needs Debian's package postgresql. For Debian 13, use `ALSO=postgresql scripts/debian.sh trixie`.
"""

from __future__ import annotations

import json
import os
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tarfile import REGTYPE

import pytest

from tests.harness.archives import archive_of
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.images import POSTGRES, import_postgres, require_postgres
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.quorum import wait_leader
from tests.harness.lab.swarmds import Swarmd
from tests.harness.lab.volumes import ctl, directory_of, swarmctl, volumes_on
from tests.harness.lab.workstation import Workstation
from tests.harness.trees import describe

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

HOSTS = ("a", "b", "c")
# An empty start would create a new database, in which the table is missing.
STACK = """
services:
  db:
    image: postgres
    command: [sh, -c, {script}]
    volumes: ["pgdata:/data"]
    stop_grace_period: 1s
    deploy: {{restart_policy: {{delay: 0s}}, update_config: {{monitor: 0s}}}}
volumes:
  pgdata:
"""


def start(lab: Lab, *hosts: str) -> None:
    lab.start_engines(*hosts)
    for host in hosts:
        lab.node(host, manager=True, args=("-H", "tcp://0.0.0.0:2376"))


def other_than(*hosts: str) -> str:
    return next(host for host in HOSTS if host not in hosts)


def leader_among(lab: Lab, *hosts: str) -> str:
    """Wait until one of `hosts` leads, and return it."""
    asked = lab.nodes[hosts[0]]
    assert isinstance(asked, Swarmd)
    return wait_leader(asked, *hosts)


def host_of(lab: Lab, service: str, replaced: str = "") -> tuple[str, str]:
    """Wait for a running task other than `replaced`, and return its host and its id."""

    def found() -> tuple[str, str] | None:
        with suppress(Exception):  # There may be no leader yet.
            for task in lab.tasks(service):
                is_running = task["Status"]["State"] == task["DesiredState"] == "running"
                if is_running and task["ID"] != replaced:
                    node = lab.get(f"/nodes/{task['NodeID']}")
                    return node["Description"]["Hostname"], task["ID"]
        return None

    host, task_id = wait_until(f"{service} runs", found, 150, pause=0.3)
    return host, task_id


class Database:
    """The service shop_db. Each step adds 100 rows, after it has found all earlier ones."""

    def __init__(self, lab: Lab, rows: int = 0) -> None:
        self.lab, self.rows, self.host, self.task = lab, rows, "", ""

    def sql(self, text: str) -> subprocess.CompletedProcess[str]:
        script = f"psql -h 127.0.0.1 -U postgres -At -c '{text}'"
        return self.lab.inside(self.host, "shop_db", script)

    def count(self, step: str, *, restarted: bool = True) -> None:
        self.host, self.task = host_of(self.lab, "shop_db", self.task if restarted else "")
        wait_until("PostgreSQL responds", lambda: self.sql("select 1").stdout == "1\n", 120, 0.3)
        if not self.rows:
            self.sql("create table orders (id int)")
        counted = self.sql("select count(*) from orders")
        assert counted.stdout == f"{self.rows}\n", f"{step}: {counted.stderr}"
        print(f"{step}: {self.rows} rows on {self.host}")
        assert self.sql("insert into orders select generate_series(1, 100)").returncode == 0
        self.rows += 100


def test_postgres_keeps_its_rows(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    require_postgres()
    # The script does not repair the directory of an existing database, so a copy must be right.
    script = POSTGRES.strip().replace("mkdir -p /data;", "[ -e /data/PG_VERSION ] || {", 1)
    script = script.replace("chmod 700 /data", "chmod 700 /data; }", 1)
    stack, archive = tmp_path / "stack.yaml", tmp_path / "pgdata.tar"
    stack.write_text(STACK.format(script=json.dumps(script)))
    deploy = ("stack", "deploy", "-d", "--resolve-image=never", f"-c{stack}", "shop")
    with Lab() as lab:
        start(lab, *HOSTS)
        for engine in lab.engines.values():
            import_postgres(engine)
        ctl(lab, "update", "--dispatcher-heartbeat=5s")
        ctl(lab, "node", "update", "--availability=pause", "a")  # The test asks a, so it stays up.
        ctl(lab, *deploy)
        (db := Database(lab)).count("the first deploy")
        ctl(lab, "node", "update", "--availability=active", "a")
        home = db.host
        for number in range(1, 11):
            lab.manager.docker(
                "service", "update", "-d", "--no-resolve-image", "--force", "shop_db"
            )
            db.count(f"forced update {number}")
        ctl(lab, "service", "rollback", "-d", "shop_db")
        db.count("a rollback")

        lab.lan.host(home).unplug()
        lab.lan.host(home).kill_all()
        wait_until("the task waits", lambda: "is down" in lab.error_of("shop_db", "pending"), 90)
        lab.lan.host(home).plug()
        for daemon in (lab.engines[home], lab.nodes[home]):
            daemon.kill()
            daemon.start()
        db.count("a power cut")

        old = leader_among(lab, *HOSTS)
        lab.nodes[old].kill()
        leader_among(lab, *(host for host in HOSTS if host != old))
        lab.nodes[old].start()
        db.count("a lost leader", restarted=False)

        ctl(lab, "stack", "rm", "shop")
        wait_until("the stack is gone", lambda: "shop_" not in ctl(lab, "network", "ls").stdout, 90)
        ctl(lab, *deploy)
        db.count("stack rm and a new deploy")
        assert [host for host in HOSTS if volumes_on(lab, host)] == [home]

        print(ctl(lab, "node", "drain", "--move-volumes", home).stdout)
        db.count("a drain with a move")
        assert db.host != home

        ctl(lab, "service", "scale", "-d", "shop_db=0")
        wait_until("it has stopped", lambda: not lab.engines[db.host].docker("ps", "-q").stdout, 60)
        assert ctl(lab, "volume", "export", f"-o{archive}", "shop_pgdata").stderr == ""
    with Lab() as lab:
        start(lab, "m", "n")
        for engine in lab.engines.values():
            import_postgres(engine)
        ctl(lab, "volume", "import", "--node=n", f"-i{archive}", "shop_pgdata")
        ctl(lab, *deploy)
        Database(lab, db.rows).count("an import into a new swarm")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Start three managers."""
    require_engine(*PROGRAMS)
    with Lab() as made:
        start(made, *HOSTS)
        yield made


def create(lab: Lab, name: str, host: str, megabytes: int, *options: str) -> list[str]:
    """Start a service whose volume on `host` has random data. Returns what is in the volume."""
    lab.engines[host].docker("volume", "create", name)
    (directory_of(lab, host, name) / "file").write_bytes(os.urandom(megabytes << 20))
    wait_until("it is reported", lambda: name in ctl(lab, "volume", "ls", "-q").stdout, 60, 1)
    lab.service(name, f"--mount=src={name},dst=/data", *options, script="exec sleep 9999")
    assert host_of(lab, name)[0] == host
    return describe(directory_of(lab, host, name))


@pytest.mark.parametrize("victim", ["client", "source", "target", "leader"])
def test_move_survives_a_kill_while_it_copies(lab: Lab, victim: str) -> None:
    leading = leader_among(lab, *HOSTS)
    source, name = other_than(leading), f"kill-{victim}"
    target = other_than(leading, source)
    wanted = create(lab, name, source, 100)
    command = [*swarmctl(lab.nodes[source]), "volume", "move", name, target]
    with lab.lan.host(source).popen(command) as client:
        files = lab.engines[target].root / "data/volumes" / name / "_data"
        wait_until("data arrives", lambda: (files / "file").exists(), 90, 0.005)
        client.kill()
    if victim != "client":
        daemon = lab.nodes[{"source": source, "target": target, "leader": leading}[victim]]
        daemon.kill()
        daemon.start()

    host, _ = host_of(lab, name)  # The task may still be running while its volume is copied.
    print(f"after the kill of the {victim}, the data is on {host}; the target was {target}")
    assert describe(directory_of(lab, host, name)) == wanted
    if host != target:
        wait_until(
            "the move can be repeated",
            lambda: (
                not ctl(lab, "volume", "move", name, target, check=False).returncode
                or host_of(lab, name)[0] == target
            ),
            90,
        )
    assert host_of(lab, name)[0] == target
    assert describe(directory_of(lab, target, name)) == wanted
    assert describe(directory_of(lab, source, name)) == wanted
    ctl(lab, "service", "rm", name)


def test_move_to_a_full_disk_fails_and_can_be_repeated(lab: Lab) -> None:
    wanted = create(lab, "full", "b", 10, "--stop-grace-period=10s")
    host, disk = lab.lan.host("c"), f"{lab.engines['c'].root}/data/volumes"
    host.run(["mount", "-t", "tmpfs", "-o", "size=20m", "tmpfs", disk])
    try:
        assert "too little space" in ctl(lab, "volume", "move", "full", "c", check=False).stderr
        host.run(["mount", "-o", "remount,size=40m", disk])
        command = [*swarmctl(lab.manager), "volume", "move", "full", "c"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as move:
            assert move.stdout is not None
            next(line for line in move.stdout if b"stopping the tasks" in line)
            (directory_of(lab, "b", "full") / "more").write_bytes(os.urandom(40 << 20))
            wanted = describe(directory_of(lab, "b", "full"))
            assert b"No space left on device" in move.stdout.read()
        assert move.returncode == 1 and "full" not in volumes_on(lab, "c")
    finally:
        host.run(["umount", "--lazy", disk])
    assert host_of(lab, "full")[0] == "b"
    ctl(lab, "volume", "move", "full", "c")
    assert host_of(lab, "full")[0] == "c" and describe(directory_of(lab, "c", "full")) == wanted


def test_killed_client_of_an_import_leaves_no_volume(lab: Lab) -> None:
    command = [*swarmctl(lab.nodes["c"]), "volume", "import", "--node=b", "cut"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as client:
        assert client.stdin is not None
        client.stdin.write(archive_of(("file", REGTYPE, "x" * 2_000_000))[:1_500_000])
        client.stdin.flush()
        wait_until("the volume exists", lambda: "cut" in volumes_on(lab, "b"), 60)
        client.kill()
    wait_until("the volume is gone", lambda: "cut" not in volumes_on(lab, "b"), 60)


def test_import_restores_a_volume_while_its_tasks_are_rejected(lab: Lab, tmp_path: Path) -> None:
    wanted, engine = create(lab, "lost", "b", 5, "--restart-delay=1s"), lab.engines["b"]
    ctl(lab, "volume", "export", f"-o{tmp_path}/lost.tar", "lost")
    ctl(lab, "service", "scale", "-d", "lost=0")
    wait_until(
        "it is removed", lambda: not engine.docker("volume", "rm", "lost", check=False).stderr, 90
    )
    ctl(lab, "service", "scale", "-d", "lost=1")
    error = wait_until("a task is rejected", lambda: lab.error_of("lost", "rejected"), 60)
    assert "swarmctl volume import lost" in error

    assert (
        "bound to node b" in ctl(lab, "volume", "import", f"-i{tmp_path}/lost.tar", "lost").stdout
    )
    assert host_of(lab, "lost")[0] == "b" and describe(directory_of(lab, "b", "lost")) == wanted
    ctl(lab, "service", "rm", "lost")


def test_deployer_exports_and_imports_over_tls(lab: Lab, tmp_path: Path) -> None:
    """The users talk to a follower, which passes the data on to the leader."""
    desk, follower = Workstation(lab.lan, tmp_path), other_than(leader_among(lab, *HOSTS))
    rights = {
        "ci": ("--role=deployer", "--stack=web"),
        "other": ("--role=deployer", "--stack=blog"),
        "viewer": ("--role=viewer",),
    }
    for user, options in rights.items():
        ctl(lab, "user", "create", user, *options, f"--out={tmp_path / user}", at=follower)

    def run(user: str, *words: str) -> subprocess.CompletedProcess[str]:
        return desk.ctl(*desk.docker_at(user, lab.nodes[follower])[1:], *words, check=False)

    label, text = "com.docker.stack.namespace=web", os.urandom(1_500_000).hex()
    mount = f"--mount=src=web_data,dst=/data,volume-label={label}"
    options = ("-d", "--no-resolve-image", "--replicas=0", f"--label={label}", mount)
    created = run("ci", "service", "create", "--name=web_app", *options, "busybox", "sleep", "9999")
    assert created.returncode == 0, created.stderr
    (tmp_path / "in.tar").write_bytes(archive_of(("file", REGTYPE, text)))
    commands = {
        "import": ("volume", "import", "--node=c", f"-i{tmp_path}/in.tar", "web_data"),
        "export": ("volume", "export", f"-o{tmp_path}/out.tar", "web_data"),
    }
    for words in commands.values():
        for user in ("other", "viewer"):
            assert "permission denied" in (refused := run(user, *words)).stderr, refused.stderr
        assert (done := run("ci", *words)).returncode == 0, done.stderr
    with tarfile.open(tmp_path / "out.tar") as archive:
        assert (file := archive.extractfile("./file")) and file.read() == text.encode()
    assert "the role admin" in run("ci", "volume", "move", "web_data", "b").stderr
    assert "the role admin" in run("ci", "volume", "rm", "--force", "web_data").stderr
    assert run("ci", "service", "scale", "-d", "web_app=1").returncode == 0
    assert host_of(lab, "web_app")[0] == "c"
    assert lab.inside("c", "web_app", "cat /data/file").stdout == text

    def is_audited(user: str) -> bool:
        listed = ctl(lab, "audit", f"--user={user}", at=follower).stdout
        return all(f"volume-{verb}" in listed for verb in commands)

    wait_until("all are in the audit log", lambda: all(map(is_audited, rights)), 90, 2)
    print(audited := ctl(lab, "audit", at=follower).stdout)
    assert sum("web_data" in line and "on c" in line for line in audited.splitlines()) == 2
    ctl(lab, "service", "rm", "web_app")


def test_move_fails_when_its_target_is_lost_for_good() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines(*HOSTS)
        for host in HOSTS:
            lab.node(host, manager=host == "a")
        ctl(lab, "update", "--dispatcher-heartbeat=5s")
        wanted = create(lab, "db", "b", 40)
        command = [*swarmctl(lab.manager), "volume", "move", "db", "c"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as client:
            file = lab.engines["c"].root / "data/volumes/db/_data/file"
            wait_until("data arrives", file.exists, 90, 0.005)
            lab.lan.host("c").unplug()
            lab.lan.host("c").kill_all()
            error = client.communicate(timeout=120)[1]
        assert "the data stays on b: node c is down" in error and "to another node" in error
        assert host_of(lab, "db")[0] == "b" and describe(directory_of(lab, "b", "db")) == wanted
        ctl(lab, "volume", "move", "db", "a")
        assert host_of(lab, "db")[0] == "a" and describe(directory_of(lab, "a", "db")) == wanted
