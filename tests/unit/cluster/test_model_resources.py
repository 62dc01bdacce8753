"""Calculation of a node's free resources."""

from __future__ import annotations

import time

from swarmd import api
from swarmd.cluster.model.resources import Free


def named(kind: str, value: str) -> api.GenericResource:
    resource = api.NamedGenericResource(kind=kind, value=value)
    return api.GenericResource(named_resource_spec=resource)


def wanted(kind: str, count: int) -> api.Resources:
    spec = api.DiscreteGenericResource(kind=kind, value=count)
    return api.Resources(generic=[api.GenericResource(discrete_resource_spec=spec)])


def test_named_resources_are_given_in_their_order_and_come_back() -> None:
    free = Free(api.Resources(generic=[named("gpu", name) for name in "cab"]))
    task = api.Task(assigned_generic_resources=free.pick(wanted("gpu", 2)))
    assert task.assigned_generic_resources == [named("gpu", "a"), named("gpu", "b")]
    free.take(task)
    assert not free.fits(wanted("gpu", 2))
    free.release(task)
    assert free.pick(wanted("gpu", 3)) == [named("gpu", name) for name in "abc"]


def test_a_node_with_very_many_named_resources_costs_little() -> None:
    """Other managers may have stored such a node.

    Every new leader reads it before any other work.
    """
    total = api.Resources(generic=[named("gpu", f"{n * 7919 % 32_000}") for n in range(32_000)])
    begun = time.process_time()
    Free(total)
    assert time.process_time() - begun < 1  # sorting after each one takes 5 s
