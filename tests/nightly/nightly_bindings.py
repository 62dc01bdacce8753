"""Volume bindings through an upgrade and a restore, and in swarms with Docker Engines."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tarfile import REGTYPE

import pytest

from tests.harness.archives import archive_of
from tests.harness.history import ROOT, VERSION_0_2_0, export_commit
from tests.harness.lab.engines import gate, require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_volumes import COMMAND, wait_for_starts

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

OPTIONS = ("--network-service=none",)


class VersionedSwarmd(Swarmd):
    """A daemon that runs the code in the folder `source`, from its next start on."""

    source = ROOT

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(self.source), "PYTHONSAFEPATH": "1"}


def create_db(lab: Lab, on: str = "") -> None:
    lab.service("db", "--mount=src=data,dst=/data", on=on, script=COMMAND[-1])


def wait_for_error(manager: Swarmd, text: str) -> None:
    ps = ("service", "ps", "--no-trunc", "db")
    wait_until(f"the task says {text!r}", lambda: text in manager.ctl(*ps).stdout, 90)


def test_upgrade_adopts_a_binding_and_a_restore_keeps_it(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    gate(export_commit(VERSION_0_2_0, tmp_path))
    with Lab() as lab:
        lab.start_engines("m", "w")
        m, w = daemons = [
            VersionedSwarmd(name, lan=lab.lan, args=(f"--engine=unix://{socket}", *OPTIONS))
            for name, socket in ((name, lab.engines[name].socket) for name in "mw")
        ]
        for daemon in daemons:
            daemon.source = tmp_path
            lab.enter_swarm(lab.enter_context(daemon), manager=daemon is m)
        m.ctl("node", "update", "--availability=pause", "w")
        create_db(lab)
        wait_for_starts(lab, "m", "data", 1)
        m.ctl("node", "update", "--availability=active", "w")
        m.ctl("volume", "move", "data", "w", timeout=120)
        wait_for_starts(lab, "w", "data", 2)
        assert "State" not in lab.get("/swarmd/volumes/data")["Copies"][0], "not the old version"

        m.source = w.source = ROOT
        m.restart()
        update = ("service", "update", "-d", "--force", "db")
        wait_until("the manager is back", lambda: not m.ctl(*update, check=False).returncode, 90)
        wait_for_starts(lab, "w", "data", 3)  # on a worker that keeps no records yet
        [task] = lab.wait_running("db")
        w.restart()

        def listed() -> str:
            return " ".join(m.ctl("volume", "ls", check=False).stdout.split())

        wait_until("the volume is bound", lambda: "data w current 18B db" in listed(), 90)
        wait_until("the old copy is marked", lambda: '"moved' in str(lab.get("/nodes/m")), 90)
        m.ctl("volume", "rm", "--force", "--node=m", "data")
        assert lab.wait_running("db")[0]["ID"] == task["ID"]

        # Without a service, a task or its node, only the stored binding knows of the data.
        m.ctl("service", "rm", "db")
        wait_until("the task is gone", lambda: not lab.get("/tasks"), 90)
        w.stop()
        m.ctl("backup", "create", "--no-encryption", str(tmp_path / "backup"))
        m.ctl("leave", "--force")
        m.ctl("backup", "restore", f"--advertise-addr={m.ip}", str(tmp_path / "backup"))
        assert "the volume data goes with node w" in m.ctl("node", "rm", "--force", "w").stderr
        create_db(lab)
        wait_for_error(m, "volume data is on node w, which is removed")
        assert not lab.engines["m"].docker("volume", "ls", "-q").stdout


def test_restore_after_a_move_uses_the_newest_copy(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w")
        m = lab.node("m", manager=True, args=OPTIONS)
        create_db(lab)
        lab.wait_running("db")
        lab.node("w", args=OPTIONS)
        lab.service("other", "--mount=src=kept,dst=/data", on="w", script=COMMAND[-1])
        [other] = lab.wait_running("other")
        m.ctl("backup", "create", "--no-encryption", str(tmp_path / "backup"))
        m.ctl("volume", "move", "data", "w", timeout=120)
        wait_for_starts(lab, "w", "data", 2)

        m.ctl("leave", "--force")
        m.ctl("backup", "restore", f"--advertise-addr={m.ip}", str(tmp_path / "backup"))
        wait_for_starts(lab, "w", "data", 3)
        wait_for_starts(lab, "m", "data", 1)

        assert lab.wait_running("other")[0]["ID"] == other["ID"]
        m.ctl("service", "update", "-d", "--force", "other")
        wait_for_starts(lab, "w", "kept", 2)


def volume_commands(folder: Path, volume: str, node: str) -> list[tuple[str, ...]]:
    """Return a command of each kind that works on the data of volumes on `node`."""
    (folder / "in.tar").write_bytes(archive_of(("file", REGTYPE, "x")))
    return [
        ("move", volume, "m"),
        ("export", f"-o{folder}/out.tar", volume),
        ("import", f"--node={node}", f"-i{folder}/in.tar", "new"),
        ("rm", "--force", volume),
    ]


def test_task_stays_with_its_volume_on_a_docker_engine_worker(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w")
        manager = lab.node("m", manager=True, args=OPTIONS)
        lab.stock("w")
        create_db(lab, on="w")
        wait_for_starts(lab, "w", "data", 1)
        manager.ctl("service", "update", "-d", "--force", "--constraint-rm=node.hostname==w", "db")
        wait_for_starts(lab, "w", "data", 2)
        manager.ctl("node", "update", "--availability=drain", "w")
        wait_for_error(manager, "volume data is on node w, which is drained")
        manager.ctl("node", "update", "--availability=active", "w")
        wait_for_starts(lab, "w", "data", 3)

        for words in volume_commands(tmp_path, "data", "w"):
            refused = manager.ctl("volume", *words, check=False)
            assert refused.returncode == 1, words
            assert "node w is a Docker Engine, and this needs swarmd there" in refused.stderr, words
        wait_for_starts(lab, "w", "data", 3)
        assert lab.engines["w"].docker("volume", "ls", "-q").stdout == "data\n"
        assert not lab.engines["m"].docker("volume", "ls", "-q").stdout


def report_new_volume(lab: Lab, node: str) -> None:
    lab.engines[node].docker("volume", "create", "by-hand")

    def is_reported() -> bool:
        labels = lab.get(f"/nodes/{node}")["Description"]["Engine"]["Labels"]
        return "by-hand" in labels["swarmd.volumes"]

    wait_until("the node has reported the volume", is_reported, 90)


def test_docker_engine_leader_is_named_in_info_and_takes_reports_within_the_session(
    tmp_path: Path,
) -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("leader", "m", "w")
        lab.stock("leader", manager=True)
        manager, worker = lab.node("m", manager=True, args=OPTIONS), lab.node("w", args=OPTIONS)

        def info() -> str:
            done = manager.ctl("info")
            return done.stdout + done.stderr

        wait_until("info warns", lambda: "keeping tasks with their volumes" in info(), 60)
        create_db(lab, on="w")
        lab.wait_running("db")
        before = len(worker.log)
        report_new_volume(lab, "w")
        manager.ctl("service", "update", "-d", "--force", "db")
        wait_for_starts(lab, "w", "data", 2)
        assert "session" not in worker.log[before:]
        for words in volume_commands(tmp_path, "data", "w"):
            assert (
                "the leader is a Docker Engine" in manager.ctl("volume", *words, check=False).stderr
            )


def test_task_that_a_docker_engine_leader_has_started_empty_does_not_take_the_binding() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w", "docker")
        m = lab.node("m", manager=True, args=OPTIONS)
        create_db(lab)
        wait_for_starts(lab, "m", "data", 1)
        lab.node("w", args=OPTIONS)
        lab.stock("docker", manager=True)
        docker = lab.engines["docker"].docker

        def has_status(node: str, status: str) -> bool:
            listed = docker("node", "ls", "--format={{.Hostname}} {{.ManagerStatus}}.", check=False)
            return f"{node} {status}." in listed.stdout

        wait_until("the engine is a manager", lambda: has_status("docker", "Reachable"), 90)
        m.ctl("node", "update", "--availability=pause", "docker")
        m.ctl("node", "demote", "m")
        wait_until("it leads", lambda: has_status("docker", "Leader") and has_status("m", ""), 90)
        docker("node", "update", "--availability=drain", "m")
        ps = ("service", "ps", "--no-trunc", "db")
        wait_until("w refuses", lambda: "is on another node" in docker(*ps).stdout, 90)
        assert not lab.engines["w"].docker("volume", "ls", "-q").stdout
        docker("node", "update", "--availability=pause", "w")
        docker("node", "update", "--availability=active", "docker")
        wait_for_starts(lab, "docker", "data", 1)

        docker("node", "update", "--availability=active", "--role=manager", "m")
        wait_until("m is a manager", lambda: has_status("m", "Reachable"), 90)
        docker("node", "demote", "docker")
        doubt = "volume data exists on the nodes docker, m"
        wait_until("info warns", lambda: doubt in m.ctl("info", check=False).stderr, 90, 1)
        m.ctl("volume", "release", "--force", "--node=m", "data")
        wait_for_starts(lab, "m", "data", 2)
        wait_for_starts(lab, "docker", "data", 1)


def test_command_in_a_task_outlasts_a_new_report() -> None:
    require_engine(*PROGRAMS)
    with ThreadPoolExecutor() as threads, Lab() as lab:
        manager = Swarmd("m", lan=lab.lan)
        lab.enter_swarm(lab.enter_context(manager), manager=True)
        lab.node("w", args=OPTIONS)
        create_db(lab, on="w")
        lab.wait_running("db")
        script = "touch /began; until [ -e /end ]; do sleep 1; done; echo done"
        command = threads.submit(manager.ctl, "task", "exec", "db", "sh", "-c", script, timeout=200)
        wait_until("it runs", lambda: not lab.inside("w", "db", "ls /began").returncode, 60)
        report_new_volume(lab, "w")
        lab.inside("w", "db", "touch /end")
        assert command.result().stdout == "done\n"
