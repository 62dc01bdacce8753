"""What a node records about the data on its own disk, and what it exchanges with the leader.

The replicated state can go back in time, and disks do not. So each copy of a volume has a record on
its node that says whether it is current. See docs/design/volumes.md.
"""

from __future__ import annotations

from enum import Enum
from functools import lru_cache
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from swarmd import api
from swarmd.base.labels import REPORT_LABEL
from swarmd.cluster.model.volumes import CopyState

# A longer `Report` in the engine label `REPORT_LABEL` is ignored.
REPORT_BYTES_MAX = 128 << 10
# The label of a task with its `Claim`s by volume or directory, as JSON. A replica that is bound to
# nothing has "{}". A task without the label was placed without regard to bindings.
CLAIMS_LABEL = "swarmd.claims"

# Generations stop growing here, so that no node can push those of others beyond what can be read.
GENERATION_MAX = 1 << 53

_Id = Annotated[str, Meta(pattern=r"\A[a-zA-Z0-9-]{0,64}\Z")]


class RecordState(Enum):
    """What a node knows about its copy."""

    RECEIVED = "received"  # A move has completed it, but the source may still be the current one.
    CURRENT = "current"
    MOVED = "moved"  # Another copy has replaced it. This record outlives the volume.


class CopyRecord(Struct, frozen=True, array_like=True):
    """A node's record of its copy of one volume, modelled on DRBD's generation identifiers.

    Copies with equal `data_id` descend from each other, and the higher `generation` is the newer.
    In the state MOVED, both describe the copy that has replaced this one, on the node `moved_to`.
    `used_at` is when a task last had the copy, in seconds since the epoch, or 0.
    """

    data_id: _Id
    generation: Annotated[int, Meta(ge=0, le=GENERATION_MAX)]
    state: RecordState = RecordState.CURRENT
    used_at: Annotated[int, Meta(ge=0, lt=1 << 36)] = 0
    moved_to: _Id = ""


class PathKind(Enum):
    """What a host has at the source of a bind mount."""

    UNKNOWN = "unknown"
    MISSING = "missing"
    FILE = "file"  # also a socket or a device
    SHARED = "shared"  # on a network or cluster file system
    DIRECTORY = "directory"
    EMPTY = "empty"  # a directory without entries
    CREATED = "created"  # an empty one that was created for a task, not by the operator
    WRITTEN = "written"  # such a directory with entries


class Report(Struct, frozen=True, omit_defaults=True):
    """A node's records by the volume's name, and what it has at the paths of its `Notice`.

    `anonymous` has, by a service's id, where its last task on the node had anonymous volumes.
    """

    copies: dict[str, CopyRecord] = {}
    paths: dict[str, PathKind] = {}
    anonymous: dict[str, list[str]] = {}


class Claim(Struct, frozen=True, array_like=True):
    """The copy that the leader expects on a node. The fields are those of `volumes.Copy`."""

    state: CopyState
    data_id: str = ""
    generation: int = 0


class Notice(Struct, frozen=True, omit_defaults=True):
    """What the leader tells a node about data. The node keeps the last one, whoever leads next."""

    bound: dict[str, Claim] = {}
    """The volumes that are bound to this node."""
    replaced: dict[str, CopyRecord] = {}
    """The MOVED records for copies that were given up, for example while this node was down."""
    needed: dict[str, list[str]] = {}
    """By a volume of this node, the ids of the services that would miss it."""
    elsewhere: dict[str, list[str]] = {}
    """By a volume or directory, the ids of the services that are bound to it on another node."""
    paths: list[str] = []
    """The host paths to report on."""
    awaited: list[str] = []
    """Those of the `paths` that a waiting task mounts."""


def next_generation(now: float, *known: int) -> int:
    """Return a generation above all `known` ones.

    It is at least `now` (seconds since the epoch), so that it also exceeds the generations that a
    restored state has forgotten.
    """
    return min(max(int(now), max(known, default=0) + 1), GENERATION_MAX)


def report_of(node: api.Node) -> Report | None:
    """Return a node's report. Docker Engine and swarmd 0.2.0 have none. It must not be changed."""
    text = node.description.engine.labels.get(REPORT_LABEL, "")
    return _decoded(text) if 0 < len(text) <= REPORT_BYTES_MAX else None


def claims_of(task: api.Task) -> dict[str, Claim] | None:
    """Return the value of a task's `CLAIMS_LABEL`, or None without one."""
    try:
        text = task.annotations.labels.get(CLAIMS_LABEL, "")
        return msgspec.json.decode(text, type=dict[str, Claim])
    except msgspec.DecodeError:
        return None


@lru_cache(maxsize=128)
def _decoded(text: str) -> Report | None:
    try:
        return msgspec.json.decode(text, type=Report)
    except (msgspec.DecodeError, RecursionError):
        return None
