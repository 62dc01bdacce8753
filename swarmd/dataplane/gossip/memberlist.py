"""The nodes in the cluster, by memberlist's rules. No I/O.

A message about a node counts only if its incarnation number is not lower than the last known one.
Only the node itself raises that number, so it can refute a suspicion with a higher one.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterator

from msgspec import Struct, field

from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.wire import VERSIONS, Address, Alive, Dead, NodeState, Suspect


class State(enum.IntEnum):
    """The state of a node; the numbers are those in messages."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class ClusterMember(Struct):
    """A node in the cluster.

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
    bulk_syncs: int = 0  # received from it

    @property
    def is_live(self) -> bool:
        """True for alive and suspected nodes."""
        return self.state <= State.SUSPECT

    def alive(self) -> Alive:
        """Return the message that announces this node as alive."""
        return Alive(self.incarnation, self.name, self.address, self.meta, self.versions)


class Memberlist:
    """All known nodes of the gossip cluster by name, this node included."""

    def __init__(self, name: str, address: Address, now: float) -> None:
        self.own = ClusterMember(name, address, 1, State.ALIVE, now)
        self._all = {name: self.own}
        self._living = 1
        self.leaving = False
        """True once this node has announced that it leaves."""

    def __len__(self) -> int:
        """Return the number of living nodes, including this one."""
        return self._living

    def __iter__(self) -> Iterator[ClusterMember]:
        """Iterate over living nodes, and dead ones not yet forgotten, in the order of joining."""
        return iter(self._all.values())

    def get(self, name: str) -> ClusterMember | None:
        """Return the node called `name`, or None."""
        return self._all.get(name)

    def others(self) -> list[ClusterMember]:
        """Return all living nodes except this one."""
        return [
            member for member in self._all.values() if member.is_live and member is not self.own
        ]

    def receive(self, now: float, message: Alive | Suspect | Dead) -> Alive | Suspect | Dead | None:
        """Apply a message about a node, and return the one to broadcast, if any.

        That is the same message if it changed something here, or this node's refutation.
        """
        if isinstance(message, Alive):
            return self._alive(now, message)
        member = self._all.get(message.node)
        if member is None or message.incarnation < member.incarnation or not member.is_live:
            return None
        if member is self.own and not self.leaving:
            return self.refute(message.incarnation)
        if isinstance(message, Suspect):
            return self._suspect(now, member, message)
        member.incarnation = message.incarnation
        self._set(now, member, State.LEFT if message.accuser == message.node else State.DEAD)
        return message

    def _alive(self, now: float, message: Alive) -> Alive | None:
        member = self._all.get(message.node)
        if member is self.own:
            return self._alive_about_self(message)
        if member is None:
            if len(self._all) >= limits.MEMBERS_MAX:
                return None
            member = ClusterMember(
                message.node, message.address, message.incarnation, State.DEAD, now
            )
            self._all[message.node] = member
        elif message.incarnation <= member.incarnation:
            return None
        elif message.address != member.address and member.state != State.LEFT:
            return None  # two nodes with the same name: the first one keeps it
        member.address, member.incarnation = message.address, message.incarnation
        member.meta, member.versions = message.meta, message.versions
        self._set(now, member, State.ALIVE)
        return message

    def _alive_about_self(self, message: Alive) -> Alive | None:
        """Refute a message with another address, or an incarnation that this node never had."""
        own = self.own
        if self.leaving or message.incarnation < own.incarnation or message == own.alive():
            return None
        return self.refute(message.incarnation)

    def refute(self, incarnation: int) -> Alive:
        """Raise this node's incarnation above `incarnation`, and return the message to say so."""
        highest = (1 << 32) - 1
        self.own.incarnation = min(max(self.own.incarnation, incarnation) + 1, highest)
        return self.own.alive()

    def _suspect(self, now: float, member: ClusterMember, message: Suspect) -> Suspect | None:
        if message.accuser in member.accusers or len(member.accusers) > self._confirmations():
            return None
        if member.state == State.ALIVE:
            member.incarnation = message.incarnation
            self._set(now, member, State.SUSPECT)
        member.accusers.add(message.accuser)
        return message

    def _set(self, now: float, member: ClusterMember, state: State) -> None:
        before = member.is_live
        member.state, member.since = state, now
        member.accusers.clear()
        self._living += member.is_live - before

    # Time

    def overdue(self, now: float) -> list[Dead]:
        """Return a `Dead` message for each suspect that did not refute in time."""
        return [
            Dead(member.incarnation, member.name, self.own.name)
            for member in self._all.values()
            if member.state == State.SUSPECT and now >= member.since + self._suspicion(member)
        ]

    def _confirmations(self) -> int:
        """Return how many more accusers it takes until a suspicion lasts only its minimum time."""
        wanted = limits.SUSPICION - 2
        return wanted if self._living - 2 >= wanted else 0

    def _suspicion(self, member: ClusterMember) -> float:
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

    def reap(self, now: float) -> None:
        """Delete nodes that failed or left so long ago that all members know of it."""
        old = [
            member.name
            for member in self._all.values()
            if not member.is_live and now >= member.since + limits.DEAD_SECONDS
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

    def message_for(self, state: NodeState) -> Alive | Suspect | Dead:
        """Convert what another member says about a node to a message.

        A node that is dead for the other member is only a suspect here: it may have refuted it.
        """
        if state.state == State.ALIVE:
            return Alive(state.incarnation, state.node, state.address, state.meta, state.versions)
        if state.state == State.LEFT:
            return Dead(state.incarnation, state.node, state.node)
        return Suspect(state.incarnation, state.node, self.own.name)
