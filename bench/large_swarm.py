"""One manager of swarmd with 5,000 simulated nodes and 50,000 tasks: does it keep every session?

    python -m bench.large_swarm [--nodes 5000] [--tasks 50000] [--minutes 10] [--json FILE]

Needs root. Not compared with an engine. The exit status is 1 when a node loses its session.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections.abc import Sequence
from statistics import median

from bench import program
from bench.figures import Figures, Target
from bench.fleet import Fleet
from bench.managers import Lan, Manager, OurManager, cpu_seconds, peak_bytes, rss_bytes, wait_until
from bench.services import managed, service_body
from swarmd.transport.connections import descriptors
from swarmd.transport.rpc.limits import Limits, within_open_files
from tests.harness.lab.rest import Rest

# The fleet runs in several processes, because one could not send the heartbeats of all nodes.
FLEETS = 2
TASKS_PER_SERVICE = 1000
# Each node needs an address in the ingress network. A subnet of the usual size has 254.
LARGE_SUBNETS = {"DefaultAddrPool": ["10.0.0.0/8"], "SubnetSize": 16}
# Maximum seconds to wait for each node to join, and for each task to run.
JOIN_SECONDS_MAX, TASK_SECONDS_MAX = 0.1, 0.01
CHECK_SECONDS = 5.0


class LargeSwarm:
    """A manager and its nodes. Results are added to `figures`."""

    def __init__(self, manager: Manager, fleets: Sequence[Fleet], figures: Figures) -> None:
        self._manager = manager
        self._fleets = fleets
        self._figures = figures

    def note(self, name: str, unit: str, value: float, target: Target | None = None) -> None:
        """Add one value to a figure."""
        self._figures.of(name, unit, target).add(self._manager.label, value)

    def join(self, nodes: int) -> None:
        """Wait until every node has a session."""
        begun = time.time()
        for fleet in self._fleets:
            fleet.wait_live(60 + nodes * JOIN_SECONDS_MAX)
        self.note(f"{nodes} nodes Ready after", "s", time.time() - begun)
        self.note("manager CPU until then", "s", cpu_seconds(self._manager.pid))

    def run_tasks(self, tasks: int) -> None:
        """Create services, and wait until all their tasks run."""
        begun, cpu = time.time(), cpu_seconds(self._manager.pid)
        with Rest(self._manager.socket) as rest:
            for start in range(0, tasks, TASKS_PER_SERVICE):
                size = min(TASKS_PER_SERVICE, tasks - start)
                rest.call("POST", "/services/create", service_body(f"large-{start}", size, 100))
        wait_until(
            f"{tasks} tasks run",
            lambda: self._sum("running") == tasks,
            60 + tasks * TASK_SECONDS_MAX,
            pause=0.25,
        )
        self.note(f"{tasks} tasks run after", "s", time.time() - begun)
        self.note("manager CPU for them", "s", cpu_seconds(self._manager.pid) - cpu)

    def stay(self, seconds: float) -> None:
        """Watch the sessions for some time."""
        losses, beats = self._sum("losses"), self._sum("heartbeats")
        begun, cpu = time.time(), cpu_seconds(self._manager.pid)
        answers: list[float] = []
        while time.time() - begun < seconds:
            time.sleep(CHECK_SECONDS)
            with Rest(self._manager.socket) as rest:
                answers.append(rest.timed("GET", "/info")[0])
        taken = time.time() - begun
        spent = cpu_seconds(self._manager.pid) - cpu
        lost = self._sum("losses") - losses
        self.note(f"sessions lost in {taken / 60:.1f} min", "", lost, Target("ours", "<=", 0))
        self.note("heartbeats", "1/s", (self._sum("heartbeats") - beats) / taken)
        self.note("manager CPU, steady", "% of a core", spent / taken * 100)
        self.note("GET /info, median", "ms", median(answers) * 1000)
        self.note("GET /info, slowest", "ms", max(answers) * 1000)
        self.note("manager RSS", "MB", rss_bytes(self._manager.pid) / 1e6)
        self.note("manager RSS, peak", "MB", peak_bytes(self._manager.pid) / 1e6)

    def _sum(self, field: str) -> int:
        return sum(int(fleet.counts[field]) for fleet in self._fleets)


def measure(nodes: int, tasks: int, minutes: float, figures: Figures) -> None:
    """Start the manager and its nodes, and add all figures."""
    with contextlib.ExitStack() as stack:
        lan = stack.enter_context(Lan())
        manager = stack.enter_context(managed(OurManager, lan, **LARGE_SUBNETS))
        shares = [nodes // FLEETS] * (FLEETS - 1)
        fleets = [
            stack.enter_context(Fleet(lan.host(f"fleet{at}"), manager, share, seconds=86400))
            for at, share in enumerate([*shares, nodes - sum(shares)])
        ]
        swarm = LargeSwarm(manager, fleets, figures)
        swarm.join(nodes)
        swarm.run_tasks(tasks)
        swarm.stay(minutes * 60)


def options(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line. Ends the program with a message if it is invalid."""
    parser = program.Options("bench.large_swarm", __doc__)
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--tasks", type=int, default=50_000)
    parser.add_argument("--minutes", type=float, default=10.0, help="to watch the sessions")
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    args = options(arguments)
    program.require_managers("bench.large_swarm")
    descriptors.raise_limit()
    most = within_open_files(Limits()).worker.connections_max
    if most < args.nodes:
        print(
            f"bench.large_swarm: the limit of open files allows only {most} nodes", file=sys.stderr
        )
        return program.CANNOT_MEASURE
    figures = Figures()
    with program.reported(figures, args.json):
        if args.quick:
            measure(20, 100, 0.1, figures)
        else:
            measure(args.nodes, args.tasks, args.minutes, figures)
    return program.status(figures, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
