"""Choose the next change of a group of managers, and which managers may be killed during it.

Nothing here starts or stops a process; randomness is an argument. A plan always leaves a quorum
alive, whether the group changed before the kill or not.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations

TWO_AT_ONCE = 0.25  # probability of killing two managers instead of one, if both are possible


@dataclass(frozen=True, slots=True)
class Change:
    """One change of the group of managers. `subject` is the host that it is about.

    `kind` is "join" (as a manager), "promote", "demote" or "move" (to a new address).
    """

    kind: str
    subject: str

    def __str__(self) -> str:
        return f"{self.kind} {self.subject}"


@dataclass(frozen=True, slots=True)
class Plan:
    """A change, and the hosts whose daemons are killed during it."""

    change: Change
    killed: frozenset[str]


@dataclass(frozen=True, slots=True)
class Roles:
    """The role of each host between two changes.

    `away` are managers whose daemons do not run. `outside` are hosts that are not in the swarm.
    """

    managers: frozenset[str]
    workers: frozenset[str] = frozenset()
    outside: frozenset[str] = frozenset()
    away: frozenset[str] = frozenset()
    stock: frozenset[str] = field(default=frozenset())

    def changes(self) -> list[Change]:
        """Return all changes of the group of managers that are possible now.

        Stock managers cannot change their address.
        """
        running = self.managers - self.away
        kinds = {
            "join": self.outside,
            "promote": self.workers,
            "demote": running,
            "move": running - self.stock,
        }
        return [Change(kind, name) for kind, names in kinds.items() for name in sorted(names)]

    def after(self, change: Change) -> frozenset[str]:
        """Return the managers after `change`."""
        if change.kind == "demote":
            return self.managers - {change.subject}
        return self.managers | {change.subject}

    def outlives(self, plan: Plan) -> bool:
        """Whether a quorum of the managers survives `plan`, both before and after its change."""
        dead = self.away | plan.killed
        after = self.after(plan.change)
        gone = set(dead)
        if plan.change.subject in self.stock and plan.change.subject not in self.managers:
            # A stock node may forget that it became a member if it did not get the response.
            gone.add(plan.change.subject)
        return _is_quorum(self.managers - dead, self.managers) and _is_quorum(after - gone, after)

    def plans(self) -> Iterator[Plan]:
        """Yield all plans that leave a quorum alive."""
        for change in self.changes():
            mortal = sorted((self.managers | {change.subject}) - self.away)
            for count in (1, 2):
                for killed in combinations(mortal, count):
                    plan = Plan(change, frozenset(killed))
                    if self.outlives(plan):
                        yield plan

    def draw(self, leader: str, rng: random.Random) -> Plan | None:
        """Choose a plan at random. Returns None if no plan leaves a quorum alive.

        Plans that kill the leader or the subject of the change are more likely.
        """
        plans = list(self.plans())
        if not plans:
            return None
        kind = rng.choice(sorted({plan.change.kind for plan in plans}))
        plans = [plan for plan in plans if plan.change.kind == kind]
        sizes = {len(plan.killed) for plan in plans}
        size = min(sizes) if rng.random() >= TWO_AT_ONCE else max(sizes)
        plans = [plan for plan in plans if len(plan.killed) == size]
        weights = [
            1 + 2 * (leader in plan.killed) + (plan.change.subject in plan.killed) for plan in plans
        ]
        return rng.choices(plans, weights)[0]

    def is_quick(self, plan: Plan) -> bool:
        """Whether a new leader is expected after one or two seconds (docs/decisions/0007).

        This needs a quorum of swarmd managers without the leader, and no new member, because a new
        one is still starting.
        """
        after = self.after(plan.change)
        return (
            plan.change.kind in ("demote", "move")
            and not self.managers & self.stock
            and all(
                2 * (len(members - self.away) - 1) > len(members)
                for members in (self.managers, after)
            )
        )


def _is_quorum(living: frozenset[str], members: frozenset[str]) -> bool:
    return 2 * len(living) > len(members)
