"""A simulated cluster of Raft cores with many faults. The seed determines the whole run.

Messages are lost, delayed, doubled and reordered. Links fail in one direction. Members crash and
lose unsynced writes, disks hang, and clocks run at different speeds. Members join, leave, and
change between swarmd and stock managers. After every event the guarantees in `raft_checks` must
hold. Once all faults have ended, all members must make progress within a time limit.

    python -m tests.sim.nightly --only raft --seeds 1000 --start 0
"""

from __future__ import annotations

from functools import partial

from tests.harness.raft.checks import Broken, core_of
from tests.harness.raft.coverage import Report
from tests.harness.raft.faults import Faults
from tests.harness.raft.world import World

# Time limit for progress after all faults have ended, in the slowest member's election timeouts.
HEALED_TIMEOUTS_MAX = 12


class Wedged(Exception):
    """The group waits for members that have left. Only a forced new cluster helps."""


def run_seed(seed: int) -> Report:
    """Simulate the run that `seed` determines. The text of a failure has the last events."""
    world = World(seed)
    took, wedged = 0.0, False
    with world.explained(seed):
        try:
            took = _run(world)
        except Wedged:
            wedged = True
    return world.report({"way back to work, election timeouts": (took,)}, wedged)


def _run(world: World) -> float:
    """Run a simulated group with faults, and then without.

    Returns how many election timeouts it took to work again after the faults.
    """
    world.found()
    Faults(world).begin()
    world.run_until(world.conditions.duration)
    _heal(world)
    # First let old messages and pauses end, which may take as long as the world's longest delays.
    frozen = max(member.frozen_until for member in world.members.values())
    world.run_until(max(frozen, world.now + world.conditions.delay + world.conditions.disk_delay))
    timeout = max(member.election_seconds for member in world.members.values())
    start = world.now
    while world.now < start + HEALED_TIMEOUTS_MAX * timeout:
        goal = len(world.checker.committed) + 1
        world.propose()
        if world.run_until(world.now + timeout / 4, partial(_works, world, goal)):
            return (world.now - start) / timeout
    if _is_wedged(world):
        raise Wedged
    raise Broken(f"no progress within {HEALED_TIMEOUTS_MAX} election timeouts after healing")


def _heal(world: World) -> None:
    """End all faults and start all members, even those that know of their removal.

    A member stops some time after it has applied its own removal. Others that have not applied it
    yet may still need its vote. Once they have, they tell it to stop.
    """
    world.note("healed")
    world.healed = True
    world.cut.clear()
    for member in world.members.values():
        if member.node is None:
            world.start(member)


def _works(world: World, goal: int) -> bool:
    """Whether all members of the newest leader's configuration have applied entry `goal`."""
    leaders = world.leaders()
    if not leaders or leaders[-1].node is None:
        return False
    membership = core_of(leaders[-1].node).membership
    members = [world.members[id] for id in membership.voters + membership.learners]
    return leaders[-1] in members and all(
        member.node is not None and member.applied >= goal for member in members
    )


def _is_wedged(world: World) -> bool:
    """Whether a running member still counts on the vote of one that was removed and has left.

    A change of members takes effect when it is applied, as in etcd. If the last leader of the old
    configuration commits its own removal and crashes before another member knows of the commit, the
    others wait for its vote forever. Managers make this rare: they hand over before a leader is
    removed, and a removed leader keeps running for a while.
    """
    gone = [member.id for member in world.members.values() if member.id in member.removed]
    return any(
        id in core_of(member.node).membership
        for member in world.members.values()
        if member.node is not None and member.id not in member.removed
        for id in gone
    )
