"""Counters and gauges in prometheus-client's registry. Modules declare theirs when imported.

Names begin with `swarmd_`. Metrics that Docker Engines have too keep Docker Engine's name, for
example `swarm_raft_transaction_latency_seconds`, so that existing dashboards work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    ProcessCollector,
    disable_created_metrics,
    generate_latest,
)
from prometheus_client.core import CounterMetricFamily
from prometheus_client.registry import Collector

# Upper bounds in seconds, the defaults of the Go library.
_DOCKER_BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)


class _TrafficCollector(Collector):
    """Exports the IP traffic of this process's network namespace, as Docker Engine 28 does."""

    def collect(self) -> Iterator[CounterMetricFamily]:
        try:
            lines = Path("/proc/self/net/netstat").read_text().splitlines()
            names, values = (line.split() for line in lines if line.startswith("IpExt:"))
        except (OSError, ValueError):  # Some sandboxes do not have these counters.
            return
        counters = dict(zip(names, values, strict=False))
        for direction, key in (("receive", "InOctets"), ("transmit", "OutOctets")):
            name, text = f"process_network_{direction}_bytes", f"The kernel's counter {key}."
            yield CounterMetricFamily(name, text, int(counters.get(key, 0)))


# Do not export the creation time of each counter and histogram: no dashboard uses it.
_disable: Callable[[], None] = disable_created_metrics
_disable()
registry = CollectorRegistry()
ProcessCollector(registry=registry)
registry.register(_TrafficCollector())


def counter(name: str, text: str, *labels: str) -> Counter:
    """Declare a counter `swarmd_<name>`."""
    return Counter(name, text, labels, namespace="swarmd", registry=registry)


def gauge(name: str, text: str, *labels: str) -> Gauge:
    """Declare a gauge `swarmd_<name>`."""
    return Gauge(name, text, labels, namespace="swarmd", registry=registry)


def histogram(name: str, text: str, *labels: str) -> Histogram:
    """Declare a histogram `swarmd_<name>` (seconds unless the name says otherwise)."""
    return Histogram(name, text, labels, namespace="swarmd", registry=registry)


def stock_histogram(name: str, text: str) -> Histogram:
    """Declare a histogram of times in seconds that Docker Engines have too, under the same name."""
    return Histogram(name, text, registry=registry, buckets=_DOCKER_BUCKETS)


def exposition() -> bytes:
    """Return all declared metrics in the Prometheus text format."""
    return generate_latest(registry)
