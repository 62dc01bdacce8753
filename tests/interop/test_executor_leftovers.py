"""On a real engine, a worker removes all that it made, and nothing else."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import Engine, Lan, wait_until
from tests.harness.lab.quorum import init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_executor import create, engine, rows, runs, within, worker  # noqa: F401

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

IDLE = ("sh", "-c", 'trap "exit 0" TERM; busybox sleep 3600 & wait')
ONCE = ("--restart-condition", "none")
SECRET = ("--secret", "word")


@pytest.fixture
def manager(lan: Lan, worker: Swarmd) -> Iterator[Swarmd]:  # noqa: F811
    with Swarmd("m", lan=lan) as made:
        init(made, "--availability", "drain")
        join(worker, made, "worker")
        wait_listed(made, w="Ready")
        made.docker("secret", "create", "word", "-", stdin="hush-hush")
        yield made


def ended(manager: Swarmd | Engine, service: str) -> str:
    """Wait until the service's newest task has ended. Returns its state and error."""

    def row() -> str:
        found = rows(manager, service)[:1]
        return found[0] if found and found[0].startswith(("Failed", "Complete", "Rej")) else ""

    return str(wait_until(f"{service} ends", row, 60))


def has_secret(node: Swarmd) -> bool:
    assert node.host is not None
    search = ["grep", "-rqs", "--devices=skip", "hush-hush", str(node.root)]
    return node.host.run(search, check=False).returncode == 0


def containers(node: Engine | Swarmd, *options: str) -> list[str]:
    return sorted(node.docker("ps", "-aq", "--no-trunc", *options).stdout.split())


def test_copies_of_a_task_and_its_secret(manager: Swarmd, worker: Swarmd, engine: Engine) -> None:  # noqa: F811
    create(manager, "one", *IDLE, options=(*ONCE, *SECRET))
    task = runs(manager, engine, "one")
    assert has_secret(worker)
    engine.docker("commit", task, "copy")
    copy = engine.docker("run", "-d", "--volumes-from", task, "copy").stdout.strip()
    assert containers(worker, "-f", "is-task=true") == [task]
    assert containers(worker, "-f", "is-task=true", "-n", "1") == [task]
    assert containers(worker, "-f", "is-task=false", "-f", "status=running") == [copy]
    assert "invalid filter" in worker.docker("ps", "-f", "is-task=x", check=False).stderr
    engine.docker("rename", task, "renamed")
    assert containers(worker, "-f", "is-task=true") == [task]

    engine.docker("stop", task)
    assert "stopped from outside" in ended(manager, "one")
    wait_until("the secret is erased", lambda: not has_secret(worker))
    assert within(engine, copy, "cat", "/run/secrets/word") == ""
    engine.docker("cp", f"{task}:/etc", str(engine.root / "copied"))

    worker.kill()
    manager.docker("service", "rm", "one")
    worker.start()
    wait_until("only the copy is left", lambda: containers(engine) == [copy], 60)
    worker.docker("swarm", "leave")
    assert containers(engine, "-f", "status=running") == [copy]
    assert str(worker.root) not in engine.host.run(["cat", "/proc/self/mounts"]).stdout


def test_a_removed_node_ends_its_tasks(manager: Swarmd, worker: Swarmd, engine: Engine) -> None:  # noqa: F811
    create(manager, "one", *IDLE, options=SECRET)
    runs(manager, engine, "one")
    manager.docker("node", "rm", "--force", "w")
    wait_until("nothing is left", lambda: not containers(engine) and not has_secret(worker), 30)
