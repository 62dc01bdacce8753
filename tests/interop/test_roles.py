"""A deployer with the stock docker command and real containers, and the socket with a limit."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.harness.lab.compose import require_compose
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
LABEL = "com.docker.stack.namespace=shop"
NET_RAW = 1 << 13
SHARING = """
services:
  db:
    image: busybox
    hostname: db
    command: [sleep, "9999"]
    stop_grace_period: 1ms
    networks: [default, front]
    cap_drop: [MKNOD]
    volumes: ["{path}:/mnt:ro"]
networks: {{front: {{external: true}}}}
"""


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

    def create(self, name: str, *options: str) -> str:
        """Create an idle service in the stack, and return what the command has printed."""
        fixed = ("-d", "--no-resolve-image", "--stop-grace-period=1ms", f"--label={LABEL}")
        command = (f"--name={name}", "busybox", "sleep", "9999")
        return self.docker("service", "create", *fixed, *options, *command, check=False)

    def grant(self, *grants: str) -> None:
        self.lab.manager.ctl("user", "update", "ci", *(f"--grant-add={text}" for text in grants))

    def wait_for_log(self, text: str) -> None:
        wait_until(text, lambda: text in self.docker("service", "logs", "shop_web"), 60, pause=0.3)


@pytest.fixture(scope="module")
def ci(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pipeline]:
    require_engine(*PROGRAMS)
    home = tmp_path_factory.mktemp("ci")
    (home / "data").write_text("x")
    with Lab() as lab:
        node = lab.node("m", manager=True, args=("-H", "tcp://0.0.0.0:2376"))
        rights = ("--role=deployer", "--stack=shop", "--grant=socket:viewer", "--grant=port:8080")
        printed = node.ctl("user", "create", "ci", *rights, "--out", str(home / "ci"))
        desk = Workstation(lab.lan, home)
        desk.run(*shlex.split(printed.stdout.strip().splitlines()[-1]))
        yield Pipeline(lab, desk, home)
        assert "Traceback" not in node.log


@pytest.fixture(autouse=True)
def clean_up(ci: Pipeline) -> Iterator[None]:
    """Remove the services and nodes of a test, also if it fails."""
    yield
    for service in ci.lab.get("/services"):
        ci.lab.manager.docker("service", "rm", service["ID"])
    for node in ci.lab.get("/nodes"):
        if "ManagerStatus" not in node:
            ci.lab.remove_node(node["ID"])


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


def has_raw_sockets(lab: Lab, service: str, host: str = "m") -> bool:
    bounding = lab.inside(host, service, "grep CapBnd /proc/1/status").stdout.split()[1]
    return bool(int(bounding, 16) & NET_RAW)


def test_service_without_a_network_is_not_on_the_default_bridge(ci: Pipeline) -> None:
    lab = ci.lab
    lab.service("victim", script="mkdir /w; echo private > /w/index.html; httpd -f -h /w")
    lab.service("neighbour", script="sleep 9999")
    assert "(needs the grant port:7000)" in ci.create("shop_udp", "-p=7000:7000/udp")
    ci.grant("port:7001")
    ci.create("shop_alone", "-p=mode=host,published=7001,target=80")
    for name in ("victim", "neighbour", "shop_alone"):
        lab.wait_running(name)
    address = lab.inside("m", "victim", "hostname -i").stdout.strip()
    fetch = f"timeout 3 wget -qO- {address}"
    wait_until("it serves", lambda: "private" in lab.inside("m", "neighbour", fetch).stdout, 60)
    assert "private" not in lab.inside("m", "shop_alone", fetch).stdout
    assert has_raw_sockets(lab, "neighbour") and not has_raw_sockets(lab, "shop_alone")
    lab.inside("m", "shop_alone", "mkdir /w; echo public > /w/index.html; httpd -h /w")
    outside = f"timeout 3 wget -qO- {lab.manager.ip}:7001"
    wait_until("its port works", lambda: "public" in lab.inside("m", "victim", outside).stdout, 60)
    lab.manager.docker("service", "rm", "victim", "neighbour", "shop_alone")


def test_task_takes_no_name_in_a_shared_network_and_no_file_of_the_host(ci: Pipeline) -> None:
    require_compose()
    lab, shared, file = ci.lab, ci.home / "shared", ci.home / "compose.yaml"
    shared.mkdir()
    (shared / "file").write_text("host")
    file.write_text(SHARING.format(path=shared))
    lab.manager.docker("network", "create", "-d=overlay", "front")
    lab.service("client", "--network=front", script="sleep 9999")
    ci.grant("network:front", f"bind:{shared}:ro")
    mount = f"--mount=type=bind,src={shared},dst=/mnt,readonly,bind-propagation=rshared"
    assert "propagation to 'RSHARED' (needs the role admin)" in ci.create("shop_cover", mount)

    # Compose needs a working directory that exists in the host's mount namespace.
    program = ("env", "-C", str(ci.home), sys.executable, "-m", "swarmctl", "--context", "ci")
    deploy = (*program, "stack", "deploy", "--resolve-image=never", "-c", str(file), "shop")
    assert "Creating service shop_db" in ci.desk.run(*deploy).stdout
    stored = lab.get("/services/shop_db")["Spec"]
    assert "Updating" not in ci.desk.run(*deploy).stdout
    assert lab.get("/services/shop_db")["Spec"] == stored

    for name in ("client", "shop_db"):
        lab.wait_running(name)

    def resolves(name: str) -> bool:
        return "PING" in lab.inside("m", "client", f"timeout 5 ping -c1 -W1 {name}").stdout

    wait_until("the full name resolves", lambda: resolves("shop_db"), 60)
    assert not resolves("db") and not has_raw_sockets(lab, "shop_db")
    assert lab.inside("m", "shop_db", "echo x > /mnt/file; cat /mnt/file").stdout == "host"
    lab.manager.docker("service", "rm", "client", "shop_db")


def test_docker_engine_node_obeys_the_profile(ci: Pipeline) -> None:
    lab = ci.lab
    engine = lab.stock("s")
    ci.create("shop_there", "--constraint=node.hostname==s")
    lab.wait_running("shop_there")
    template = "--format={{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}"
    networks = engine.docker("inspect", template, lab.container("s", "shop_there")).stdout.split()
    assert networks == ["shop_outbound"] and not has_raw_sockets(lab, "shop_there", "s")
