"""Prometheus metrics of a swarm, computed at each request.

Metrics `swarm_*` are those of Docker Engine; `swarmd_*` are ours.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

from swarmd import api
from swarmd.base.clock import SystemClock
from swarmd.base.errors import SwarmError
from swarmd.base.metrics import registry
from swarmd.cluster.ca import chains
from swarmd.cluster.model.quorum import majority
from swarmd.cluster.model.states import is_wanted
from swarmd.cluster.model.statuses import live_node_ids, service_status
from swarmd.cluster.store import Store, View
from swarmd.cluster.store.kinds import number
from swarmd.daemon.objectmetrics import (
    drain_metrics,
    node_metrics,
    schedule_metrics,
    service_metrics,
    user_metrics,
    volume_metrics,
)
from swarmd.dataplane.gossip.metrics import GossipMetrics
from swarmd.node.swarm import SwarmNode
from swarmd.node.swarmstate import LocalNodeState

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

NETWORK_SERVICE_TIMEOUT_SECONDS = 2.0
_NUMBER = re.compile(r"\b[0-9]+ nodes?\b|\b[0-9]+\b")
_TOTALS = (
    ("services", api.Service),
    ("networks", api.Network),
    ("secrets", api.Secret),
    ("configs", api.Config),
)


async def all_metrics(node: SwarmNode, *others: Collector) -> bytes:
    """Return the metrics of this process, its swarm and its network service, as Prometheus text."""
    service = None
    if node.network is not None and node.network.status is not None:
        with suppress(SwarmError, TimeoutError):
            async with asyncio.timeout(NETWORK_SERVICE_TIMEOUT_SECONDS):
                service = await node.network.client.metrics()
    return generate_latest(WithNetworkService([registry, SwarmMetrics(node), *others], service))


class WithNetworkService(Collector):
    """The metrics of `own`, and those in the text `service` (None if it did not respond).

    The service has the gossip port where it runs, so its gossip metrics replace this process's.
    """

    def __init__(self, own: Iterable[Collector], service: bytes | None) -> None:
        self._own = own
        self._service = service

    def collect(self) -> Iterator[Metric]:
        """Yield each family once."""
        families = {
            family.name: family for collector in self._own for family in collector.collect()
        }
        text = re.sub(r"\bprocess_", "swarmd_network_process_", (self._service or b"").decode())
        for family in text_string_to_metric_families(text):
            if family.name.startswith(("swarmd_network_", "swarmd_gossip_")):
                families[family.name] = family
        yield from families.values()
        is_up = self._service is not None
        yield _gauge("swarmd_network_up", "1 if the network service responds", is_up)


class SwarmMetrics(Collector):
    """Metrics of this node and its swarm. Without a manager on this node, all counts are zero."""

    def __init__(self, node: SwarmNode) -> None:
        self._node = node

    def collect(self) -> Iterator[Metric]:
        """Compute and yield all metrics. Called by the Prometheus library at each request."""
        runtime = self._node.runtime
        info = GaugeMetricFamily(
            "swarm_node_info", "Ids of this node and its swarm", labels=["node_id", "swarm_id"]
        )
        if runtime is not None:
            info.add_metric([runtime.identity.node_id, runtime.identity.organization], 1)
        yield info
        manager = runtime.manager if runtime is not None else None
        yield _gauge("swarm_node_manager", "1 if this node is a manager", manager is not None)
        yield from _of_node(self._node, manager)
        yield from _of_quorum(manager)
        yield from _of_manager(manager)
        relay = self._node.network.relay if self._node.network else None
        yield from GossipMetrics(lambda: relay.cluster if relay else None).collect()


def _of_node(node: SwarmNode, manager: Manager | None) -> Iterator[Metric]:
    state = GaugeMetricFamily(
        "swarmd_local_state", "1 for this node's state, as in `info`", labels=["state"]
    )
    for known_state in LocalNodeState:
        state.add_metric([known_state.value], known_state is node.local_state)
    yield state
    wanted = node.network is not None and node.runtime is not None and node.network.is_expected
    yield _gauge("swarmd_network_expected", "1 if this node should have a network service", wanted)
    periods = {}
    if node.runtime is not None:
        periods["node"] = (node.runtime.identity.not_before, node.runtime.identity.not_after)
    if manager is not None and (cluster := manager.store.view().cluster()):
        with suppress(SwarmError):
            periods["root"] = chains.validity(chains.parse(cluster.root_ca.ca_cert)[0])
    for index, name in enumerate(("start", "expiry")):
        family = GaugeMetricFamily(
            f"swarmd_certificate_{name}_timestamp_seconds",
            f"The {name} of this node's certificate, and on a manager of the root certificate",
            labels=["certificate"],
        )
        for certificate, period in periods.items():
            family.add_metric([certificate], period[index])
        yield family


def _of_quorum(manager: Manager | None) -> Iterator[Metric]:
    members = manager.raft.members() if manager is not None else []
    has_leader = any(member.leader and member.reachable for member in members)
    yield _gauge(
        "swarmd_manager_has_leader", "1 if this manager is in contact with a leader", has_leader
    )
    family = GaugeMetricFamily(
        "swarmd_managers", "Managers; only the leader knows which are reachable", labels=["count"]
    )
    family.add_metric(["total"], len(members))
    family.add_metric(["reachable"], sum(member.reachable for member in members))
    family.add_metric(["quorum"], majority(len(members)) if members else 0)
    yield family
    term = manager.raft.term if manager is not None else 0
    yield _gauge("swarmd_raft_term", "The Raft term, which grows with each election", term)


def _of_manager(manager: Manager | None) -> Iterator[Metric]:
    leads = manager is not None and manager.raft.is_leader()
    yield _gauge("swarm_manager_leader", "1 if this manager is the leader", leads)
    view = (manager.store if manager is not None else Store()).view()
    nodes = Counter(int(node.status.state) for node in view.all(api.Node))
    yield _by_state("swarm_manager_nodes", "Nodes by state", api.NodeStatus.State.items(), nodes)
    tasks = Counter(int(task.status.state) for task in view.all(api.Task))
    yield _by_state("swarm_manager_tasks_total", "Tasks by state", api.TaskState.items(), tasks)
    for name, kind in _TOTALS:
        yield _gauge(f"swarm_manager_{name}_total", f"{name} in the store", view.count(kind))
    yield replicas(view)
    yield waiting(view)
    yield from node_metrics(view)
    yield from service_metrics(view)
    yield from schedule_metrics(view)
    yield from drain_metrics(view, SystemClock().now())
    yield from volume_metrics(view)
    yield from user_metrics(view)


def replicas(view: View) -> GaugeMetricFamily:
    """Return how many tasks of each service are wanted and running, counted as in `service ls`."""
    family = GaugeMetricFamily(
        "swarmd_service_replicas", "Tasks of a service", labels=["service", "count"]
    )
    live = live_node_ids(view.all(api.Node))
    for service in view.all(api.Service):
        name = service.spec.annotations.name
        status = service_status(service.id, service, view.by(api.Task, "service", service.id), live)
        family.add_metric([name, "desired"], status.desired_tasks)
        family.add_metric([name, "running"], status.running_tasks)
    return family


def waiting(view: View) -> GaugeMetricFamily:
    """Return how many tasks wait for a node or an address, by the reason that `service ps` shows.

    Numbers in a reason are left out, to keep the number of different reasons small.
    """
    reasons = Counter(
        _NUMBER.sub("N", task.status.err) or "none yet"
        for state in (api.TaskState.NEW, api.TaskState.PENDING)
        for task in view.by(api.Task, "waiting", number(state))
        if is_wanted(task)
    )
    family = GaugeMetricFamily("swarmd_tasks_waiting", "Tasks that wait", labels=["reason"])
    for reason, count in sorted(reasons.items()):
        family.add_metric([reason], count)
    return family


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, text, value=value)


def _by_state(
    name: str, text: str, states: Iterable[tuple[str, int]], found: Counter[int]
) -> GaugeMetricFamily:
    family = GaugeMetricFamily(name, text, labels=["state"])
    for state, value in states:
        family.add_metric([state.lower()], found[value])
    return family
