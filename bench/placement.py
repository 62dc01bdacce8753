"""The processor time to place tasks without volumes, against the last commit before volume binding.

    python -m bench.placement [--rounds 5] [--tasks 5000] [--nodes 200]

Both versions run alternately, each in a process of its own. The time is that of the scheduler's
plans. The exit status is 1 when a median ratio is above 1.05, which leaves room for noise. Needs
the Git history, but neither root nor an engine.
"""

from __future__ import annotations

import argparse
import gc
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import swarmd
from swarmd import api
from swarmd.cluster.planning import make
from swarmd.cluster.scheduler import Scheduler
from swarmd.cluster.scheduler.planner import KEY
from swarmd.cluster.store import Batch, Store
from tests.harness.services.layouts import a_node, a_service, tasks_on
from tests.harness.services.planners import a_context

RATIO_MAX = 1.05


def place(nodes: int, tasks: int, replicas: int) -> float:
    """Return the seconds of processor time in which the scheduler assigns all tasks."""
    store, scheduler = Store(), Scheduler()
    tx = store.begin(1, 0.0)
    for number in range(nodes):
        tx.create(a_node(f"n{number:03}"))
    for number in range(tasks // replicas):
        service = a_service(f"s{number}", replicas)
        tx.create(service)
        for task in tasks_on(service, [""] * replicas):
            task.status.state = api.TaskState.PENDING
            tx.create(task)
    store.commit(tx, 2)

    def update_caches(batch: Batch) -> None:
        for event in batch.events:
            scheduler.keys_for(event, store.view())

    store.subscribe(update_caches)
    gc.collect()
    used, version = 0.0, 2
    while True:
        began = time.process_time()
        plan = scheduler.plan(store.view(), KEY, a_context())
        used += time.process_time() - began
        if not plan.changes:
            assert all(task.node_id for task in store.view().all(api.Task))
            return used
        tx = store.begin(version := version + 1, 0.0)
        make(plan.changes, tx)
        store.commit(tx, version + 1)


def measure(source: Path, *sizes: int) -> float:
    """Run `place` with the code in the folder `source`."""
    command = [sys.executable, "-P", __file__, "--place", *map(str, sizes)]
    environment = os.environ | {"PYTHONPATH": str(source)}
    seconds, used = subprocess.check_output(command, env=environment, text=True).split(maxsplit=1)
    assert Path(used.strip()).is_relative_to(source), f"the measured code is that of {used}"
    return float(seconds)


def main() -> int:
    """Print a line each for one large service, for several, and for many small ones."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=5000)
    parser.add_argument("--nodes", type=int, default=200)
    parser.add_argument("--place", type=int, nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.place:
        print(place(*options.place), swarmd.__file__)
        return 0
    # The earlier commit, whose modules `--place` uses, does not have this one.
    from tests.harness.history import BEFORE_VOLUME_BINDING, ROOT, export_commit

    worst = 0.0
    with tempfile.TemporaryDirectory() as folder:
        if error := export_commit(BEFORE_VOLUME_BINDING, Path(folder)):
            sys.exit(error)
        print("replicas  before (s)  now (s)  ratio  lowest  highest")
        for replicas in (options.tasks, 50, 1):
            sizes = options.nodes, options.tasks, replicas
            pairs = [
                (measure(Path(folder), *sizes), measure(ROOT, *sizes))
                for _ in range(options.rounds)
            ]
            ratios = [now / before for before, now in pairs]
            before, now = map(median, zip(*pairs, strict=True))
            worst = max(worst, median(ratios))
            print(
                f"{replicas:8}  {before:10.3f}  {now:7.3f}  {median(ratios):5.2f}  "
                f"{min(ratios):6.2f}  {max(ratios):7.2f}"
            )
    return int(worst > RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
