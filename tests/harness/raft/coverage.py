"""Counts the events in simulated runs, so that a test notices a fault that never happens."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

# All kinds of events that must happen in the simulation. If one does not happen in many seeds, the
# simulator is broken.
KINDS = (
    "message lost",
    "message late by overtaking",
    "message doubled",
    "cut both ways",
    "cut one way",
    "mended",
    "crash",
    "unsynced writes lost",
    "restart",
    "pause",
    "disk slow",
    "disk hung",
    "clock skewed",
    "member added",
    "learner added",
    "learner promoted",
    "member removed",
    "member updated",
    "second change refused",
    "leadership handed over",
    "read confirmed",
    "read confirmed for a follower",
    "snapshot sent",
    "snapshot lost",
    "snapshot installed",
    "pre-vote granted by a member without",
    "vote refused in a lease",
    "quorum lost",
    "false alarm",
    "timers changed",
    "fast mode entered",
    "fast mode left",
    "came back as the other kind",
)
# Texts in the core's trace, and the kind of event they show.
PHRASES = {
    "lost its quorum": "quorum lost",
    "restores snapshot": "snapshot installed",
    "sends snapshot": "snapshot sent",
}


@dataclass(frozen=True)
class Report:
    """The result of a successful seed: how often each kind of event happened (`tally`).

    `figures` has the values measured in the run, by name. `digest` stands for the committed
    entries, so that two runs can be compared.
    """

    tally: Counter[str]
    figures: dict[str, tuple[float, ...]] = field(default_factory=dict)
    digest: int = 0


def missing(tally: Counter[str], kinds: Iterable[str] = KINDS) -> list[str]:
    """Return the kinds of events that never happened."""
    return [kind for kind in kinds if not tally[kind]]


def table(tally: Counter[str], kinds: Iterable[str] = KINDS) -> str:
    """Return how often each kind of event happened, one per line."""
    return "\n".join(f"  {tally[kind]:>9}  {kind}" for kind in kinds)
