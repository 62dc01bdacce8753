"""A small Raft group that is fully controlled by the test: nothing happens by itself.

Every member has the real core and a simple driver that persists immediately. Messages wait in an
inbox for each receiver until the test delivers or drops them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from swarmd.api import raftpb
from swarmd.cluster.raft import (
    Config,
    MemoryStorage,
    RawNode,
    ReadState,
    Ready,
    Role,
    new_conf_state,
    new_snapshot,
)
from swarmd.cluster.raft.core import Raft
from swarmd.cluster.raft.messages import new_message, sender, set_sender

ROUNDS_MAX = 1000
START_INDEX = 1


class Peer:
    """One member with its storage and the entries that it has applied."""

    def __init__(self, config: Config, storage: MemoryStorage, trace: list[str]) -> None:
        self.config = config
        self.storage = storage
        self.node = RawNode(config, storage, trace.append)
        self.applied: list[raftpb.Entry] = []
        self.read_states: list[ReadState] = []
        self.restored: list[int] = []
        self.readies: list[Ready] = []

    @property
    def raft(self) -> Raft:
        """The Raft core inside the member's `RawNode`."""
        return self.node._raft

    @property
    def data(self) -> list[bytes]:
        """The data of applied plain entries, without no-ops."""
        return [e.Data for e in self.applied if e.Type == raftpb.EntryNormal and e.Data]

    def process(self) -> list[raftpb.Message]:
        """Store and apply the entries in the core's next `Ready`. Returns the messages in it."""
        ready = self.node.ready()
        self.readies.append(ready)
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
            self.restored.append(ready.snapshot.metadata.index)
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)
        for entry in ready.committed:
            self.applied.append(entry)
            if entry.Type == raftpb.EntryConfChange:
                self.node.apply_conf_change(raftpb.ConfChange.FromString(entry.Data))
        self.read_states.extend(ready.read_states)
        self.node.advance()
        return list(ready.messages)


class Group:
    """The members 1 to n of a Raft group. Tests control every step.

    All start as voters, with an empty snapshot at index 1, term 1.
    """

    def __init__(self, count: int = 3, **settings: Any) -> None:
        self.trace: list[str] = []
        self.peers: dict[int, Peer] = {}
        self.inbox: dict[int, list[raftpb.Message]] = {}
        self.cut: set[tuple[int, int]] = set()
        self.lost: list[raftpb.Message] = []
        ids = list(range(1, count + 1))
        for id in ids:
            self.add(id, voters=ids, **settings)

    def add(self, id: int, voters: Sequence[int] = (), **settings: Any) -> Peer:
        """Start a member. Without `voters` it knows no other member, like a joining one."""
        storage = MemoryStorage()
        applied = 0
        if voters:
            state = new_conf_state(voters)
            storage.apply_snapshot(new_snapshot(START_INDEX, 1, state, b""))
            applied = START_INDEX
        config = Config(id=id, seed=id, applied=applied, **settings)
        self.peers[id] = Peer(config, storage, self.trace)
        self.inbox[id] = []
        return self.peers[id]

    def restart(self, id: int) -> Peer:
        """Restart a member from its storage."""
        old = self.peers[id]
        self.peers[id] = Peer(old.config, old.storage, self.trace)
        return self.peers[id]

    def __getitem__(self, id: int) -> Peer:
        return self.peers[id]

    # -- moving messages ---------------------------------------------------------------------

    def post(self, messages: Sequence[raftpb.Message]) -> None:
        """Put messages into inboxes. Messages on cut links are lost."""
        for message in messages:
            link = (sender(message), message.to)
            if link in self.cut or message.to not in self.inbox:
                self.lost.append(message)
            else:
                self.inbox[message.to].append(message)

    def process(self, *ids: int) -> list[raftpb.Message]:
        """Call `Peer.process` of the members (default: all) while there is work.

        Returns the messages, which are also posted to the receivers.
        """
        sent: list[raftpb.Message] = []
        for id in ids or tuple(self.peers):
            peer = self.peers[id]
            while peer.node.has_ready():
                sent.extend(peer.process())
        self.post(sent)
        return sent

    def deliver(
        self, to: int, wanted: Callable[[raftpb.Message], bool] | None = None
    ) -> list[raftpb.Message]:
        """Deliver the messages that wait for a member, or only those that `wanted` accepts.

        Returns the delivered messages.
        """
        waiting, self.inbox[to] = self.inbox[to], []
        taken = []
        for message in waiting:
            if wanted is None or wanted(message):
                taken.append(message)
            else:
                self.inbox[to].append(message)
        for message in taken:
            self.peers[to].node.step(raftpb.Message.FromString(message.SerializeToString()))
        return taken

    def drop(self, to: int) -> list[raftpb.Message]:
        """Remove the messages that wait for a member, as if they were lost, and return them."""
        lost, self.inbox[to] = self.inbox[to], []
        return lost

    def stabilize(self, *ids: int) -> None:
        """Process and deliver among the members until nothing is left to do."""
        chosen = ids or tuple(self.peers)
        for _ in range(ROUNDS_MAX):
            moved = bool(self.process(*chosen))
            for id in chosen:
                moved |= bool(self.deliver(id))
            if not moved and not any(self.peers[id].node.has_ready() for id in chosen):
                return
        raise AssertionError("the group does not come to rest")

    # -- common scenes -----------------------------------------------------------------------

    def elect(self, id: int) -> Peer:
        """Make `id` the leader, and process until nothing is left to do."""
        self.peers[id].node.campaign()
        self.stabilize()
        assert self.peers[id].raft.role is Role.LEADER, self.trace
        return self.peers[id]

    def tick(self, id: int, count: int = 1) -> None:
        """Advance the clock of one member."""
        for _ in range(count):
            self.peers[id].node.tick()

    def isolate(self, id: int) -> None:
        """Cut all links of a member."""
        for other in self.peers:
            if other != id:
                self.cut.update(((id, other), (other, id)))

    def mend(self) -> None:
        """Restore all links."""
        self.cut.clear()


def incoming(kind: raftpb.MessageType, origin: int, to: int, **fields: int) -> raftpb.Message:
    """Return a message as another member would send it.

    `fields`: term, log_term, index, commit; for a rejection also reject and hint.
    """
    reject, hint = fields.pop("reject", 0), fields.pop("hint", 0)
    message = new_message(
        kind,
        to,
        term=fields.pop("term", 0),
        log_term=fields.pop("log_term", 0),
        index=fields.pop("index", 0),
        commit=fields.pop("commit", 0),
    )
    assert not fields, fields
    message.reject = bool(reject)
    message.rejectHint = hint
    set_sender(message, origin)
    return message
