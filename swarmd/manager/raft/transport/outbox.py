"""The messages that wait to be sent to one peer. Pure.

Each message costs a call, which is several times as expensive as its bytes. So a new message is
joined with the last waiting one if it repeats or continues that one:
- appends: entries that follow each other, and a commit index with the entries after it;
- acknowledgements: the higher one includes the lower one.
The result is always a message that the peer's own library could have sent.
"""

from __future__ import annotations

from collections import deque

from swarmd.api import raftpb

# Maximum bytes of entries in one message, as in etcd and SwarmKit managers.
APPEND_BYTES_MAX = 65535


class Outbox:
    """The messages that wait to be sent to one peer: in order, at most `capacity`."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._queue: deque[raftpb.Message] = deque()

    def __len__(self) -> int:
        return len(self._queue)

    def put(self, message: raftpb.Message) -> bool:
        """Queue a message, which the caller must not change any more; False if there is no room."""
        if self._queue and (joined := _joined(self._queue[-1], message)) is not None:
            self._queue[-1] = joined
            return True
        if len(self._queue) >= self._capacity:
            return False
        self._queue.append(message)
        return True

    def take(self) -> raftpb.Message:
        """Remove and return the oldest message."""
        return self._queue.popleft()

    @property
    def may_wait(self) -> bool:
        """True if the only waiting message just tells a new commit index.

        The next entries can carry that index.
        """
        return len(self._queue) == 1 and _is_informative(self._queue[0])


def _is_informative(message: raftpb.Message) -> bool:
    return message.type == raftpb.MsgApp and not message.entries


def _joined(before: raftpb.Message, after: raftpb.Message) -> raftpb.Message | None:
    """Return one message with the effect of both, or None if they cannot be joined."""
    if before.type != after.type or before.term != after.term:
        return None
    if after.type == raftpb.MsgApp:
        return _joined_appends(before, after)
    if after.type == raftpb.MsgAppResp:
        refused = before.reject or after.reject
        return after if not refused and after.index >= before.index else None
    return None


def _joined_appends(before: raftpb.Message, after: raftpb.Message) -> raftpb.Message | None:
    if after.commit < before.commit:
        return None
    if not before.entries:
        same = (before.index, before.logTerm) == (after.index, after.logTerm)
        return after if same else None
    last = before.entries[-1]
    if (last.Index, last.Term) != (after.index, after.logTerm):
        return None
    if after.entries and before.ByteSize() + after.ByteSize() > APPEND_BYTES_MAX:
        return None
    before.entries.extend(after.entries)
    before.commit = after.commit
    return before
