"""What must never happen. Checked when a manager applies an entry, or opens or erases a log."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

from swarmd import api
from swarmd.api import raftpb
from swarmd.cluster.ca import certificates, chains
from swarmd.manager.raft.node import RaftNode
from swarmd.manager.raft.node.bootstrap import OpenedState
from swarmd.node.keystore import KeyStore
from swarmd.node.memberlog import MemberLog
from swarmd.node.statedir import StateDir
from tests.harness.nodesim.hosts import PROCESS, Host
from tests.harness.nodesim.world import World

TOKEN_USES = 1


class CommittedState:
    """The committed state of the first group of managers, taken from the one that is furthest."""

    def __init__(self, world: World) -> None:
        self._demand = world.demand
        self.nodes: dict[str, api.Node] = {}
        self.members: dict[int, api.RaftMember] = {}
        self.cluster = api.Cluster()
        self.host_of: dict[str, Host] = {}
        """By node id, for the nodes that have their key on a host."""
        self.logs: dict[int, Host] = {}
        """By raft id, the logs that have to exist unless their member was removed."""
        self.lost: set[int] = set()
        """The raft ids whose logs are gone."""
        self._forced: set[int] = set()  # raft ids in forced clusters
        self._aside: set[int] = set()  # raft ids whose logs were moved away
        self._entries: dict[int, tuple[int, bytes]] = {}
        self._leaders: dict[int, int] = {}
        self._admitted = 0

    @contextmanager
    def watching(self) -> Iterator[None]:
        with (
            _after(RaftNode, "_start", self._started),
            _after(RaftNode, "_apply", self._applied),
            _after(KeyStore, "identity", self._identified),
            _after(MemberLog, "_forget", self._erased),
            _after(MemberLog, "_set_aside", lambda host, log, raft_id: self._aside.add(raft_id)),
            _after(StateDir, "forget", self._left),
        ):
            yield

    def _identified(self, host: Host, keys: KeyStore) -> None:
        self._disown(host)
        self.host_of[chains.subject_of(chains.parse(keys._cert_pem)[0]).node_id] = host

    def _left(self, host: Host, state: StateDir) -> None:
        self._disown(host)
        self.lose_logs(host)

    def _disown(self, host: Host) -> None:
        self.host_of = {key: owner for key, owner in self.host_of.items() if owner is not host}

    def _started(self, host: Host, raft: RaftNode, opened: OpenedState) -> None:
        self._demand(raft.id not in self.lost, "M3", f"{host} is {raft.id:x} again without its log")
        if raft._member_files.alone or self._forced & raft.membership.known_ids():
            self._forced.add(raft.id)
            self.lose_logs(host)  # the node belongs to the forced cluster now
        else:
            self.logs[raft.id] = host

    def lose_logs(self, host: Host) -> set[int]:
        """Note that all logs of a host are gone; return their raft ids."""
        gone = {raft_id for raft_id, owner in self.logs.items() if owner is host} - self.lost
        self.lost |= gone
        return gone

    def _erased(self, host: Host, log: MemberLog) -> None:
        for raft_id in self.lose_logs(host):
            text = f"{host} erased the log of {raft_id:x}, which its group has not removed"
            demoted = raft_id in self._aside and not log._keys.identity().is_manager
            self._demand(raft_id not in self.members or demoted, "F2", text)

    def _applied(self, host: Host, raft: RaftNode, raw: object, entry: raftpb.Entry) -> None:
        if raft.id in self._forced:
            return
        if raft.is_leader():
            first = self._leaders.setdefault(entry.Term, raft.id)
            self._demand(first == raft.id, "E2", f"two leaders in term {entry.Term}")
        if known := self._entries.get(entry.Index):
            same = known == (entry.Term, entry.Data)
            self._demand(same, "E3", f"{host} applies another entry {entry.Index}")
            return
        self._entries[entry.Index] = entry.Term, entry.Data
        view = raft.store.view()
        before, self.nodes = self.nodes, {node.id: node for node in view.all(api.Node)}
        self.cluster = view.cluster() or self.cluster
        for node in self.nodes.values():
            self._check_node(node, before.get(node.id))
        members = {member.raft_id: member for member in raft.membership.all()}
        for raft_id in members.keys() - self.members.keys() if self.members else ():
            self._check_voter(members[raft_id].node_id)
        self.members = members

    def _check_node(self, node: api.Node, old: api.Node | None) -> None:
        issued = node.certificate.certificate
        if old is None:
            requests = [one.certificate.csr for one in self.nodes.values()]
            self._demand(requests.count(node.certificate.csr) == 1, "R4", "one join made two nodes")
            if "swarmd.join-token" in node.spec.annotations.labels:
                self._admitted += 1
                self._demand(self._admitted <= TOKEN_USES, "R5", "a token admits too many nodes")
        if issued and (old is None or issued != old.certificate.certificate):
            (role,) = chains.subject_of(chains.parse(issued)[0]).roles
            roles = ((old or node).role, node.role)  # an entry may change both
            stored = map(certificates.role_name, roles)
            self._demand(role in stored, "R2", f"{node.id} gets the certificate of a {role}")

    def _check_voter(self, node_id: str) -> None:
        node, host = self.nodes.get(node_id), self.host_of.get(node_id)
        is_manager = node is not None and node.role == api.NodeRole.MANAGER
        self._demand(is_manager, "M3", f"{host} becomes a member, but is not a manager")
        if host is not None:
            room = any(
                path.is_file() and path.stat().st_size for path in host.state.raft.rglob("*")
            )
            text = f"{host} becomes a voter before its disk is ready"
            self._demand(room and host.state.may_be_member(), "M1", text)


def _after(owner: type, name: str, hear: Callable[..., None]) -> AbstractContextManager[object]:
    """Call `hear` with the host and the arguments, after a living daemon has called a method."""
    method = getattr(owner, name)

    def both(*arguments: object) -> Any:
        result = method(*arguments)
        if (process := PROCESS.get()).alive:
            hear(process.host, *arguments)
        return result

    return patch.object(owner, name, both)
