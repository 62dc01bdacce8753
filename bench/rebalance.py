"""The time to plan a rebalance of 5,000 tasks on 200 nodes. Docker has nothing to compare with.

    python -m bench.rebalance [--rounds 5] [--tasks 5000] [--nodes 200]

A quarter of the nodes is empty, as after their maintenance. The time is that of the dry run in a
manager, from the stored objects to the list of moves. The exit status is 1 when a median is above
1 s. Needs neither root nor an engine.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from itertools import cycle, islice
from statistics import median

from swarmd import api
from swarmd.cluster.controllers.moves.rebalance import preview
from swarmd.cluster.store import Store
from tests.harness.services.layouts import a_node, a_service, tasks_on

TARGET_SECONDS = 1.0
# Replicas of each service (0: one service has all), and whether they reserve and prefer zones.
SHAPES = ((0, False), (0, True), (50, False), (50, True), (5, False), (5, True), (1, False))


def swarm(nodes: int, tasks: int, replicas: int, demanding: bool) -> Store:
    """Return a store whose tasks are spread evenly over three quarters of its nodes."""
    store = Store()
    tx = store.begin(1, 0.0)
    for number in range(nodes):
        tx.create(a_node(f"n{number:03}", zone=str(number % 4)))
    used = cycle(f"n{number:03}" for number in range(nodes * 3 // 4))
    for number in range(tasks // replicas):
        service = a_service(f"s{number}", replicas)
        if demanding:
            service.spec.task.resources.reservations.nano_cpus = 10**9
            service.spec.task.placement.constraints.append("node.role==worker")
            preference = service.spec.task.placement.preferences.add()
            preference.spread.spread_descriptor = "node.labels.zone"
        tx.create(service)
        for task in tasks_on(service, islice(used, replicas)):
            tx.create(task)
    store.commit(tx, 2)
    return store


def main() -> int:
    """Measure each of `SHAPES`, and print a line for it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=5000)
    parser.add_argument("--nodes", type=int, default=200)
    options = parser.parse_args()
    print("services  replicas  zones  moves  tasks per node after  seconds  processor")
    slowest = 0.0
    for size, demanding in SHAPES:
        replicas = size or options.tasks
        view = swarm(options.nodes, options.tasks, replicas, demanding).view()
        ids = [service.id for service in view.all(api.Service)]
        seconds, used = [], []
        for _ in range(options.rounds):
            start, cpu = time.perf_counter(), time.process_time()
            planned = preview(view, ids, 100.0, force=False)
            seconds.append(time.perf_counter() - start)
            used.append(time.process_time() - cpu)
        moves = [move for each in planned for move in each.moves]
        after = Counter(task.node_id for task in view.all(api.Task))
        after.subtract(move.source for move in moves)
        after.update(move.target for move in moves)
        counts = [after[node.id] for node in view.all(api.Node)]
        slowest = max(slowest, median(seconds))
        print(
            f"{len(ids):8}  {replicas:8}  {'yes' if demanding else 'no':>5}  {len(moves):5}  "
            f"{f'{min(counts)} to {max(counts)}':>20}  {median(seconds):7.3f}  {median(used):9.3f}"
        )
    return int(slowest > TARGET_SECONDS)


if __name__ == "__main__":
    sys.exit(main())
