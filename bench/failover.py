"""How long writes fail after the leader's death, and whether a write is lost or doubled.

    python -m bench.failover [--kills 5] [--stock-kills N] [--block 1] [--json FILE]

Three swarmd managers and three stock engines take turns in the same run, a block of kills each.
Writers at every manager write all the time. The leader is killed (SIGKILL), and the clock stops
with the first accepted write that began after its death. Then the killed manager starts again, and
once all are reachable the next leader is killed. At the end every write is checked at every manager
(`counters.py`). The exit status is 1 if one is lost or doubled, or the figure misses its target.
Needs root and a stock dockerd.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from statistics import median, quantiles
from typing import Any

from bench import program
from bench.counters import (
    Journal,
    Window,
    WriteCounter,
    Writer,
    audit,
    create_counter,
    read_counter,
)
from bench.figures import Figures, Target, load
from bench.managers import KINDS, Kind, Lan, Manager, grouped, wait_until
from tests.harness.lab.rest import ApiError, Rest

MANAGERS = 3
PRIVATE_COUNTERS = 2  # for each manager; one more writer per manager uses a counter that all share
NEXT_WRITE_SECONDS_MAX = 120.0
ALL_BACK_SECONDS_MAX = 120.0
CALM_SECONDS = (0.5, 1.5)  # from "all reachable" to the next kill; random, against rhythms
# Time before the first kill. In a new group the leader needs two heartbeats of one second each
# until it knows whether the members are swarmd or stock.
FOUNDED_SECONDS = 4.0
SEED = 20


@dataclass(frozen=True, slots=True)
class Outage:
    """One kill: seconds to the next accepted write, at any manager and at all of them."""

    first: float
    everywhere: float


class Group:
    """Three managers of one kind, their writers, and the journal of all writes.

    `counters` are pairs of manager and counter, with one writer each. In a shared counter the
    clients of the leader often win over the others. The private counters show whether writes
    through a manager work.
    """

    def __init__(
        self, managers: list[Manager], counters: list[tuple[Manager, WriteCounter]]
    ) -> None:
        self.managers = managers
        self.counters = {counter for _, counter in counters}
        self.journal = Journal()
        self.outages: list[Window] = []
        self._may_write = threading.Event()
        self._over = threading.Event()
        self._threads = [
            threading.Thread(
                target=_writer(at, counter).run,
                args=(self.journal, self._may_write, self._over),
            )
            for at, counter in counters
        ]
        self._rng = random.Random(SEED)

    @contextlib.contextmanager
    def staffed(self) -> Iterator[None]:
        """Run the writers' threads during the block. They write only inside `writing`."""
        for thread in self._threads:
            thread.start()
        try:
            yield
        finally:
            self.dismiss()

    def dismiss(self) -> None:
        """End the writers, and wait until their last writes have ended."""
        self._over.set()
        for thread in self._threads:
            thread.join()

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Let the writers write during the block.

        Starts it once writes succeed at every manager.
        """
        self._may_write.set()
        try:
            self._written_through(self.managers, time.perf_counter())
            yield
        finally:
            self._may_write.clear()

    def _written_through(self, managers: list[Manager], moment: float) -> list[float]:
        """Return when each manager first accepted a write that began after `moment`."""
        return [
            self.journal.accepted_after(moment, [one.name], NEXT_WRITE_SECONDS_MAX).ended
            for one in managers
        ]

    def kill_leader(self) -> Outage:
        """Kill the leader, time the outage, restart it, and wait until all are reachable again."""
        leader = self.leader()
        rest = [one for one in self.managers if one is not leader]
        names = [one.name for one in rest]
        begun = time.perf_counter()
        os.kill(leader.pid, signal.SIGKILL)
        leader.kill()  # waits until the process has ended, and kills its children too
        dead = time.perf_counter()
        first = self.journal.accepted_after(dead, names, NEXT_WRITE_SECONDS_MAX)
        everywhere = max(self._written_through(rest, dead))
        self.outages.append((begun, everywhere))
        leader.start()
        self.wait_all_there(rest[0])
        self._written_through(self.managers, time.perf_counter())
        time.sleep(self._rng.uniform(*CALM_SECONDS))
        return Outage(first.ended - begun, everywhere - begun)

    def leader(self) -> Manager:
        """Return the leader. Waits until there is one."""

        def found() -> Manager | None:
            for row in _nodes(self.managers[0]):
                if row.get("ManagerStatus", {}).get("Leader"):
                    name = row["Description"]["Hostname"]
                    return next(one for one in self.managers if one.name == name)
            return None

        leader: Manager = wait_until("there is a leader", found, ALL_BACK_SECONDS_MAX)
        return leader

    def wait_all_there(self, at: Manager) -> None:
        """Wait until the manager `at` lists all three as reachable and one of them as leader."""

        def there() -> bool:
            states = [row.get("ManagerStatus", {}) for row in _nodes(at)]
            return [one.get("Reachability") for one in states] == ["reachable"] * MANAGERS and any(
                one.get("Leader") for one in states
            )

        wait_until("all managers are reachable", there, ALL_BACK_SECONDS_MAX)

    def faults(self) -> list[str]:
        """End all writing.

        Returns every lost or doubled write, and differences between managers.
        """
        self.dismiss()
        ends: dict[str, dict[str, dict[str, str]]] = {}
        for manager in self.managers:
            with Rest(manager.socket) as rest:
                ends[manager.name] = {led.name: read_counter(rest, led)[1] for led in self.counters}
        one = next(iter(ends.values()))
        split = [f"{name} shows other counters" for name, other in ends.items() if other != one]
        return split + audit(self.journal.all(), one, self.outages)


def _writer(at: Manager, counter: WriteCounter) -> Writer:
    return Writer(f"{at.name}-{counter.name}", at.name, lambda: at.socket, counter)


def _nodes(at: Manager) -> list[dict[str, Any]]:
    """Return the nodes that a manager lists; none while it cannot answer."""
    try:
        with Rest(at.socket, 10) as rest:
            rows: list[dict[str, Any]] = rest.call("GET", "/nodes")
            return rows
    except (OSError, ApiError):
        return []


@contextlib.contextmanager
def group(kind: Kind) -> Iterator[Group]:
    """Start three managers of a kind in one swarm, all reachable, with empty counters."""
    with contextlib.ExitStack() as stack:
        lan = stack.enter_context(Lan())
        managers = stack.enter_context(grouped(kind, lan, MANAGERS))
        first = managers[0]
        with Rest(first.socket) as rest:
            shared = create_counter(rest, "shared")
            counters = [(manager, shared) for manager in managers] + [
                (manager, create_counter(rest, f"{manager.name}-{number}"))
                for manager in managers
                for number in range(PRIVATE_COUNTERS)
            ]
        made = Group(managers, counters)
        made.wait_all_there(first)
        time.sleep(FOUNDED_SECONDS)
        with made.staffed():
            yield made


def block(label: str, managers: Group, kills: int) -> list[Outage]:
    """Kill the leader of one group several times and print a line for each."""
    outages = []
    with managers.writing():
        for number in range(kills):
            outage = managers.kill_leader()
            outages.append(outage)
            print(
                f"{label} {number + 1}/{kills}: next write after {outage.first:.2f} s, through "
                f"every survivor {outage.everywhere:.2f} s (load1 {load():.1f})",
                flush=True,
            )
    return outages


def share(total: int, size: int) -> list[int]:
    """Split `total` into blocks of at most `size`."""
    return [min(size, total - begun) for begun in range(0, total, size)]


def measure(kills: dict[str, int], size: int, figures: Figures) -> list[str]:
    """Run all blocks in turn and store the figures. Returns the lost and doubled writes."""
    outages: dict[str, list[Outage]] = {label: [] for label in kills}
    faults: list[str] = []
    with contextlib.ExitStack() as stack:
        groups = {
            kind.label: stack.enter_context(group(kind)) for kind in KINDS if kills[kind.label]
        }
        todo = {label: share(kills[label], size) for label in groups}
        while any(todo.values()):
            for label, blocks in todo.items():
                if blocks:
                    figures.notes.append(f"{label}: load1 {load():.1f} before a block")
                    outages[label] += block(label, groups[label], blocks.pop(0))
        for label, managers in groups.items():
            managers.wait_all_there(managers.managers[0])
            found = managers.faults()
            faults += [f"{label}: {fault}" for fault in found]
            note(figures, label, outages[label], managers, found)
    return faults


def note(
    figures: Figures, label: str, outages: list[Outage], managers: Group, found: list[str]
) -> None:
    """Store the figures of one kind of managers."""
    first = figures.of("kill to next accepted write", "s", Target("ours", "<=", 2.0))
    everywhere = figures.of("kill to a write through every survivor", "s")
    for outage in outages:
        first.add(label, outage.first)
        everywhere.add(label, outage.everywhere)
    times = sorted(outage.first for outage in outages)
    attempts = managers.journal.all()
    ends = [attempt.outcome for attempt in attempts]
    for name, unit, value in (
        ("next write: median", "s", median(times)),
        ("next write: p90", "s", p90(times)),
        ("next write: worst", "s", times[-1]),
        ("writes accepted", "", ends.count("accepted")),
        ("writes refused (another was first)", "", ends.count("refused")),
        ("writes whose end is unknown", "", ends.count("unknown")),
        ("writes lost or doubled", "", len(found)),
    ):
        figures.of(name, unit).add(label, value)


def p90(values: list[float]) -> float:
    """Return the 90th percentile. For a single value, return that value."""
    return quantiles(values, n=10, method="inclusive")[8] if len(values) > 1 else values[0]


def options(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line. Ends the program with a message if it is invalid."""
    parser = program.Options("bench.failover", __doc__)
    parser.add_argument("--kills", type=int, default=5, help="of swarmd leaders")
    parser.add_argument("--stock-kills", type=int, help="of stock leaders (as many, if not given)")
    parser.add_argument("--block", type=int, default=1, help="kills of one kind in a row")
    args = parser.parse_args(arguments)
    if args.quick:
        args.kills, args.stock_kills = 2, 1
    if args.stock_kills is None:
        args.stock_kills = args.kills
    if min(args.kills, args.stock_kills) < 0 or args.block < 1:
        parser.error("kills are not negative, a block is one kill or more")
    return args


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    args = options(arguments)
    program.require_managers("bench.failover")
    noted = Figures()
    with program.reported(noted, args.json):
        kills = {"swarmd": args.kills, "engine": args.stock_kills}
        faults = measure(kills, args.block, noted)
    print("\n".join(f"FAULT {fault}" for fault in faults) or "every write is accounted for")
    return 1 if faults else program.status(noted, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
