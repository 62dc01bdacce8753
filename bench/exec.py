"""A shell's first prompt, bulk data and the cost of stats: `swarmctl` against `docker` on the node.

    python -m bench.exec [--rounds 9] [--tasks 20]

Needs root and a stock dockerd. `swarmctl` asks a manager that does not lead, for a task on a third
host. The column "engine" is `docker exec` or `docker stats` on that host itself. Times include the
start of the program.
"""

from __future__ import annotations

import os
import pty
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

from bench.figures import Figures, Target
from bench.managers import cpu_seconds
from bench.program import Options, reported, require_managers, status
from tests.harness.lab.overlay import Lab
from tests.harness.lab.process import DaemonProcess
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

POLL_SECONDS = 5.0  # as the web UI


def prompt_seconds(command: Sequence[str], env: dict[str, str]) -> float:
    """Return the time from the start of `command`, in a terminal, to the shell's prompt."""
    ours, theirs = pty.openpty()
    begun, shown = time.perf_counter(), b""
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=env):
        os.close(theirs)
        while b"/ #" not in shown:
            shown += os.read(ours, 4096)
        seconds = time.perf_counter() - begun
        os.write(ours, b"exit\n")
    os.close(ours)
    return seconds


def megabytes_per_second(command: Sequence[str], env: dict[str, str], megabytes: int) -> float:
    """Return how fast data passes through `command`, in and out again."""
    data, begun = bytes(megabytes * 10**6), time.perf_counter()
    done = subprocess.run(command, input=data, stdout=subprocess.PIPE, env=env, check=True)
    seconds = time.perf_counter() - begun
    assert done.stdout == data
    return megabytes / seconds


def percent_of_a_core(
    daemons: Sequence[DaemonProcess], poll: Callable[[], object], polls: int
) -> float:
    """Return what the daemons' own processes use while `poll` is called again and again."""
    poll()
    before, begun = sum(cpu_seconds(one.pid) for one in daemons), time.perf_counter()
    for _ in range(polls):
        time.sleep(POLL_SECONDS)
        poll()
    used = sum(cpu_seconds(one.pid) for one in daemons) - before
    return 100 * used / (time.perf_counter() - begun)


def measure(lab: Lab, results: Figures, rounds: int, tasks: int, quick: bool) -> None:
    """Start the swarm in `lab`, and add all figures to `results`."""
    for name in "mf":
        lab.enter_swarm(lab.enter_context(Swarmd(name, lan=lab.lan)), manager=True)
    worker, engine, follower = lab.node("w"), lab.engines["w"], lab.nodes["f"]
    lab.service("web", f"--replicas={tasks}", on="w", script="exec sleep 9999")
    lab.wait_running("web", tasks)
    swarmctl = [sys.executable, "-m", "swarmctl", "-H", f"unix://{follower.socket}", "task", "exec"]
    docker = ["docker", "-H", f"unix://{engine.socket}", "exec"]
    ways = {"swarmd": (swarmctl, "web"), "engine": (docker, lab.container("w", "web"))}
    prompt = results.of("a shell's first prompt", "s", Target("ours", "<=", 0.5))
    bulk = results.of("data through stdin and stdout", "MB/s")
    env = follower.environment()
    for number in range(rounds):
        for label in sorted(ways, reverse=bool(number % 2)):
            program, target = ways[label]
            prompt.add(label, prompt_seconds([*program, "-it", target, "sh"], env))
            cat = [*program, "-i", target, "cat"]
            bulk.add(label, megabytes_per_second(cat, env, 10 if quick else 100))
    polls, daemons = 1 if quick else 6, (worker, engine)
    polled = results.of(f"stats of {tasks} tasks every 5 s: the node's daemons", "% of a core")
    with Rest(follower.socket, 40) as rest:
        ask = partial(rest.call, "GET", "/swarmd/stats")
        polled.add("swarmd", percent_of_a_core(daemons, ask, polls))
    stock = partial(engine.docker, "stats", "--no-stream")
    polled.add("engine", percent_of_a_core(daemons, stock, polls))
    idle = percent_of_a_core(daemons, lambda: None, polls)
    results.notes.append(f"the node's swarmd and dockerd use {idle:.1f} % while nobody asks")


def main() -> int:
    """Measure, print the table, and return the exit status."""
    parser = Options("bench.exec", __doc__)
    parser.add_rounds(9)
    parser.add_argument("--tasks", type=int, default=20)
    options = parser.parse_args()
    require_managers("bench.exec")
    results = Figures()
    with reported(results, options.json), Lab() as lab:
        measure(lab, results, 2 if options.quick else options.rounds, options.tasks, options.quick)
    return status(results, options.quick)


if __name__ == "__main__":
    sys.exit(main())
