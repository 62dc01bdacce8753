"""Nothing grows: an hour of deploys, failing tasks, jobs and logs on two real nodes.

SWARMD_SOAK_MINUTES sets another duration. Each round ends in the same state, and is measured then.
"""

from __future__ import annotations

import os
import time
from itertools import pairwise
from pathlib import Path
from statistics import median

import pytest

from swarmd.manager.audit.requestlog import REQUEST_SEGMENTS_MAX
from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

SECONDS = 60 * float(os.environ.get("SWARMD_SOAK_MINUTES", "60"))
ROUNDS_MIN = 4
WAIT_SECONDS = 180
# By how much a figure of each unit may be higher in the last quarter of the run than in the third.
# The first half fills caches and histories: the gossip remembers what was deleted for 30 minutes.
# A quarter of an hour has at least 20 rounds, so one leaked file or rule per round is noticed.
GROWTH_MAX = {"kB of memory": 4_000, "kB": 256, "files": 4, "threads": 4, "lines": 0, "objects": 0}

pytestmark = [pytest.mark.engine, pytest.mark.timeout(SECONDS + 900)]

STACK = """
x-task: &task
  image: busybox
  stop_grace_period: 1s
  networks: [own, shared]
services:
  web:
    <<: *task
    command: [sh, -c, "seq 2000; echo version {version}; exec httpd -f -p 80"]
    ports: ["{port}:80"]
    secrets: [password]
    deploy: {{replicas: 2, update_config: {{parallelism: 2, monitor: 1s}}}}
  failing:
    <<: *task
    command: [sh, -c, "exit 3"]
    deploy: {{restart_policy: {{delay: 1s, max_attempts: 1}}}}
  job:
    <<: *task
    command: [echo, done]
    deploy: {{mode: global-job}}
networks:
  own:
  shared: {{external: true}}
secrets:
  password: {{file: password}}
"""

Sample = dict[tuple[str, str], int]  # by what is measured, and its unit


def run_round(lab: Lab, manager: Swarmd, number: int, folder: Path) -> None:
    """Deploy a stack with new names, update it, read its logs, and remove it."""
    stack, file = f"s{number}", folder / "stack.yml"
    for version in (1, 2):
        (folder / "password").write_text(f"{number}.{version}")
        file.write_text(STACK.format(version=version, port=20_000 + number))
        manager.ctl("stack", "deploy", "--detach", "--resolve-image=never", f"-c{file}", stack)

        def has_started(last_line: str = f"version {version}") -> bool:
            logs = manager.docker("service", "logs", f"{stack}_web", check=False)
            return logs.stdout.count(last_line) >= 2

        wait_until(f"version {version} runs", has_started, WAIT_SECONDS, pause=1)
    # A task that stays is replaced, and a client leaves in the middle of its log.
    manager.docker("service", "update", "--detach", "--no-resolve-image", "--force", "resident")
    with Rest(manager.socket) as rest:
        assert rest.open("GET", f"/services/{stack}_web/logs?stdout=1&follow=1").read(100)

    def have_ended() -> bool:
        states = [
            t["Status"]["State"] for s in ("job", "failing") for t in lab.tasks(f"{stack}_{s}")
        ]
        return states.count("complete") >= 2 and "failed" in states

    wait_until("the job is done, and a task has failed", have_ended, WAIT_SECONDS, pause=1)
    manager.ctl("stack", "rm", "--detach=false", stack, timeout=WAIT_SECONDS)

    def is_gone() -> bool:
        return not any(
            f"{stack}_" in engine.docker(*listing).stdout
            for engine in lab.engines.values()
            for listing in (("ps", "-a"), ("network", "ls"))
        )

    wait_until("the engines have nothing of the stack", is_gone, WAIT_SECONDS, pause=1)

    def is_updated() -> bool:
        status = lab.get("/services/resident").get("UpdateStatus", {})
        return bool(status.get("State") == "completed")

    wait_until("the update is complete", is_updated, WAIT_SECONDS, pause=1)


def measure(lab: Lab, node: Swarmd) -> Sample:
    """Return what the daemons of one host hold now."""
    sample: Sample = {}
    for name, pid in (("swarmd", node.pid), ("swarmd-net", lab.network_services(node.name)[0])):
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        status = dict(line.split(":", 1) for line in lines)
        sample[name, "kB of memory"] = int(status["RssAnon"].split()[0])
        sample[name, "threads"] = int(status["Threads"])
        sample[f"open in {name}", "files"] = len(os.listdir(f"/proc/{pid}/fd"))
    router = ["nsenter", f"--net={node.socket.parent}/net/state/router.ns"]
    listings = ("nft list ruleset", "ip -o link", "ip neigh show nud permanent", "ip rule")
    for place, prefix in (("host", []), ("router", router)):
        for listing in listings:
            text = node.run([*prefix, *listing.split()]).stdout
            sample[f"`{listing}` in the {place}", "lines"] = text.count("\n")
    containers = lab.engines[node.name].docker("ps", "-aq").stdout.split()
    sample["containers", "objects"] = len(containers)
    for name, folder in (("state", node.state_dir), ("run", node.socket.parent)):
        files = sizes_in(folder)
        # These logs grow up to a fixed number of segments, which takes longer than this test.
        for log in {path.parent for path in files if is_log(path.relative_to(folder))}:
            segments = [path for path in files if path.parent == log]
            assert len(segments) <= (REQUEST_SEGMENTS_MAX + 2 if "audit" in log.parts else 3)
        sizes = [size for path, size in files.items() if not is_log(path.relative_to(folder))]
        sample[f"{name} directory", "files"] = len(sizes)
        sample[f"{name} directory", "kB"] = sum(sizes) // 1000
        for kind in (".snap", ".msgpack"):  # the Raft snapshots and the gossip's state
            if parts := [size for path, size in files.items() if path.suffix == kind]:
                sample[f"{kind} in the {name} directory", "kB"] = sum(parts) // 1000
    return {(f"{node.name}: {what}", unit): value for (what, unit), value in sample.items()}


def is_log(path: Path) -> bool:
    """Whether `path` is a file of an audit log or of the Raft log."""
    return "audit" in path.parent.parts or path.suffix == ".wal"


def sizes_in(folder: Path) -> dict[Path, int]:
    """Return the bytes of each file and directory below `folder`."""
    sizes = {}
    for path in folder.rglob("*"):
        try:
            sizes[path] = path.lstat().st_size
        except FileNotFoundError:
            continue
    return sizes


def test_memory_files_rules_and_state_level_off(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as lab:
        lab.start_engines("m", "w")
        manager, worker = lab.node("m", manager=True), lab.node("w")
        # With the defaults, the Raft log in memory would not reach its limit within the hour.
        manager.docker("swarm", "update", "--snapshot-interval=100", "--task-history-limit=2")
        manager.docker("network", "create", "-d", "overlay", "shared")
        options = ("--mode=global", "--network=shared", "-p8080:80", "--update-monitor=1s")
        lab.service("resident", *options)
        lab.wait_running("resident", 2)
        samples: list[Sample] = []
        end = time.monotonic() + SECONDS
        while time.monotonic() < end or len(samples) < ROUNDS_MIN:
            run_round(lab, manager, len(samples), tmp_path)
            kinds = ("tasks", "networks", "secrets")
            stored = {(f"stored {kind}", "objects"): len(lab.get(f"/{kind}")) for kind in kinds}
            samples.append(measure(lab, manager) | measure(lab, worker) | stored)
        assert "Traceback" not in manager.log + worker.log
    bounds, grown = [len(samples) * quarter // 4 for quarter in range(5)], []
    print(f"{len(samples)} rounds; the medians of each quarter:")
    for what, unit in samples[-1]:
        values = [float(sample.get((what, unit), 0)) for sample in samples]
        medians = [median(values[start:end]) for start, end in pairwise(bounds)]
        line = f"{what}: {', '.join(f'{value:g}' for value in medians)} {unit}"
        print(line)
        if medians[3] - medians[2] > GROWTH_MAX[unit]:
            grown.append(line)
    assert not grown
