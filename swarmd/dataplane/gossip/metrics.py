"""The state of a gossip cluster as Prometheus metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmd.dataplane.gossip.cluster import GossipCluster
from swarmd.dataplane.gossip.memberlist import State


class GossipMetrics(Collector):
    """Reads the cluster that `cluster` returns at each request. Without one, all is zero."""

    def __init__(self, cluster: Callable[[], GossipCluster | None]) -> None:
        self._cluster = cluster

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        cluster = self._cluster()
        states = Counter(member.state for member in (cluster.members if cluster else ()))
        members = GaugeMetricFamily(
            "swarmd_gossip_members", "Nodes in the gossip cluster by state", labels=["state"]
        )
        for state in State:
            members.add_metric([state.name.lower()], states[state])
        yield members
        yield GaugeMetricFamily(
            "swarmd_gossip_broadcasts_queued",
            "Gossip events waiting to be sent",
            value=cluster.queued if cluster else 0,
        )
        yield CounterMetricFamily(
            "swarmd_gossip_bulk_syncs",
            "Requests for the records of networks that were responded to",
            value=cluster.networkdb.bulk_syncs if cluster else 0,
        )
