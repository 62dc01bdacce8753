"""From the counters of engines and of /proc to the use of CPU and memory."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd import api
from swarmd.worker.engine.usage import Sample, container_sample, host_sample, usage_between

RUNNING = {
    "read": "1970-01-01T01:00:02.5+01:00",
    "cpu_stats": {"cpu_usage": {"total_usage": 7}},
    "pids_stats": {"current": 2},
}


@pytest.mark.parametrize(
    ("memory", "used"),
    [
        ({"usage": 100, "stats": {"inactive_file": 10, "total_inactive_file": 30}}, 70),
        ({"usage": 100, "stats": {"inactive_file": 10}}, 90),
        ({"usage": 100}, 100),
        ({"usage": 100, "stats": {"inactive_file": 101}}, 100),
        ({}, 0),
    ],
    ids=["cgroup v1", "cgroup v2", "Podman", "counters out of step", "no memory controller"],
)
def test_memory_is_counted_as_by_docker_stats(memory: dict[str, Any], used: int) -> None:
    found = container_sample(RUNNING | {"memory_stats": memory})
    assert found == Sample(2_500_000_000, 7, used, 2)


def test_a_stopped_container_has_no_sample() -> None:
    assert container_sample(RUNNING | {"read": "0001-01-01T00:00:00Z"}) is None


def test_a_host_uses_what_is_neither_idle_nor_available() -> None:
    stat = "cpu  1 2 4 1000 500 8 16 64 1 0\ncpu0 1 2 4 1000 500 8 16 64 1 0\n"
    meminfo = "MemTotal: 100 kB\nMemFree: 10 kB\nMemAvailable: 60 kB\nHugePages_Total: 0\n"
    assert host_sample(stat, meminfo, 100, 5) == Sample(5, 310_000_000, 40 << 10)


@pytest.mark.parametrize(
    ("time", "cpu", "nano_cpus"), [(300, 400, 1_500_000_000), (300, 50, 0), (100, 400, 0)]
)
def test_cpu_is_the_rate_between_two_samples(time: int, cpu: int, nano_cpus: int) -> None:
    found = usage_between(Sample(100, 100, 1), Sample(time, cpu, 2, 3))
    assert found == api.Usage(nano_cpus=nano_cpus, memory_bytes=2, pids=3)
