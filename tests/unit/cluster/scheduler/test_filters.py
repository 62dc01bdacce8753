"""The scheduler's checks of engine plugins and of availability."""

from __future__ import annotations

import time

import pytest

from swarmd import api
from swarmd.cluster.scheduler.csi import Volumes
from swarmd.cluster.scheduler.filters import filters_for, first_failing_filter
from swarmd.cluster.scheduler.nodes import NodeInfo
from swarmd.cluster.store import Store


def a_node(*plugins: tuple[str, str]) -> NodeInfo:
    node = api.Node(id="n", spec=api.NodeSpec(availability=api.NodeSpec.Availability.ACTIVE))
    node.status.state = api.NodeStatus.READY
    node.description.engine.engine_version = "20.10"
    for kind, name in plugins:
        node.description.engine.plugins.add(type=kind, name=name)
    return NodeInfo(node)


@pytest.mark.parametrize(
    ("plugins", "fits"),
    [
        ([], True),  # the node does not report its log drivers
        ([("Volume", "fluentd")], True),
        ([("Log", "fluentd")], True),
        ([("Log", "fluentd:latest")], True),
        ([("Log", "syslog"), ("Volume", "fluentd")], False),
    ],
)
def test_a_log_driver_must_be_there(plugins: list[tuple[str, str]], fits: bool) -> None:
    task = api.Task(log_driver=api.Driver(name="fluentd"))
    rejection = first_failing_filter(filters_for(task, Volumes(Store().view())), a_node(*plugins))
    assert (rejection is None) == fits
    assert rejection is None or rejection.name == "plugins"


def test_a_node_with_thousands_of_plugins_costs_no_more_per_task() -> None:
    filters = filters_for(api.Task(log_driver=api.Driver(name="fluentd")), Volumes(Store().view()))
    info = a_node(*[("Volume", f"{n}") for n in range(4000)])
    begun = time.process_time()
    for _ in range(3000):
        assert first_failing_filter(filters, info) is None
    assert time.process_time() - begun < 0.5  # takes 3 s if all plugins are checked


@pytest.mark.parametrize("availability", ["PAUSE", "DRAIN"])
@pytest.mark.parametrize(("runtime", "fits"), [("attachment", True), ("container", False)])
def test_an_inactive_node_takes_only_attachments(
    availability: str, runtime: str, fits: bool
) -> None:
    info = a_node()
    info.node.spec.MergeFrom(api.NodeSpec(availability=availability))
    filters = filters_for(api.Task(spec={runtime: {}}), Volumes(Store().view()))
    assert (first_failing_filter(filters, info) is None) == fits
