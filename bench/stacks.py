"""A stack of 50 services on a stock manager: `swarmctl stack deploy` against docker's.

    python -m bench.stacks [--rounds 5] [--services 50]

Needs root, a stock dockerd and Docker Compose. The two programs take turns on the same manager,
which is drained: the time is that of the command with `--detach`, not that of containers. A ratio
is the median of the pairwise ratios. The exit status is 1 when a ratio is above 1.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from statistics import median
from typing import Any

from tests.harness.lab.engines import Engine
from tests.harness.lab.overlay import Lab

STEPS = ("first deploy", "unchanged deploy")


def model(services: int) -> dict[str, Any]:
    """Return a file that both programs accept."""

    def service(number: int) -> dict[str, Any]:
        return {
            "image": f"registry.example.com/app-{number}:1",
            "environment": {f"KEY_{each}": f"value {number}" for each in range(10)},
            "networks": ["front", "back"],
            "secrets": ["token"],
            "volumes": ["data:/data"],
            "deploy": {"replicas": 1, "labels": {"tier": "app"}},
        }

    return {
        "services": {f"app{number}": service(number) for number in range(services)},
        "networks": {"front": {}, "back": {}},
        "volumes": {"data": {}},
        "secrets": {"token": {"file": "token"}},
    }


def measure(manager: Engine, program: list[str]) -> list[float]:
    """Return the seconds of each of `STEPS`. The stack is removed afterwards."""
    path = manager.root / "compose.yaml"
    deploy = ["stack", "deploy", "--detach", "--resolve-image", "never", "-c", str(path), "bench"]
    seconds = []
    for _ in STEPS:
        start = time.perf_counter()
        manager.run(
            ["env", "-C", "/", *program, "-H", f"unix://{manager.socket}", *deploy], True, 120
        )
        seconds.append(time.perf_counter() - start)
    manager.run(
        [
            sys.executable,
            "-m",
            "swarmctl",
            "-H",
            f"unix://{manager.socket}",
            "stack",
            "rm",
            "bench",
        ],
        True,
        120,
    )
    return seconds


def main() -> int:
    """Measure, print a line for each step, and return the exit status."""
    parser = argparse.ArgumentParser(description="Time stack deploy against docker's.")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--services", type=int, default=50)
    options = parser.parse_args()
    programs = {"swarmctl": [sys.executable, "-m", "swarmctl"], "docker": ["docker"]}
    times: dict[str, list[list[float]]] = {name: [] for name in programs}
    with Lab() as lab:
        manager = lab.stock("m")
        manager.docker("node", "update", "--availability", "drain", "m")
        (manager.root / "compose.yaml").write_text(json.dumps(model(options.services)))
        (manager.root / "token").write_text("token")
        for number in range(options.rounds):
            for name in sorted(programs, reverse=bool(number % 2)):
                times[name].append(measure(manager, programs[name]))
    ratios = []
    for at, step in enumerate(STEPS):
        ours, theirs = ([each[at] for each in times[name]] for name in programs)
        ratios.append(median(a / b for a, b in zip(ours, theirs, strict=True)))
        medians = f"swarmctl {median(ours):.2f} s, docker {median(theirs):.2f} s"
        print(f"{step}: {medians}, ratio {ratios[-1]:.2f} (target: at most 1)")
    return int(max(ratios) > 1)


if __name__ == "__main__":
    sys.exit(main())
