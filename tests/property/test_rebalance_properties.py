"""The plan of a rebalance, against a search through all spreads and against the scheduler."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.cluster.controllers.moves.rebalance import preview
from swarmd.cluster.scheduler import Scheduler
from tests.harness.services.layouts import a_node, a_service, tasks_on
from tests.harness.services.planners import a_context, store_of

# For each node: its zone, how many tasks of the service it has room for, and how many it has.
NODES = st.lists(
    st.tuples(st.sampled_from("ab"), st.integers(0, 4), st.integers(0, 4)), min_size=1, max_size=5
).map(lambda nodes: [(zone, max(room, has), has) for zone, room, has in nodes])


def is_even(counts: Sequence[int], rooms: Sequence[int]) -> bool:
    """Whether none that has room is two tasks behind another."""
    return all(n + 1 >= max(counts) for n, room in zip(counts, rooms, strict=True) if n < room)


def is_spread(counts: Sequence[int], rooms: Sequence[int], zones: Sequence[str]) -> bool:
    members = [[at for at, own in enumerate(zones) if own == zone] for zone in set(zones)]
    parts = [([counts[at] for at in each], [rooms[at] for at in each]) for each in members]
    totals = [sum(part) for part, _ in parts], [sum(room) for _, room in parts]
    return is_even(*totals) and all(is_even(*part) for part in parts)


@given(NODES, st.booleans())
def test_one_service_gets_the_schedulers_spread_with_the_fewest_moves(
    layout: list[tuple[str, int, int]], by_zone: bool
) -> None:
    zones = [zone if by_zone else "" for zone, *_ in layout]
    rooms, has = [room for _, room, _ in layout], [number for *_, number in layout]
    nodes = [a_node(f"n{at}", room, zone=zone) for at, (zone, room, _) in enumerate(layout)]
    service = a_service("web", sum(has))
    service.spec.task.resources.reservations.nano_cpus = 10**9
    if by_zone:
        service.spec.task.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"
    tasks = tasks_on(service, [f"n{at}" for at, number in enumerate(has) for _ in range(number)])

    [planned] = preview(store_of(*nodes, service, *tasks).view(), ["web"], 0.0, force=False)

    after = Counter(task.node_id for task in tasks)
    after.subtract(move.source for move in planned.moves)
    after.update(move.target for move in planned.moves)
    counts = [after[node.id] for node in nodes]
    spreads = [
        each
        for each in product(*(range(room + 1) for room in rooms))
        if sum(each) == sum(has) and is_spread(each, rooms, zones)
    ]
    assert tuple(counts) in spreads
    needed = (sum(max(0, a - b) for a, b in zip(has, each, strict=True)) for each in spreads)
    assert len(planned.moves) == min(needed)
    # The scheduler's own choice for these tasks is one of the spreads, too.
    for task in tasks:
        task.node_id, task.status.state = "", api.TaskState.PENDING
    plan = Scheduler().plan(store_of(*nodes, service, *tasks).view(), "cluster", a_context())
    chosen = Counter(change.object.node_id for change in plan.changes)
    assert tuple(chosen[node.id] for node in nodes) in spreads


@given(st.lists(st.lists(st.integers(0, 3), max_size=6), max_size=6))
def test_several_services_are_spread_and_a_second_plan_moves_nothing(
    layout: list[list[int]],
) -> None:
    nodes = [a_node(f"n{number}") for number in range(4)]
    services = [a_service(f"s{at}", len(where)) for at, where in enumerate(layout)]
    tasks = {
        task.id: task
        for service, where in zip(services, layout, strict=True)
        for task in tasks_on(service, [f"n{number}" for number in where])
    }

    def plan() -> list[tuple[str, str]]:
        view = store_of(*nodes, *services, *tasks.values()).view()
        found = preview(view, [service.id for service in services], 0.0, force=False)
        return [(move.task.id, move.target) for each in found for move in each.moves]

    moves = plan()
    assert len(dict(moves)) == len(moves)
    for id, target in moves:
        tasks[id].node_id = target
    for name in ("", *(service.id for service in services)):
        own = Counter(task.node_id for task in tasks.values() if name in ("", task.service_id))
        counts = [own[node.id] for node in nodes]
        assert max(counts) - min(counts) <= 1
    assert plan() == []
