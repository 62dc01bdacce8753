"""What a worker leaves behind on a real engine, and how it tells why a container ended."""

# ruff: noqa: F811
from __future__ import annotations

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import init
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_executor import create, engine, rows, runs, within, worker  # noqa: F401
from tests.interop.test_executor_leftovers import (  # noqa: F401
    IDLE,
    ONCE,
    SECRET,
    containers,
    ended,
    has_secret,
    manager,
)

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


def test_ends_and_limits_are_told(manager: Swarmd, engine: Engine) -> None:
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
    worker: Swarmd,
    engine: Engine,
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


def test_leave_without_an_engine(manager: Swarmd, worker: Swarmd, engine: Engine) -> None:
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


def test_hostile_labels_and_configs_harm_nothing(
    manager: Swarmd, worker: Swarmd, engine: Engine
) -> None:
    node_id = worker.docker("info", "-f", "{{.Swarm.NodeID}}").stdout.strip()
    state = worker.state_dir / "swarm"
    labels = [
        f"--label=com.docker.swarm.{one}" for one in (f"node.id={node_id}", f"task.id={state}")
    ]
    foreign = engine.docker("create", *labels, "box", "/bin/busybox").stdout.strip()
    configs = {
        "latin": (b'{{ secret "p\xe4sswort" }}', "not found"),
        "endless": (b"{{range 9999}}{{range 9999}}{{range 9999}}{{end}}{{end}}{{end}}", "too much"),
    }
    for name, (data, error) in configs.items():
        (path := manager.root / name).write_bytes(data)
        manager.docker("config", "create", "--template-driver", "golang", name, str(path))
        create(manager, name, "true", options=(*ONCE, "--config", name))
        assert error in ended(manager, name)
    worker.restart()
    create(manager, "one", *IDLE)
    runs(manager, engine, "one")
    assert state.exists() and foreign in containers(engine)
