"""Signals that do not end the daemon: reload the configuration, and print the stacks."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

from tests.harness.lab.daemons import ROOT, Daemon, free_port, own_loopback_ip
from tests.harness.lab.lan import wait_until
from tests.harness.lab.rest import responds


def metrics_at(addr: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{addr}/metrics", timeout=10) as page:
            return b"# TYPE" in page.read()
    except OSError:
        return False


def test_a_hangup_reloads_what_can_be_changed_while_running(place: Path) -> None:
    ip = own_loopback_ip()
    first, second = f"{ip}:{free_port(ip)}", f"{ip}:{free_port(ip)}"
    file = place / "swarmd.toml"
    file.write_text(f'metrics-addr = "{first}"\n')

    def reloaded(text: str, outcome: str) -> None:
        file.write_text(text)
        daemon.process.send_signal(signal.SIGHUP)
        wait_until(outcome, lambda: outcome in daemon.log)

    with Daemon(place / "m", args=["--config", str(file)]) as daemon:
        node = daemon.init()
        assert metrics_at(first)
        assert daemon.get("/info")["Debug"] is False
        reloaded(f'metrics-addr = "{first}"\n', "changed: nothing")
        text = f'metrics-addr = "{second}"\nlog-level = "debug"\nhostname = "other"\n'
        reloaded(text, "changed: log-level, metrics-addr")
        # --hostname on the command line overrides the file, so no restart is needed.
        assert "restart" not in daemon.log
        assert metrics_at(second) and not metrics_at(first)
        assert daemon.get("/info")["Debug"] is True
        reloaded('advertise-addr = "10.0.0.1"\n', "only after a restart: advertise-addr")
        assert not metrics_at(second)
        reloaded("colour = 1\n", "unknown key 'colour'")
        assert daemon.swarm()["NodeID"] == node


def test_the_stacks_of_threads_and_tasks_are_written(place: Path) -> None:
    with Daemon(place / "m") as daemon:
        daemon.init()
        daemon.process.send_signal(signal.SIGUSR1)
        path = wait_until(
            "stacks are written",
            lambda: (
                next(daemon.socket.parent.glob("stacks-*"), None)
                and "stacks written to" in daemon.log
                and next(daemon.socket.parent.glob("stacks-*"))
            ),
        )
        text = path.read_text()
        assert "thread MainThread" in text and "task node-agent:" in text
        assert "in _lead_when_elected" in text, "the whole chain of awaits"
        assert daemon.state() == "active"


def test_it_outlives_its_terminal(place: Path) -> None:
    """Like `swarmd &` in a shell whose window is closed."""
    main, terminal = pty.openpty()
    run = place / "run"
    command = [sys.executable, "-m", "swarmd", "--engine", "none"]
    command += ["--state-dir", str(place / "state"), "--run-dir", str(run)]
    # With setsid --ctty the kernel sends the signal, as it does to jobs of a shell.
    process = subprocess.Popen(
        ["setsid", "--ctty", *command],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        cwd="/",
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "HOME": str(place)},
    )
    try:
        os.close(terminal)
        wait_until("it answers", lambda: responds(run / "swarmd.sock"), 60)
        os.close(main)
        process.send_signal(signal.SIGHUP)  # again, now that no output can be written
        for _ in range(5):
            assert responds(run / "swarmd.sock")
        process.send_signal(signal.SIGTERM)
        # Python returns 120 after a normal end whose last output could not be written.
        assert process.wait(30) == 120
    finally:
        process.kill()
        process.wait(30)
