"""Checks how fast a group of swarmd and stock members replaces its leader in a good network.

`raft_sim` causes many faults and looks for lost or different entries. Here the network is good and
faults come one at a time, so that the promises of docs/decisions/0007-fast-failover.md can be
checked in seconds. Each episode causes one fault, checks its effect, and waits until the group has
settled. Clocks are wrong, members pause, disks hang, and members join, leave, and change between
swarmd and stock. The guarantees of `raft_checks` are checked all the time.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from swarmd.api import raftpb
from swarmd.manager.raft.node.timers import FAST_ELECTION, FAST_HEARTBEAT, PARTS, STOCK_ELECTION
from tests.harness.raft.checks import Broken, core_of
from tests.harness.raft.coverage import Report
from tests.harness.raft.member import Conditions, Kind, Member
from tests.harness.raft.world import World

# Seconds from the leader's last moment to the next leader in a fast group: the longest wait of a
# follower (14 ticks), the rest of a tick, and two rounds of votes.
FAST_TIMEOUT = 1.5
# The same with stock timing: waits of 10 to 19 ticks of one second after the last heartbeat.
STOCK_TIMEOUT = 20.0
STOCK_PATIENCE = 10.0
# Time limit for a new leader, as a multiple of the timeouts above. A member whose pre-vote came too
# early, or whose vote was split, waits again.
ROUNDS_MAX = 4
# Time limit for a group to settle after any fault, in stock timeouts.
REST_TIMEOUTS = 6
# Seconds from a change of members until the timing fits it: the next stock heartbeat, and an
# answer.
MODE_SECONDS = 1.5
# The same after a new member starts, if the leader already knows that it comes.
NEWCOMER_SECONDS = 0.6
MEMBERS_MAX = 5
# Seconds after which a leader with a hanging disk stops its heartbeats (driver.SLOW_DISK_TICKS).
DISK_PATIENCE = 5.0

EPISODES = (
    "calm",
    "noise",
    "short pauses",
    "followers paused",
    "leader paused for long",
    "leader killed in a fast group",
    "leader killed where stock votes are needed",
    "leader cut off",
    "follower cut off",
    "leader deaf",
    "disk of a leader hangs",
    "disk of a leader is gone",
    "disk of a follower hangs",
    "swarmd member added",
    "stock member added",
    "member removed",
    "came back as the other kind",
    "follower restarted",
    "handed over",
    "leader killed just after it took over",
)


def draw(rng: random.Random) -> Conditions:
    """Return settings without losses or random faults, for swarmd members, stock ones, or both."""
    return Conditions(
        duration=0.0,
        members=rng.choice((2, 3, 3, 4, 5, 5)),
        check_quorum=True,
        election_ticks=STOCK_ELECTION // PARTS,
        loss=0.0,
        double=0.0,
        delay=rng.choice((0.002, 0.01, 0.03)),
        disk_delay=rng.choice((0.0, 0.005, 0.03)),
        fault_every=0.0,
        propose_every=rng.choice((0.3, 2.0)),
        read_every=2.0,
        snapshot_every=rng.choice((50, 1000)),
        size_per_message=65535,
        inflight=256,
        paced=True,
        stock_share=rng.choice((0.0, 0.0, 0.0, 0.2, 0.3, 0.6, 1.0)),
        skew=rng.choice((0.0, 0.02, 0.1)),
    )


FAST = "next leader of a fast group, s"
STOCK = "next leader where stock votes are needed, s"


def run_seed(seed: int) -> Report:
    """Simulate the run that `seed` determines. The text of a failure has the last events."""
    run = Failovers(seed)
    with run.world.explained(seed):
        run.run()
    return run.world.report({FAST: tuple(run.fast), STOCK: tuple(run.stock)})


class Failovers:
    """One group, and the episodes that it goes through.

    An episode returns False, and does nothing, if it is not possible in this group.
    """

    def __init__(self, seed: int) -> None:
        self.world = World(seed, draw)
        self.rng = self.world.rng
        self.world.episode = "founding"
        self.fast: list[float] = []
        self.stock: list[float] = []
        self._episodes: tuple[tuple[int, Callable[[], bool]], ...] = (
            (2, self._calm),
            (2, self._noise),
            (3, self._short_pauses),
            (2, self._followers_paused),
            (3, self._leader_paused),
            (6, self._leader_killed),
            (2, self._leader_cut_off),
            (3, self._follower_cut_off),
            (1, self._leader_deaf),
            (2, self._leader_disk_hangs),
            (1, self._leader_disk_gone),
            (1, self._follower_disk_hangs),
            (4, self._add),
            (3, self._remove),
            (4, self._turn),
            (2, self._restart),
            (2, self._hand_over),
            (3, self._heir_killed),
        )

    def run(self) -> None:
        """Start the group, then run some random episodes."""
        self.world.found()
        self._propose()
        self._read()
        self._rest()
        weights = [weight for weight, _ in self._episodes]
        acts = [act for _, act in self._episodes]
        for _ in range(self.rng.randint(6, 10)):
            if self.rng.choices(acts, weights)[0]():
                self._rest()
                self._linger(0.0, 3.0)

    # -- clients -----------------------------------------------------------------------------

    def _propose(self) -> None:
        self.world.propose()
        self.world.after(
            self.rng.expovariate(1 / self.world.conditions.propose_every), self._propose
        )

    def _read(self) -> None:
        up = [m for m in self.world.members.values() if m.node is not None]
        if up:
            self.world.read(self.rng.choice(up))
        self.world.after(self.rng.expovariate(1 / self.world.conditions.read_every), self._read)

    # -- what is the case --------------------------------------------------------------------

    @property
    def leader(self) -> Member:
        """The newest leader."""
        leaders = self.world.leaders()
        if not leaders:
            raise Broken("nobody leads")
        return leaders[-1]

    @property
    def voters(self) -> list[Member]:
        """The voting members, as the newest leader knows them."""
        node = self.leader.node
        assert node is not None
        return [self.world.members[id] for id in node.conf_state().voters]

    @property
    def followers(self) -> list[Member]:
        """The voters without the leader."""
        leader = self.leader
        return [member for member in self.voters if member is not leader]

    def _fast_expected(self) -> bool:
        """Whether enough members for fast timing, including the leader, are swarmd members."""
        marked = sum(member.kind is Kind.SWARMD for member in self.followers)
        return self.leader.kind is Kind.SWARMD and marked >= len(self.voters) // 2 + 1

    def _slowest(self) -> float:
        return max(member.skew for member in self.world.members.values())

    def _terms(self) -> int:
        return max(member.seen.term for member in self.world.members.values())

    def _has_leader(self) -> bool:
        """Whether all voters run, follow one leader, and have applied all committed entries."""
        leaders = self.world.leaders()
        if len(leaders) != 1:
            return False
        goal = len(self.world.checker.committed)
        return all(
            member.node is not None
            and core_of(member.node).leader == leaders[0].id
            and member.applied == goal
            for member in self.voters
        )

    def _has_mode(self) -> bool:
        """Whether all members use the right timing: fast if `_fast_expected`, else stock timing."""
        fast = self._fast_expected()
        return all(m.timers is None or m.timers.fast == fast for m in self.voters)

    def _check_waits(self) -> None:
        """Check the election timeout of every voter, and the leader's heartbeat interval.

        In a group with fast timing, a swarmd leader keeps the stock election timeout, with which it
        checks that it still reaches a quorum.
        """
        fast = self._fast_expected()
        for member in self.voters:
            assert member.node is not None
            core, election = core_of(member.node), member.first_timers[0]
            if fast and not member.leads() and member.kind is Kind.SWARMD:
                election = FAST_ELECTION
            if core.timing.election_ticks != election:
                raise Broken(
                    f"{member.id} waits {core.timing.election_ticks} ticks, not {election}"
                )
        beat = FAST_HEARTBEAT if fast else self.leader.first_timers[1]
        node = self.leader.node
        if node is None or core_of(node).timing.heartbeat_ticks != beat:
            raise Broken(f"heartbeats of {self.leader.id} are not {beat} ticks apart")

    # -- steps of episodes -------------------------------------------------------------------

    def _begin(self, name: str) -> None:
        self.world.episode = name
        self.world.tally[name] += 1
        self.world.note("episode", name)

    def _linger(self, low: float, high: float) -> None:
        self.world.run_until(self.world.now + self.rng.uniform(low, high))

    def _rest(self) -> None:
        """Check that all members soon follow one leader and use the right timing."""
        world = self.world
        bound = world.now + REST_TIMEOUTS * STOCK_TIMEOUT * self._slowest()
        if not world.run_until(bound, self._has_leader):
            raise Broken("not everybody follows one leader")
        if not world.run_until(world.now + MODE_SECONDS * self._slowest() + 0.5, self._has_mode):
            raise Broken(f"fast should be {self._fast_expected()}")

    def _undisturbed(self, act: Callable[[], None]) -> None:
        """Run `act`, and check that the leader stays the same until the group has settled."""
        leader, term = self.leader, self._terms()
        act()
        self._rest()
        self._linger(1.0, 4.0)
        if self._terms() != term or not leader.leads():
            raise Broken(f"{leader.id} of term {term} was disturbed")

    def _others_lead(self, begun: int, changes_max: int) -> None:
        """Check that `leader_log` got at most `changes_max` entries after the first `begun`."""
        changes = len(self.world.leader_log) - begun
        if changes > changes_max:
            raise Broken(f"{changes} leaders came, where {changes_max} had to do")

    def _next_leader(self, since: float, *, fast: bool) -> None:
        """Wait for the next leader, and check that it comes neither too late nor too early.

        `since`: when the last one failed. `fast`: whether swarmd's short timeouts are in use.
        """
        world, begun = self.world, len(self.world.leader_log)
        limit = (FAST_TIMEOUT if fast else STOCK_TIMEOUT) * self._slowest()
        slack = 6 * (world.conditions.delay + world.conditions.disk_delay)
        world.run_until(
            since + ROUNDS_MAX * limit + slack, lambda: len(world.leader_log) > begun, every=1
        )
        if len(world.leader_log) == begun:
            raise Broken(f"no leader within {ROUNDS_MAX} times {limit:.2f} s")
        took = world.leader_log[begun][0] - since
        (self.fast if fast else self.stock).append(took)
        quickest = min(member.skew for member in world.members.values())
        # The last heartbeat may be up to a tick old, and so may the voter's last tick.
        if not fast and took < (STOCK_PATIENCE - 1) * quickest - self._slowest() - slack:
            raise Broken(f"a leader within {took:.2f} s, where stock votes were needed")

    def _pause(self, member: Member, seconds: float) -> None:
        self.world.note("pause", member.id, round(seconds, 3))
        member.frozen_until = max(member.frozen_until, self.world.now + seconds)

    def _pause_limit(self) -> float:
        """Return how long a leader may pause without being replaced.

        This is the shortest wait of a follower, without a heartbeat interval, some ticks and the
        delays of network and disks: the last heartbeat may be that old, and the next one that late.
        """
        leader, shortest = self.leader, float("inf")
        assert leader.node is not None
        beat = core_of(leader.node).timing.heartbeat_ticks * leader.tick_seconds
        for member in self.followers:
            assert member.node is not None
            timing = core_of(member.node).timing
            least, _ = timing.stand_ticks or (timing.election_ticks, 0)
            shortest = min(shortest, (least - 1) * member.tick_seconds)
        late = 2 * (self.world.conditions.delay + self.world.conditions.disk_delay)
        return shortest - beat - 2 * leader.tick_seconds - late

    # -- episodes: nothing may happen --------------------------------------------------------

    def _calm(self) -> bool:
        self._begin("calm")
        self._undisturbed(partial(self._linger, 5.0, 25.0))
        self._check_waits()
        return True

    def _noise(self) -> bool:
        """Lose, double and delay messages for a time. Always possible: returns True."""
        self._begin("noise")
        good = self.world.conditions
        self.world.conditions = replace(good, loss=0.05, double=0.05, delay=0.15)
        self._undisturbed(partial(self._quietly, good))
        return True

    def _quietly(self, good: Conditions) -> None:
        self._linger(5.0, 15.0)
        self.world.conditions = good

    def _short_pauses(self) -> bool:
        """Pause members, each up to `_pause_limit` seconds. Always possible: returns True."""
        self._begin("short pauses")
        self._undisturbed(self._jitter)
        return True

    def _jitter(self) -> None:
        for _ in range(self.rng.randint(1, 8)):
            for member in [self.leader, *self.followers]:
                if member.leads() or self.rng.random() < 0.5:
                    self._pause(member, self._pause_limit() * self.rng.uniform(0.5, 1.0))
            longest = max(member.frozen_until for member in self.voters) - self.world.now
            # Leave time for a heartbeat in between, because the limit is for one pause.
            self._linger(longest + 2.5 * self._slowest(), longest + 4.0)

    def _followers_paused(self) -> bool:
        """Pause followers for long, sometimes all of them. Always possible: returns True."""
        self._begin("followers paused")
        self._undisturbed(self._pause_followers)
        return True

    def _pause_followers(self) -> None:
        followers = self.followers
        for member in self.rng.sample(followers, self.rng.randint(1, len(followers))):
            self._pause(member, self.rng.uniform(1.0, 7.0))
        self._linger(8.0, 9.0)

    def _follower_cut_off(self) -> bool:
        """Cut off a follower for a time, and check that the leader stays the same.

        Returns False if there are fewer than three voters.
        """
        follower = self.rng.choice(self.followers)
        if len(self.voters) < 3:
            return False
        self._begin("follower cut off")
        longest = 35.0 if follower.kind is Kind.SWARMD else 7.0
        self._undisturbed(partial(self._cut, follower, longest, self.rng.randint(1, 3)))
        return True

    def _leader_deaf(self) -> bool:
        """Let the leader only send; check that it keeps leading. Always possible: returns True."""
        self._begin("leader deaf")
        self._undisturbed(partial(self._cut, self.leader, 6.0, 1))
        return True

    def _cut(self, member: Member, longest: float, ways: int) -> None:
        """Cut a member's links for up to `longest` seconds. `ways`: 1 to it, 2 from it, 3 both."""
        for other in self.world.members:
            if ways & 1:
                self.world.cut.add((other, member.id))
            if ways & 2:
                self.world.cut.add((member.id, other))
        self.world.note("cut off", member.id, "ways", ways)
        self._linger(1.0, longest)
        self.world.cut.clear()
        self.world.note("mended")

    def _leader_disk_hangs(self) -> bool:
        """Let the leader's disk hang; check that it still leads. Always possible: returns True."""
        self._begin("disk of a leader hangs")
        self._undisturbed(partial(self._hang, self.leader, DISK_PATIENCE - 1))
        return True

    def _follower_disk_hangs(self) -> bool:
        self._begin("disk of a follower hangs")
        self._undisturbed(partial(self._hang, self.rng.choice(self.followers), 6.0))
        return True

    def _hang(self, member: Member, longest: float) -> None:
        seconds = self.rng.uniform(0.5, longest)
        if member.kind is Kind.STOCK:
            self._pause(member, seconds)
        else:
            self.world.note("disk of", member.id, "hangs", round(seconds, 3))
            member.stuck_until = self.world.now + seconds
        self._linger(seconds, seconds + 2.0)

    def _restart(self) -> bool:
        self._begin("follower restarted")
        follower = self.rng.choice(self.followers)
        self._undisturbed(partial(self._bounce, follower, follower.kind))
        return True

    def _turn(self) -> bool:
        """Turn a swarmd follower into a stock one, or back. Always possible: returns True."""
        self._begin("came back as the other kind")
        follower = self.rng.choice(self.followers)
        self._undisturbed(partial(self._bounce, follower, follower.kind.other))
        return True

    def _bounce(self, member: Member, kind: Kind) -> None:
        self.world.crash(member)
        self._linger(0.0, 6.0)
        member.kind = kind
        self.world.start(member)

    def _add(self) -> bool:
        """Add a member, which starts immediately or after a while; False if the group is full."""
        if len(self.voters) >= MEMBERS_MAX:
            return False
        member = self.world.newcomer()
        swarmd = member.kind is Kind.SWARMD
        self._begin("swarmd member added" if swarmd else "stock member added")
        self._undisturbed(partial(self._join, member))
        return True

    def _join(self, member: Member) -> None:
        self._change(raftpb.ConfChangeAddNode, member.id)
        if not self.world.run_until(self.world.now + 1.0, lambda: member in self.voters):
            raise Broken(f"{member.id} was not added")
        late = self.rng.choice((0.0, 0.5, 5.0))
        self._linger(0.0, late)
        self.world.start(member)
        if late > 1.0 or self.leader.kind is Kind.STOCK:
            return
        # After two fast heartbeats all members should know the timing.
        bound = self.world.now + NEWCOMER_SECONDS * self._slowest()
        slack = 6 * (self.world.conditions.delay + self.world.conditions.disk_delay)
        if not self.world.run_until(bound + slack, self._has_mode):
            raise Broken(
                f"fast should be {self._fast_expected()} {NEWCOMER_SECONDS} s after a start"
            )

    def _remove(self) -> bool:
        if len(self.voters) < 3:
            return False
        self._begin("member removed")
        follower = self.rng.choice(self.followers)
        self._undisturbed(partial(self._drop, follower))
        return True

    def _drop(self, member: Member) -> None:
        self._change(raftpb.ConfChangeRemoveNode, member.id)
        self._linger(0.5, 1.0)
        if member.node is not None:
            # It may not know that it was removed. In a real group a peer's response would tell it.
            self.world.stop(member)

    def _change(self, kind: raftpb.ConfChangeType, id: int) -> None:
        for _ in range(20):
            if self.world.change(kind, id):
                return
            self._linger(0.1, 0.2)
        raise Broken("a change of members was not taken")

    # -- episodes: another leader ------------------------------------------------------------

    def _leader_killed(self) -> bool:
        if len(self.voters) < 3:
            return False
        leader, fast = self.leader, self._fast_expected()
        self._begin(
            "leader killed in a fast group"
            if fast
            else "leader killed where stock votes are needed"
        )
        begun = len(self.world.leader_log)
        self.world.crash(leader)
        self._next_leader(self.world.now, fast=fast)
        self._linger(0.0, 15.0)
        self.world.start(leader)
        self._rest()
        self._others_lead(begun, self._changes_max())
        return True

    def _changes_max(self) -> int:
        """Return how many new leaders one fault may cause.

        This is one, or two if two stock members may be candidates at the same time.
        """
        stock = sum(member.kind is Kind.STOCK for member in self.voters)
        return 1 if stock < 2 else 2

    def _leader_paused(self) -> bool:
        """Pause the leader for longer than the others wait for it.

        Returns False if there are fewer than three voters.
        """
        if len(self.voters) < 3:
            return False
        self._begin("leader paused for long")
        leader, fast = self.leader, self._fast_expected()
        begun, since = len(self.world.leader_log), self.world.now
        low = self._pause_limit()
        self._pause(leader, self.rng.uniform(low, low + (4.0 if fast else 14.0)))
        self.world.run_until(leader.frozen_until + 0.5)
        self._rest()
        self._others_lead(begun, self._changes_max())
        if len(self.world.leader_log) > begun and fast:
            self.fast.append(self.world.leader_log[begun][0] - since)
        return True

    def _leader_cut_off(self) -> bool:
        """Cut the leader off from all, or lose only its own messages.

        Returns False if there are fewer than three voters.
        """
        if len(self.voters) < 3:
            return False
        self._begin("leader cut off")
        leader, fast = self.leader, self._fast_expected()
        begun = len(self.world.leader_log)
        ways = self.rng.choice((2, 3))
        for other in self.world.members:
            self.world.cut.add((leader.id, other))
            if ways == 3:
                self.world.cut.add((other, leader.id))
        self._next_leader(self.world.now, fast=fast)
        self._linger(0.0, 15.0)
        self.world.cut.clear()
        self._rest()
        self._others_lead(begun, self._changes_max())
        return True

    def _leader_disk_gone(self) -> bool:
        """Let the leader's disk hang for good, and check that another member takes over.

        Returns False if there are fewer than three voters, or if the leader is a stock manager.
        """
        if len(self.voters) < 3 or self.leader.kind is Kind.STOCK:
            return False
        self._begin("disk of a leader is gone")
        leader, fast = self.leader, self._fast_expected()
        begun = len(self.world.leader_log)
        leader.stuck_until = self.world.now + 90.0
        self.world.propose()
        self._next_leader(self.world.now + DISK_PATIENCE * leader.skew, fast=fast)
        self.world.crash(leader)
        leader.stuck_until = 0.0
        self._linger(0.0, 5.0)
        self.world.start(leader)
        self._rest()
        self._others_lead(begun, self._changes_max())
        return True

    def _transfer(self, heir: Member) -> None:
        node = self.leader.node
        assert node is not None
        node.transfer_leadership(heir.id)
        self.world.touched(self.leader)
        if not self.world.run_until(self.world.now + 1.0, heir.leads, every=1):
            raise Broken(f"{heir.id} did not take over")

    def _hand_over(self) -> bool:
        """Let the leader hand over, and check who leads next. Always possible: returns True."""
        self._begin("handed over")
        heir, term = self.rng.choice(self.followers), self._terms()
        begun = len(self.world.leader_log)
        self._transfer(heir)
        self._linger(1.0, 1.5)
        if not heir.leads() or self._terms() != term + 1:
            raise Broken(f"{heir.id} did not stay the leader")
        self._rest()
        self._others_lead(begun, 1)
        return True

    def _heir_killed(self) -> bool:
        """Kill a leader in its first moments. False unless the group is fast under both leaders."""
        heir = self.rng.choice(self.followers)
        if not self._fast_expected() or heir.kind is Kind.STOCK:
            return False
        self._begin("leader killed just after it took over")
        self._transfer(heir)
        self._linger(0.0, 0.5)
        self.world.crash(heir)
        self._next_leader(self.world.now, fast=True)
        self.world.start(heir)
        return True
