"""The nodes in the ring, by memberlist's rules. No I/O.

News of a node count only if their incarnation number is not lower than the last known one. Only the
node itself raises that number. So a suspected node can object with an `Alive` of a higher number.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterator

from msgspec import Struct, field

from swarmd.gossip import limits
from swarmd.gossip.wire import VERSIONS, Address, Alive, Dead, NodeState, Suspect


class State(enum.IntEnum):
    """The state of a node; the numbers are those in messages."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class RingMember(Struct):
    """A node in the ring.

    `since` is the time of its last change of state, `accusers` are the members that suspect it.
    """

    name: str
    address: Address
    incarnation: int
    state: State
    since: float
    meta: bytes = b""
    versions: bytes = VERSIONS
    accusers: set[str] = field(default_factory=set)

    @property
    def lives(self) -> bool:
        """True for alive and suspected nodes."""
        return self.state <= State.SUSPECT

    def alive(self) -> Alive:
        """Return the message that announces this node as alive."""
        return Alive(self.incarnation, self.name, self.address, self.meta, self.versions)


class RingMembers:
    """All known nodes of the gossip ring by name, this node included."""

    def __init__(self, name: str, address: Address, now: float) -> None:
        self.own = RingMember(name, address, 1, State.ALIVE, now)
        self._all = {name: self.own}
        self._living = 1
        self.leaving = False
        """True once this node has announced that it leaves."""

    def __len__(self) -> int:
        """Return the number of living nodes, including this one."""
        return self._living

    def __iter__(self) -> Iterator[RingMember]:
        """Iterate over living nodes, and dead ones not yet forgotten, in the order of joining."""
        return iter(self._all.values())

    def get(self, name: str) -> RingMember | None:
        """Return the node called `name`, or None."""
        return self._all.get(name)

    def others(self) -> list[RingMember]:
        """Return all living nodes except this one."""
        return [one for one in self._all.values() if one.lives and one is not self.own]

    def hear(self, now: float, news: Alive | Suspect | Dead) -> Alive | Suspect | Dead | None:
        """Handle news of a node, and return the message to pass on to other members, if any.

        This is the news itself if it changed something here, or this node's objection if the news
        says that this node failed.
        """
        if isinstance(news, Alive):
            return self._alive(now, news)
        member = self._all.get(news.node)
        if member is None or news.incarnation < member.incarnation or not member.lives:
            return None
        if member is self.own and not self.leaving:
            return self._refute(news.incarnation)
        if isinstance(news, Suspect):
            return self._suspect(now, member, news)
        member.incarnation = news.incarnation
        self._set(now, member, State.LEFT if news.accuser == news.node else State.DEAD)
        return news

    def _alive(self, now: float, news: Alive) -> Alive | None:
        member = self._all.get(news.node)
        if member is self.own:
            return self._heard_of_itself(news)
        if member is None:
            if len(self._all) >= limits.members_max:
                return None
            member = RingMember(news.node, news.address, news.incarnation, State.DEAD, now)
            self._all[news.node] = member
        elif news.incarnation <= member.incarnation:
            return None
        elif news.address != member.address and member.state != State.LEFT:
            return None  # two nodes with the same name: the first one keeps it
        member.address, member.incarnation = news.address, news.incarnation
        member.meta, member.versions = news.meta, news.versions
        self._set(now, member, State.ALIVE)
        return news

    def _heard_of_itself(self, news: Alive) -> Alive | None:
        """Return this node's objection if `news` about itself is wrong; None if it is right or old.

        The news is wrong if it has another address, or an incarnation number that this node never
        had.
        """
        own = self.own
        if self.leaving or news.incarnation < own.incarnation or news == own.alive():
            return None
        return self._refute(news.incarnation)

    def _refute(self, incarnation: int) -> Alive:
        highest = (1 << 32) - 1
        self.own.incarnation = min(max(self.own.incarnation, incarnation) + 1, highest)
        return self.own.alive()

    def _suspect(self, now: float, member: RingMember, news: Suspect) -> Suspect | None:
        if news.accuser in member.accusers or len(member.accusers) > self._confirmations():
            return None
        if member.state == State.ALIVE:
            member.incarnation = news.incarnation
            self._set(now, member, State.SUSPECT)
        member.accusers.add(news.accuser)
        return news

    def _set(self, now: float, member: RingMember, state: State) -> None:
        before = member.lives
        member.state, member.since = state, now
        member.accusers.clear()
        self._living += member.lives - before

    # Time

    def overdue(self, now: float) -> list[Dead]:
        """Return a `Dead` message for each suspect that did not object in time."""
        return [
            Dead(one.incarnation, one.name, self.own.name)
            for one in self._all.values()
            if one.state == State.SUSPECT and now >= one.since + self._suspicion(one)
        ]

    def _confirmations(self) -> int:
        """Return how many more accusers it takes until a suspicion lasts only its minimum time."""
        wanted = limits.SUSPICION - 2
        return wanted if self._living - 2 >= wanted else 0

    def _suspicion(self, member: RingMember) -> float:
        """Return the seconds from the first suspicion until a node counts as dead.

        The more members suspect the node, the shorter this time is.
        """
        scale = max(1.0, math.log10(max(1, self._living)))
        shortest = limits.SUSPICION * scale * limits.PROBE_SECONDS
        wanted = self._confirmations()
        if not wanted:
            return shortest
        share = math.log(max(len(member.accusers), 1)) / math.log(wanted + 1)
        return shortest * max(
            1.0, limits.SUSPICION_LONGEST - share * (limits.SUSPICION_LONGEST - 1)
        )

    def postpone(self, seconds: float) -> None:
        """Give suspects more time, because this node was blocked for `seconds`."""
        for member in self._all.values():
            if member.state == State.SUSPECT:
                member.since += seconds

    def forget(self, now: float) -> None:
        """Delete nodes that failed or left so long ago that all members have heard of it."""
        old = [
            one.name
            for one in self._all.values()
            if not one.lives and now >= one.since + limits.DEAD_SECONDS
        ]
        for name in old:
            del self._all[name]

    # Push/pull

    def states(self) -> tuple[NodeState, ...]:
        """Return the states of all nodes, as this node sends them to another member."""
        return tuple(
            NodeState(m.name, m.address, m.incarnation, int(m.state), m.meta, m.versions)
            for m in self._all.values()
        )

    def news_in(self, state: NodeState) -> Alive | Suspect | Dead:
        """Convert what another member says about a node to news.

        A node that is dead for the other member is only a suspect here: it may have objected since.
        """
        if state.state == State.ALIVE:
            return Alive(state.incarnation, state.node, state.address, state.meta, state.versions)
        if state.state == State.LEFT:
            return Dead(state.incarnation, state.node, state.node)
        return Suspect(state.incarnation, state.node, self.own.name)
