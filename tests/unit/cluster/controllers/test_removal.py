"""Workers with a limited time of absence are removed after it. Other nodes stay."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.controllers.removal import AbsentNodes
from swarmd.cluster.store import Store
from tests.harness.services.planners import a_context, carry_out, plan_twice, settle, store_of

NOW = 1_800_000_000.0
STATE = api.NodeStatus.State


def a_token_node(id: str, *, state: STATE = STATE.DOWN, name: str = "h", **labels: str) -> api.Node:
    node = api.Node(id=id)
    node.spec.annotations.labels.update({f"swarmd.{key}": text for key, text in labels.items()})
    node.status.state = state
    if name:
        node.description.hostname = name
    return node


def a_swarm(*nodes: api.Node) -> Store:
    cluster = api.Cluster(id="c")
    cluster.spec.annotations.name = "default"
    return store_of(cluster, *nodes)


def left(store: Store) -> list[str]:
    return [node.id for node in store.view().all(api.Node)]


def test_a_node_that_was_down_for_too_long_is_removed_and_cannot_return() -> None:
    store = a_swarm(
        a_token_node("away", ephemeral="10m"),
        a_token_node("back", ephemeral="10m", state=STATE.READY),
        a_token_node("host"),
    )
    planner = AbsentNodes()
    first = plan_twice(planner, store, "nodes", a_context(NOW))
    assert (first.changes, first.wake_at) == ((), NOW + 600)
    early = plan_twice(planner, store, "nodes", a_context(NOW + 599, memo=first.memo))
    assert (early.changes, early.wake_at) == ((), NOW + 600)
    due = plan_twice(planner, store, "nodes", a_context(NOW + 600, memo=first.memo))
    carry_out(store, due)
    cluster = store.view().cluster()
    assert cluster is not None and list(cluster.blacklisted_certificates) == ["away"]
    assert left(store) == ["away", "back", "host"]
    settle(planner, store, NOW + 601)
    assert left(store) == ["back", "host"]


def test_a_node_that_came_back_begins_again() -> None:
    store = a_swarm(a_token_node("n", ephemeral="10m", state=STATE.READY))
    plan = plan_twice(AbsentNodes(), store, "nodes", a_context(NOW, memo={"n": NOW - 599}))
    assert (plan.memo, plan.wake_at) == (None, None)


@pytest.mark.parametrize("label", ["hostname", "ephemeral"])
@pytest.mark.parametrize(("seconds", "gone"), [(299, False), (300, True)])
def test_a_node_that_never_registers_is_removed(label: str, seconds: int, gone: bool) -> None:
    store = a_swarm(a_token_node("n", state=STATE.UNKNOWN, name="", **{label: "1s"}))
    memo = plan_twice(AbsentNodes(), store, "nodes", a_context(NOW)).memo
    plan = plan_twice(AbsentNodes(), store, "nodes", a_context(NOW + seconds, memo=memo))
    assert bool(plan.changes) is gone


def test_a_node_that_registered_under_its_name_stays() -> None:
    store = a_swarm(a_token_node("n", hostname="web-*", name="web-1"))
    assert plan_twice(AbsentNodes(), store, "nodes", a_context(NOW)).wake_at is None


def test_a_thousand_nodes_that_went_together_are_removed() -> None:
    store = a_swarm(*(a_token_node(f"n{number:04}", ephemeral="0s") for number in range(1000)))
    settle(AbsentNodes(), store, NOW, rounds_max=12)
    assert left(store) == []


def test_a_clock_that_is_set_ends_no_absence() -> None:
    store = a_swarm(a_token_node("n", ephemeral="10m"))
    context = a_context(NOW)
    memo = plan_twice(AbsentNodes(), store, "nodes", context).memo
    for step in (-7200, 7200):
        later = replace(a_context(NOW + step, memo=memo), uptime=context.uptime + 60)
        plan = AbsentNodes().plan(store.view(), "nodes", later)
        assert (plan.changes, plan.wake_at) == ((), NOW + step + 540)
