"""Where a task may run because of its data, and the texts that explain it."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from swarmd.cluster.model.volumes import is_path


class Requirement(Struct, frozen=True):
    """The ids of the only nodes that may run a task; none if the operator has to decide.

    `volume` is a volume's name or a host path. `reason` names it and its node. `advice` says what
    to do if the task has to wait. The `preferred` nodes are taken if one of them can run the task.
    """

    volume: str
    nodes: frozenset[str]
    reason: str
    advice: str
    preferred: frozenset[str] = frozenset()


def combined(requirements: Sequence[Requirement]) -> Requirement | None:
    """Return what meets all `requirements`, with the texts of the narrowest; None without any."""
    if not requirements:
        return None
    result, *others = sorted(requirements, key=lambda requirement: len(requirement.nodes))
    for other in others if result.nodes else ():
        if not (nodes := result.nodes & other.nodes):
            reason = f"{result.reason} but {other.reason}"
            return Requirement(result.volume, nodes, reason, _advice_if_apart(result, other))
        preferred = result.preferred & other.preferred or result.preferred | other.preferred
        result = replace(result, nodes=nodes, preferred=preferred & nodes)
    return result


def _advice_if_apart(first: Requirement, second: Requirement) -> str:
    first, second = sorted((first, second), key=lambda requirement: is_path(requirement.volume))
    if is_path(first.volume):
        return "Provide both on one node"
    move = f"Bring them to one node with `swarmctl volume move {first.volume} {min(second.nodes)}`"
    return f"{move}, or provide {second.volume} there" if is_path(second.volume) else move
