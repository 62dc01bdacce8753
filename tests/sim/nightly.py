"""Run all seeded tests with many seeds, on all processors: `make nightly`.

    python -m tests.sim.nightly                          all suites
    python -m tests.sim.nightly --start 50000            other seeds than last night
    python -m tests.sim.nightly --only raft --seed 17    one seed, with its last events

A failing seed is printed with the command line that repeats it. To add a suite, write a function
that takes a seed and returns a `Report`, or raises `AssertionError` with a full text. Then add it
to `SUITES`.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from tests.harness.nodesim import scenario
from tests.harness.raft import failover, live, sim
from tests.harness.raft.coverage import KINDS, Report, missing, table
from tests.harness.services import servicechaos

PROGRESS_SECONDS = 30.0
# Minimum number of seeds after which every kind of event must have happened.
COVERING_SEEDS = 200


@dataclass(frozen=True)
class Suite:
    """One kind of run. With many seeds each of `kinds` must happen, or the run fails."""

    name: str
    what: str
    seeds: int
    run: Callable[[int], Report]
    kinds: tuple[str, ...] = ()


def services(seed: int) -> Report:
    """Run one seed of `servicechaos`."""
    return Report(Counter(entries=servicechaos.run(seed)))


def moves(seed: int) -> Report:
    """Run one seed of `servicechaos` with drains and rebalances."""
    return Report(Counter(entries=servicechaos.run(seed, servicechaos.MOVES)))


SUITES = (
    Suite("live", "leaders while faults stand", 50_000, live.run_seed, live.KINDS),
    Suite("raft", "Raft members in bad worlds", 10_000, sim.run_seed, KINDS),
    Suite("failover", "swarmd and stock timing", 2_000, failover.run_seed, failover.EPISODES),
    Suite("services", "services under failures and changes of leader", 10_000, services),
    Suite("moves", "the same with drains and rebalances", 5_000, moves),
    Suite("nodes", "whole nodes while faults stand", 2_000, scenario.run_seed, scenario.KINDS),
)


def attempt(suite: Suite, seed: int) -> tuple[int, Report | str]:
    """Run one seed of a suite. Returns the seed with its report, or with the text of a failure."""
    try:
        return seed, suite.run(seed)
    except AssertionError as error:
        return seed, str(error) or repr(error)


class Totals:
    """The totals of all seeds of one suite."""

    def __init__(self, suite: Suite) -> None:
        self.suite = suite
        self.seeds = 0
        self.failed: list[int] = []
        self._tally: Counter[str] = Counter()
        self._figures: dict[str, list[float]] = defaultdict(list)

    def add(self, seed: int, result: Report | str) -> None:
        """Add the result of one seed. A failure is printed immediately."""
        self.seeds += 1
        if isinstance(result, str):
            self.failed.append(seed)
            print(f"FAILED {result.splitlines()[0]}")
            print(
                f"  python -m tests.sim.nightly --only {self.suite.name} --seed {seed}", flush=True
            )
            return
        self._tally.update(result.tally)
        for name, values in result.figures.items():
            self._figures[name].extend(values)

    def lacking(self) -> list[str]:
        """Return the kinds that never happened, if there were enough seeds to expect them."""
        enough = self.seeds >= COVERING_SEEDS
        return missing(self._tally, self.suite.kinds) if enough else []

    def show(self) -> None:
        """Print the summary."""
        print(f"\n{self.suite.name}: {self.suite.what}, {self.seeds} seeds")
        others = sorted(set(self._tally) - set(self.suite.kinds))
        print(table(self._tally, (*self.suite.kinds, *others)))
        for name, values in sorted(self._figures.items()):
            print(f"  {name}: {spread(values)}")
        for kind in self.lacking():
            print(f"  NEVER HAPPENED: {kind}")
        print(f"  failed: {sorted(self.failed) or 'none'}")


def spread(values: Iterable[float]) -> str:
    """Return number, median, tail and maximum of some figures."""
    row = sorted(values)
    if not row:
        return "none"
    marks = (("median", 0.5), ("95 %", 0.95), ("99 %", 0.99), ("most", 1.0))
    found = (f"{name} {row[int(share * (len(row) - 1))]:.2f}" for name, share in marks)
    return f"n {len(row)}, " + ", ".join(found)


def run(suites: Iterable[Suite], start: int, seeds: int | None, jobs: int) -> int:
    """Run all suites. Returns 1 if a seed failed or a kind never happened, else 0."""
    bad = False
    # A forked worker would inherit this process's signal handlers. If one of them catches SIGTERM,
    # the pool cannot end its workers and waits for them forever.
    with multiprocessing.get_context("spawn").Pool(jobs, maxtasksperchild=100) as pool:
        for suite in suites:
            count = suite.seeds if seeds is None else seeds
            totals = Totals(suite)
            work = range(start, start + count)
            begun = said = time.monotonic()
            for seed, result in pool.imap_unordered(partial(attempt, suite), work, chunksize=4):
                totals.add(seed, result)
                now = time.monotonic()
                if now - said > PROGRESS_SECONDS:
                    said = now
                    left = (now - begun) / totals.seeds * (count - totals.seeds) / 60
                    text = f"{totals.seeds} of {count}, {len(totals.failed)} failed"
                    print(f"{suite.name}: {text}, {left:.0f} min left", flush=True)
            totals.show()
            print(f"  took {(time.monotonic() - begun) / 60:.1f} min with {jobs} jobs", flush=True)
            bad |= bool(totals.failed or totals.lacking())
    return int(bad)


def main(arguments: list[str] | None = None) -> int:
    """Parse the command line and run the suites."""
    names = [suite.name for suite in SUITES]
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--only", choices=names, help="one suite instead of all")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, help="how many, instead of each suite's number")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes at once")
    parser.add_argument("--seed", type=int, help="run this one, with all it has to say")
    options = parser.parse_args(arguments)
    suites = [suite for suite in SUITES if options.only in (None, suite.name)]
    if options.seed is None:
        return run(suites, options.start, options.seeds, options.jobs)
    failed = False
    for suite in suites:
        seed, result = attempt(suite, options.seed)
        failed |= isinstance(result, str)
        print(result if isinstance(result, str) else f"{suite.name} {seed}: holds")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
