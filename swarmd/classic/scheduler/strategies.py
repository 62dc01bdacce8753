"""Strategies: the order in which suitable nodes are preferred."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarmd.base.entropy import Entropy
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.errors import NO_RESOURCES, NoNode
from swarmd.classic.scheduler.node import Node

Strategy = Callable[[ContainerConfig, Sequence[Node], Entropy], list[Node]]

# Weight of health against load: health counts up to 100 times this, load up to 200.
_HEALTH_FACTOR = 10


def spread(config: ContainerConfig, nodes: Sequence[Node], entropy: Entropy) -> list[Node]:
    """Return the nodes with room for the container, the least loaded and healthiest first.

    Raises `NoNode` if none has.
    """
    weighed = _weigh(config, nodes, -_HEALTH_FACTOR)
    return [node for weight, node in sorted(weighed, key=_rank)]


def binpack(config: ContainerConfig, nodes: Sequence[Node], entropy: Entropy) -> list[Node]:
    """Return the nodes with room for the container, the fullest and healthiest first.

    So the others stay free for large containers. Raises `NoNode` if none has room.
    """
    weighed = _weigh(config, nodes, _HEALTH_FACTOR)
    return [node for weight, node in sorted(weighed, key=_rank, reverse=True)]


def shuffled(config: ContainerConfig, nodes: Sequence[Node], entropy: Entropy) -> list[Node]:
    """Return the nodes in random order."""
    keyed = [(entropy.token(8), number) for number in range(len(nodes))]
    return [nodes[number] for _, number in sorted(keyed)]


# "binpacking" is an old name that scripts still use.
STRATEGIES: dict[str, Strategy] = {"spread": spread, "binpack": binpack, "random": shuffled}
OLD_NAMES = {"binpacking": "binpack"}


def _rank(weighed: tuple[int, Node]) -> tuple[int, int, str]:
    weight, node = weighed
    # Sorting by name makes the result the same each time when nodes are equal.
    return weight, len(node.containers), node.name


def _weigh(
    config: ContainerConfig, nodes: Sequence[Node], health_factor: int
) -> list[tuple[int, Node]]:
    weighed = []
    for node in nodes:
        load = _load(config, node)
        if load is not None:
            weighed.append((load + health_factor * node.health, node))
    if not weighed:
        raise NoNode(NO_RESOURCES)
    return weighed


def _load(config: ContainerConfig, node: Node) -> int | None:
    """Return the node's load if it ran the container: per cent of CPUs plus per cent of memory.

    None if the container does not fit.
    """
    if node.total_memory < config.memory or node.total_cpus < config.cpus:
        return None
    cpus = memory = 100
    if config.cpus > 0:
        cpus = (node.used_cpus + config.cpus) * 100 // node.total_cpus
    if config.memory > 0:
        memory = (node.used_memory + config.memory) * 100 // node.total_memory
    return cpus + memory if cpus <= 100 and memory <= 100 else None
