"""CPU and memory usage, from an engine's stats of a container and from /proc. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from swarmd import api
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time


class Sample(Struct, frozen=True):
    """The counters of a container or a host at one moment."""

    time_nanos: int  # any clock, as long as all samples use the same one
    cpu_nanos: int  # used since the start
    memory_bytes: int
    pids: int = 0


def container_sample(stats: Mapping[str, Any]) -> Sample | None:
    """Read a response to GET /containers/ID/stats; None if the container does not run.

    Memory is counted as by `docker stats`: without the inactive file cache.
    """
    time = parse_time(stats.get("read") or "")
    cpu = ((stats.get("cpu_stats") or {}).get("cpu_usage") or {}).get("total_usage") or 0
    if time is None or time <= 0:
        return None
    memory = stats.get("memory_stats") or {}
    details, used = memory.get("stats") or {}, memory.get("usage") or 0
    cache = details.get("total_inactive_file", details.get("inactive_file", 0))  # cgroup v1, v2
    pids = (stats.get("pids_stats") or {}).get("current") or 0
    return Sample(time, int(cpu), int(used - cache if cache < used else used), int(pids))


def host_sample(stat: str, meminfo: str, ticks_per_second: int, time_nanos: int) -> Sample:
    """Read the texts of /proc/stat and /proc/meminfo (proc(5))."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, stat.split(maxsplit=8)[1:8])
    sizes = {words[0]: int(words[1]) << 10 for words in map(str.split, meminfo.splitlines())}
    cpu = (user + nice + system + irq + softirq) * SECOND // ticks_per_second
    return Sample(time_nanos, cpu, sizes["MemTotal:"] - sizes["MemAvailable:"])


def usage_between(before: Sample, after: Sample) -> api.Usage:
    """Return the mean CPU usage between two samples, and the other values of the later sample."""
    elapsed, used = after.time_nanos - before.time_nanos, after.cpu_nanos - before.cpu_nanos
    return api.Usage(
        nano_cpus=used * SECOND // elapsed if elapsed > 0 and used > 0 else 0,
        memory_bytes=max(0, after.memory_bytes),
        pids=max(0, after.pids),
    )
