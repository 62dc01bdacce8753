"""Keeps half of the host's source ports free of published ports.

A published port is bound, so the host cannot use it for a connection of its own, such as a pull.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from swarmd.dataplane.plan.balancing import HostPort, Target

_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_DEFAULT_RANGE = range(32768, 61000)


def source_ports() -> range:
    """Return the ports from which the kernel chooses for outgoing connections."""
    try:
        first, last = map(int, _RANGE.read_text().split())
    except OSError:
        return _DEFAULT_RANGE
    return range(first, last + 1)


def budget_problem(ports: Iterable[tuple[object, int]], source: range) -> str:
    """Return why these ports, each as (protocol, number), cannot all be published; or ""."""
    counts = Counter(protocol for protocol, number in set(ports) if number in source)
    if max(counts.values(), default=0) <= len(source) // 2:
        return ""
    return (
        f"at most {len(source) // 2} of the ports {source[0]}-{source[-1]} can be published, "
        "because this host needs the others for its own connections: publish fewer or other "
        "ports, or change the sysctl net.ipv4.ip_local_port_range"
    )


def within_budget(
    ports: Mapping[HostPort, list[Target]], source: range
) -> tuple[dict[HostPort, list[Target]], str]:
    """Return the ports that may be published, and the problem if some are left out.

    The services with the fewest ports come first. Ports with the same tasks belong to one service.
    """
    problem = budget_problem(((port.protocol, port.number) for port in ports), source)
    if not problem:
        return dict(ports), ""
    owners = {port: frozenset(address for address, _ in ports[port]) for port in ports}
    sizes, taken, kept = Counter(owners.values()), Counter[str](), {}
    for port in sorted(ports, key=lambda port: (sizes[owners[port]], port.number)):
        taken[port.protocol] += port.number in source
        if port.number not in source or taken[port.protocol] <= len(source) // 2:
            kept[port] = ports[port]
    return kept, f"{len(ports) - len(kept)} published ports are closed on this node: {problem}"
