"""Behaviour that depends on the version of the node's engine, checked inside real tasks.

Each test expects what the installed engine can do, so run the module with several engines:
`scripts/debian.sh trixie pytest ...`. The nightly tests also run it with Podman.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.harness.lab.engines import engine_major, require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.podman import Podman
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SECOND = 10**9
TOUCH = "for dir in {}; do touch $dir/new 2>/dev/null && echo rw || echo ro; done"


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Run the worker `w`, and a manager without an engine, which accepts the newest API."""
    podman = getattr(request.module, "USES_PODMAN", False)
    require_engine(*PROGRAMS, *(["podman"] if podman else []))
    with Lab() as lab:
        manager = lab.enter_context(Swarmd("m", lan=lab.lan))
        lab.enter_swarm(manager, manager=True)
        manager.docker("node", "update", "--availability=drain", "m")
        lab.node("w", podman=podman)
        yield lab


@pytest.fixture
def nested_mount(lab: Lab, tmp_path: Path) -> Iterator[Path]:
    """Yield a directory of the worker's host whose subdirectory `inner` is a mount of its own."""
    host, inner = lab.lan.host("w"), tmp_path / "inner"
    inner.mkdir()
    host.run(["sh", "-ec", 'mount -t tmpfs tmpfs "$0"; touch "$0/mounted"', str(inner)])
    yield tmp_path
    host.run(["umount", "--lazy", str(inner)])


def has_docker_engine(lab: Lab, major: int) -> bool:
    """Return whether the worker has Docker Engine `major` or newer."""
    return not isinstance(lab.engines["w"], Podman) and engine_major() >= major


def create(lab: Lab, name: str, **container: Any) -> None:
    """Create a service with one idle task. Older docker clients have no flags for these fields."""
    spec = {"Image": "busybox", "Command": ["sleep", "999"], "StopGracePeriod": 0, **container}
    template = {"ContainerSpec": spec, "RestartPolicy": {"Condition": "none"}}
    with Rest(lab.manager.socket, 40) as rest:
        rest.call("POST", "/services/create", {"Name": name, "TaskTemplate": template})


def outcome(lab: Lab, service: str) -> tuple[str, str]:
    """Wait until the service's task runs or has failed. Return its state and its error."""

    def settled() -> list[tuple[str, str]]:
        statuses = [task["Status"] for task in lab.tasks(service)]
        return [
            (status["State"], status.get("Err", ""))
            for status in statuses
            if status["State"] in ("running", "rejected", "failed")
        ]

    found: list[tuple[str, str]] = wait_until(f"{service} runs or fails", settled, 90, pause=0.2)
    return found[0]


def output(lab: Lab, service: str, script: str) -> list[str]:
    """Return the words that a shell script prints in the service's task, which must run."""
    assert outcome(lab, service) == ("running", "")
    return lab.inside("w", service, script).stdout.split()


def assert_rejected(lab: Lab, service: str, major: int) -> None:
    state, error = outcome(lab, service)
    assert state == "rejected"
    assert error.endswith(f"needs Docker Engine {major} or newer on this node")


def test_start_interval_makes_a_task_healthy_before_its_first_interval(lab: Lab) -> None:
    hour = 3600 * SECOND
    check = {"Test": ["CMD", "true"], "Interval": hour, "StartPeriod": hour}
    create(lab, "interval", Healthcheck=check | {"StartInterval": SECOND // 5})
    if has_docker_engine(lab, 25):
        assert outcome(lab, "interval") == ("running", "")
    else:
        assert_rejected(lab, "interval", 25)


def bind(source: Path, target: str, **options: bool) -> dict[str, Any]:
    mount = {"Type": "bind", "Source": str(source), "Target": target, "ReadOnly": True}
    return mount | {"BindOptions": {"Propagation": "rprivate", **options}}


def test_recursively_read_only_bind_protects_nested_mounts(lab: Lab, nested_mount: Path) -> None:
    create(lab, "readonly", Mounts=[bind(nested_mount, "/data", ReadOnlyForceRecursive=True)])
    if has_docker_engine(lab, 25):
        script = "ls /data/inner; " + TOUCH.format("/data /data/inner")
        assert output(lab, "readonly", script) == ["mounted", "ro", "ro"]
    else:
        assert_rejected(lab, "readonly", 25)


def test_read_only_bind_can_leave_nested_mounts_writable(lab: Lab, nested_mount: Path) -> None:
    create(lab, "writable", Mounts=[bind(nested_mount, "/data", ReadOnlyNonRecursive=True)])
    script = "ls /data/inner; " + TOUCH.format("/data /data/inner")
    assert output(lab, "writable", script) == ["mounted", "ro", "rw"]


def test_non_recursive_bind_leaves_nested_mounts_out(lab: Lab, nested_mount: Path) -> None:
    create(lab, "flat", Mounts=[bind(nested_mount, "/data", NonRecursive=True)])
    assert output(lab, "flat", "find /data") == ["/data", "/data/inner"]


def test_bind_creates_its_source(lab: Lab, tmp_path: Path) -> None:
    create(lab, "source", Mounts=[bind(tmp_path / "absent", "/data", CreateMountpoint=True)])
    assert outcome(lab, "source") == ("running", "")
    (tmp_path / "absent" / "file").touch()
    assert output(lab, "source", "ls /data; " + TOUCH.format("/data")) == ["file", "ro"]


def test_volume_subpath_hides_the_rest_of_the_volume(lab: Lab) -> None:
    fill = "mkdir /all/part; touch /all/outside /all/part/inside"
    run = ("run", "--rm", "--network=none", "--volume=shared:/all", "busybox", "sh", "-c", fill)
    lab.engines["w"].docker(*run)
    mount = {"Type": "volume", "Source": "shared", "Target": "/data"}
    create(lab, "subpath", Mounts=[mount | {"VolumeOptions": {"Subpath": "part"}}])
    if has_docker_engine(lab, 26):
        assert output(lab, "subpath", "ls /data") == ["inside"]
    else:
        assert_rejected(lab, "subpath", 26)


def test_tmpfs_options_allow_programs(lab: Lab) -> None:
    mounts = [
        {"Type": "tmpfs", "Target": "/exec", "TmpfsOptions": {"Options": [["exec"]]}},
        {"Type": "tmpfs", "Target": "/plain"},
    ]
    create(lab, "tmpfs", Mounts=mounts)
    if has_docker_engine(lab, 27):
        script = "for dir in /exec /plain; do cp /bin/busybox $dir; $dir/busybox echo $dir; done"
        assert output(lab, "tmpfs", script) == ["/exec"]
    else:
        assert_rejected(lab, "tmpfs", 27)


def test_privileges_of_api_1_44_take_effect_on_every_engine(lab: Lab) -> None:
    privileges = {"NoNewPrivileges": True, "Seccomp": {"Mode": "unconfined"}}
    create(lab, "privileges", Privileges=privileges, OomScoreAdj=321)
    script = "grep -E '^(NoNewPrivs|Seccomp):' /proc/1/status; cat /proc/1/oom_score_adj"
    assert output(lab, "privileges", script) == ["NoNewPrivs:", "1", "Seccomp:", "0", "321"]


def test_task_waits_for_an_address_that_a_container_still_holds(lab: Lab) -> None:
    """Engines word this error differently, and the worker retries only after this one."""
    manager, engine = lab.manager, lab.engines["w"]
    manager.docker("network", "create", "--driver=overlay", "tight")
    lab.service("first", "--network=tight")
    lab.wait_running("first")
    options = ("--network=tight", "--restart-condition=none", "--constraint=node.labels.go==1")
    lab.service("second", *options)
    wait_until("it has an address", lambda: lab.error_of("second", "pending"))
    [task] = lab.tasks("second")
    address = task["NetworksAttachments"][0]["Addresses"][0].partition("/")[0]
    [local] = engine.docker("network", "ls", "--format={{.Name}}", "-f=name=tight").stdout.split()
    holder = ("--name=holder", f"--network={local}", f"--ip={address}", "--stop-timeout=0")
    engine.docker("run", "--detach", *holder, "busybox", "sleep", "999")
    manager.docker("node", "update", "--label-add=go=1", "w")

    def start_has_failed() -> bool:
        inspect = ("inspect", "--format={{.State.Error}}", f"second.1.{task['ID']}")
        return bool(engine.docker(*inspect, check=False).stdout.strip())

    wait_until("the engine has refused the address", start_has_failed, 60)
    engine.docker("rm", "--force", "holder")
    assert f"{address}/24" in output(lab, "second", "ip -o address")


def test_task_is_told_that_the_engine_uses_its_subnet(lab: Lab) -> None:
    subnet = "192.168.78.0/24"
    # A bridge would give the host an address, which the network service may notice first.
    macvlan = ("--driver=macvlan", "--opt=parent=eth0", f"--subnet={subnet}")
    lab.engines["w"].docker("network", "create", *macvlan, "mine")
    lab.manager.docker("network", "create", "--driver=overlay", f"--subnet={subnet}", "clash")
    lab.service("clash", "--network=clash", "--restart-condition=none")
    state, error = outcome(lab, "clash")
    if isinstance(lab.engines["w"], Podman):  # it lets a macvlan network overlap with others
        assert (state, error) == ("running", "")
        return
    assert state == "rejected"
    assert error.endswith(
        f"another network of this node's engine uses {subnet}; remove one of them"
    )


def test_service_without_a_virtual_ip_has_an_empty_one_in_a_verbose_inspection(lab: Lab) -> None:
    """docker 29 parses the field as an address, and fails for the "<nil>" of older engines."""
    lab.manager.docker("network", "create", "--driver=overlay", "plain")
    lab.service("dnsrr", "--network=plain", "--endpoint-mode=dnsrr")
    lab.wait_running("dnsrr")

    def services() -> Any:
        shown = lab.nodes["w"].docker("network", "inspect", "--verbose", "plain").stdout
        return json.loads(shown)[0].get("Services")

    assert wait_until("the service is listed", services)["dnsrr"]["VIP"] == ""


@pytest.mark.parametrize(("size", "state"), [("1m", "running"), ("2m", "rejected")])
def test_volume_with_other_options_is_not_used(lab: Lab, size: str, state: str) -> None:
    name, options = f"memory-{size}", {"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}
    lab.engines["w"].docker("volume", "create", *(f"-o{k}={v}" for k, v in options.items()), name)
    driver = {"DriverConfig": {"Name": "local", "Options": options | {"o": f"size={size}"}}}
    mount = {"Type": "volume", "Source": name, "Target": "/data", "VolumeOptions": driver}
    create(lab, name, Mounts=[mount])
    found, error = outcome(lab, name)
    assert found == state
    assert (f"{name} on this node was created with other options (o)" in error) == (size == "2m")


def test_removed_volume_is_created_again_only_at_the_users_request(lab: Lab) -> None:
    def remove_volume() -> None:
        command = ("volume", "rm", "rows")
        docker = lab.engines["w"].docker
        wait_until(
            "the volume is removed", lambda: not docker(*command, check=False).returncode, 60
        )

    def deploy() -> None:
        options = ("--mount=src=rows,dst=/data", "--restart-delay=1s", "--stop-signal=KILL")
        lab.service("rows", *options, script="exec sleep 999")
        lab.wait_running("rows")

    deploy()
    lab.manager.docker("service", "rm", "rows")
    remove_volume()
    deploy()
    lab.manager.docker("service", "scale", "-d", "rows=0")
    remove_volume()
    lab.manager.docker("service", "scale", "-d", "rows=1")
    error = wait_until("the task is rejected", lambda: lab.error_of("rows", "rejected"), 60)
    assert error.startswith("volume rows has been removed from this node, with its data")
    assert "rows" not in lab.engines["w"].docker("volume", "ls", "-q").stdout.split()
    manager = lab.manager
    assert isinstance(manager, Swarmd)
    release = ("volume", "release", "--force", "--empty", "rows")
    wait_until("it is released", lambda: not manager.ctl(*release, check=False).returncode, 60)
    lab.wait_running("rows")


def test_assigned_task_starts_only_after_a_stopping_one_has_left_its_volume(lab: Lab) -> None:
    mount = "--mount=src=journal,dst=/data"
    writer = "while true; do echo >> /data/log; usleep 100000; done"
    lab.service("old", mount, "--stop-grace-period=5s", script=writer)
    lab.wait_running("old")
    worker = lab.nodes["w"]
    os.kill(worker.pid, signal.SIGSTOP)
    try:
        lab.service("new", mount, script="cp /data/log /data/at-start; exec sleep 999")
        wait_until("it is assigned", lambda: any(t.get("NodeID") for t in lab.tasks("new")))
        [old] = lab.tasks("old")
        lab.manager.docker("service", "scale", "-d", "old=0")
        wait_until(
            "it is to stop", lambda: lab.get(f"/tasks/{old['ID']}")["DesiredState"] != "running"
        )
    finally:
        # A new session brings both changes in one message. In the old one, the node could start the
        # new task before it hears of the stop, as it may while both services share the volume.
        worker.kill()
        worker.start()
    wait_until("the old task is gone", lambda: not lab.tasks("old"), 60)
    compare = (
        "until [ -s /data/at-start ]; do sleep 1; done; cmp /data/log /data/at-start && echo same"
    )
    assert output(lab, "new", compare) == ["same"]
