"""Overlay networks after restarts of host, engine, swarmd and network service, and an upgrade.

The first test runs the others again with the engines of newer Debian suites.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.history import export_commit
from tests.harness.lab.dataplane import open_socket
from tests.harness.lab.engines import Engine, engine_major, gate, require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, WEB, Lab
from tests.harness.lab.podman import Podman
from tests.harness.lab.process import ROOT
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

VERSION_0_2_0 = "f5634629"
NETWORKS = ("n1", "n2", "n3", "n4")
# One service in each network, and one that is only in the ingress network.
PORTS = {name: 8080 + number for number, name in enumerate((*NETWORKS, "mesh"))}


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("suite", ["trixie", "sid"])
def test_other_suite(suite: str) -> None:
    require_engine()
    tests = ("pytest", __file__, "-k", "not test_other_suite")
    subprocess.run([ROOT / "scripts/debian.sh", suite, *tests], cwd=ROOT, check=True)


class Checkout(Swarmd):
    """A swarmd that runs the code in the directory `source`."""

    source = ROOT

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(self.source)}


@pytest.fixture(params=["docker", "podman"])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    require_engine(*PROGRAMS, request.param)
    with Lab() as made:
        made.start_engines("m", kind=Podman if request.param == "podman" else Engine)
        yield made


def start_swarm(lab: Lab, source: Path = ROOT) -> Checkout:
    node = Checkout("m", lan=lab.lan, args=("--engine", f"unix://{lab.engines['m'].socket}"))
    node.source = source
    lab.enter_context(node)
    lab.callback(lab.lan.host("m").kill_all, str(node.root))
    lab.enter_swarm(node, manager=True)
    for name in NETWORKS:
        node.docker("network", "create", "-d=overlay", "--attachable", name)
    for name, port in PORTS.items():
        networks = [f"--network={name}"] if name in NETWORKS else []
        lab.service(name, *networks, f"--publish={port}:80", "--restart-delay=1s")
    wait_serving(lab)
    return node


def fetch(lab: Lab, port: int) -> str:
    command = ["busybox", "timeout", "2", "busybox", "wget", "-qO-", f"{lab.manager.ip}:{port}"]
    return lab.lan.host("client").run(command, check=False).stdout


def wait_serving(lab: Lab) -> None:
    """Wait until each service responds at its port and its name."""
    for name, port in PORTS.items():
        try:
            wait_until(f"{name} responds", lambda p=port: fetch(lab, p), 120, 0.5)
        except TimeoutError as error:
            error.add_note(lab.manager.docker("service", "ps", "--no-trunc", name).stdout)
            raise
    for name in NETWORKS:
        response = lab.inside("m", name, f"timeout 15 wget -qO- {name}").stdout
        assert response, lab.manager.docker("network", "inspect", "--verbose", name).stdout


def restart_engine(lab: Lab) -> None:
    engine = lab.engines["m"]
    if isinstance(engine, Podman):  # its containers outlast the process, but new ones must start
        engine.docker("kill", *(lab.container("m", name) for name in PORTS))
    engine.restart()


def rejections(lab: Lab) -> list[str]:
    return list(filter(None, (lab.error_of(name, "rejected") for name in PORTS)))


def run_plain(lab: Lab) -> None:
    options = ("-d", "--name=plain", "--stop-timeout=0", "--network=n1")
    lab.manager.docker("run", *options, "busybox", "sh", "-c", WEB)


def wait_plain(lab: Lab) -> None:
    script = "timeout 2 wget -qO- plain"
    wait_until("the container responds", lambda: lab.inside("m", "n1", script).stdout, 60, 0.5)


def test_networks_work_after_rounds_of_a_reboot_and_an_engine_restart(lab: Lab) -> None:
    node, engine = start_swarm(lab), lab.engines["m"]
    run_plain(lab)
    for order in ((engine, node), (node, engine), (engine, node)):
        lab.power_off("m")
        for daemon in order:
            daemon.start()
        wait_serving(lab)
        restart_engine(lab)
        wait_serving(lab)
        node.docker("start", "plain")
        wait_plain(lab)
        assert rejections(lab) == []


def test_containers_get_their_networks_back_after_a_restore_in_place(
    lab: Lab, tmp_path: Path
) -> None:
    node = start_swarm(lab)
    (tmp_path / "passphrase").write_text("a passphrase for tests\n")
    backup = ("--passphrase-file", str(tmp_path / "passphrase"), str(tmp_path / "backup"))
    run_plain(lab)
    node.ctl("backup", "create", *backup)
    node.stop()
    node.state_dir.rename(node.root / "former-state")
    node.start()
    wait_until("the network service has ended", lambda: not lab.network_services("m"), 60)
    node.ctl("backup", "restore", "--advertise-addr", node.ip, *backup)
    wait_serving(lab)
    assert "network" in lab.error_of("n1", "failed")
    wait_plain(lab)


@pytest.mark.parametrize("lab", ["docker"], indirect=True)
def test_tasks_that_end_while_both_programs_are_stopped_get_no_connections(lab: Lab) -> None:
    node = start_swarm(lab)
    node.stop()
    lab.kill_network_service("m")
    restart_engine(lab)
    node.start()
    for _ in range(2):  # round robin would reach a former task
        wait_serving(lab)


@pytest.fixture(scope="module")
def former(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source = tmp_path_factory.mktemp("former")
    gate(export_commit(VERSION_0_2_0, source))
    subprocess.run([sys.executable, "-m", "compileall", "-q", source / "swarmd"], check=True)
    return source


def upgrade(lab: Lab, node: Checkout) -> None:
    """Restart both programs with this checkout's code, as the package's upgrade does."""
    host, former_module = lab.lan.host("m"), "swarmd.worker.network"
    node.stop()
    for pid in host.processes(former_module):
        os.kill(pid, signal.SIGTERM)
    wait_until("the network service has ended", lambda: not host.processes(former_module))
    node.source = ROOT
    node.start()
    wait_until("it is back", lambda: not node.ctl("network", "peers", check=False).returncode, 90)


def test_upgrade_disconnects_no_container(lab: Lab, former: Path) -> None:
    node = start_swarm(lab, former)
    run_plain(lab)
    before = {name: lab.wait_running(name)[0]["ID"] for name in PORTS}
    with open_socket(lab.lan.host("client"), socket.SOCK_STREAM) as stream:
        stream.connect((node.ip, PORTS["n1"]))
        upgrade(lab, node)
        stream.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert b" 200 " in stream.recv(100)
    for name in ("n1", "mesh"):  # new containers join those in the former engine networks
        node.docker("service", "scale", "--detach", f"{name}=2")
        two = lambda name=name: len({fetch(lab, PORTS[name]) for _ in range(4)} - {""}) == 2  # noqa: E731
        wait_until("both tasks respond", two, 90, 0.5)
    wait_serving(lab)
    wait_plain(lab)
    for name, task_id in before.items():
        states = {task["ID"]: task["Status"]["State"] for task in lab.tasks(name)}
        assert task_id in states and set(states.values()) <= {"starting", "running"}


@pytest.mark.parametrize("lab", ["docker"], indirect=True)
@pytest.mark.parametrize("is_broken", [False, True], ids=["latent", "broken"])
def test_upgrade_heals_a_host_with_dead_records(lab: Lab, former: Path, is_broken: bool) -> None:
    node, engine = start_swarm(lab, former), lab.engines["m"]
    # Of a network's records, the one with the lowest id wins. Each reboot adds a dead one.
    for _ in range(3):
        lab.power_off("m")
        engine.start()
        node.start()
        wait_serving(lab)
    if is_broken:
        engine.restart()
        if engine_major() < 27:  # newer engines let networks share a parent
            wait_until("0.2.0 fails", lambda: "using parent" in engine.log, 90, 0.5)
    upgrade(lab, node)
    wait_serving(lab)
    engine.restart()
    wait_serving(lab)
