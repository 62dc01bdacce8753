"""Filters. Each takes nodes and returns those that may run the container."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_address
from typing import Any

from msgspec import Struct

from swarmd.classic.scheduler import expressions
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.errors import NO_HEALTHY_NODE, NO_SLOTS, BadExpression, NoNode
from swarmd.classic.scheduler.expressions import Expression
from swarmd.classic.scheduler.names import split_reference
from swarmd.classic.scheduler.node import Node

Nodes = list[Node]


class NodeFilter(Struct, frozen=True):
    """One rule by which nodes are excluded, with its name in the options of `swarm manage`.

    `keep` returns the nodes that pass. `describe` returns the container's conditions for error
    texts.
    """

    name: str
    keep: Callable[[ContainerConfig, Nodes, bool], Nodes]  # raises NoNode, BadExpression
    describe: Callable[[ContainerConfig], list[str]]


def _healthy(config: ContainerConfig, nodes: Nodes, soft: bool) -> Nodes:
    kept = [node for node in nodes if node.health > 0]
    if not kept:
        raise NoNode(NO_HEALTHY_NODE)
    return kept


def _with_ports(config: ContainerConfig, nodes: Nodes, soft: bool) -> Nodes:
    if config.network_mode == "host":
        for port in sorted(config.body.get("ExposedPorts") or {}):
            nodes = _need(
                [node for node in nodes if not _exposed(node, port)],
                f"unable to find a node with port {port} available in the Host mode",
            )
        return nodes
    for binding in _bindings(config.host.get("PortBindings")):
        nodes = _need(
            [node for node in nodes if not _in_use(node, binding)],
            f"unable to find a node with port {binding.get('HostPort', '')} available",
        )
    return nodes


def _exposed(node: Node, port: str) -> bool:
    for container in node.containers:
        host = container.info.get("HostConfig") or {}
        if host.get("NetworkMode") == "host":
            config = container.info.get("Config") or {}
            if port in (config.get("ExposedPorts") or {}):
                return True
    return False


def _in_use(node: Node, wanted: dict[str, Any]) -> bool:
    for container in node.containers:
        if container.id:
            host = container.info.get("HostConfig") or {}
            network = container.info.get("NetworkSettings") or {}
            taken = [*_bindings(host.get("PortBindings")), *_bindings(network.get("Ports"))]
        else:
            taken = list(_bindings(container.config.host.get("PortBindings")))
        if any(_same_port(wanted, other) for other in taken):
            return True
    return False


def _bindings(ports: Any) -> Iterator[dict[str, Any]]:
    for port in sorted(ports or {}):
        for binding in ports[port] or ():
            if isinstance(binding, dict):
                yield binding


def _same_port(wanted: dict[str, Any], taken: dict[str, Any]) -> bool:
    port = taken.get("HostPort")
    if not port or port != wanted.get("HostPort"):
        return False
    ours, theirs = wanted.get("HostIp") or "", taken.get("HostIp") or ""
    return ours == theirs or _all_interfaces(ours) or _all_interfaces(theirs)


def _all_interfaces(ip: str) -> bool:
    try:
        return not ip or ip_address(ip).is_unspecified
    except ValueError:
        return False


def _describe_ports(config: ContainerConfig) -> list[str]:
    if config.network_mode == "host":
        return [
            f"port {port} (Host mode)" for port in sorted(config.body.get("ExposedPorts") or {})
        ]
    return [
        f"port {binding.get('HostPort', '')} (Bridge mode)"
        for binding in _bindings(config.host.get("PortBindings"))
    ]


def _with_slots(config: ContainerConfig, nodes: Nodes, soft: bool) -> Nodes:
    return _need([node for node in nodes if _has_slot(node)], NO_SLOTS)


def _has_slot(node: Node) -> bool:
    try:
        slots = int(node.labels["containerslots"])
    except (KeyError, ValueError):  # A missing or non-numeric label sets no limit.
        return True
    return len(node.containers) < slots


def _with_dependencies(config: ContainerConfig, nodes: Nodes, soft: bool) -> Nodes:
    if not nodes:
        return nodes
    needed = [
        str(item).partition(":")[0]
        for key in ("VolumesFrom", "Links")
        for item in config.host.get(key) or ()
    ]
    if config.network_mode.startswith("container:"):
        needed.append(config.network_mode.removeprefix("container:"))
    return _need(
        [node for node in nodes if all(node.container(name) for name in needed)],
        "Unable to find a node fulfilling all dependencies: " + " ".join(_describe_needs(config)),
    )


def _describe_needs(config: ContainerConfig) -> list[str]:
    needs = [f"--volumes-from={item}" for item in config.host.get("VolumesFrom") or ()]
    needs += [f"--link={item}" for item in config.host.get("Links") or ()]
    if config.network_mode.startswith("container:"):
        needs.append(f"--net={config.network_mode}")
    return needs


def _conditional(
    kind: str, noun: str, holds: Callable[[Expression, Node], bool]
) -> Callable[[ContainerConfig, Nodes, bool], Nodes]:
    """Return a filter for the container's expressions of one `kind`, such as constraints.

    `holds` checks an expression on a node. If the filter is called with `soft` False, it ignores
    soft expressions. `noun` names the kind in error texts.
    """

    def keep(config: ContainerConfig, nodes: Nodes, soft: bool) -> Nodes:
        for condition in expressions.parse(config.expressions(kind)):
            if condition.soft and not soft:
                continue
            nodes = _need(
                [node for node in nodes if holds(condition, node)],
                f"unable to find a node that satisfies the {noun} {condition}",
            )
        return nodes

    return keep


def _affinity_holds(condition: Expression, node: Node) -> bool:
    found: list[str] = []
    if condition.key == "container":
        for container in node.containers:
            if container.names:
                found += [container.id, container.names[0].removeprefix("/")]
    elif condition.key == "image":
        for image in node.images:
            tags = list(image.get("RepoTags") or ())
            found += [str(image.get("Id") or ""), *tags]
            found += [split_reference(tag)[0] for tag in tags]
    else:
        for container in node.containers:
            labels = container.summary.get("Labels") or container.config.labels
            found.append(labels.get(condition.key) or "")
    return condition.matches(*found)


def _constraint_holds(condition: Expression, node: Node) -> bool:
    if condition.key == "node":
        return condition.matches(node.id, node.name)
    return condition.matches(node.labels.get(condition.key, ""))


def _on_whitelist(condition: Expression, node: Node) -> bool:
    return node.name in condition.value.split("|")


def _need(nodes: Nodes, message: str) -> Nodes:
    if not nodes:
        raise NoNode(message)
    return nodes


def _describer(kind: str, *, softness: bool) -> Callable[[ContainerConfig], list[str]]:
    def describe(config: ContainerConfig) -> list[str]:
        return [
            f"{item} (soft={str(item.soft).lower()})" if softness else str(item)
            for item in expressions.parse(config.expressions(kind))
        ]

    return describe


# In the order they are applied and shown.
FILTERS: dict[str, NodeFilter] = {
    made.name: made
    for made in (
        NodeFilter("health", _healthy, lambda config: []),
        NodeFilter("port", _with_ports, _describe_ports),
        NodeFilter("containerslots", _with_slots, lambda config: ["available container slots"]),
        NodeFilter("dependency", _with_dependencies, _describe_needs),
        NodeFilter(
            "affinity",
            _conditional("affinities", "affinity", _affinity_holds),
            _describer("affinities", softness=True),
        ),
        NodeFilter(
            "constraint",
            _conditional("constraints", "constraint", _constraint_holds),
            _describer("constraints", softness=False),
        ),
        NodeFilter(
            "whitelist",
            _conditional("whitelists", "whitelist", _on_whitelist),
            _describer("whitelists", softness=True),
        ),
    )
}


def apply(
    filters: Sequence[NodeFilter], config: ContainerConfig, nodes: Sequence[Node], *, soft: bool
) -> Nodes:
    """Return the nodes that pass all filters. With `soft`, preferences count like conditions.

    If no node is left after a filter, raises `NoNode` with the conditions of the filters so far.
    """
    kept = list(nodes)
    for number, filter in enumerate(filters):
        try:
            kept = filter.keep(config, kept, soft)
        except (NoNode, BadExpression) as error:
            if filter.name == "health":
                raise
            raise NoNode(
                "Unable to find a node that satisfies the following conditions "
                + _conditions(filters[: number + 1], config)
            ) from error
    return kept


def _conditions(filters: Sequence[NodeFilter], config: ContainerConfig) -> str:
    text = ""
    for filter in filters:
        try:
            found = filter.describe(config)
        except BadExpression as error:
            return f"{text}\nerror from {filter.name} filter: {error.message}"
        if found:
            text += f"\n[{' '.join(found)}]"
    return text
