"""`swarmd --cleanup` clears the way back to Docker Engine. A new member names its old tasks."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]


def test_docker_engine_runs_the_overlay_services_after_the_cleanup() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w")
        daemon, engine, host = lab.node("m", manager=True), lab.engines["m"], lab.lan.host("m")
        lab.node("w")
        daemon.docker("network", "create", "-d", "overlay", "--attachable", "back")
        daemon.docker("secret", "create", "word", "-", stdin="hush-hush")
        options = ("--network=back", "--endpoint-mode=dnsrr")
        port = "--publish=mode=host,published=8080,target=80"
        lab.service("here", *options, port, "--secret=word", "--mount=src=data,dst=/data", on="m")
        lab.service("there", *options, on="w")
        lab.wait_running("here"), lab.wait_running("there")
        daemon.docker("run", "-d", "--name=plain", "--network=back", "busybox", "sleep", "999")
        lab.inside("m", "here", "echo kept >/data/file")
        other = lab.container("w", "there")
        cleanup = [*daemon.command(), "--cleanup"]
        assert "stop it first" in daemon.run(cleanup, check=False).stderr

        daemon.stop()
        assert "the container plain loses its swarm networks" in daemon.run(cleanup).stderr
        daemon.run(cleanup)  # it may be repeated
        wait_until("the network service has ended", lambda: not lab.network_services("m"))
        assert engine.docker("ps", "-a", "--format={{.Names}}").stdout == "plain\n"
        assert "swarmd" not in engine.docker("network", "ls").stdout
        left = host.run(["sh", "-c", "ip link; nft list ruleset; cat /proc/self/mounts"]).stdout
        assert not re.search(rf"swarmd-sw|\bsw\w{{4}}(up|[vpi]\d+)\b|{daemon.root}", left)

        engine.docker("rm", "--force", "plain")
        engine.stop(60)
        shutil.copytree(daemon.state_dir / "swarm", engine.swarm_dir, dirs_exist_ok=True)
        engine.start()
        lab.nodes["m"] = engine
        wait_until("the task runs", lambda: engine.docker("ps", "-q").stdout, 120)
        script = "timeout 3 wget -qO- there && cat /data/file /run/secrets/word"
        shown = wait_until("it reaches w", lambda: lab.inside("m", "here", script).stdout, 120)
        assert shown.split() == [other, "kept", "hush-hush"]
        fetch = ["busybox", "wget", "-qO-", f"{host.ip}:8080"]
        assert lab.lan.host("w").run(fetch).stdout.strip() == lab.container("m", "here")


def test_a_node_that_joins_anew_names_its_old_tasks() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w")
        manager, worker = lab.node("m", manager=True), lab.node("w")
        lab.service("db", on="w")
        lab.wait_running("db")
        old = lab.container("w", "db")
        worker.kill()
        shutil.rmtree(worker.state_dir)
        worker.start()
        shown = worker.ctl("join", "--token", manager.token(), f"{manager.ip}:2377").stderr
        assert "earlier membership" in shown and "1 of 1 running: db.1." in shown
        assert f"`docker rm --force {old}`" in shown

        def warnings() -> str:
            return worker.docker("info", "--format={{.Warnings}}").stdout

        assert old in warnings()
        worker.docker("rm", "--force", old)
        wait_until("the warning is gone", lambda: old not in warnings(), 60)
