"""All simulated nodes of one manager lose their connections at once: when are they back?

    python -m bench.reconnect [--nodes 5000] [--share 1.0] [--seconds 300] [--json FILE]

`--nodes 500 --share 0.1` is a harsher, small model. Needs root. Not compared with an engine.
The exit status is 1 unless all nodes are back within `--seconds`, and then keep their sessions.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence

from bench import program
from bench.figures import Figures, Target
from bench.fleet import Fleet
from bench.large_swarm import FLEETS, JOIN_SECONDS_MAX, LARGE_SUBNETS
from bench.managers import Lan, Manager, OurManager, cpu_seconds
from bench.services import managed
from swarmd.transport.connections import descriptors

# A node whose first heartbeat or assignments time out loses its new session within this time.
STABLE_SECONDS = 10.0
PERIOD_SECONDS = 0.01
PROGRESS_SECONDS = 10


@contextlib.contextmanager
def slowed(pid: int, share: float) -> Iterator[None]:
    """Let a process use only the fraction `share` of a core, during the block."""
    done = threading.Event()

    def pause_repeatedly() -> None:
        used = cpu_seconds(pid)
        while share < 1 and not done.wait(PERIOD_SECONDS):
            before, used = used, cpu_seconds(pid)
            if (pause := (used - before) / share - PERIOD_SECONDS) > 0:
                os.kill(pid, signal.SIGSTOP)
                time.sleep(pause)
                os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=pause_repeatedly)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def measure(manager: Manager, fleets: Sequence[Fleet], seconds: float, figures: Figures) -> None:
    """Cut all nodes off, and wait until they are back and stay, but at most about `seconds`."""

    def total(field: str) -> int:
        return sum(int(fleet.counts[field]) for fleet in fleets)

    def note(name: str, unit: str, value: float, target: Target | None = None) -> None:
        figures.of(name, unit, target).add(manager.label, value)

    nodes, errors, losses = total("live"), total("errors"), total("losses")
    begun, cpu, fleets_cpu = time.time(), cpu_seconds(manager.pid), total("cpu")
    for fleet in fleets:
        fleet.cut_off()
    back_after, reported = float("inf"), 0
    while (elapsed := time.time() - begun) < seconds + STABLE_SECONDS:
        newest = max(float(fleet.counts["last_session"]) for fleet in fleets) - begun
        all_back = total("losses") - losses >= nodes and total("live") == nodes
        if all_back and elapsed - newest >= STABLE_SECONDS:
            back_after = newest
            break
        if elapsed >= reported + PROGRESS_SECONDS:
            reported += PROGRESS_SECONDS
            print(f"after {reported} s: {total('live')} of {nodes} nodes", flush=True)
        time.sleep(0.25)
    note(f"all {nodes} nodes back after", "s", back_after, Target("ours", "<=", seconds))
    note("nodes with a session at the end", "", total("live"))
    note("sessions lost again", "", total("losses") - losses - nodes)
    note("failed attempts", "", total("errors") - errors - nodes)
    note("manager CPU", "s", cpu_seconds(manager.pid) - cpu)
    note("simulated nodes' CPU", "s", total("cpu") - fleets_cpu)


def main() -> int:
    """Measure, print the table, and return the exit status."""
    parser = program.Options("bench.reconnect", __doc__)
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--share", type=float, default=1.0, help="of a core for the manager")
    parser.add_argument("--seconds", type=float, default=300.0, help="the target")
    args = parser.parse_args()
    program.require_managers("bench.reconnect")
    descriptors.raise_limit()
    nodes, figures = 20 if args.quick else args.nodes, Figures()
    with program.reported(figures, args.json), contextlib.ExitStack() as stack:
        lan = stack.enter_context(Lan())
        manager = stack.enter_context(managed(OurManager, lan, **LARGE_SUBNETS))
        fleets = [
            stack.enter_context(Fleet(lan.host(f"fleet{at}"), manager, (nodes + at) // FLEETS))
            for at in range(FLEETS)
        ]
        for fleet in fleets:
            fleet.wait_live(60 + nodes * JOIN_SECONDS_MAX)
        with slowed(manager.pid, args.share):
            measure(manager, fleets, args.seconds, figures)
    return program.status(figures, args.quick)


if __name__ == "__main__":
    sys.exit(main())
