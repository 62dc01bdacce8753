"""What is stored about the rotation of the gossip and IPsec keys, besides the keys themselves."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import msgspec
from msgspec import Struct

from swarmd import api
from swarmd.cluster.model.resourcekind import Reader, ResourceKind

KeyTimes: TypeAlias = tuple[tuple[str, int], ...]
"""Names a set of keys without revealing them: the subsystem and lamport time of each, sorted."""


class LaggingEngines(Struct, frozen=True):
    """Docker Engine nodes that are not known to have received later keys than `times`."""

    times: KeyTimes
    node_ids: tuple[str, ...]


class RotationState(Struct, frozen=True):
    """The progress of replacing all keys. Any leader can continue from it."""

    requested: bool = False
    """An admin has asked for new keys. The leader clears this when it sets `steps_left`."""
    steps_left: int = 0
    """How many keys of each subsystem are older than the last request or removal of a node."""
    removed: tuple[str, ...] = ()
    """The ids of the removed nodes for which a rotation has been started."""
    lagging: tuple[LaggingEngines, ...] = ()
    clock: int = 0
    """The cluster's key clock as of `lagging`, which is void once a Docker Engine has rotated."""


ROTATION = ResourceKind(
    "swarmd.key-rotation",
    "swarmd.key-rotation",
    msgspec.json.Decoder(RotationState).decode,
    prefix="swarmd.key-rotation",
    description="The rotation of network keys by swarmd. A Docker Engine does not continue it.",
)
"""One resource, with the key "". A leader that rotates has this name in its Health service."""


def times_of(keys: Iterable[api.EncryptionKey]) -> KeyTimes:
    """Return the Lamport times that identify a set of keys."""
    return tuple(sorted((key.subsystem, key.lamport_time) for key in keys))


def lagging_engines(view: Reader, cluster: api.Cluster) -> dict[str, KeyTimes]:
    """Return the last keys that each lagging Docker Engine is known to have, by node id."""
    state = ROTATION.get(view, "")
    if state is None or state.clock != cluster.encryption_key_lamport_clock:
        return {}
    return {node_id: group.times for group in state.lagging for node_id in group.node_ids}
