"""What a worker leaves behind on a real engine, and how it tells why a container ended."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.quorum import init, join, wait_listed
from tests.harness.swarmds import Swarmd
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


def ended(manager: Swarmd, service: str) -> str:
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


def test_ends_and_limits_are_told(manager: Swarmd, engine: Engine) -> None:  # noqa: F811
    create(manager, "job", "true", options=("--mode", "replicated-job"))
    hungry = ("sh", "-c", "a=x; while true; do a=$a$a; done")
    create(manager, "hungry", *hungry, options=(*ONCE, "--limit-memory", "16M"))
    check = ("--health-cmd", "echo no database; exit 1", "--health-interval", "1s")
    engine.docker("run", "--name", "sh", "box", "/bin/busybox", "--install", "-s", "/bin")
    engine.docker("commit", "sh", "box:latest")
    create(manager, "sick", *IDLE, options=(*ONCE, *check))
    line = ("sh", "-c", "head -c 300000 /dev/zero | tr '\\0' '#'; echo")
    create(manager, "terminal", "sh", "-c", line[2].replace("300", "40"), options=(*ONCE, "--tty"))
    create(manager, "long", *line, options=ONCE)
    assert ended(manager, "job").startswith("Complete")
    assert ended(manager, "hungry").endswith('"task: non-zero exit (137): out of memory"')
    assert ended(manager, "sick").endswith('dockerexec: unhealthy container: no database"')
    for name, size in (("terminal", 40_000), ("long", 300_000)):
        assert ended(manager, name).startswith("Complete")
        assert manager.docker("service", "logs", "--raw", name).stdout.strip() == "#" * size


def test_a_job_outlasts_swarmd_but_not_its_engine(
    manager: Swarmd,
    worker: Swarmd,  # noqa: F811
    engine: Engine,  # noqa: F811
) -> None:
    job = ("--mode", "replicated-job", *ONCE)
    create(manager, "done", "sh", "-c", 'trap "exit 0" HUP; busybox sleep 99 & wait', options=job)
    container = runs(manager, engine, "done")
    worker.kill()
    engine.docker("kill", "-s", "HUP", container)
    worker.start()
    assert ended(manager, "done").startswith("Complete")

    create(manager, "cut", *IDLE, options=job)
    runs(manager, engine, "cut")
    worker.stop()
    engine.restart()
    worker.start()
    assert "stopped from outside" in ended(manager, "cut")


def test_a_removed_node_ends_its_tasks(manager: Swarmd, worker: Swarmd, engine: Engine) -> None:  # noqa: F811
    create(manager, "one", *IDLE, options=SECRET)
    runs(manager, engine, "one")
    manager.docker("node", "rm", "--force", "w")
    wait_until("nothing is left", lambda: not containers(engine) and not has_secret(worker), 30)


def test_leave_without_an_engine(manager: Swarmd, worker: Swarmd, engine: Engine) -> None:  # noqa: F811
    create(manager, "one", *IDLE, options=SECRET)
    runs(manager, engine, "one")
    engine.stop()
    worker.docker("swarm", "leave")
    assert not has_secret(worker)
    worker.kill()
    worker.start()
    engine.start()
    wait_until("the container is gone", lambda: not containers(engine), 60)


class RemappedEngine(Engine):
    def launch(self) -> None:
        self.root.chmod(0o755)  # the remapped root must reach the data
        super().launch()


def test_owners_of_secrets_with_remapped_users(lan: Lan) -> None:
    host = lan.host("w")
    for name in ("subuid", "subgid"):  # in the host's own mount namespace
        script = f"f=$(mktemp); echo daemon:200000:65536 >$f; mount --bind $f /etc/{name}; rm $f"
        host.run(["sh", "-ec", script])
    with RemappedEngine("w", lan=lan, args=("--userns-remap", "daemon")) as remapped:
        import_busybox(remapped)
        with Swarmd("w", lan=lan, args=("--engine", f"unix://{remapped.socket}")) as node:
            init(node)
            node.docker("secret", "create", "word", "-", stdin="hush")
            create(node, "one", *IDLE, options=("--secret", "source=word,uid=7,gid=8,mode=0400"))
            task = runs(node, remapped, "one")
            assert within(remapped, task, "stat", "-c", "%u %g", "/run/secrets/word") == "7 8\n"
