"""What is stored about moving tasks: a node's drain, a service's rebalance, and marks on tasks.

Marks are index entries of tasks. SwarmKit managers keep those and do nothing about them, and unlike
labels they do not reach the container. Whatever is malformed counts as absent, because a Docker
Engine leader stores anything. See docs/reference/moves.md.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import UTC, datetime
from enum import StrEnum
from typing import TypeVar

import msgspec
from msgspec import Struct

from swarmd import api
from swarmd.base.labels import DRAIN_LABEL, REBALANCE_LABEL
from swarmd.cluster.model.resourcekind import ResourceKind
from swarmd.gocompat.durations import SECOND, parse_duration

MARK_KEY = "swarmd.move"
REPLACES_KEY = "swarmd.replaces"
NO_DEADLINE = "no-timeout"
# The timeout of a drain for which none was given.
DRAIN_TIMEOUT_SECONDS = 3600.0
# For how long a node must be back before `swarmd.rebalance=auto` moves tasks to it.
AUTO_AFTER_SECONDS = 300.0

_T = TypeVar("_T")
_Availability = api.NodeSpec.Availability


class Cause(StrEnum):
    """Why a task is marked."""

    DRAIN = "drain"
    UNHEALTHY = "unhealthy"  # a drain of an unhealthy task, which does not wait for the replacement
    REBALANCE = "rebalance"
    TIMEOUT = "timeout"  # of a drain: the task is stopped without waiting for a replacement


class Mark(Struct, frozen=True):
    """The request to replace a task by one on another node.

    `id` distinguishes this request from earlier ones for the same task. `target` is the id of the
    node for the replacement; if it is empty, the scheduler chooses.
    """

    cause: Cause
    id: str = ""
    target: str = ""


class Origin(Struct, frozen=True):
    """In a replacement: the id of the task that it replaces, and the mark that it was made for."""

    task_id: str
    mark: Mark


_MARK, _ORIGIN = msgspec.json.Decoder(Mark), msgspec.json.Decoder(Origin)


def mark_of(task: api.Task) -> Mark | None:
    """Return the mark of a task that is to move, or whose move is not over yet."""
    for entry in task.annotations.indices:
        if entry.key == MARK_KEY:
            return _decode(_MARK, entry.val)
    return None


def origin_of(task: api.Task) -> Origin | None:
    """Return which task this one was made to replace in a move; None for all other tasks."""
    for entry in task.annotations.indices:
        if entry.key == REPLACES_KEY:
            return _decode(_ORIGIN, entry.val)
    return None


def set_mark(draft: api.Task, mark: Mark | None) -> None:
    """Replace the mark of a task; None removes it."""
    entries = draft.annotations.indices
    for at in reversed(range(len(entries))):
        if entries[at].key == MARK_KEY:
            del entries[at]
    if mark is not None:
        entries.add(key=MARK_KEY, val=msgspec.json.encode(mark).decode())


def set_origin(draft: api.Task, origin: Origin) -> None:
    """Note in a new task which one it replaces."""
    draft.annotations.indices.add(key=REPLACES_KEY, val=msgspec.json.encode(origin).decode())


def is_evicted(task: api.Task) -> bool:
    """True for a task that was still on its node when the node's drain timed out."""
    mark = mark_of(task)
    return mark is not None and mark.cause is Cause.TIMEOUT


def deadline_text(deadline: float) -> str:
    """Return the value of `DRAIN_LABEL` for a deadline in seconds since the epoch, or infinity."""
    if math.isinf(deadline):
        return NO_DEADLINE
    return datetime.fromtimestamp(math.ceil(deadline), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_deadline(labels: Mapping[str, str]) -> float | None:
    """Return the drain deadline in a node's labels as seconds since the epoch, or None.

    The label is a time such as "2030-01-31T18:00:00Z", or `NO_DEADLINE`, which gives infinity.
    Raises `ValueError` for any other text.
    """
    text = labels.get(DRAIN_LABEL)
    if text is None:
        return None
    if text == NO_DEADLINE:
        return math.inf
    try:
        return datetime.strptime(text, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC).timestamp()
    except ValueError:
        raise ValueError(
            f"invalid label {DRAIN_LABEL}={text}: expected a time such as 2030-01-31T18:00:00Z, "
            f"or {NO_DEADLINE}; `swarmctl node drain` sets it"
        ) from None


def drain_deadline(node: api.Node) -> float | None:
    """Return when the node's drain times out, as for `deadline_text`; None if none was asked for.

    Making a node active cancels its drain.
    """
    if node.spec.availability == _Availability.ACTIVE:
        return None
    try:
        return parse_deadline(node.spec.annotations.labels)
    except ValueError:
        return None


def is_draining(node: api.Node) -> bool:
    """True for a node whose tasks are to leave: by `node drain`, or by its availability."""
    return node.spec.availability == _Availability.DRAIN or drain_deadline(node) is not None


def parse_auto_rebalance(labels: Mapping[str, str]) -> float | None:
    """Return the seconds for which a node must be back before a service is rebalanced by itself.

    The result is None if the service's labels do not ask for that. Raises ValueError.
    """
    text = labels.get(REBALANCE_LABEL, "off")
    if text in ("auto", "off"):
        return AUTO_AFTER_SECONDS if text == "auto" else None
    try:
        if (nanos := parse_duration(text)) >= SECOND:
            return nanos / SECOND
    except ValueError:
        pass
    raise ValueError(
        f"invalid label {REBALANCE_LABEL}={text}: expected auto, off, or for how long a node "
        "must be back, such as 10m"
    )


class RebalanceState(StrEnum):
    """Whether a rebalance is running, or how it has ended."""

    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"


class Rebalance(Struct, frozen=True):
    """The latest rebalance of one service."""

    service_id: str
    progress_at: float
    """The time of its start or of its last progress, in seconds since the epoch."""
    force: bool = False
    """Whether tasks with data on their node move, too."""
    nodes: tuple[str, ...] | None = None
    """For an automatic rebalance, the ids of the only nodes that may get tasks."""
    state: RebalanceState = RebalanceState.RUNNING
    message: str = ""
    tried: tuple[int, ...] = ()
    """The slots whose tasks were marked. None is marked again, so the rebalance ends."""
    moved: tuple[int, ...] = ()
    """Those of `tried` whose replacements have taken over."""
    left: int = 0
    """How many moves are under way or planned."""


REBALANCES = ResourceKind(
    "swarmd.rebalance",
    "swarmd.rebalance",
    msgspec.json.Decoder(Rebalance).decode,
    prefix="swarmd.rebalance.",
    description="Rebalances of services by swarmd. Docker Engine keeps them, but moves no task.",
)
"""The rebalances by service id. A leader that moves tasks has this name in its Health service."""


def _decode(decoder: msgspec.json.Decoder[_T], text: str | bytes) -> _T | None:
    try:
        return decoder.decode(text)
    except msgspec.DecodeError:
        return None
