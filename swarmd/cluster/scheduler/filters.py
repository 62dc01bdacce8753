"""Which nodes can run a task, and the reasons, in SwarmKit's texts, why others cannot.

Filters are checked in order, and a node is counted under the first one that refuses it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from swarmd import api
from swarmd.base.labels import ALLOW_FLAG, not_allowed
from swarmd.cluster.model import constraints
from swarmd.cluster.model.extensions import permissions
from swarmd.cluster.model.networks import is_overlay
from swarmd.cluster.model.nodes import NO_OVERLAY_LABEL, lacks_engine
from swarmd.cluster.model.resources import HostPort
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.csi import Volumes, cluster_mounts
from swarmd.cluster.scheduler.nodes import NodeInfo, host_ports
from swarmd.cluster.scheduler.requirements import Requirement

Check: TypeAlias = Callable[[NodeInfo], bool]

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_NO_LOG_DRIVER = ("", "none")
_NONE: frozenset[str] = frozenset()


class Filter(Struct, frozen=True):
    """A condition that a node must meet to run a task, and texts that say why nodes do not.

    `one` is the text for a single node, `many` for several, `text` without their number.
    """

    name: str
    accepts: Check
    text: str
    one: str
    many: str
    advice: str = ""
    """Only in the filter of a bound volume, whose `text` begins the reason of a waiting task."""
    preferred: frozenset[str] = frozenset()
    """The ids of the accepted nodes that come first, if one of them can run the task."""

    def explain(self, count: int) -> str:
        """Return the text that says why `count` nodes were refused."""
        return self.one if count == 1 else self.many.format(count)


class Demands(NamedTuple):
    """All that the filters read of a task: tasks with equal demands fit the same nodes."""

    reservations: bytes
    ports: tuple[HostPort, ...]
    max_replicas: tuple[str, int] | None  # of a service
    plugins: tuple[tuple[str, str], ...]
    constraints: tuple[str, ...]
    platforms: tuple[tuple[str, str], ...]
    cluster_volumes: tuple[tuple[str, bool], ...]  # source, and whether it is read-only
    permissions: tuple[str, ...]

    @property
    def depends_on_tasks(self) -> bool:
        """True if other tasks can change whether a node meets these demands."""
        return bool(self.reservations or self.ports or self.max_replicas or self.cluster_volumes)


def demands_of(task: api.Task) -> Demands:
    """Return what a task demands of its node."""
    placement = task.spec.placement
    return Demands(
        task.spec.resources.reservations.SerializeToString(deterministic=True),
        tuple(host_ports(task)),
        (task.service_id, placement.max_replicas) if placement.max_replicas else None,
        tuple(wanted_plugins(task)),
        tuple(placement.constraints),
        tuple((platform.architecture, platform.os) for platform in placement.platforms),
        tuple((mount.source, mount.readonly) for mount in cluster_mounts(task)),
        permissions(task),
    )


def filters_for(task: api.Task, volumes: Volumes) -> list[Filter]:
    """The filters that apply to a task, in the order in which they are checked."""
    made = (
        _ready,
        _engine,
        _resources,
        _overlay,
        _plugins,
        _privileges,
        _constraints,
        _platforms,
        _ports,
        _replicas,
    )
    filters = [found for make in made if (found := make(task)) is not None]
    if mounts := cluster_mounts(task):
        filters.append(_volumes(mounts, volumes))
    if requirement := volumerules.requirement(volumes.local, task):
        filters.insert(0, _binding(requirement))
    return filters


def first_failing_filter(filters: Sequence[Filter], info: NodeInfo) -> Filter | None:
    """The first of the `filters` that refuses a node; None if the node can run the task."""
    for node_filter in filters:
        if not node_filter.accepts(info):
            return node_filter
    return None


def explanation(rejections: Iterable[tuple[Filter, int]]) -> str:
    """Return one text that says how many nodes each filter has refused, the most frequent first."""
    ordered = sorted(rejections, key=lambda item: -item[1])
    return "; ".join(node_filter.explain(count) for node_filter, count in ordered)


def _on_nodes(name: str, accepts: Check, text: str) -> Filter:
    return Filter(name, accepts, text, f"{text} on 1 node", f"{text} on {{}} nodes")


def _binding(requirement: Requirement) -> Filter:
    def accepts(info: NodeInfo) -> bool:
        return info.node.id in requirement.nodes

    text = requirement.reason
    many = text.replace("{", "{{").replace("}", "}}")
    return Filter("binding", accepts, text, text, many, requirement.advice, requirement.preferred)


def _ready(task: api.Task) -> Filter:
    # Unlike in SwarmKit, a standalone container gets its address on a paused or drained node too.
    is_attachment = task.spec.HasField("attachment")

    def accepts(info: NodeInfo) -> bool:
        is_active = info.node.spec.availability == api.NodeSpec.Availability.ACTIVE
        return info.node.status.state == api.NodeStatus.State.READY and (is_active or is_attachment)

    text = "not available for new tasks"
    return Filter("ready", accepts, text, f"1 node {text}", f"{{}} nodes {text}")


def _engine(task: api.Task) -> Filter:
    return _on_nodes("engine", lambda info: not lacks_engine(info.node), "no container engine")


def _resources(task: api.Task) -> Filter | None:
    wanted = task.spec.resources.reservations
    if not (wanted.nano_cpus or wanted.memory_bytes or wanted.generic):
        return None
    return _on_nodes("resources", lambda info: info.free.fits(wanted), "insufficient resources")


def _overlay(task: api.Task) -> Filter | None:
    """Refuse the nodes of swarmd that say why they have no overlay networks."""
    if not any(is_overlay(attachment.network) for attachment in task.networks):
        return None

    def accepts(info: NodeInfo) -> bool:
        return NO_OVERLAY_LABEL not in info.node.description.engine.labels

    text = "no overlay networks"
    advice = "(they need root, iproute2, nftables and conntrack: see `swarmctl task why`)"
    one, many = f"{text} on 1 node {advice}", f"{text} on {{}} nodes {advice}"
    return Filter("overlay", accepts, text, one, many)


def _plugins(task: api.Task) -> Filter | None:
    wanted = wanted_plugins(task)
    if not wanted:
        return None
    return _on_nodes("plugins", lambda info: not missing_plugins(wanted, info), "missing plugin")


def wanted_plugins(task: api.Task) -> list[tuple[str, str]]:
    """Return type and name of each engine plugin that a task needs."""
    wanted = [("Volume", name) for name in _volume_drivers(task)]
    wanted += [("Network", attachment.network.driver_state.name) for attachment in task.networks]
    log_driver = task.log_driver.name
    return wanted if log_driver in _NO_LOG_DRIVER else [*wanted, ("Log", log_driver)]


def missing_plugins(wanted: Iterable[tuple[str, str]], info: NodeInfo) -> list[tuple[str, str]]:
    """Return those of the wanted plugins that a node's engine does not have."""
    if not info.node.description.HasField("engine"):
        return []
    offered = info.plugins
    return [
        (kind, name)
        for kind, name in wanted
        if (kind != "Log" or kind in offered)
        and offered.get(kind, _NONE).isdisjoint((name, f"{name}:latest"))
    ]


def _volume_drivers(task: api.Task) -> list[str]:
    mounts = task.spec.container.mounts
    names = [
        mount.volume_options.driver_config.name
        for mount in mounts
        if mount.type == api.Mount.Type.VOLUME
    ]
    return [name for name in names if name not in ("", "local")]


def _privileges(task: api.Task) -> Filter | None:
    """Refuse nodes that do not allow the task's privileges.

    Clients add equivalent constraints for Docker Engine leaders. This filter runs before the
    constraints, so that the error names the flag.
    """
    needed = permissions(task)
    if not needed:
        return None

    def accepts(info: NodeInfo) -> bool:
        return not not_allowed(needed, info.node.description.engine.labels)

    text = f"{', '.join(needed)} not allowed"
    advice = f"(start swarmd with {ALLOW_FLAG} {','.join(needed)})"
    one, many = f"{text} on 1 node {advice}", f"{text} on {{}} nodes {advice}"
    return Filter("privileges", accepts, text, one, many)


def _constraints(task: api.Task) -> Filter | None:
    parsed = constraints.readable(task.spec.placement)
    if not parsed:
        return None

    def accepts(info: NodeInfo) -> bool:
        return constraints.node_matches(parsed, info.node)

    return _on_nodes("constraints", accepts, "scheduling constraints not satisfied")


def _platforms(task: api.Task) -> Filter | None:
    wanted = [
        (_normal(platform.architecture), platform.os) for platform in task.spec.placement.platforms
    ]
    if not wanted:
        return None

    def accepts(info: NodeInfo) -> bool:
        own = info.node.description.platform
        return any(
            (not arch or arch == _normal(own.architecture)) and (not os or os == own.os)
            for arch, os in wanted
        )

    return _on_nodes("platforms", accepts, "unsupported platform")


def _normal(architecture: str) -> str:
    lowered = architecture.lower()
    return _ARCHITECTURES.get(lowered, lowered)


def _ports(task: api.Task) -> Filter | None:
    wanted = host_ports(task)
    if not wanted:
        return None
    text = "host-mode port already in use"
    return _on_nodes("ports", lambda info: all(info.ports[port] <= 0 for port in wanted), text)


def _replicas(task: api.Task) -> Filter | None:
    limit = task.spec.placement.max_replicas
    if not limit:
        return None
    text = "max replicas per node limit exceed"

    def accepts(info: NodeInfo) -> bool:
        return info.by_service[task.service_id] < limit

    return Filter("replicas", accepts, text, text, text)


def _volumes(mounts: Sequence[api.Mount], volumes: Volumes) -> Filter:
    text = "cannot fulfill requested CSI volume mounts"
    return _on_nodes("volumes", lambda info: not volumes.choose(mounts, info.node).rejection, text)
