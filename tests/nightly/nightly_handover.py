"""A node that root has started with `swarmd &` goes on under the units of a real systemd."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, wait_until
from tests.harness.lab.overlay import WEB, import_image
from tests.nightly.nightly_systemd import SERVICE_ID, SOCKET, SWARMD_ID, engine  # noqa: F401

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

# The booted host becomes one on which the units have never run. systemd-nspawn has made
# /proc/sys read-only for all but the units, which mount their own.
BY_HAND = """
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,rw /proc/sys/net
systemctl stop swarmd swarmd-net
ip netns delete swarmd
rm -rf /var/lib/swarmd /run/swarmd/*
chown root: /run/swarmd
sed -i 's/^swarmd-net:/later:/' /etc/passwd
setsid swarmd </dev/null >>/log 2>&1 &
"""
UNITS = "sed -i 's/^later:/swarmd-net:/' /etc/passwd; systemctl start swarmd-net swarmd"


def test_from_a_start_by_hand_to_the_units_and_to_the_cleanup(engine: Engine) -> None:  # noqa: F811
    host = engine.host

    def swarm(*words: str, check: bool = True) -> str:
        return host.run(["docker", "-H", SOCKET, *words], check=check, stdin="hush").stdout

    def inside(script: str) -> str:
        [init] = (p for p in host.processes("--unit=both") if _command_of(p) == "systemd\n")
        command = ["nsenter", "-t", str(init), "-m", "-p", "-n", "sh", "-ec", script]
        environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin"}
        return subprocess.check_output(command, text=True, env=environment)

    def responds(port: int) -> bool:
        fetch = ["timeout", "2", "busybox", "wget", "-qO-", f"http://127.0.0.1:{port}"]
        return not host.run(fetch, check=False).returncode

    def publish(name: str, port: int) -> None:
        swarm(
            *("service", "create", "-d", "--no-resolve-image", "--stop-grace-period=0s"),
            *("--mount=type=bind,src=/var/run/docker.sock,dst=/run/docker.sock", f"--name={name}"),
            *("--secret=source=word,uid=1000,mode=0400", "--network=back", f"--publish={port}:80"),
            *("busybox", "sh", "-c", WEB),
        )
        wait_until(f"{name} responds", lambda: responds(port), 90)

    import_image(engine)
    inside(BY_HAND)
    wait_until("swarmd answers", lambda: swarm("info", "--format={{.ID}}", check=False).strip(), 90)
    swarm("swarm", "init", "--advertise-addr", "127.0.0.1")
    swarm("network", "create", "--driver=overlay", "back")
    swarm("secret", "create", "word", "-")
    publish("old", 8080)
    old = engine.docker("ps", "-q").stdout.strip()

    inside(UNITS)
    for unit, user in (("swarmd", SWARMD_ID), ("swarmd-net", SERVICE_ID)):
        show = f"systemctl show --value {unit} --property"
        script = f"{show} NRestarts; stat -c %u /proc/$({show} MainPID)"
        assert inside(script).split() == ["0", str(user)]
    assert responds(8080)
    publish("new", 8081)
    script = "stat -c %u /run/secrets/word; cat /run/secrets/word; wget -qO /dev/null new"
    assert engine.docker("exec", old, "sh", "-ec", script).stdout == "1000\nhush"
    assert "overlay networks" not in swarm("info", "--format={{.Warnings}}")

    logged = inside("systemctl stop swarmd swarmd-net; swarmd --cleanup 2>/cleanup; cat /cleanup")
    assert "removed all" in logged and "warning" not in logged
    assert not engine.docker("ps", "-aq").stdout
    assert not inside("ip netns; ip -brief link | grep ^sw || :; ls /run/swarmd/tasks 2>&- || :")
    assert "swarmd" not in inside("nft list ruleset")
    inside("systemctl start swarmd-net swarmd")
    wait_until("the node has kept its services", lambda: responds(8080) and responds(8081), 120)


def _command_of(pid: int) -> str:
    return Path(f"/proc/{pid}/comm").read_text()
