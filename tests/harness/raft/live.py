"""Checks that a group gets a leader whenever a member reaches a quorum, without healing faults.

`raft_sim` ends all faults before it expects a leader. Here links are cut, also in one direction,
and members crash between any two steps, return, join, leave and hand over, one after the other. The
faults remain while the following guarantees (docs/reference/guarantees.md) are checked:

- E1: if a member reaches a quorum of its configuration, and none of those has a longer log, new
  entries are committed within `BOUND` election timeouts.
- M4: a change of members alone never costs a working group its leader.
- E2, E3, M3: checked after every event, as in all simulated groups.

    python -m tests.sim.nightly --only live --seed 17
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import combinations

from swarmd.api import raftpb
from swarmd.cluster.model import quorum
from swarmd.cluster.raft import RawNode, Role
from swarmd.cluster.raft.core import Raft
from tests.harness.raft.checks import Broken, core_of
from tests.harness.raft.coverage import Report
from tests.harness.raft.member import Conditions, Member
from tests.harness.raft.world import World

ELECTION_TICKS = 5
MEMBERS_MAX = 6
# Time limit for a new committed entry, in election timeouts. One wait takes one to two of them. A
# split vote, or an election during which a change of members becomes known, takes another one.
BOUND = 16
# Pauses in ticks between two actions. The short ones end before a follower has acted on a message.
MOMENTS = (0.0, 0.02, 0.05, 0.1, 0.3, 2.0)

# One in this many seeds plays a rare sequence, which random choices almost never produce.
RARE_EVERY = 5

KINDS = (
    "crashed between two steps",
    "crashed at rest",
    "restarted at once",
    "old entry spread",
    "voter restarted in a split vote",
    "came back",
    "link cut one way",
    "link cut both ways",
    "link mended",
    "joined",
    "removed",
    "removed member became leader",
    "removal known to few",
    "removal refused",
    "handed over",
    "a leader was due",
    "nobody could lead",
)


def draw(rng: random.Random) -> Conditions:
    """Return random settings for a simulated group whose network loses nothing by chance.

    The tests themselves cut links and crash members, and do not repair them.
    """
    conditions = Conditions.draw(rng)
    return replace(
        conditions,
        members=rng.choice((2, 2, 3, 4, 4, 5)),
        check_quorum=True,
        election_ticks=ELECTION_TICKS,
        loss=0.0,
        double=0.0,
        delay=rng.choice((0.03, 0.03, 0.3)),
        disk_delay=rng.choice((0.0, 0.03)),
        snapshot_every=rng.choice((5, 1000)),
        size_per_message=rng.choice((1, 65535)),
        inflight=256,
        paced=False,
    )


def draw_rare(number: int, rng: random.Random) -> Conditions:
    """Return the settings for one of the four rare sequences of events in `Live.run`.

    Messages carry one entry, so that two logs can differ by a single entry.
    """
    members = (5, 5, 4, 4)[number]
    return replace(draw(rng), members=members, size_per_message=1, snapshot_every=1000)


WAITS = "leader that was due, election timeouts"


def run_seed(seed: int) -> Report:
    """Simulate the run that `seed` determines. The text of a failure has the last events."""
    live = Live(seed)
    with live.world.explained(seed):
        live.run()
    return live.world.report({WAITS: tuple(live.waits)})


class _CallerScope(World):
    """A simulated group in which all members use pre-votes, as swarmd does."""

    def start(self, member: Member) -> None:
        member.ask_first()
        super().start(member)


class Live:
    """One simulated group, and the faults and changes of members that happen to it."""

    def __init__(self, seed: int) -> None:
        self._rare = None if seed % RARE_EVERY else seed // RARE_EVERY % 4
        self.world = _CallerScope(
            seed, draw if self._rare is None else partial(draw_rare, self._rare)
        )
        self.rng = self.world.rng
        self.waits: list[float] = []
        self._faults: tuple[tuple[int, Callable[[], None]], ...] = (
            (4, self._crash),
            (3, self._crash_later),
            (4, self._cut),
            (1, self._mend),
            (2, self._return),
            (2, self._flicker),
        )
        self._changes: tuple[tuple[int, Callable[[], None]], ...] = (
            (2, self._join),
            (5, self._remove),
            (1, self._hand_over),
        )

    def run(self) -> None:
        """Start a working group. Cause changes and faults, and repeatedly check for a leader."""
        world = self.world
        world.found()
        self._ask(must=True)
        if self._rare is not None:
            rare = (self._old_entry, self._split_vote, self._removed_leads, self._half_known)
            rare[self._rare]()
            self._ask(must=False)
            return
        for _ in range(self.rng.randint(2, 4)):
            works = self._works_now()
            self._one_of(self._changes)
            if self.rng.random() < 0.4:
                self._ask(must=works)
                continue
            self._wait(MOMENTS)
            for _ in range(self.rng.randint(1, 3)):
                self._one_of(self._faults)
                self._wait(MOMENTS[:-1])
            self._ask(must=False)

    def _one_of(self, kinds: tuple[tuple[int, Callable[[], None]], ...]) -> None:
        self.rng.choices([act for _, act in kinds], [weight for weight, _ in kinds])[0]()

    def _wait(self, moments: tuple[float, ...]) -> None:
        if self.rng.random() < 0.5:
            self.world.propose()
        self.world.run_until(self.world.now + self.rng.choice(moments))

    # -- the questions -----------------------------------------------------------------------

    def _ask(self, *, must: bool) -> None:
        """Check that the group commits a new entry in time.

        It need not if `must` is false and no member could be elected.
        """
        world, begun = self.world, self.world.now
        world.crash_in.clear()
        end = begun + BOUND * ELECTION_TICKS * 1.35  # the factor is for the slowest clock
        world.run_until(begun + 1.5)  # entries already on their way may still be committed
        committed = world.checker.committed
        last = len(committed)
        while world.now < end:
            world.propose()
            if world.run_until(world.now + 1.0, lambda: len(committed) > last, every=4):
                self.waits.append((world.now - begun) / ELECTION_TICKS)
                self.world.tally["a leader was due"] += 1
                return
        able = self._able() or self._whole_quorum()
        if must or able:
            raise Broken(f"no leader within {BOUND} election timeouts; able to lead: {able}")
        self.world.tally["nobody could lead"] += 1

    def _works_now(self) -> bool:
        """Whether the newest leader reaches a quorum and no change of members is in progress."""
        leaders = self.world.leaders()
        if not leaders or leaders[-1].id not in self._able():
            return False
        log = self._core(leaders[-1].id).log
        return bool(log.applied == log.last_index())

    def _able(self) -> dict[int, list[int]]:
        """Return the members that can become leader, each with the voters that can elect it.

        A voter can elect a member that it reaches and whose log is at least as long as its own.
        """
        found = {}
        for member in self.world.members.values():
            if member.node is None or member.leaving.begun:
                continue
            core = core_of(member.node)
            voters = core.membership.voters
            last = core.log.last_index(), core.log.last_term()
            with_it = [
                id
                for id in voters
                if self._reach(member.id, id) and self._core(id).log.is_up_to_date(*last)
            ]
            if member.id in voters and len(with_it) >= quorum.majority(len(voters)):
                found[member.id] = with_it
        return found

    def _whole_quorum(self) -> list[int]:
        """Return a quorum of the newest configuration in which all reach each other, or [].

        Not all of them need to know that configuration. It is enough that one of them does, or that
        the member that it removes left normally: that member must wait until most of them know.
        """
        members = self.world.members.values()
        up = [member for member in members if member.node is not None and not member.leaving.begun]
        left = [member for member in members if member.node is None and member.leaving.over]
        if not up:
            return []
        known_to = [(m.applied, self._core(m.id).membership.voters) for m in up]
        removals = [member.removal for member in left]
        newest = max(known_to + removals)
        voters = newest[1]
        live = [member.id for member in up if member.id in voters]
        for count in range(len(live), quorum.majority(len(voters)) - 1, -1):
            for found in combinations(live, count):
                known = newest in removals or any(
                    set(self._core(id).membership.voters) == set(voters) for id in found
                )
                if known and all(self._reach(*two) for two in combinations(found, 2)):
                    return list(found)
        return []

    def _node(self, id: int) -> RawNode:
        node = self.world.members[id].node
        assert node is not None
        return node

    def _core(self, id: int) -> Raft:
        return core_of(self._node(id))

    def _reach(self, a: int, b: int) -> bool:
        """Whether both members run, know each other as members, and receive their messages."""
        world = self.world
        one, other = world.members[a], world.members[b]
        if one.node is None or other.node is None or a in other.removed or b in one.removed:
            return False
        return a == b or not {(a, b), (b, a)} & world.cut

    # -- changes -----------------------------------------------------------------------------

    def _join(self) -> None:
        world = self.world
        if len(world.members) < MEMBERS_MAX and world.leaders():
            member = world.join()
            self.world.tally["joined"] += world.change(raftpb.ConfChangeAddNode, member.id)

    def _remove(self) -> None:
        """Remove a member if the rest keeps a quorum, as `manager.raft.node.MemberChanges` does."""
        leaders = self.world.leaders()
        if not leaders:
            return
        leader = leaders[-1]
        voters = self._core(leader.id).membership.voters
        gone = self.rng.choice(voters)
        if gone == leader.id:
            self._hand_over()  # then the next leader can remove it
            return
        members = [
            quorum.Member(id, str(id), "", id == leader.id, self._reach(leader.id, id))
            for id in voters
        ]
        if not quorum.can_remove(members, str(gone)):
            self.world.tally["removal refused"] += 1
            return
        self.world.tally["removed"] += self.world.change(raftpb.ConfChangeRemoveNode, gone)

    def _hand_over(self) -> None:
        leaders = self.world.leaders()
        if leaders and leaders[-1].node is not None:
            heir = self.rng.choice(core_of(leaders[-1].node).membership.voters)
            leaders[-1].node.transfer_leadership(heir)
            self.world.tally["handed over"] += 1
            self.world.note("hand over to", heir)
            self.world.touched(leaders[-1])

    # -- faults ------------------------------------------------------------------------------

    def _up(self) -> Member | None:
        """Return a random running member, often the newest leader, or None if none is running."""
        leaders = self.world.leaders()
        if leaders and self.rng.random() < 0.5:
            return leaders[-1]
        up = [member for member in self.world.members.values() if member.node is not None]
        return self.rng.choice(up) if up else None

    def _crash(self) -> None:
        member = self._up()
        if member is not None:
            self.world.tally["crashed at rest"] += 1
            self.world.crash(member)

    def _crash_later(self) -> None:
        """Plan a crash in the middle of a member's work, for example between write and sync."""
        member = self._up()
        if member is not None:
            self.world.tally["crashed between two steps"] += 1
            self.world.crash_in[member.id] = self.rng.randint(1, 12)

    def _flicker(self) -> None:
        """Crash a member and start it again immediately, often during an election."""
        if self.rng.random() < 0.7:
            self._until(3 * ELECTION_TICKS, self._votes)
            self.world.run_until(self.world.now + self.rng.choice(MOMENTS[:4]))
        member = self._up()
        if member is not None:
            self.world.tally["restarted at once"] += 1
            self.world.crash(member)
            self.world.start(member)

    def _until(self, seconds: float, done: Callable[[], bool]) -> None:
        self.world.run_until(self.world.now + seconds, done, every=1)

    def _votes(self) -> bool:
        return any(self._stands(id) for id in self.world.members)

    def _old_entry(self) -> None:
        """Play figure 8 of the Raft paper: an entry that a majority has may still be replaced.

        A leader and one other member have an entry. The next leader appends another entry and
        crashes. A third leader spreads the first entry and crashes early. Then the second leader
        returns.
        """
        world = self.world
        first = world.leaders()[-1]
        others = [id for id in world.members if id != first.id]
        apart = {first.id, others.pop(self.rng.randrange(4))}
        world.cut.update(
            (a, b) for a in world.members for b in world.members if (a in apart) != (b in apart)
        )
        world.propose()
        self._until(
            6 * ELECTION_TICKS,
            lambda: any(world.members[id].leads() or self._stands(id) for id in others),
        )
        second = next((world.members[id] for id in others if self._stands(id)), first)
        world.cut.update((second.id, id) for id in others)
        self._until(1.0, second.leads)
        world.run_until(world.now + 0.1)
        world.crash(second)
        world.cut.clear()
        terms = len(world.leader_log)
        self._until(6 * ELECTION_TICKS, lambda: len(world.leader_log) > terms)
        third = world.members[world.leader_log[-1][1]]
        world.crash_in[third.id] = self.rng.randint(4, 16)
        self._until(1.0, lambda: third.node is None)
        world.start(second)
        self.world.tally["old entry spread"] += 1

    def _split_vote(self) -> None:
        """Start several candidates in one term, and restart a voter in the meantime."""
        world = self.world
        world.crash(world.leaders()[-1])
        up = [member for member in world.members.values() if member.node is not None]
        world.run_until(world.now + 1.35 * ELECTION_TICKS)  # until the leader's leases have ended
        voter, *rest = self.rng.sample(up, len(up))
        for member in rest:
            if member.node is not None and not member.leads():
                member.node.campaign()
                world.touched(member)
        for _ in range(6):
            world.crash_in[voter.id] = self.rng.randint(1, 4)
            self._until(0.5, lambda: voter.node is None)
            if voter.node is None:
                world.start(voter)
        self.world.tally["voter restarted in a split vote"] += 1

    def _removed_leads(self) -> None:
        """Crash a leader while it removes a member. That member becomes leader and then leaves."""
        world = self.world
        leader = world.leaders()[-1]
        gone = world.members[self.rng.choice([id for id in world.members if id != leader.id])]
        last = self._core(gone.id).log.last_index()
        if world.change(raftpb.ConfChangeRemoveNode, gone.id):
            self._until(
                1.0, lambda: gone.node is None or self._core(gone.id).log.last_index() > last
            )
            world.crash(leader)
            world.run_until(world.now + 1.35 * ELECTION_TICKS)  # until the leases have ended
            if gone.node is not None:
                gone.node.campaign()
                world.touched(gone)
            self._until(5.0, lambda: gone.node is None)
            self.world.tally["removed member became leader"] += 1

    def _half_known(self) -> None:
        """Crash the leader and a member it removed, as soon as a third one knows of the removal.

        More entries follow the removal, so that the member that does not know may have more.
        """
        world = self.world
        leader = world.leaders()[-1]
        gone, *rest = self.rng.sample([id for id in world.members if id != leader.id], 3)
        if world.change(raftpb.ConfChangeRemoveNode, gone):
            for _ in range(self.rng.randint(0, 3)):
                world.after(self.rng.uniform(0, 3 * world.conditions.delay), world.propose)
            self._until(1.0, lambda: any(gone in world.members[id].removed for id in rest))
            for id in (leader.id, gone):
                if world.members[id].node is not None:
                    world.crash(world.members[id])
            self.world.tally["removal known to few"] += 1

    def _stands(self, id: int) -> bool:
        node = self.world.members[id].node
        return node is not None and core_of(node).role is Role.CANDIDATE

    def _cut(self) -> None:
        ids = list(self.world.members)
        one, other = self.rng.sample(ids, 2)
        self.world.cut.add((one, other))
        both = self.rng.random() < 0.6
        if both:
            self.world.cut.add((other, one))
        self.world.note("cut", one, other, "both ways" if both else "one way")
        self.world.tally["link cut both ways" if both else "link cut one way"] += 1

    def _mend(self) -> None:
        """Restore one link. Other cut links remain cut."""
        if self.world.cut:
            one, other = self.rng.choice(sorted(self.world.cut))
            self.world.cut -= {(one, other), (other, one)}
            self.world.note("mended", one, other)
            self.world.tally["link mended"] += 1

    def _return(self) -> None:
        """Start a stopped member, possibly one that was removed in the meantime."""
        down = [member for member in self.world.members.values() if member.node is None]
        if down:
            self.world.tally["came back"] += 1
            self.world.start(self.rng.choice(down))
