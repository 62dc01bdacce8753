"""A Docker Engine gets the network keys one at a time, also after it has missed some."""

from __future__ import annotations

from collections import Counter

import pytest

from swarmd import api
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.controllers.keymanager import (
    STEP_SECONDS,
    SUBSYSTEMS,
    KeyManager,
    first_keys,
)
from swarmd.cluster.controllers.removal import with_removed
from swarmd.cluster.model.networkkeys import KeyTimes, lagging_engines, times_of
from swarmd.cluster.store import Store
from swarmd.manager.dispatcher.keys import KeyDelivery
from tests.harness.services.planners import StoreCommitter, a_context, carry_out, store_of


def cluster_of(store: Store) -> api.Cluster:
    cluster = store.view().cluster()
    assert cluster is not None
    return cluster


def current(store: Store) -> KeyTimes:
    return times_of(cluster_of(store).network_bootstrap_keys)


def after_a_removal() -> Store:
    cluster = api.Cluster(id="c1", spec={"annotations": {"name": "default"}})
    engine = api.Node(id="engine", description={"hostname": "e"}, status={"state": "READY"})
    store = store_of(first_keys(cluster, a_context()), engine)
    removed = with_removed(cluster_of(store), [api.Node(id="gone")], 0.0)
    StoreCommitter(store).now(lambda tx: tx.update(removed))
    return store


def step(store: Store, delivery: KeyDelivery) -> None:
    context = a_context(STEP_SECONDS, memo=0.0)
    carry_out(store, KeyManager(lambda: delivery.received).plan(store.view(), "c1", context))


@pytest.mark.parametrize("new_leader", [False, True])
@pytest.mark.parametrize("followed", [0, 1, 2, 3])
def test_an_engine_is_led_through_the_steps_that_it_missed(followed: int, new_leader: bool) -> None:
    store, delivery = after_a_removal(), KeyDelivery(SeededEntropy(1))
    delivery.open_stream(store.view(), "engine", restarted=True)
    held = current(store)
    for number in range(4):  # the last plan only notes who has followed
        step(store, delivery)
        delivery.next_keys(store.view(), "engine")
        if number < followed:
            held = current(store)
            delivery.note_heartbeat("engine")
    if new_leader:
        delivery = KeyDelivery(SeededEntropy(2))
    delivery.open_stream(store.view(), "engine", restarted=False)
    for keys in delivery.next_keys(store.view(), "engine"):
        assert Counter(key.subsystem for key in keys) == dict.fromkeys(SUBSYSTEMS, 3)
        added = [subsystem for subsystem, time in times_of(keys) if (subsystem, time) not in held]
        assert added == ([] if followed == 3 else list(SUBSYSTEMS))
        held = times_of(keys)
    assert held == current(store)
    delivery.note_heartbeat("engine")
    step(store, delivery)
    assert lagging_engines(store.view(), cluster_of(store)) == {}


def test_a_restarted_engine_gets_the_current_keys_and_a_removed_node_none() -> None:
    store, delivery = after_a_removal(), KeyDelivery(SeededEntropy(1))
    for _ in range(3):
        step(store, delivery)
    delivery.open_stream(store.view(), "engine", restarted=True)
    assert list(map(times_of, delivery.next_keys(store.view(), "engine"))) == [current(store)]
    assert delivery.next_keys(store.view(), "gone") == [()]
