"""The shipped units run the example of `make cluster` on a whole Debian 13 host in qemu.

The other tests use this machine's kernel, and start their engines without systemd. Only here do
tasks get their control groups from systemd and a profile from AppArmor.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.checkout import tracked
from tests.harness.lab.debianhost import SUITE, TIMEOUT_SECONDS, Guest, boot, install_debian
from tests.harness.lab.lan import wait_until
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(7200)]

SOURCE = "usr/src/swarmd"
ADDRESS = "192.0.2.1"
# The steps of docs/guide/install.md, with libraries that were downloaded before.
INSTALL = f"""
cd /{SOURCE}
python3 -m venv /opt/swarmd
/opt/swarmd/bin/pip install -q --no-index -f wheels --require-hashes -r requirements/runtime.txt
/opt/swarmd/bin/pip install -q --no-index --no-deps --no-build-isolation .
ln -s /opt/swarmd/bin/swarm* /usr/local/bin/
systemd-sysusers /opt/swarmd/lib/sysusers.d/swarmd.conf
systemctl enable /opt/swarmd/lib/systemd/system/*.service
"""
# The namespace `client` stands for another machine in the host's network.
CONNECT_CLIENT = f"""
ip netns add client
ip link add eth0 up type veth peer name eth0 netns client
ip address add {ADDRESS}/24 dev eth0
ip -n client address add 192.0.2.2/24 dev eth0
ip -n client link set eth0 up
"""
# The functions of `make cluster`, directed at this one host.
DEPLOY_EXAMPLE = f"""
port=0; . /{SOURCE}/scripts/cluster-hosts.sh
ctl() {{ shift; swarmctl "$@"; }}
docker_of() {{ shift; docker "$@"; }}
wait_for() {{ :; }}
import_image m1
deploy_example
"""
GREETINGS = {f"Hello from task {slot} on guest" for slot in (1, 2, 3)}


def install_swarmd(root: Path) -> None:
    for path in tracked():
        copy = root / SOURCE / path.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    download = ("download", "-q", "-r", "requirements/runtime.txt", "-d", root / SOURCE / "wheels")
    subprocess.run(["scripts/debian.sh", SUITE, "pip", *download], cwd=ROOT, check=True)
    environment = {"PATH": "/usr/sbin:/usr/bin"}
    subprocess.run(["chroot", root, "sh", "-ec", INSTALL], env=environment, check=True)


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Return the root directory of a Debian system on which swarmd is installed."""
    made = install_debian(tmp_path_factory.mktemp("debian"))
    install_swarmd(made)
    yield made
    shutil.rmtree(made)


@pytest.fixture(scope="module")
def guest(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guest]:
    """Return the booted host, which is a swarm of one node and runs the example."""
    with boot(root, tmp_path_factory.mktemp("guest")) as made:
        try:
            made.run(f"{CONNECT_CLIENT}swarmctl init --advertise-addr {ADDRESS}")
            made.run(DEPLOY_EXAMPLE)
            wait_until(
                "the example answers", lambda: greetings(made) == GREETINGS, TIMEOUT_SECONDS, 5
            )
            yield made
        finally:
            print(made.run("journalctl --no-pager -n 80 -u swarmd -u swarmd-net"))


def greetings(guest: Guest) -> set[str]:
    """Return the distinct responses that the client gets through the routing mesh."""
    fetch = f"ip netns exec client busybox timeout 2 busybox wget -qO- http://{ADDRESS}:8080"
    return set(guest.run(f"for try in 1 2 3; do {fetch} || break; done").splitlines())


def containers(guest: Guest) -> list[str]:
    return sorted(guest.run("docker ps --quiet --no-trunc --filter name=hello").split())


def test_the_units_run_without_root_and_without_a_restart(guest: Guest) -> None:
    for unit in ("swarmd", "swarmd-net"):
        show = f"systemctl show --value {unit} --property"
        script = f"{show} NRestarts; stat -c %U /proc/$({show} MainPID)"
        assert guest.run(script).split() == ["0", unit]
    assert "FAULT" not in guest.run("swarmctl network check")


def test_the_tasks_of_the_example_are_confined_and_in_scopes_of_systemd(guest: Guest) -> None:
    container = containers(guest)[0]
    pid = guest.run(f"docker inspect --format '{{{{.State.Pid}}}}' {container}").strip()
    assert guest.run(f"cat /proc/{pid}/attr/apparmor/current") == "docker-default (enforce)\n"
    assert guest.run(f"cat /proc/{pid}/cgroup") == f"0::/system.slice/docker-{container}.scope\n"
