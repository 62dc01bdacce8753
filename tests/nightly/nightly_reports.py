"""Faults that Docker's users have reported: the scripts of `tests/fixtures/reports`.

They run one after the other on one swarm: a manager and a worker, both swarmd with a real engine.
Choose some with `-k`.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine, wait_until
from tests.harness.lab.quorum import init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SCRIPTS = sorted((Path(__file__).parents[1] / "fixtures" / "reports").glob("*.sh"))
SCRIPT_TIMEOUT_SECONDS = 300


class SwarmdWithoutHostname(Swarmd):
    """A daemon that takes its name from its host, which one of the scripts renames."""

    def command(self) -> Sequence[str]:
        words = list(super().command())
        at = words.index("--hostname")
        return words[:at] + words[at + 2 :]


class Swarm(NamedTuple):
    manager: Swarmd
    worker: Swarmd
    worker_engine: Engine


def start_node(stack: contextlib.ExitStack, lan: Lan, name: str) -> tuple[Swarmd, Engine]:
    """Start swarmd and an engine that has the image `busybox`, with its commands in /bin."""
    engine = stack.enter_context(Engine(name, lan=lan, args=()))
    import_busybox(engine)
    install = ("/bin/busybox", "--install", "-s", "/bin")
    engine.docker("run", "--name", "install", "--network", "none", "box:latest", *install)
    engine.docker("commit", "--change", 'CMD ["sh"]', "install", "busybox:latest")
    engine.docker("rm", "install")
    args = ("--engine", f"unix://{engine.socket}")
    daemon = stack.enter_context(SwarmdWithoutHostname(name, lan=lan, args=args))
    return daemon, engine


@pytest.fixture(scope="module")
def swarm() -> Iterator[Swarm]:
    require_engine("curl", "jq")
    with contextlib.ExitStack() as stack:
        lan = stack.enter_context(Lan())
        manager, _ = start_node(stack, lan, "m")
        worker, engine = start_node(stack, lan, "w")
        init(manager)
        join(worker, manager, "worker")
        wait_listed(manager, m="Ready Leader", w="Ready")
        yield Swarm(manager, worker, engine)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_reported_fault_does_not_occur(swarm: Swarm, script: Path, tmp_path: Path) -> None:
    manager, worker, engine = swarm
    assert manager.host is not None
    request, output = tmp_path / "restart-engine", tmp_path / "output"
    environment = manager.environment() | {
        "DOCKER_HOST": f"unix://{manager.socket}",
        "WORKER_HOST": f"unix://{worker.socket}",
        "CLI": f"{sys.executable} -m swarmctl -H unix://{manager.socket}",
        "RESTART_ENGINE": f"touch {request}; while [ -e {request} ]; do sleep 0.1; done",
    }
    with output.open("wb") as file:
        process = manager.host.popen(
            ["bash", str(script)], env=environment, stdout=file, stderr=subprocess.STDOUT
        )

    def has_ended() -> bool:
        if request.exists():
            engine.restart()
            request.unlink()
        return process.poll() is not None

    wait_until(f"{script.name} ends", has_ended, SCRIPT_TIMEOUT_SECONDS)
    assert process.returncode == 0, output.read_text()


def test_a_stock_node_keeps_restart_records_and_sends_long_lines(lan: Lan) -> None:
    """The stock node is a manager too, so it stores all that swarmd writes."""
    with Swarmd("ours", lan=lan) as ours, Engine("stock", lan=lan) as stock:
        import_busybox(stock)
        init(ours)
        join(stock, ours, "manager")
        wait_listed(ours, ours="Ready Leader", stock="Ready Reachable")
        ours.docker("swarm", "update", "--task-history-limit", "2")
        script = "busybox head -c 40000 /dev/zero | busybox tr '\\0' '#'; echo; exit 1"
        ours.docker(
            *("service", "create", "--detach", "--no-resolve-image", "--name", "long"),
            *("--restart-max-attempts", "4", "--restart-delay", "1s"),
            *("box:latest", "/bin/busybox", "sh", "-c", script),
        )
        seen: set[str] = set()

        def has_given_up() -> bool:
            rows = stock.docker("service", "ps", "--format", "{{.ID}} {{.DesiredState}}", "long")
            states = dict(row.split() for row in rows.stdout.splitlines())
            seen.update(states)
            return list(states.values()) == ["Shutdown"] * 2

        wait_until("the restart policy gives up", has_given_up, 120)
        assert len(seen) == 5
        lines = ours.docker("service", "logs", "long").stdout.splitlines()
        assert [line.partition("| ")[2] for line in lines] == ["#" * 40000] * 2
        assert ours.docker("service", "logs", "--tail", "1", "long").stdout.count("#") == 40000
        # The stock manager goes on alone, with what it has stored.
        ours.docker("node", "demote", "ours")
        wait_listed(stock, stock="Ready Leader")
        stock.docker("service", "update", "--detach", "--args", "/bin/busybox sleep 999", "long")
        wait_until("the service runs", lambda: stock.docker("ps", "-q").stdout.strip(), 60)
