"""swarmd workers run containers on Podman: tests of the Docker Engine, with Podman instead."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import Lan, import_busybox, require_engine
from tests.harness.lab.podman import Podman
from tests.harness.lab.quorum import Node
from tests.interop.test_executor import (  # noqa: F401
    boss,
    create,
    runs,
    test_a_client_follows_the_log_of_tasks_that_come_and_go,
    test_a_published_port_responds_and_is_reported,
    test_a_task_runs_and_ends_with_its_service,
    test_containers_outlive_a_restart_and_leave_a_drained_node,
    within,
    worker,
)
from tests.interop.test_executor_leftovers import ended

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

BOUND = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/usr/bin"


@pytest.fixture
def engine(lan: Lan) -> Iterator[Podman]:
    """Run Podman on the worker's host."""
    require_engine("podman")
    with Podman("w", lan=lan) as made:
        import_busybox(made)
        yield made


def test_a_container_gets_what_its_spec_names(boss: Node, engine: Podman) -> None:  # noqa: F811
    boss.docker("secret", "create", "word", "-", stdin="hush")
    boss.docker("config", "create", "page", "-", stdin="<html>")
    options = (
        *("--secret", "source=word,uid=7,mode=0400", "--config", "source=page,target=/page"),
        *("--mount", "type=tmpfs,target=/scratch,tmpfs-size=1048576", "--user", "7:8"),
        *("--mount", f"type=volume,source=far,target=/far,{BOUND}", "--log-driver", "json-file"),
        *("--limit-memory", "64M", "--limit-pids", "50", "--env", "WHERE={{.Node.Hostname}}"),
    )
    create(boss, "full", "sh", "-c", "busybox echo $WHERE; busybox sleep 1000", options=options)
    found = runs(boss, engine, "full")
    assert within(engine, found, "cat", "/run/secrets/word", "/page") == "hush<html>"
    within(engine, found, "touch", "/scratch/a")
    assert "busybox" in within(engine, found, "ls", "/far"), "the volume's options count"
    assert within(engine, found, "cat", "/sys/fs/cgroup/pids/pids.max") == "50\n"
    assert boss.docker("service", "logs", "--raw", "full").stdout == "w\n"


def test_a_job_completes_and_its_long_line_is_whole(boss: Node, engine: Podman) -> None:  # noqa: F811
    script = "busybox echo first; busybox head -c 40000 /dev/zero | busybox tr '\\0' '#'; echo"
    create(boss, "job", "sh", "-c", script, options=("--restart-condition", "none"))
    assert ended(boss, "job").startswith("Complete")
    assert boss.docker("service", "logs", "--raw", "job").stdout.split() == ["first", "#" * 40_000]
