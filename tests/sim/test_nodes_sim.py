"""Whole nodes while faults stand, see `tests/harness/nodesim`. Nightly runs use more seeds."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.errors import NotLeader
from swarmd.cluster.ca.chains import Subject
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.cluster.raft import Role, Timing
from swarmd.manager.raft.node import MemberChanges, RaftNode
from swarmd.manager.raft.node.snapshotting import Snapshotter
from swarmd.node.identity import IdentityClient
from tests.harness.nodesim.hosts import PROCESS
from tests.harness.nodesim.scenario import Scenario, run_seed
from tests.harness.raft.checks import first_failure
from tests.harness.waiting import eventually

SEEDS = 15
PLANTED_SEEDS_MAX = 100


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_guarantees_hold_while_faults_stand(seed):
    run_seed(seed)


def pick_in_turn(monkeypatch, names):
    """Let the steps of a scenario choose these hosts, one letter each. `restart` does, too."""
    hosts = map("abcdef".index, names)
    monkeypatch.setattr(
        Scenario, "_pick", lambda scenario, fits=None: scenario.world.hosts[next(hosts)]
    )
    monkeypatch.setattr(Scenario, "restart", lambda scenario: scenario._pick().start())


def test_a_manager_finds_another_that_moved_while_it_was_away(monkeypatch):
    pick_in_turn(monkeypatch, "abca")
    steps = "check kill check return_elsewhere check kill restart check"
    assert run_seed(0, steps.split(), managers=3).tally["M2"]


@pytest.mark.parametrize(
    "also", ["", "another port", "no list of managers", "a restart", "an empty log"]
)
def test_a_joining_manager_finds_the_only_other_one_after_its_move(monkeypatch, also):
    """Manager a makes c a voter, dies before it answers, and returns at another address."""
    add = MemberChanges.add

    async def add_and_die(*arguments):
        raft_id = await add(*arguments)
        monkeypatch.setattr(MemberChanges, "add", add)
        PROCESS.get().kill()
        return raft_id

    async def join(scenario):
        a, _, c, *_ = scenario.world.hosts
        if also == "no list of managers":
            scenario.network.losing.add("Dispatcher/Session")
        c.process.spawn(scenario.operator.join(c, a, "manager"))
        await asyncio.sleep(10)
        assert not a.process.alive and len(scenario.committed.members) == 2
        if also == "a restart":
            c.process.kill()
            c.start()
            await asyncio.sleep(60)
            assert c.state.may_be_member()
        a.addrs = [
            "127.0.2.1:4000" if also in ("another port", "an empty log") else "127.0.2.1:2377"
        ]
        a.start()
        if also == "an empty log":  # c votes for a, and dies before the first entry arrives
            for _ in range(120_000):
                await asyncio.sleep(0.001)
                if a.manager and a.manager.raft._role is Role.LEADER:
                    break
            c.process.kill()
            c.start()

    monkeypatch.setattr(MemberChanges, "add", add_and_die)
    assert run_seed(0, [join, "check"], managers=1).tally["M2"]


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("missed", ["nothing", "its demotion", "its leader for 25 s"])
def test_a_removed_member_votes_when_the_leader_dies_before_the_others_know(
    monkeypatch, missed, seed
):
    """Of four managers, d is demoted. The leader loses b and c when it applies the removal."""
    apply = RaftNode._apply_change
    waited = []

    async def demote(scenario):
        network, a = scenario.network, scenario.progress.leader()
        b, c, d = (host for host in scenario.world.hosts if host.manager and host is not a)
        gone = d.manager.raft

        def apply_alone(raft, *arguments):
            apply(raft, *arguments)
            if PROCESS.get().host is a and raft.membership.is_removed(gone.id):
                network.cut = {(a, b), (b, a), (a, c), (c, a)}

        monkeypatch.setattr(RaftNode, "_apply_change", apply_alone)
        if missed == "its demotion":
            network.losing.add("Dispatcher/Session")
        elif missed != "nothing":
            network.cut |= {(a, d), (d, a)}
            await asyncio.sleep(25)
        a.process.spawn(scenario.operator.set_role(d.runtime.identity.node_id, api.NodeRole.WORKER))
        await eventually(lambda: gone.leaving)
        a.process.kill()
        await eventually(lambda: b.manager.raft.is_leader() or c.manager.raft.is_leader())
        waited.append(True)

    run_seed(seed, ["check", demote], managers=4)
    assert waited


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_two_managers_that_join_at_once_outlive_the_first(monkeypatch, seed, restart):
    """Manager a makes c and d voters, and dies before it answers the second of them."""
    add = MemberChanges.add

    async def join(scenario):
        a, _, c, d, *_ = scenario.world.hosts

        async def add_and_die(changes, node_id, *arguments):
            raft_id = await add(changes, node_id, *arguments)
            if len(scenario.committed.members) == 3 and a.process.alive:
                second = scenario.committed.host_of[node_id]
                await asyncio.sleep(0.5)  # the first of them learns of the commit
                a.process.kill()
                if restart:
                    second.process.kill()
            return raft_id

        monkeypatch.setattr(MemberChanges, "add", add_and_die)
        for host in (c, d):
            host.process.spawn(scenario.operator.join(host, a, "manager"))
        await asyncio.sleep(10)
        assert not a.process.alive
        for host in (c, d):
            host.start()

    assert run_seed(seed, [join, "check"], managers=1).tally["M2"]


@pytest.mark.parametrize("meanwhile", ["age", "rotate"])
def test_a_node_that_missed_the_end_of_a_rotation_returns(monkeypatch, meanwhile):
    """Manager c holds the rotation up until worker d has renewed and is away."""
    pick_in_turn(monkeypatch, "cadcad" if meanwhile == "rotate" else "cadcd")
    steps = f"check kill rotate settle kill restart settle {meanwhile} check check restart check"
    assert run_seed(0, steps.split(), managers=3).tally["R4"]


def test_a_manager_cut_off_from_the_leader_follows_rotations(monkeypatch):
    def cut(scenario):
        a, _, c, *_ = scenario.world.hosts
        scenario.network.cut |= {(a, c), (c, a)}

    pick_in_turn(monkeypatch, "aa")
    steps = "rotate check rotate check age check mend_all check"
    assert run_seed(0, ["check", cut, *steps.split()], managers=3).tally["R4"]


@pytest.mark.parametrize(
    ("link", "timing", "heartbeat_seconds"),
    [("cut", "fast", 2), ("barred", "fast", 2), ("cut", "stock", 3)],
)
def test_no_node_is_down_when_its_manager_is_cut_off_from_the_leader(
    monkeypatch, link, timing, heartbeat_seconds
):
    """Worker d has its session through manager c. Leader a must miss neither c nor d."""

    async def cut(scenario):
        a, _, c, d, *_ = scenario.world.hosts
        await a.process.spawn(scenario.operator.set_heartbeat(heartbeat_seconds))
        while scenario.network.at(d.runtime.host.picker.picked.addr) is not c:
            d.runtime.host.agent.reopen()
            await asyncio.sleep(3)
        await asyncio.sleep(scenario.rng.uniform(6, 9))
        getattr(scenario.network, link).add((c, a))
        if link == "cut":
            scenario.network.cut.add((a, c))
        await asyncio.sleep(20)
        assert not [line for line in scenario.world.lines if "heartbeat failure" in line]
        assert scenario.network.at(d.runtime.host.picker.picked.addr) is not c
        assert [line for line in scenario.world.lines if "on another manager meanwhile" in line]

    if timing == "stock":
        monkeypatch.setattr("swarmd.manager.raft.node.timers.RaftTimers.mark", nothing)
    run_seed(5, [cut], managers=3)


@pytest.mark.parametrize("managers", [2, 3])
def test_a_demoted_manager_is_not_down_while_it_waits_for_its_certificate(monkeypatch, managers):
    async def demote(scenario):
        a, b, *_ = scenario.world.hosts
        await a.process.spawn(scenario.operator.set_heartbeat(2))
        await asyncio.sleep(20)
        node_id = b.runtime.identity.node_id
        with monkeypatch.context() as patch:
            patch.setattr(IdentityClient, "obtain", lambda *arguments: asyncio.Future())
            await a.process.spawn(scenario.operator.set_role(node_id, api.NodeRole.WORKER))
            await asyncio.sleep(50)
        assert not [line for line in scenario.world.lines if "heartbeat failure" in line]
        b.process.kill()  # its renewal would hang for ever
        b.start()

    run_seed(5, [demote], managers=managers)


def test_a_manager_joins_a_leader_that_is_newer_than_a_snapshot(monkeypatch):
    """Manager a moves, which takes a snapshot. Then c and d join, a dies, and e joins."""

    async def join(scenario):
        a, _, c, d, e, _ = scenario.world.hosts
        a.addrs.append(scenario.world.new_addr())
        await a.process.spawn(a.process.node.move(a.settings()))
        for host in (c, d):
            await host.process.spawn(scenario.operator.join(host, a, "manager"))
            await asyncio.sleep(3)
        a.process.kill()
        await asyncio.sleep(5)
        e.process.spawn(scenario.operator.join(e, c, "manager"))
        await asyncio.sleep(30)
        assert len(e.manager.members()) == 4 and e.manager.raft.leader() is not None

    monkeypatch.setattr(Snapshotter, "due", only_when_asked)
    for seed in range(2):
        run_seed(seed, [join, "check"], managers=1)


def only_when_asked(self, applied, config, due=Snapshotter.due):
    """Take no snapshots for the number of entries, which the simulator sets very low."""
    return due(self, applied, api.RaftConfig())


@pytest.mark.parametrize("managers", [1, 3])
def test_a_manager_recovers_from_a_certificate_that_begins_in_the_future(managers):
    """The only manager renews it by itself. One of several does so in a forced cluster."""

    async def correct_the_clock(scenario):
        a = scenario.world.hosts[0]
        scenario.age()
        await scenario.check()
        scenario.world.clock.start -= 80 * 86_400
        assert a.runtime.certificate.early
        for host in scenario.world.hosts:
            host.process.kill()
        a.start()
        await asyncio.sleep(5)
        if managers > 1:
            assert a.runtime.certificate.early
            assert await a.process.spawn(scenario.operator.force(a))
        await asyncio.sleep(90)
        assert not a.runtime.certificate.early

    run_seed(5, [correct_the_clock], managers=managers)


@pytest.mark.parametrize("heartbeat_ticks", [40, 50])
def test_rare_heartbeats_of_a_stock_leader_are_no_cut(monkeypatch, heartbeat_ticks):
    async def idle(*arguments):
        """Replace the operator's reads, which cause additional heartbeats."""

    async def cut(scenario):
        await asyncio.sleep(90)
        assert not [line for line in scenario.world.lines if "on another manager meanwhile" in line]

    monkeypatch.setattr("swarmd.manager.raft.node.timers.RaftTimers.mark", nothing)
    monkeypatch.setattr("swarmd.manager.raft.node.timers.EAGER_TICKS", 0)
    monkeypatch.setattr("swarmd.manager.raft.node.timers.STOCK", Timing(100, heartbeat_ticks))
    monkeypatch.setattr("swarmd.transport.rpc.leaderproxy.LeaderProxy.confirm_read", idle)
    monkeypatch.setattr("tests.harness.nodesim.operator.Operator.write_and_read", idle)
    run_seed(5, [cut], managers=3)


def test_a_new_leader_whose_writes_are_refused_pauses_between_attempts(monkeypatch):
    """Raft refuses them during a hand-over, which a manager that has moved begins at once."""
    submit, times = RaftNode.submit, []

    def refuse(*arguments):
        times.append(asyncio.get_running_loop().time())
        if len(times) == 10:
            monkeypatch.setattr(RaftNode, "submit", submit)
        raise NotLeader

    async def restart(scenario):
        a = scenario.world.hosts[0]
        a.process.kill()
        monkeypatch.setattr(RaftNode, "submit", refuse)
        a.start()
        await asyncio.sleep(10)
        assert times[-1] - times[0] > 1

    run_seed(0, [restart, "check"], managers=1)


def test_a_seed_is_a_run():
    run = partial(run_seed, steps=["join", "kill_later", "demote", "rotate", "kill"], managers=3)
    assert run(1) == run(1) != run(2)


@dataclass(frozen=True)
class Planted:
    """A fault, and a few steps in which the check of `guarantee` finds it with few seeds."""

    guarantee: str
    replaces: str
    by: object
    steps: str
    managers: int = 3


def nothing(*arguments):
    return None


async def no_lost_ids(log):
    log._prepare(log._remotes())
    return ()


async def no_marks(leader_state):
    leader_state._marks.clear()


def obey_removed(service, message, peer):
    if service._node.membership.is_removed(getattr(message, "from")):
        service._node.step(raftpb.Message(type=raftpb.MsgHeartbeat, to=service._node.id, term=99))


PLANTED = {
    "a leader reads without a quorum": Planted(
        "E4",
        "manager.leadership.RaftLeadership.is_sole_leader",
        lambda self: self.is_leader(),
        "isolate check",
    ),
    "no room is reserved for the log": Planted(
        "M1", "manager.raft.wal.disk.RaftDisk.reserve", nothing, "promote check", 1
    ),
    "a new address counts only once it is committed": Planted(
        "M2",
        "manager.raft.transport.transport.Peers.found_at",
        nothing,
        "return_elsewhere check",
        2,
    ),
    "a raft id outlives its log": Planted(
        "M3", "node.memberlog.MemberLog.prepare", no_lost_ids, "lose_log check"
    ),
    "a new address is not announced": Planted(
        "M5",
        "manager.raft.membership.address.OwnAddress.settled",
        True,
        "return_elsewhere check",
        1,
    ),
    "a node ignores its new role": Planted(
        "R1", "node.renewer.Renewer.renew_now", nothing, "promote check", 1
    ),
    "every certificate is a manager's": Planted(
        "R2",
        "cluster.controllers.signer.subject_for",
        lambda node, cluster_id: Subject(node.id, cluster_id, (MANAGER_ROLE,)),
        "check",
        1,
    ),
    "the certificate alone gives rights": Planted(
        "R2",
        "manager.caserver.StoreAuthorizer.role_of",
        nothing,
        "check demote check " * 3,
        2,
    ),
    "a certificate is renewed at its end": Planted(
        "R3", "node.renewer.renewal_time", lambda start, end, entropy: end, "age check", 1
    ),
    "each request makes a node": Planted(
        "R4",
        "manager.caserver.NodeCA._joining_id",
        lambda self, csr: PROCESS.get().host.world.rng.randbytes(12).hex(),
        "lose_responses join check check",
        1,
    ),
    "uses of a token are not counted": Planted(
        "R5", "cluster.jointokens.Grant.spent", lambda self: self, "join_all check", 1
    ),
    "a missing heartbeat is not written down": Planted(
        "S1", "manager.dispatcher.leaderstate.LeaderState._flush_marks", no_marks, "kill settle", 1
    ),
    "an agent waits too long after a failure": Planted(
        "S2",
        "worker.agent.agent.next_backoff",
        lambda _: 1e6,
        "isolate settle mend_all check",
        1,
    ),
    "an old member deposes the forced leader": Planted(
        "F1", "manager.raft.transport.raft.RaftService._needs_search", obey_removed, "force", 2
    ),
    "a log is erased on one manager's word": Planted(
        "F2", "node.memberlog.MemberLog.set_aside", lambda self, _: self.forget(), "force", 2
    ),
}


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_fault_is_found(name, monkeypatch):
    fault = PLANTED[name]
    monkeypatch.setattr(f"swarmd.{fault.replaces}", fault.by)
    run = partial(run_seed, steps=fault.steps.split(), managers=fault.managers)
    found = first_failure(run, range(PLANTED_SEEDS_MAX)).partition("\n")[0]
    assert f": {fault.guarantee}: " in found
