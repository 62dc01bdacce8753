"""A deployer with the stock docker command and real containers, and the socket with a limit."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.rest import ApiError, Rest
from tests.harness.lab.workstation import Workstation

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

STACK = """
version: "3.8"
services:
  web:
    image: busybox
    command: [sh, -c, "echo {word} $$(cat /run/secrets/key /conf); sleep 9999"]
    stop_grace_period: 1ms
    ports: ["8080:80"]
    secrets: [key]
    configs: [conf]
    volumes: ["web_data:/data", "{mount}"]
    deploy:
      labels: {{swarmd.socket: viewer}}
      update_config: {{failure_action: rollback, monitor: 1s}}
volumes: {{web_data: }}
secrets: {{key: {{file: data}}}}
configs: {{conf: {{file: data}}}}
"""
SOCKET = "/var/run/docker.sock"


@dataclass
class Pipeline:
    lab: Lab
    desk: Workstation
    home: Path

    def docker(self, *args: str, check: bool = True) -> str:
        ran = self.desk.run("docker", "--context", "ci", *args, check=check)
        return ran.stdout + ran.stderr

    def deploy(self, word: str, mount: str = f"{SOCKET}:{SOCKET}", stack: str = "shop") -> str:
        file = self.home / "stack.yml"
        file.write_text(STACK.format(word=word, mount=mount))
        return self.docker("stack", "deploy", "-c", str(file), stack, check=False)

    def wait_for_log(self, text: str) -> None:
        wait_until(text, lambda: text in self.docker("service", "logs", "shop_web"), 60, pause=0.3)


@pytest.fixture(scope="module")
def ci(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pipeline]:
    require_engine(*PROGRAMS)
    home = tmp_path_factory.mktemp("ci")
    (home / "data").write_text("x")
    with Lab() as lab:
        node = lab.node("m", manager=True, args=("-H", "tcp://0.0.0.0:2376"))
        rights = ("--role=deployer", "--stack=shop", "--grant=socket:viewer")
        printed = node.ctl("user", "create", "ci", *rights, "--out", str(home / "ci"))
        desk = Workstation(lab.lan, home)
        desk.run(*shlex.split(printed.stdout.strip().splitlines()[-1]))
        yield Pipeline(lab, desk, home)
        assert "Traceback" not in node.log


def socket_of(lab: Lab, service: str) -> Path:
    [task] = lab.wait_running(service)
    return Path(f"/proc/{task['Status']['ContainerStatus']['PID']}/root/run/docker.sock")


def role_in(lab: Lab, service: str) -> str:
    with Rest(socket_of(lab, service), 40) as rest:
        return str(rest.call("GET", "/swarmd/whoami")["Role"])


def test_deployer_deploys_updates_and_removes_its_stack(ci: Pipeline) -> None:
    assert "Creating service shop_web" in ci.deploy("first")
    ci.wait_for_log("first xx")
    assert "Updating service shop_web" in ci.deploy("second")
    ci.wait_for_log("second xx")
    assert "shop" in ci.docker("stack", "ls")
    assert "shop_web" in ci.docker("stack", "services", "shop")
    assert "shop_web.1" in ci.docker("stack", "ps", "shop")
    task = ci.docker("service", "ps", "-q", "shop_web").split()[0]
    assert ci.docker("inspect", "--format={{.Spec.Name}}", "shop_web") == "shop_web\n"
    assert ci.docker("inspect", "--format={{.Slot}}", task) == "1\n"
    assert "login failed" in ci.docker("login", "-ua", "-pb", "127.0.0.1:1", check=False)
    shell = ci.desk.ctl("--context", "ci", "task", "exec", "shop_web", "cat", "/run/secrets/key")
    assert shell.stdout == "x"

    with Rest(socket_of(ci.lab, "shop_web"), 40) as rest:
        assert "shop_web" in [each["Spec"]["Name"] for each in rest.call("GET", "/services")]
        for method, path in (("DELETE", "/services/shop_web"), ("GET", "/containers/json")):
            with pytest.raises(ApiError, match=r"by task \(viewer\)"):
                rest.call(method, path)

    assert "(needs the grant bind:/)" in ci.deploy("third", "/:/host")
    assert "(needs the stack bank)" in ci.deploy("third", stack="bank")
    assert "(needs the role admin)" in ci.docker("run", "busybox", check=False)
    ci.docker("stack", "rm", "shop")
    for kind in ("service", "secret", "config"):
        assert "shop" not in ci.docker(kind, "ls")


def test_label_replaces_the_task_that_has_all_rights(ci: Pipeline) -> None:
    lab = ci.lab
    lab.service("dash", f"--mount=type=bind,src={SOCKET},dst={SOCKET}", script="sleep 9999")
    assert role_in(lab, "dash") == "admin"
    first = socket_of(lab, "dash")
    lab.manager.docker("service", "update", "-d", "--label-add=swarmd.socket=viewer", "dash")
    wait_until("the task is replaced", lambda: socket_of(lab, "dash") != first, 60)
    assert role_in(lab, "dash") == "viewer"


def test_limited_task_gets_no_directory_with_a_socket(ci: Pipeline) -> None:
    lab, mount = ci.lab, f"--mount=type=bind,src={ci.lab.manager.socket.parent},dst=/x"
    lab.service("peek", "--label=swarmd.socket=viewer", "--restart-condition=none", mount)
    error = wait_until("it is rejected", lambda: lab.error_of("peek", "rejected"), 60)
    assert "contains a Docker socket with all rights" in error


def test_volume_that_another_stack_has_left_is_not_mounted(ci: Pipeline) -> None:
    label = "com.docker.stack.namespace=shop"
    ci.lab.engines["m"].docker("volume", "create", f"--label={label}_eu", "shop_eu_db")
    options = ("-d", "--no-resolve-image", "--restart-condition=none", f"--label={label}")
    mount = f"--mount=src=shop_eu_db,dst=/x,volume-label={label}"
    ci.docker("service", "create", *options, mount, "--name=shop_thief", "busybox", "true")
    error = wait_until("it is rejected", lambda: ci.lab.error_of("shop_thief", "rejected"), 60)
    ci.docker("service", "rm", "shop_thief")
    assert "belongs to the stack shop_eu" in error


def test_volume_that_an_admins_service_has_bound_to_the_host_is_not_mounted(
    ci: Pipeline, tmp_path: Path
) -> None:
    label = "com.docker.stack.namespace=shop"
    mount = f"--mount=src=shop_host,dst=/x,volume-label={label}"
    bind = f"volume-opt=type=none,volume-opt=o=bind,volume-opt=device={tmp_path}"
    ci.lab.service("shop_mon", f"--label={label}", f"{mount},{bind},ro", script="sleep 9999")
    ci.lab.wait_running("shop_mon")
    options = ("-d", "--no-resolve-image", "--restart-condition=none", f"--label={label}")
    ci.docker("service", "create", *options, mount, "--name=shop_in", "busybox", "touch", "/x/in")
    error = wait_until("it is rejected", lambda: ci.lab.error_of("shop_in", "rejected"), 60)
    ci.docker("service", "rm", "shop_in", "shop_mon")
    assert f"was made for the device {tmp_path}" in error
    assert not (tmp_path / "in").exists()
