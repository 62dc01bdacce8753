"""Names and `network connect` with Podman, which has no resolver inside its containers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.podman import Podman
from tests.interop.test_names import (
    OUTSIDE,
    SERVER,
    inside,
    lookup,
    outside_server,
    populate,
    wait_reaches,
)

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    require_engine("podman", *PROGRAMS)
    with Lab() as made:
        server = made.lan.host("outside")
        made.enter_context(outside_server(server))

        class PodmanWithDns(Podman):
            def environment(self) -> dict[str, str]:
                path = self.root / "containers.conf"
                setting = f'[containers]\ndns_servers = ["{server.ip}"]\n'
                path.write_text(path.read_text().replace("[containers]\n", setting))
                return super().environment()

        made.start_engines("m", kind=PodmanWithDns)
        made.node("m", manager=True, podman=True)
        populate(made)
        yield made


def test_a_task_asks_the_servers_of_the_engine(lab: Lab) -> None:
    assert lookup(lab, lab.container("m", "web"), "db.corp.test") == OUTSIDE


@pytest.mark.parametrize(("first", "running"), [("bridge", True), ("own", True), ("own", False)])
def test_network_connect_gives_names(lab: Lab, first: str, running: bool) -> None:
    docker = lab.manager.docker
    options = ("--name=late", "--hostname=late", f"--network={first}", "--publish=8092:80")
    docker(*(("run", "-d") if running else ("create",)), *options, *SERVER)
    try:
        docker("network", "connect", "a", "late")
        docker("start", "late")
        wait_reaches(lab, "late", "web", "web-task")
        wait_reaches(lab, lab.container("m", "web"), "late", "late")
        if first == "own":
            wait_reaches(lab, "late", "neighbour", "neighbour")
        else:
            wait_until("outside names resolve", lambda: lookup(lab, "late", "a.test") == OUTSIDE)
        if not lab.engines["m"].docker("version", "-f={{.Server.Version}}").stdout.startswith("4."):
            fetch = ["busybox", "timeout", "9", "busybox", "wget", "-qO-", f"{lab.manager.ip}:8092"]
            assert lab.lan.host("outside").run(fetch).stdout.strip() == "late"
            assert " via 10.0." not in inside(lab, "late", "ip route get 192.0.2.1")
    finally:
        docker("rm", "-f", "late")


def test_a_task_with_a_bridge_network_has_the_names_of_its_overlay(lab: Lab) -> None:
    lab.manager.docker("network", "create", "--driver=bridge", "--scope=swarm", "shared")
    lab.service("both", "--network=shared", "--network=a")
    lab.wait_running("both")
    wait_reaches(lab, lab.container("m", "both"), "web", "web-task")


def test_a_task_that_is_connected_to_a_bridge_has_all_names(lab: Lab) -> None:
    lab.service("later", "--network=a")
    lab.wait_running("later")
    task = lab.container("m", "later")
    lab.manager.docker("network", "connect", "own", task)
    wait_reaches(lab, task, "neighbour", "neighbour")
    wait_reaches(lab, task, "web", "web-task")
