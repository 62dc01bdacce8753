"""The guarantees of Raft (figure 3 of the paper), checked for all members after every event."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from swarmd.api import raftpb
from swarmd.cluster.raft import RawNode, ReadState, Role
from swarmd.cluster.raft.core import Raft
from swarmd.cluster.raft.messages import sender


class Broken(AssertionError):
    """A guarantee was violated."""


def first_failure(run_seed: Callable[[int], object], seeds: Iterable[int]) -> str:
    """Return the text of the first failure among these seeds; "" if none fails."""
    for seed in seeds:
        try:
            run_seed(seed)
        except Broken as error:
            return str(error)
    return ""


def core_of(node: RawNode) -> Raft:
    """Return the Raft core inside a `RawNode`, for tests."""
    return node._raft


def chain(before: int, entry: raftpb.Entry) -> int:
    """Return the digest of the state after applying `entry` to a state with digest `before`."""
    head = f"{entry.Index}.{entry.Term}.{entry.Type}.".encode()
    return zlib.crc32(entry.Data, zlib.crc32(head, before))


@dataclass(slots=True)
class Committed:
    """A committed entry: the term in which it was committed, and the state's digest after it."""

    term: int
    data: bytes
    in_term: int
    digest: int


class Seen:
    """A member's term, commit index and last log entry when it was last checked.

    A restarted member is checked from the beginning.
    """

    __slots__ = ("commit", "tail", "term")

    def __init__(self) -> None:
        self.commit = 0
        self.term = 0
        self.tail: tuple[int, int, int] = (0, 0, 0)


class Checker:
    """Checks every member, and remembers all leaders, entries and commits of the group."""

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}
        self.entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self.committed: list[Committed] = []
        self.votes: dict[tuple[int, int], int] = {}
        self.reads: dict[bytes, int] = {}

    def look(self, node: RawNode, seen: Seen) -> None:
        """Check a member after an event that may have changed it. Raises `Broken`."""
        raft = core_of(node)
        self._check_tail(raft, seen)
        self._check_commit(raft, seen)
        if raft.term < seen.term:
            raise Broken(f"term of {raft.id} went back from {seen.term} to {raft.term}")
        seen.term = raft.term
        if raft.role is Role.LEADER:
            self._check_leader(raft)

    def _check_leader(self, raft: Raft) -> None:
        """Check that a term has one leader, and that a new leader has all committed entries."""
        known = self.leaders.get(raft.term)
        if known == raft.id:
            return
        if known is not None:
            raise Broken(f"two leaders in term {raft.term}: {known} and {raft.id}")
        self.leaders[raft.term] = raft.id
        first = raft.log.first_index()
        for position, entry in enumerate(self.committed):
            index = position + 1
            if entry.in_term < raft.term and index >= first:
                own = raft.log.term(index)
                if own != entry.term:
                    raise Broken(
                        f"leader {raft.id} of term {raft.term} lacks committed entry {index} "
                        f"of term {entry.term}, has {own}"
                    )

    def _check_tail(self, raft: Raft, seen: Seen) -> None:
        """Check that logs match.

        Two entries with the same index and term must have the same data, and predecessors of the
        same term.
        """
        unstable = raft.log.unstable
        if not unstable.entries:
            return
        tail = (unstable.offset, len(unstable.entries), unstable.entries[-1].Term)
        if tail == seen.tail:
            return
        seen.tail = tail
        before = raft.log.term(unstable.offset - 1)
        for position, entry in enumerate(unstable.entries):
            index = unstable.offset + position
            if entry.Index != index:
                raise Broken(f"{raft.id} holds entry {entry.Index} at position {index}")
            if before is not None:
                if before > entry.Term:
                    raise Broken(f"terms go down in the log of {raft.id} at {index}")
                value = (before, entry.Data)
                if self.entries.setdefault((index, entry.Term), value) != value:
                    raise Broken(f"logs differ at index {index}, term {entry.Term}")
            before = entry.Term

    def _check_commit(self, raft: Raft, seen: Seen) -> None:
        """Check that members commit the same entries, and that committed entries never change."""
        commit = raft.log.committed
        if commit < seen.commit:
            raise Broken(f"commit index of {raft.id} went back to {commit}")
        if commit == seen.commit:
            return
        start = max(seen.commit + 1, raft.log.first_index())
        for entry in raft.log.slice(start, commit + 1, None) or []:
            self._commit(raft, entry)
        if commit > len(self.committed):
            raise Broken(f"{raft.id} commits {commit} unseen")
        seen.commit = commit

    def _commit(self, raft: Raft, entry: raftpb.Entry) -> None:
        index = entry.Index
        if index <= len(self.committed):
            known = self.committed[index - 1]
            if (known.term, known.data) != (entry.Term, entry.Data):
                raise Broken(
                    f"{raft.id} commits term {entry.Term} at {index}, where term {known.term} "
                    "was committed"
                )
            return
        if index != len(self.committed) + 1:
            raise Broken(f"{raft.id} commits {index} with a gap")
        before = self.committed[-1].digest if self.committed else 0
        self.committed.append(Committed(entry.Term, entry.Data, raft.term, chain(before, entry)))

    def sent(self, message: raftpb.Message) -> None:
        """Check that a member votes only once in each term, even after a crash.

        Called for every `message` that a member sends.
        """
        if message.type == raftpb.MsgVoteResp and not message.reject:
            key = (sender(message), message.term)
            if self.votes.setdefault(key, message.to) != message.to:
                raise Broken(f"{key[0]} votes twice in term {key[1]}")

    def applied(self, id: int, index: int, digest: int) -> None:
        """Check that all members have the same state after entry `index`.

        Called for each member `id` with the `digest` of its state.
        """
        if digest != self.committed[index - 1].digest:
            raise Broken(f"state of {id} differs at {index}")

    def ask(self, context: bytes) -> None:
        """Remember that the read `context` starts now: it must see all that is committed so far."""
        self.reads[context] = len(self.committed)

    def answered(self, state: ReadState) -> None:
        """Check that a confirmed read sees everything that was committed when it started."""
        if state.index < self.reads[state.context]:
            raise Broken(
                f"read {state.context!r} confirmed at {state.index}, "
                f"{self.reads[state.context]} was committed before it was asked"
            )
