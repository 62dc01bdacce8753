"""One seed: a swarm is founded, then faults and operators' commands come in bursts.

After each burst the faults stand until everything is true that is owed despite them. Mending a
fault is just one more event.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import tempfile
import zlib
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeAlias

from swarmd import api
from swarmd.node.swarmstate import LocalNodeState
from tests.harness.nodesim.hosts import FATES, Host
from tests.harness.nodesim.operator import Operator
from tests.harness.nodesim.progress import BOUNDS, Progress
from tests.harness.nodesim.safety import CommittedState
from tests.harness.nodesim.world import World
from tests.harness.raft.checks import Broken
from tests.harness.raft.coverage import Report
from tests.harness.virtual import run_virtual

BURSTS = 5
FORCED_SECONDS = 40  # for which a forced cluster is watched: two elections at stock pace
# Methods of `Scenario`. One that is named twice is chosen twice as often.
EVENTS = (
    *("join", "promote", "demote", "restart", "kill_later") * 3,
    *("cut", "mend") * 2,
    *("kill", "isolate", "lose_log", "lose_responses", "fill_disk", "age"),
    *("join_all", "remove", "leave", "move", "return_elsewhere", "rotate"),
)
REPEATED = (
    *("NodeCA/IssueNodeCertificate", "NodeCA/NodeCertificateStatus", "CA/GetUnlockKey"),
    *("RaftMembership/Join", "RaftMembership/Leave", "Dispatcher/Session", "Control/UpdateNode"),
)
CHECKS = ("E2", "E3", "E4", "M1", "R2", "R5", "F1", "F2", *BOUNDS)
KINDS = (*dict.fromkeys(EVENTS), "force", "written", *FATES, *CHECKS)


Step: TypeAlias = "str | Callable[[Scenario], object]"
"""The name of a method of `Scenario`, or a test's own function, which may be a coroutine's."""


class _NotNow(Exception):
    """No host is in the state that the chosen event needs."""


class Scenario:
    """The events of one run."""

    def __init__(self, world: World, committed: CommittedState) -> None:
        self.world, self.committed = world, committed
        self.rng, self.network = world.rng, world.network
        self.progress = Progress(world, committed)
        self.operator = Operator(world, committed)
        self.waits: dict[str, list[float]] = defaultdict(list)

    async def run(self, directory: Path, managers: int, steps: Sequence[Step]) -> None:
        """Found a swarm, and take the steps."""
        world, rng = self.world, self.rng
        world.hosts.extend(Host(world, name, directory) for name in "abcdef")
        beside = [asyncio.create_task(self.network.run())]
        try:
            await self.operator.found(managers)
            beside.append(asyncio.create_task(self.operator.write_and_read()))
            for step in steps:
                name = step if isinstance(step, str) else step.__name__
                with suppress(_NotNow):
                    chosen = getattr(self, step)() if isinstance(step, str) else step(self)
                    world.tell(name, await chosen if asyncio.iscoroutine(chosen) else chosen)
                await self._pass(rng.choice((0.002, 0.05, 0.5, 3)) * rng.random())
        finally:
            while world.hosts:
                world.hosts.pop().process.end()
            await asyncio.sleep(1)

    async def check(self) -> None:
        """Settle, but do not wait until silent nodes are down, which takes long."""
        await self.settle(skipped="S1")

    async def _pass(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        if self.world.failure:
            raise Broken(self.world.failure)

    async def settle(self, skipped: str = "") -> None:
        """Wait until all is true that is owed under the faults that stand."""
        waited: dict[tuple[str, str], int] = {}
        for _ in range(2 * max(BOUNDS.values())):
            await self._pass(1)
            before, waited = waited, {}
            for name, what, done in self.progress.duties():
                seconds = before.get((name, what), 0)
                if not done and name != skipped:
                    waited[name, what] = seconds + 1
                    text = f"not within {seconds} s: {what}"
                    self.world.demand(seconds < BOUNDS[name], name, text)
                elif seconds:
                    self.waits[f"seconds until {name}"].append(seconds)
            if not waited:
                return
        raise Broken(f"the swarm does not come to rest: {list(waited)}")

    def _pick(self, fits: Callable[[Host], object] = lambda host: True) -> Host:
        """Choose a host; managers more often than others, and the leader most often."""
        hosts = [host for host in self.world.hosts if fits(host)]
        if not hosts:
            raise _NotNow
        weights = [2 + 2 * host.manager.raft.is_leader() if host.manager else 1 for host in hosts]
        return self.rng.choices(hosts, weights)[0]

    def _manager(self) -> Host:
        return self._pick(lambda host: host.manager and host.manager.ready.is_set())

    def _node(self, role: api.NodeRole) -> str:
        nodes = [one.id for one in self.committed.nodes.values() if one.spec.desired_role == role]
        if not nodes:
            raise _NotNow
        return self.rng.choice(nodes)

    # Faults. Each event returns what it has chosen, for the record.

    def cut(self) -> object:
        one = self._pick()
        other = self._pick(lambda host: host is not one)
        how = self.rng.choice(("both ways", "one way", "firewall"))
        (self.network.barred if how == "firewall" else self.network.cut).add((one, other))
        if how == "both ways":
            self.network.cut.add((other, one))
        return one, other, how

    def isolate(self) -> object:
        host = self._pick()
        for other in self.world.hosts:
            if other is not host:
                self.network.cut |= {(host, other), (other, host)}
        return host

    def lose_responses(self) -> None:
        self.network.losing.update(REPEATED)

    def mend(self) -> object:
        faults = self.network.cut, self.network.barred
        host = self._pick(lambda one: any(one in link for links in faults for link in links))
        for links in faults:
            links -= {link for link in links if host in link}
        return host

    def mend_all(self) -> None:
        self.network.cut.clear()
        self.network.barred.clear()
        for host in self.world.hosts:
            host.disk_full, host.process.steps_left = False, 0
            host.start()

    def kill(self) -> object:
        host = self._pick(lambda host: host.runtime)
        host.powered = self.rng.random() < 0.5
        host.process.kill()
        return host, "daemon" if host.powered else "host"

    def kill_later(self) -> object:
        host = self._pick(lambda host: host.runtime)
        host.process.steps_left = self.rng.randint(1, 60)
        return host

    def restart(self) -> object:
        hosts = [host for host in self.world.hosts if not host.process.alive]
        hosts = [host for host in hosts if self.rng.random() < 0.8]
        for host in hosts:
            host.start()
        return hosts

    def lose_log(self) -> object:
        """A manager starts without its log, if the others have a quorum of logs."""
        committed = self.committed
        if len(committed.members.keys() - committed.lost) < 3:
            raise _NotNow
        host = self._manager()
        host.process.kill()
        shutil.rmtree(host.state.raft)
        committed.lose_logs(host)
        host.start()
        return host

    def fill_disk(self) -> object:
        host = self._pick(lambda host: not host.state.may_be_member() and not host.manager)
        host.disk_full = True
        return host

    def age(self) -> object:
        """All certificates become due. Only once, or those of absent nodes would expire."""
        if self.world.tally["age"]:
            raise _NotNow
        self.world.clock.start += 80 * 86_400
        return "80 days"

    def return_elsewhere(self) -> object:
        """A manager starts under a new address, if the others are where it remembers them."""
        host = self._manager()
        for other in self.world.hosts:
            members = other.manager.members() if other.manager else ()
            if any(self.network.at(member.addr) is None for member in members):
                raise _NotNow
        host.process.kill()
        host.addrs = [self.world.new_addr()]
        host.start()
        return host, host.addr

    # Commands

    def join(self) -> object:
        host, via = self._pick(_is_outside_swarm), self._manager()
        kind = self.rng.choice(("manager", "manager", "worker"))
        if self.rng.random() < 0.6:
            steps = self.rng.randint(1, self.rng.choice((15, 60)))
            self.rng.choice((host, via)).process.steps_left = steps
        host.process.spawn(self.operator.join(host, via, kind))
        return host, kind, via

    def join_all(self) -> None:
        """All hosts outside the swarm join at once, with a token that admits fewer."""
        for host in filter(_is_outside_swarm, self.world.hosts):
            host.process.spawn(self.operator.join(host, self._manager(), "limited"))

    def promote(self) -> object:
        return self._change_role(api.NodeRole.WORKER, api.NodeRole.MANAGER)

    def demote(self) -> object:
        return self._change_role(api.NodeRole.MANAGER, api.NodeRole.WORKER)

    def _change_role(self, old: api.NodeRole, new: api.NodeRole) -> object:
        node_id, via = self._node(old), self._manager()
        via.process.spawn(self.operator.set_role(node_id, new))
        return self.committed.host_of.get(node_id), via

    def remove(self) -> object:
        node_id, via = self._node(api.NodeRole.WORKER), self._manager()
        via.process.spawn(self.operator.remove(node_id))
        return self.committed.host_of.get(node_id), via

    def leave(self) -> object:
        host = self._pick(lambda host: host.runtime and not host.process.node.is_manager)
        host.process.spawn(host.process.node.leave())
        return host

    def move(self) -> object:
        host = self._manager()
        host.addrs.append(self.world.new_addr())
        host.process.spawn(host.process.node.move(host.settings()))
        return host, host.addr

    def rotate(self) -> object:
        via = self._manager()
        via.process.spawn(self.operator.rotate())
        return via

    async def force(self) -> None:
        """End the scenario with a forced cluster, to which all old members return."""
        world, host = self.world, self._manager()
        world.tell("forcing", host)
        host.process.steps_left = 0
        manager = await host.process.spawn(self.operator.force(host))
        if manager is None:
            return
        self.mend_all()
        term = manager.raft.term
        for _ in range(FORCED_SECONDS):
            if len(manager.members()) > 1:
                term = 0  # a member that joined again may take over
            leads = manager.raft.is_leader() and manager.raft.term == term
            world.demand(leads or not term, "F1", f"{host} has lost its forced cluster")
            await self._pass(1)
        if term:
            written = await host.process.spawn(self.operator.write("forced"))
            world.demand(written, "F1", f"the forced cluster of {host} takes no write")


def _is_outside_swarm(host: Host) -> bool:
    process = host.process
    return (
        process.alive
        and process.ready.is_set()
        and process.node.local_state is LocalNodeState.INACTIVE
    )


def random_steps(rng: random.Random) -> list[str]:
    """Choose events from a few kinds only, so that these meet each other often."""
    kinds = [*rng.sample(EVENTS, rng.choice((4, 8, 16))), "restart"]
    steps = []
    for _ in range(BURSTS):
        steps += rng.choices(kinds, k=rng.randint(2, 7))
        steps.append("settle" if rng.random() < 0.15 else "check")
    return [*steps, "force"] if rng.random() < 0.3 else [*steps, "mend_all", "check"]


def run_seed(seed: int, steps: Sequence[Step] = (), managers: int = 0) -> Report:
    """Run one scenario. Raises `Broken` with the number of the guarantee, and all daemons' logs.

    The seed chooses hosts and moments; also the steps and the number of managers, unless given.
    """
    world = World(seed)
    steps = steps or random_steps(world.rng)
    managers = managers or world.rng.choice((1, 2, 3, 3, 3, 4))
    committed = CommittedState(world)
    scenario = Scenario(world, committed)
    with tempfile.TemporaryDirectory() as directory, world.installed(), committed.watching():
        try:
            run_virtual(scenario.run(Path(directory), managers, steps))
        except Broken as error:
            raise Broken("\n".join([f"seed {seed}: {error}", *world.lines])) from None
    figures = {name: tuple(waits) for name, waits in scenario.waits.items()}
    times = "".join(line.split()[0] for line in world.lines)
    return Report(world.tally, figures, zlib.crc32(times.encode()))
