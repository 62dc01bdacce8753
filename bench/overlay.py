"""How soon a new task can be reached from another host on an overlay network.

    python -m bench.overlay [--rounds 10] [--json FILE]

A swarmd manager and a stock engine as manager take turns, each with two stock workers of its own. A
service with one task is created on the second worker. A container on the first worker asks the name
`tasks.SERVICE` all the time, and the clock stops with the first response. The exit status is 1 when
swarmd takes longer. Needs root and a stock dockerd.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from bench import program
from bench.figures import Figures, Target
from bench.managers import KINDS, PORT, Kind, Lan, Manager, initialised, token_of
from tests.harness.lab.engines import Engine, import_busybox

BOX = "/bin/busybox"
SLEEP = (BOX, "sh", "-c", f"trap 'exit 0' TERM; while :; do {BOX} sleep 0.1; done")
REACHED_SECONDS_MAX = 90.0
# Ratio of the times. Up to 10 % more is within the noise of a busy machine.
TARGET = Target("ratio", "<=", 1.1)


@dataclass(frozen=True, slots=True)
class Swarm:
    """A manager and its two workers. The container `asker` runs on the first worker."""

    manager: Manager
    workers: tuple[Engine, Engine]

    def first_packet(self, service: str) -> float:
        """Return the seconds from `service create` to the first packet from its task."""
        one, two = self.workers
        loop = f"until {BOX} ping -c 1 -W 1 tasks.{service}; do {BOX} sleep 0.02; done"
        command = ["docker", "-H", f"unix://{one.socket}", "exec", "asker", BOX, "sh", "-c", loop]
        asking = one.host.popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        time.sleep(1.0)  # time for the container to begin asking
        begun = time.perf_counter()
        create = ("service", "create", "--detach", "--no-resolve-image", "--network", "back")
        where = ("--name", service, "--constraint", f"node.hostname=={two.name}")
        self.manager.docker(*create, *where, "box:latest", *SLEEP)
        asking.wait(REACHED_SECONDS_MAX)
        took = time.perf_counter() - begun
        self.manager.docker("service", "rm", service)
        return took


@contextlib.contextmanager
def swarm(kind: Kind, lan: Lan) -> Iterator[Swarm]:
    """Start a swarm with an overlay network."""
    label = kind.label[0]
    with contextlib.ExitStack() as stack:
        manager = stack.enter_context(initialised(kind, lan, f"{label}m"))
        engines = [
            stack.enter_context(Engine(f"{label}w{number}", lan=lan, args=("--iptables=false",)))
            for number in (1, 2)
        ]
        token = token_of(manager)
        for engine in engines:
            import_busybox(engine)
            engine.docker("swarm", "join", "--token", token, f"{manager.ip}:{PORT}")
        manager.docker("network", "create", "-d", "overlay", "--attachable", "back")
        run = ("run", "-d", "--name", "asker", "--network", "back", "box:latest", *SLEEP)
        engines[0].docker(*run)
        yield Swarm(manager, (engines[0], engines[1]))


def measure(figures: Figures, rounds: int) -> None:
    """Measure both managers in turn."""
    figure = figures.of("service create to first packet", "s", TARGET)
    with Lan() as lan, contextlib.ExitStack() as stack:
        swarms = {kind.label: stack.enter_context(swarm(kind, lan)) for kind in KINDS}
        for number in range(rounds + 1):
            for label, one in swarms.items():
                took = one.first_packet(f"s{number}")
                if number:  # not the first, which also creates the network on the second worker
                    figure.add(label, took)


def main() -> int:
    """Measure and print. Returns the exit status."""
    parser = program.Options("bench.overlay", __doc__)
    parser.add_rounds(10)
    args = parser.parse_args()
    program.require_managers("bench.overlay")
    figures = Figures()
    with program.reported(figures, args.json):
        measure(figures, 1 if args.quick else args.rounds)
    return program.status(figures, args.quick)


if __name__ == "__main__":
    sys.exit(main())
