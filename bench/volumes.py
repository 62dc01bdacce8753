"""`swarmctl volume move` against `tar` through a pipe between the same two hosts.

    python -m bench.volumes [--rounds 3] [--megabytes 1000] [--megabits 0]

Needs root and a stock dockerd. The leader is a third host. The column "engine" is `tar` into a TCP
connection without encryption, and `sync` at the other end, as a move flushes its copy too. The
hosts share this machine's processors; `--megabits` limits what each of them can send.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from pathlib import Path

from bench.figures import Figures, Target
from bench.managers import cpu_seconds, peak_bytes, rss_bytes
from bench.program import Options, reported, require_managers, status
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import Lab
from tests.harness.lab.volumes import ctl, directory_of

FILE_BYTES = 4 * 10**6


def tar_seconds(lab: Lab, source: str, target: str) -> float:
    """Return how long it takes to copy the volume `data` with `tar`, and remove the copy."""
    origin, copy = directory_of(lab, source, "data"), lab.engines[target].root / "copy"
    copy.mkdir()
    with lab.lan.host(target).inside():
        server = socket.create_server((lab.nodes[target].ip, 0))
    with lab.lan.host(source).inside():
        sender = socket.create_connection(server.getsockname())
    with server, server.accept()[0] as receiver:
        begun = time.perf_counter()
        command = ["tar", "-xf-", "-C", str(copy)]
        with subprocess.Popen(command, stdin=receiver.fileno()) as extract, sender:
            subprocess.run(["tar", "-cf-", "-C", origin, "."], stdout=sender.fileno(), check=True)
        os.sync()
        seconds = time.perf_counter() - begun
    assert extract.returncode == 0 and _bytes_in(copy) == _bytes_in(origin)
    subprocess.run(["rm", "-r", copy], check=True)
    return seconds


def _bytes_in(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.iterdir())


def measure(lab: Lab, results: Figures, rounds: int, megabytes: int, megabits: int) -> None:
    """Start the swarm in `lab`, and add all figures to `results`."""
    lab.start_engines("m", "a", "b")
    daemons = [lab.node("m", manager=True), lab.node("a"), lab.node("b")]
    for daemon in daemons if megabits else ():
        limit = ("tbf", "rate", f"{megabits}mbit", "burst", "1mb", "latency", "50ms")
        daemon.run(["tc", "qdisc", "add", "dev", "eth0", "root", *limit])
    lab.service("db", "--mount=src=data,dst=/data", on="a", script="exec sleep 9999")
    lab.wait_running("db")
    ctl(lab, "service", "rm", "db")  # The binding stays, and no time goes into stopping a task.
    wait_until("the task is gone", lambda: not lab.get("/tasks"), 60)
    for number in range(megabytes * 10**6 // FILE_BYTES):
        (directory_of(lab, "a", "data") / str(number)).write_bytes(os.urandom(FILE_BYTES))
    took = results.of(f"a move of {megabytes} MB", "s", Target("ratio", "<=", 2))
    before = [rss_bytes(daemon.pid) for daemon in daemons]
    for number in range(rounds):
        source, target = ("b", "a") if number % 2 else ("a", "b")
        os.sync()
        took.add("engine", tar_seconds(lab, source, target))
        processes = {
            "the leader": lab.manager,
            "the source's swarmd": lab.nodes[source],
            "the source's engine": lab.engines[source],
            "the target's swarmd": lab.nodes[target],
            "the target's engine": lab.engines[target],
        }
        used = {name: cpu_seconds(process.pid) for name, process in processes.items()}
        begun = time.perf_counter()
        ctl(lab, "volume", "move", "data", target)
        took.add("swarmd", time.perf_counter() - begun)
        for name, process in processes.items():
            per_gigabyte = (cpu_seconds(process.pid) - used[name]) * 1000 / megabytes
            results.of(f"processor time of {name}", "s/GB").add("swarmd", per_gigabyte)
        ctl(lab, "volume", "rm", "--force", f"--node={source}", "data")
    grown = max(peak_bytes(daemon.pid) - old for daemon, old in zip(daemons, before, strict=True))
    results.of("the most that a daemon grew", "MB", Target("ours", "<=", 50)).add(
        "swarmd", grown / 1e6
    )


def main() -> int:
    """Measure, print the table, and return the exit status."""
    parser = Options("bench.volumes", __doc__)
    parser.add_rounds(3)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--megabits", type=int, default=0, help="per second; 0 for no limit")
    options = parser.parse_args()
    require_managers("bench.volumes")
    rounds, megabytes = (2, 100) if options.quick else (options.rounds, options.megabytes)
    results = Figures()
    with reported(results, options.json), Lab() as lab:
        measure(lab, results, rounds, megabytes, options.megabits)
    return status(results, options.quick)


if __name__ == "__main__":
    sys.exit(main())
