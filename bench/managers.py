"""The two managers under measurement, each a process on its own host, started in the same way.

Both classes have the same methods, so a scenario is written once and runs on either.
"""

from __future__ import annotations

import ctypes
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.harness.lab.engines import Engine
from tests.harness.lab.lan import Host, Lan, wait_until
from tests.harness.lab.quorum import join_body
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

PORT = 2377
MANAGER_SECONDS_MAX = 120.0  # time limit from a join until the manager can be used
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class OurManager(Swarmd):
    """swarmd without a local engine."""

    label = "swarmd"
    poll_seconds = 0.002


class StockManager(Engine):
    """A stock dockerd."""

    label = "engine"
    poll_seconds = 0.002


Manager = OurManager | StockManager
Kind = type[OurManager] | type[StockManager]
KINDS: tuple[Kind, ...] = (OurManager, StockManager)


def init_body(ip: str) -> dict[str, Any]:
    """Return the body of POST /swarm/init as the docker CLI sends it."""
    return {"ListenAddr": f"0.0.0.0:{PORT}", "AdvertiseAddr": ip, "ForceNewCluster": False}


@contextmanager
def running(kind: Kind, lan: Lan, name: str) -> Iterator[Manager]:
    """Start a new daemon that is not in a swarm."""
    with kind(name, lan=lan) as manager:
        yield manager


@contextmanager
def initialised(kind: Kind, lan: Lan, name: str, **settings: Any) -> Iterator[Manager]:
    """Start a new manager with a swarm of its own. `settings` are added to the request's body."""
    with running(kind, lan, name) as manager:
        with Rest(manager.socket) as rest:
            rest.call("POST", "/swarm/init", init_body(manager.ip) | settings)
        yield manager


@contextmanager
def grouped(kind: Kind, lan: Lan, count: int) -> Iterator[list[Manager]]:
    """Start `count` new managers in one swarm."""
    with ExitStack() as stack:
        first = stack.enter_context(initialised(kind, lan, f"{kind.label}-1"))
        managers = [first]
        for number in range(2, count + 1):
            other = stack.enter_context(running(kind, lan, f"{kind.label}-{number}"))
            with Rest(other.socket) as rest:
                rest.call("POST", "/swarm/join", join_body(other, first))
                wait_until(
                    f"{other.name} is a manager",
                    lambda rest=rest: rest.call("GET", "/info")["Swarm"]["ControlAvailable"],
                    MANAGER_SECONDS_MAX,
                )
            managers.append(other)
        yield managers


def token_of(manager: Manager) -> str:
    """Return the current worker token."""
    with Rest(manager.socket) as rest:
        return str(rest.call("GET", "/swarm")["JoinTokens"]["Worker"])


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used, in steps of 10 ms."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def family_cpu_seconds(pids: Iterable[int]) -> float:
    """Return the CPU time of these processes, exactly, and that of their children that have ended.

    The children's time is in steps of 10 ms.
    """
    total = 0.0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        clock = ctypes.c_int()
        if number := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise OSError(number, os.strerror(number))
        total += time.clock_gettime(clock.value)
        total += (int(fields[13]) + int(fields[14])) / TICKS_PER_SECOND
    return total


def pss_bytes(pid: int) -> int:
    """Return the resident memory of a process, with each shared page divided among its users."""
    return _memory(pid, "Pss:", "smaps_rollup")


def rss_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    return _memory(pid, "VmRSS:")


def peak_bytes(pid: int) -> int:
    """Return the largest resident memory that a process ever had."""
    return _memory(pid, "VmHWM:")


def _memory(pid: int, field: str, file: str = "status") -> int:
    status = Path(f"/proc/{pid}/{file}").read_text()
    line = next(line for line in status.splitlines() if line.startswith(field))
    return int(line.split()[1]) * 1024


def cpu_share(pid: int, seconds: float) -> float:
    """Return how much CPU time a process uses per second, measured over the next `seconds`."""
    before, begun = cpu_seconds(pid), time.perf_counter()
    time.sleep(seconds)
    return (cpu_seconds(pid) - before) / (time.perf_counter() - begun)


__all__ = [
    "KINDS",
    "PORT",
    "Engine",
    "Host",
    "Kind",
    "Lan",
    "Manager",
    "OurManager",
    "StockManager",
    "Swarmd",
    "cpu_seconds",
    "cpu_share",
    "family_cpu_seconds",
    "grouped",
    "init_body",
    "initialised",
    "peak_bytes",
    "pss_bytes",
    "rss_bytes",
    "running",
    "token_of",
    "wait_until",
]
