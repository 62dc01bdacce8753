"""What must happen within a bound, given the faults that stand now."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from swarmd import api
from swarmd.cluster.model.quorum import majority
from swarmd.node.renewer import LATEST
from tests.harness.nodesim.hosts import Host
from tests.harness.nodesim.safety import CommittedState
from tests.harness.nodesim.world import World

# Maximum seconds for which a guarantee may be owed without interruption.
BOUNDS = {
    "M2": 120,  # a pause of 30 s before a new start, a join of 25 s, elections at stock pace
    "M3": 60,
    "M5": 180,  # pauses of up to 60 s between requests
    "R1": 400,  # a renewal asks again after 300 s
    "R3": 400,
    "R4": 400,
    "S1": 45,  # a new leader waits for six heartbeats of 5 s
    "S2": 180,  # each attempt at a manager that cannot help takes up to 13 s
}

Duty = tuple[str, str, bool]
"""The number of a guarantee, what it promises now, and whether that is true."""


class Progress:
    """Derives from links, living daemons and the committed state what the swarm owes."""

    def __init__(self, world: World, committed: CommittedState) -> None:
        self._world, self._committed, self._network = world, committed, world.network

    def voters(self) -> dict[int, Host]:
        """Return the members whose daemons live and have not lost their logs."""
        committed = self._committed
        return {
            raft_id: host
            for raft_id, member in committed.members.items()
            if (host := committed.host_of.get(member.node_id))
            and host.process.alive
            and raft_id not in committed.lost
        }

    def leader(self) -> Host | None:
        """Return the manager that leads and is followed by a quorum."""
        for host in self.voters().values():
            leads = host.manager and host.manager.leading.is_set()
            if leads and len(self._followers(host)) >= majority(len(self._committed.members)):
                return host
        return None

    def _followers(self, leader: Host) -> list[Host]:
        return [
            host
            for host in self.voters().values()
            if self._network.linked(host, leader)
            and host.manager
            and (known := host.manager.raft.leader())
            and self._committed.host_of.get(known.node_id) is leader
        ]

    def duties(self) -> Iterator[Duty]:
        leader = self.leader()
        if self._has_quorum():
            yield "M2", "the managers that live have a leader", leader is not None
        if leader is None:
            return
        committed, followers = self._committed, self._followers(leader)
        for raft_id, host in self.voters().items():
            if self._network.linked(host, leader) and self._reaches(host, followers):
                found = committed.members[raft_id].addr in host.addrs and host in followers
                yield "M5", f"{host} and the leader find each other", found
        for member in committed.members.values():
            node = committed.nodes.get(member.node_id)
            unwanted = node is None or node.spec.desired_role == api.NodeRole.WORKER
            if unwanted and self._can_spare(member.node_id, leader):
                yield "M3", f"{committed.host_of.get(member.node_id)} is removed", False
        served = 0
        for node in committed.nodes.values():
            owner = committed.host_of.get(node.id)
            if owner is None or not owner.process.alive or self._is_cut_off(owner, leader):
                if node.HasField("description"):
                    down = node.status.state == api.NodeStatus.DOWN
                    yield "S1", f"{leader} lists {owner or node.id} as down", down
            elif self._reaches(owner, followers) and not self._cannot_start(owner, leader):
                served += 1
                yield from self._of_node(node, owner, leader)
        if served == len(committed.nodes):
            yield "R4", "the rotation ends", not committed.cluster.root_ca.HasField("root_rotation")

    def _of_node(self, node: api.Node, host: Host, leader: Host) -> Iterator[Duty]:
        yield "S2", f"{host} is ready", node.status.state == api.NodeStatus.READY
        identity = host.runtime.identity if host.runtime else None
        if identity is not None:
            due = identity.not_before + LATEST * (identity.not_after - identity.not_before)
            yield "R3", f"{host} renews its certificate", self._world.clock.now() < due
        root_pem = self._committed.cluster.root_ca.ca_cert
        for part in (host.runtime, host.manager):
            if part is not None:
                current = (part.credentials().roots_pem or b"").startswith(root_pem)
                yield "R4", f"the {type(part).__name__} of {host} has dropped the old root", current
        is_member = any(one.node_id == node.id for one in self._committed.members.values())
        if node.spec.desired_role == api.NodeRole.WORKER:
            if not is_member:
                done = identity is not None and not identity.is_manager and not host.manager
                yield "R1", f"{host} is a worker", done
        elif self._network.linked(host, leader) and not host.disk_full:
            yield "R1", f"{host} is a manager", host in self._followers(leader)

    def _has_quorum(self) -> bool:
        """Whether some voters reach each other, and are a quorum in each one's own member list."""
        voters = self.voters()
        for group in combinations(voters, majority(len(self._committed.members))):
            hosts = [voters[raft_id] for raft_id in group]
            members = [host.manager.raft for host in hosts if host.manager]
            # A member that is not yet in its own member list starts no election, and must follow
            # any leader.
            lists = [member.membership for member in members if member.id in member.membership]
            if all(self._network.linked(*pair) for pair in combinations(hosts, 2)) and all(
                sum(one in known for one in group) >= majority(len(known)) for known in lists
            ):
                return True
        return False

    def _can_spare(self, node_id: str, leader: Host) -> bool:
        """Whether the others are a quorum without this member, under any leader among them."""
        committed = self._committed
        left = [one for one in self._followers(leader) if one is not committed.host_of.get(node_id)]
        if len(left) < majority(len(committed.members) - 1):
            return False
        return committed.host_of.get(node_id) is not leader or all(
            self._network.linked(*pair) for pair in combinations(left, 2)
        )

    def _reaches(self, host: Host, managers: list[Host]) -> bool:
        """Whether a host knows the address of one of `managers`, and can connect to it."""
        remotes = host.runtime.remotes.all() if host.runtime else host.state.remotes()
        known = [host, *(self._network.at(remote.addr) for remote in remotes)]
        return any(one in known and self._network.connects(host, one) for one in managers)

    def _cannot_start(self, host: Host, leader: Host) -> bool:
        """A node that starts as a manager runs its agent only once it has joined the others."""
        started = host.manager and host.manager.ready.is_set()
        registered = host.runtime and host.runtime.host.registered.is_set()
        is_worker = host.runtime and not host.runtime.identity.is_manager
        hindered = host.disk_full or not self._network.linked(host, leader)
        return hindered and not (started or registered or is_worker)

    def _is_cut_off(self, host: Host, leader: Host) -> bool:
        others = (one for one in self._world.hosts if one is not host and one.manager)
        return host is not leader and not any(self._network.connects(host, one) for one in others)
