"""Writes to three managers: three of swarmd against three stock engines, in alternating rounds.

    python -m bench.quorum [--rounds 5] [--json FILE] [--quick]

Each manager runs on its own host (a network namespace). 32 clients update the labels of nodes over
the REST sockets: all at the leader, all at one follower, or distributed over all three. The nodes
joined once and are disconnected, because their connections would be most of the load on the
managers' cores (`bench.manager` measures writes to connected nodes). Needs root and a stock
dockerd. The exit status is 1 when a figure misses its target, except in a --quick run.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from bench import httpload, program
from bench.figures import Figures, Target, load
from bench.fleet import Fleet
from bench.managers import (
    KINDS,
    Lan,
    Manager,
    cpu_seconds,
    grouped,
    wait_until,
)
from bench.scenarios import label_updates
from tests.harness.lab.rest import Rest

MANAGERS = 3
THREE_TIMES = Target("ratio", ">=", 3.0)
CATCH_UP_SECONDS = 60.0
AWAY_SECONDS = 90.0  # time limit until the nodes count as down: three heartbeats and a reserve


@dataclass(frozen=True, slots=True)
class Sizes:
    """The size of a measurement. `passes` is how often a round updates each node."""

    rounds: int = 5
    nodes: int = 320
    passes: int = 6
    writers: int = 32
    settle_seconds: float = 10.0


class Group:
    """Three managers of one kind in one swarm, and the nodes whose labels are updated."""

    def __init__(self, managers: list[Manager]) -> None:
        self.label = managers[0].label
        self._managers = managers

    def order(self) -> list[Manager]:
        """Return the managers, the leader first. Raises `TimeoutError` when there is no leader."""
        leading: list[str] = []

        def found() -> bool:
            leading[:] = _leading(self._managers[0])
            return bool(leading)

        wait_until(f"{self.label}: somebody leads", found, CATCH_UP_SECONDS, pause=0.2)
        return sorted(self._managers, key=lambda manager: manager.ip not in leading)

    def alone(self) -> bool:
        """Whether the leader lists all workers as down."""
        with Rest(self.order()[0].socket) as rest:
            nodes = rest.call("GET", "/nodes")
        return {n["Status"]["State"] for n in nodes if n["Spec"]["Role"] == "worker"} == {"down"}

    def sockets(self, way: str) -> list[Path]:
        """Return the sockets to which the clients connect, for one of `WAYS`."""
        first, second, third = self.order()
        through = {"leader": [first], "follower": [second], "all": [first, second, third]}
        return [manager.socket for manager in through[way]]


WAYS = ("leader", "follower", "all")


def _leading(manager: Manager) -> list[str]:
    """Return the leader's address, if this manager knows one and all three are reachable."""
    with Rest(manager.socket) as rest:
        nodes = rest.call("GET", "/nodes")
    found = [node["ManagerStatus"] for node in nodes if node.get("ManagerStatus")]
    if [one["Reachability"] for one in found] != ["reachable"] * MANAGERS:
        return []
    return [one["Addr"].rpartition(":")[0] for one in found if one.get("Leader")]


def write_round(group: Group, way: str, mark: str, sizes: Sizes) -> dict[str, tuple[str, float]]:
    """Update every node `passes` times.

    Returns the figures of this round as name: (unit, value).
    """
    order, sockets = group.order(), group.sockets(way)
    used, entries = [0.0] * MANAGERS, 0
    wall, latencies, generator = 0.0, [], 0.0
    for turn in range(sizes.passes):
        requests = label_updates(order[0], f"{mark}-{turn}")
        newest = _newest(order[0])
        before = [cpu_seconds(manager.pid) for manager in order]
        own = time.process_time()
        result = httpload.run(sockets, requests, sizes.writers)
        generator += time.process_time() - own
        if result.refused or len(result.latencies) != len(requests):
            raise RuntimeError(
                f"{group.label}: {len(result.latencies)} of {len(requests)} answered, "
                f"{result.refused} refused: {result.sample}"
            )
        entries += _newest(order[0]) - newest
        for number, manager in enumerate(order):
            used[number] += cpu_seconds(manager.pid) - before[number]
        wall += result.wall
        latencies += result.latencies
    whole = httpload.Result(wall, latencies, 0, "")
    each = 1000 / len(latencies)
    return {
        "writes": ("1/s", whole.per_second),
        "latency, median": ("ms", whole.quantile(0.5)),
        "latency, p99": ("ms", whole.quantile(0.99)),
        "latency, worst": ("ms", whole.quantile(1.0)),
        "writes per log entry": ("", len(latencies) / max(1, entries)),
        "leader CPU per write": ("ms", used[0] * each),
        "follower CPU per write": ("ms", sum(used[1:]) / (MANAGERS - 1) * each),
        "load generator CPU": ("% of a core", generator / wall * 100),
    }


def _newest(manager: Manager) -> int:
    """Return the newest version of any node, which is the log index before its last change."""
    with Rest(manager.socket) as rest:
        return max(int(node["Version"]["Index"]) for node in rest.call("GET", "/nodes"))


_TARGETS = {"writes": THREE_TIMES}


def run(sizes: Sizes, ways: list[str], noted: Figures) -> None:
    """Measure. Round 0 of every way only warms up."""
    noted.notes.append(f"load1 {load():.1f} at the start")
    with contextlib.ExitStack() as stack:
        lan = stack.enter_context(Lan())
        groups = [Group(stack.enter_context(grouped(kind, lan, MANAGERS))) for kind in KINDS]
        for group in groups:
            host = lan.host(f"fleet-{group.label}")
            with Fleet(host, group.order()[0], sizes.nodes) as fleet:
                fleet.wait_live(180)
        for group in groups:
            wait_until(f"{group.label}: the nodes are away", group.alone, AWAY_SECONDS, pause=1)
        time.sleep(sizes.settle_seconds)
        for number in range(sizes.rounds + 1):
            for way in ways:
                for group in groups:
                    found = write_round(group, way, f"{way}-{number}", sizes)
                    for name, (unit, value) in found.items() if number else ():
                        target = _TARGETS.get(name)
                        noted.of(f"{way}: {name}", unit, target).add(group.label, value)
    noted.notes.append(f"load1 {load():.1f} at the end")


def options(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line. Ends the program with a message if it is invalid."""
    parser = program.Options("bench.quorum", __doc__)
    parser.add_rounds(Sizes().rounds)
    parser.add_names("--ways", WAYS)
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    args = options(arguments)
    program.require_managers("bench.quorum")
    noted = Figures()
    quick = Sizes(rounds=1, nodes=40, passes=1, settle_seconds=1)
    with program.reported(noted, args.json):
        run(quick if args.quick else Sizes(rounds=args.rounds), args.ways, noted)
    return program.status(noted, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
