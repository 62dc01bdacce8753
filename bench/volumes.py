"""How long `swarmctl volume move` keeps a service down, and what the move costs.

    python -m bench.volumes [--rounds 3] [--megabytes 1000] [--megabits 0] [--against COMMIT]

Needs root and a stock dockerd. The leader is a third host. When the task is told to stop, 1 % of
the pages in each file change. The downtime lasts from its exit to the start of the next task. The
column "engine" is the swarmd of `--against`, since Docker has no moves. The hosts share this
machine's processors and its page cache; `--megabits` limits what each of them can send.
"""

from __future__ import annotations

import os
import random
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.figures import Figures, Target
from bench.managers import cpu_seconds, peak_bytes, rss_bytes
from bench.program import Options, reported, require_managers, status
from tests.harness.history import export_commit
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import Lab
from tests.harness.lab.process import ROOT
from tests.harness.lab.volumes import ctl, directory_of, node_from
from tests.harness.trees import describe

PAGE_BYTES, FILE_PAGES = 8000, 500
# The task ends only when the files have changed, and its own notes measure the downtime.
TASK = """
cd /data; rm -f stopping changed; cat /proc/uptime >next; mv next started
trap 'rm started; touch stopping; until [ -e changed ]; do sleep 0.05; done
      cat /proc/uptime >stopped; exit' TERM
sleep 9999 & wait
"""


def change_pages(volume: Path) -> None:
    """Wait until the task is stopping, and then rewrite 1 % of each file."""
    wait_until("the task is stopping", (volume / "stopping").exists, 3600)
    for path in (volume / "files").iterdir():
        with path.open("r+b") as file:
            for page in random.sample(range(FILE_PAGES), FILE_PAGES // 100):
                os.pwrite(file.fileno(), os.urandom(PAGE_BYTES), page * PAGE_BYTES)
        os.utime(path, (whole := int(time.time()), whole))  # Version 0.2.0 drops fractions.
    os.utime(volume / "files", (0, 0))
    os.sync()
    (volume / "changed").touch()


def start(lab: Lab, tree: Path, megabytes: int, megabits: int) -> None:
    """Start a swarm from the sources in `tree`, with a service whose volume is on the host a."""
    lab.start_engines("m", "a", "b")
    for host in "mab":
        daemon = node_from(lab, host, tree)
        if megabits:
            limit = ("tbf", "rate", f"{megabits}mbit", "burst", "1mb", "latency", "50ms")
            daemon.run(["tc", "qdisc", "add", "dev", "eth0", "root", *limit])
        if host == "a":
            options = ("--constraint=node.role==worker", "--stop-grace-period=5m")
            lab.service("db", "--mount=src=data,dst=/data", *options, script=TASK)
            lab.wait_running("db")
    (files := directory_of(lab, "a", "data") / "files").mkdir()
    for number in range(megabytes * 10**6 // (PAGE_BYTES * FILE_PAGES)):
        (files / str(number)).write_bytes(os.urandom(PAGE_BYTES * FILE_PAGES))


def measure(lab: Lab, results: Figures, column: str, rounds: int, megabytes: int) -> None:
    """Move the volume to and fro, and add all figures to a column of `results`."""
    down = results.of(f"downtime with {megabytes} MB", "s", Target("ratio", "<=", 0.2))
    daemons = lab.nodes.values()
    before = [rss_bytes(daemon.pid) for daemon in daemons]
    for number in range(rounds):
        source, target = ("b", "a") if number % 2 else ("a", "b")
        os.sync()
        old, used = directory_of(lab, source, "data"), sum(cpu_seconds(d.pid) for d in daemons)
        begun = time.perf_counter()
        with ThreadPoolExecutor() as pool:
            changing = pool.submit(change_pages, old)
            try:
                ctl(lab, "volume", "move", "data", target)
            finally:
                (old / "stopping").touch()
            changing.result()
        results.of("the whole move", "s").add(column, time.perf_counter() - begun)
        used = sum(cpu_seconds(daemon.pid) for daemon in daemons) - used
        results.of("processor time of the daemons", "s/GB").add(column, used * 1000 / megabytes)
        new = directory_of(lab, target, "data")
        wait_until("the next task runs", (new / "started").exists, 120)
        started, stopped = (float((new / n).read_text().split()[0]) for n in ("started", "stopped"))
        down.add(column, started - stopped)
        assert describe(new / "files") == describe(old / "files")
        ctl(lab, "volume", "rm", "--force", f"--node={source}", "data")
    grown = max(peak_bytes(daemon.pid) - old for daemon, old in zip(daemons, before, strict=True))
    results.of("the most that a daemon grew", "MB", Target("ours", "<=", 50)).add(
        column, grown / 1e6
    )


def main() -> int:
    """Measure, print the table, and return the exit status."""
    parser = Options("bench.volumes", __doc__)
    parser.add_rounds(3)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--megabits", type=int, default=0, help="per second; 0 for no limit")
    parser.add_argument("--against", default="f5634629", help="a commit; by default version 0.2.0")
    options = parser.parse_args()
    require_managers("bench.volumes")
    rounds, megabytes = (2, 100) if options.quick else (options.rounds, options.megabytes)
    results = Figures()
    with reported(results, options.json), tempfile.TemporaryDirectory() as former:
        if reason := export_commit(options.against, Path(former)):
            parser.error(reason)
        for column, tree in (("swarmd", ROOT), ("engine", Path(former))):
            with Lab() as lab:
                start(lab, tree, megabytes, options.megabits)
                measure(lab, results, column, rounds, megabytes)
    return status(results, options.quick)


if __name__ == "__main__":
    sys.exit(main())
