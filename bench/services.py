"""Thousands of tasks on simulated nodes: one manager of swarmd against a stock engine.

    python -m bench.services [--only create,update,loss,restart] [--rounds 5] [--single]

Needs root and a stock dockerd. The two managers take turns in the same run, each with new state. A
ratio is the median of the pairwise ratios. The exit status is 1 when a figure misses its target,
except in a --quick run.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from statistics import median
from typing import Any

from bench import program
from bench.figures import Figures, Target, load
from bench.fleet import Fleet
from bench.managers import (
    KINDS,
    Kind,
    Lan,
    Manager,
    cpu_seconds,
    initialised,
    peak_bytes,
    wait_until,
)
from tests.harness.lab.rest import ApiError, Rest

# Maximum share of the engine's time or memory.
NO_MORE, MEMORY, LOSS = (Target("ratio", "<=", bound) for bound in (1.0, 0.8, 0.5))


@dataclass(frozen=True, slots=True)
class Sizes:
    """The size of a measurement. `lost` of the `loss_nodes` nodes are killed.

    `settle_seconds` is the pause between the last change of a task and a restart.
    """

    nodes: int = 100
    tasks: int = 1000
    parallelism: int = 100
    many_tasks: int = 5000
    loss_nodes: int = 200
    lost: int = 50
    reads: int = 3
    settle_seconds: float = 3.0
    single: bool = False
    seconds_max: float = 300.0


QUICK = Sizes(
    nodes=10,
    tasks=50,
    parallelism=5,
    many_tasks=100,
    loss_nodes=8,
    lost=2,
    reads=2,
    settle_seconds=0,
    seconds_max=60,
)


class Swarm:
    """One manager, which runs no tasks itself, with a fleet. Results are added to `figures`."""

    def __init__(self, manager: Manager, fleet: Fleet, sizes: Sizes, figures: Figures) -> None:
        self.manager = manager
        self.fleet = fleet
        self.sizes = sizes
        self._figures = figures

    def note(self, name: str, unit: str, value: float, target: Target | None = None) -> None:
        """Add one value to a figure."""
        self._figures.of(name, unit, target).add(self.manager.label, value)

    def create(self, tasks: int) -> str:
        """Create a service and wait until all its tasks run. Returns its id."""
        with Rest(self.manager.socket) as rest:
            cpu, begun = cpu_seconds(self.manager.pid), time.time()
            service: str = rest.call(
                "POST", "/services/create", service_body("bench", tasks, self.sizes.parallelism)
            )["ID"]
            row = self._all_run(tasks)
            spent = cpu_seconds(self.manager.pid) - cpu
        target = NO_MORE if tasks == self.sizes.many_tasks else None
        self.note(f"{tasks} tasks: POST to last RUNNING", "s", row["last_run"] - begun, target)
        self.note(f"{tasks} tasks: manager CPU", "s", spent)
        return service

    def update(self, service: str) -> None:
        """Change the environment of all tasks of a service, in steps of `parallelism` tasks."""
        before, first_entry = self.fleet.counts, self._raft_index()
        with Rest(self.manager.socket) as rest:
            stored = rest.call("GET", f"/services/{service}")
            spec, version = stored["Spec"], stored["Version"]["Index"]
            spec["TaskTemplate"]["ContainerSpec"]["Env"] = ["ROUND=2"]
            cpu, begun = cpu_seconds(self.manager.pid), time.time()
            rest.call("POST", f"/services/{service}/update?version={version}", spec)
        tasks = self.sizes.tasks
        row = self.fleet.wait_for(
            f"{tasks} tasks were updated",
            lambda row: row["starts"] - before["starts"] >= tasks,
            self.sizes.seconds_max,
        )
        spent = cpu_seconds(self.manager.pid) - cpu
        name = f"update of {tasks}, {self.sizes.parallelism} at a time"
        self.note(f"{name}: POST to last RUNNING", "s", row["last_run"] - begun, NO_MORE)
        self.note(f"{name}: manager CPU", "s", spent)
        for key in ("reports", "assignment_messages", "assignment_changes"):
            count = row[key] - before[key]
            self.note(f"{name}: {key.replace('_', ' ')}", "per task", count / tasks)
        self.note(f"{name}: Raft entries", "per task", (self._raft_index() - first_entry) / tasks)
        # A new session gets all its assignments again, which distorts the counts above.
        self.note(f"{name}: sessions lost", "", row["losses"] - before["losses"])

    def _raft_index(self) -> int:
        """Return the index of the Raft log, which a new object gets as its version."""
        config = {"Name": f"mark-{time.time_ns()}", "Data": "eA=="}
        with Rest(self.manager.socket) as rest:
            created = rest.call("POST", "/configs/create", config)["ID"]
            return int(rest.call("GET", f"/configs/{created}")["Version"]["Index"])

    def read(self) -> None:
        """Measure the requests with which clients list tasks and services."""
        for path in ("/tasks", "/services?status=true"):
            with Rest(self.manager.socket) as rest:
                taken = [rest.timed("GET", path)[0] for _ in range(self.sizes.reads)]
            name = f"GET {path} with {self.sizes.many_tasks} tasks"
            self.note(name, "ms", median(taken) * 1000)

    def restart(self) -> None:
        """Kill the manager, start it, and measure the time until it accepts a write.

        The fleet is stopped before the start. Before the kill, the manager has had a few seconds to
        finish what the new tasks caused: swarmd takes a snapshot as soon as it is idle.
        """
        time.sleep(self.sizes.settle_seconds)
        self.manager.kill()
        self.fleet.kill()
        begun = time.perf_counter()
        self.manager.start()
        wait_until("it accepts a write", self._accepts_write, self.sizes.seconds_max, pause=0.01)
        name = f"restart with {self.sizes.many_tasks} tasks to first write"
        self.note(name, "s", time.perf_counter() - begun)
        self.note(f"{name}: manager CPU", "s", cpu_seconds(self.manager.pid))
        wait_until("the tasks are there", self._has_tasks, self.sizes.seconds_max)

    def _all_run(self, tasks: int) -> dict[str, Any]:
        return self.fleet.wait_for(
            f"{tasks} tasks run", lambda row: row["running"] == tasks, self.sizes.seconds_max
        )

    def _accepts_write(self) -> bool:
        config = {"Name": f"after-{time.time_ns()}", "Data": "eA=="}
        with contextlib.suppress(ApiError, OSError), Rest(self.manager.socket) as rest:
            rest.call("POST", "/configs/create", config)
            return True
        return False

    def _has_tasks(self) -> bool:
        with Rest(self.manager.socket) as rest:
            return len(rest.call("GET", "/tasks")) >= self.sizes.many_tasks


def service_body(name: str, tasks: int, parallelism: int) -> dict[str, Any]:
    """Return the body of POST /services/create."""
    return {
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": "bench:1", "Args": ["sleep", "1d"]},
            "RestartPolicy": {"Condition": "any", "Delay": 10**9},
        },
        "Mode": {"Replicated": {"Replicas": tasks}},
        "UpdateConfig": {"Parallelism": parallelism, "Order": "stop-first"},
        "EndpointSpec": {"Mode": "vip"},
    }


@contextlib.contextmanager
def managed(kind: Kind, lan: Lan, **settings: Any) -> Iterator[Manager]:
    """Start a new manager that runs no tasks itself. `settings` are options of the new swarm."""
    with initialised(kind, lan, kind.label, **settings) as manager:
        with Rest(manager.socket) as rest:
            own = rest.call("GET", "/info")["Swarm"]["NodeID"]
            wait_until("its own node is ready", lambda: _drain(rest, own))
        yield manager


def _drain(rest: Rest, node: str) -> bool:
    stored = rest.call("GET", f"/nodes/{node}")
    spec = {**stored["Spec"], "Availability": "drain"}
    with contextlib.suppress(ApiError):  # the node changed since it was read
        rest.call("POST", f"/nodes/{node}/update?version={stored['Version']['Index']}", spec)
        return True
    return False


@contextlib.contextmanager
def _populated(kind: Kind, sizes: Sizes, figures: Figures) -> Iterator[Swarm]:
    with (
        Lan() as lan,
        managed(kind, lan) as manager,
        Fleet(lan.host("fleet"), manager, sizes.nodes, single=sizes.single) as fleet,
    ):
        fleet.wait_live(180)
        yield Swarm(manager, fleet, sizes, figures)


def update(kind: Kind, sizes: Sizes, figures: Figures) -> None:
    """Measure the creation of a service, and then a rolling update of it."""
    with _populated(kind, sizes, figures) as swarm:
        service = swarm.create(sizes.tasks)
        swarm.update(service)


def create(kind: Kind, sizes: Sizes, figures: Figures) -> None:
    """Measure a service with `many_tasks` tasks: its start, lists of it, and the peak memory."""
    with _populated(kind, sizes, figures) as swarm:
        swarm.create(sizes.many_tasks)
        swarm.read()
        peak = peak_bytes(swarm.manager.pid) / 1e6
        swarm.note(f"peak memory with {sizes.many_tasks} tasks", "MB", peak, MEMORY)


def restart(kind: Kind, sizes: Sizes, figures: Figures) -> None:
    """Measure the restart of a manager with `many_tasks` tasks."""
    with _populated(kind, sizes, figures) as swarm:
        swarm.create(sizes.many_tasks)
        swarm.restart()


def loss(kind: Kind, sizes: Sizes, figures: Figures) -> None:
    """Kill some nodes together, and measure the time until their tasks run on the others."""
    staying = sizes.loss_nodes - sizes.lost
    with (
        Lan() as lan,
        managed(kind, lan) as manager,
        Fleet(lan.host("stays"), manager, staying) as stays,
        Fleet(lan.host("dies"), manager, sizes.lost) as dies,
    ):
        for fleet in (stays, dies):
            fleet.wait_live(180)
        with Rest(manager.socket) as rest:
            rest.call(
                "POST", "/services/create", service_body("bench", sizes.tasks, sizes.parallelism)
            )
        wait_until(
            "all tasks run",
            lambda: stays.counts["running"] + dies.counts["running"] == sizes.tasks,
            sizes.seconds_max,
        )
        time.sleep(5)  # time for a heartbeat of every node
        killed = dies.kill()
        row = stays.wait_for(
            "the lost tasks run elsewhere",
            lambda row: row["running"] == sizes.tasks,
            sizes.seconds_max,
        )
        swarm = Swarm(manager, stays, sizes, figures)
        name = f"{sizes.lost} of {sizes.loss_nodes} nodes killed: all run elsewhere"
        swarm.note(name, "s", row["last_run"] - killed, LOSS)


SCENARIOS: dict[str, Callable[[Kind, Sizes, Figures], None]] = {
    "create": create,
    "update": update,
    "loss": loss,
    "restart": restart,
}


def options(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line. Ends the program with a message if it is invalid."""
    parser = program.Options("bench.services", __doc__)
    parser.add_rounds(5)
    parser.add_names("--only", SCENARIOS, ["create", "update", "loss"])
    parser.add_argument("--single", action="store_true", help="a call for each step of each task")
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    args = options(arguments)
    program.require_managers("bench.services")
    noted = Figures()
    sizes = replace(QUICK if args.quick else Sizes(), single=args.single)
    with program.reported(noted, args.json):
        for number in range(1 if args.quick else args.rounds):
            for name in args.only:
                noted.notes.append(f"round {number + 1}, {name}: load1 {load():.1f}")
                for kind in KINDS:
                    SCENARIOS[name](kind, sizes, noted)
    return program.status(noted, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
