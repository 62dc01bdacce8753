"""A deployer's day with swarmctl: deploy, rotate a secret, run a job, rebalance, remove."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

import pytest

from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.workstation import Workstation

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

STACK = """
services:
  web:
    image: busybox
    command: [sleep, "9999"]
    stop_grace_period: 1ms
    depends_on: {migrate: {condition: service_completed_successfully}}
    networks: [default, proxy]
    secrets: [key]
    configs: [conf]
    deploy: {replicas: 2, update_config: {monitor: 1s}}
  dash:
    image: busybox
    command: [sleep, "9999"]
    stop_grace_period: 1ms
    volumes: ["dash_data:/data", "/var/run/docker.sock:/var/run/docker.sock:ro"]
    deploy: {labels: {swarmd.socket: viewer}}
  migrate:
    image: busybox
    command: ["true"]
    deploy: {mode: replicated-job}
networks: {proxy: {external: true}}
volumes: {dash_data: }
secrets: {key: {file: data}}
configs: {conf: {file: data}}
"""


def test_deployer_works_on_its_own_stack_only(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    require_compose()
    file, data = tmp_path / "compose.yaml", tmp_path / "data"
    file.write_text(STACK)
    with Lab() as lab:
        lab.start_engines("m", "f")
        leader = lab.node("m", manager=True)
        follower = lab.node("f", manager=True, args=("-H", "tcp://0.0.0.0:2376"))
        leader.docker("network", "create", "-d=overlay", "proxy")
        leader.docker("node", "update", "--availability=pause", "f")
        lab.service("other")
        rights = ("--stack=shop", "--grant=socket:viewer", "--grant=network:proxy")
        out = ("--out", str(tmp_path / "ci"))
        printed = follower.ctl("user", "create", "ci", "--role=deployer", *rights, *out)
        desk = Workstation(lab.lan, tmp_path)
        desk.run(*shlex.split(printed.stdout.strip().splitlines()[-1]))

        def ctl(*args: str, check: bool = True) -> str:
            # Compose needs a working directory that exists in the host's mount namespace.
            program = ("env", "-C", str(tmp_path), sys.executable, "-m", "swarmctl")
            ran = desk.run(*program, "--context", "ci", *args, check=check)
            return ran.stdout + ran.stderr

        deploy = ("stack", "deploy", "-c", str(file), "shop")
        data.write_text("one")
        assert "Creating service shop_dash" in ctl(*deploy)
        assert "Updating" not in ctl(*deploy)
        data.write_text("two")
        assert "Creating secret shop_key.v2" in ctl(*deploy)
        data.write_text("three")
        ctl("secret", "rotate", "shop_key", str(data))
        assert ctl("task", "exec", "shop_web.1", "cat", "/run/secrets/key") == "three"
        ctl("service", "run", "shop_migrate")
        leader.docker("node", "update", "--availability=active", "f")
        ctl("service", "rebalance", "shop_web")
        assert len({task["NodeID"] for task in lab.wait_running("shop_web", 2)}) == 2
        for command in ("service run other", "service rebalance other", "task exec other true"):
            assert "other is in no stack" in ctl(*command.split(), check=False)
        assert "need the role admin" in ctl("join-token", "worker", check=False)
        ctl("stack", "rm", "shop")
        assert ctl("service", "ls", "--format={{.Name}}") == "other\n"
