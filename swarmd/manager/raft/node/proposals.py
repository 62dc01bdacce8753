"""Proposals that are not committed yet: their numbers, their encoding, and their callbacks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from msgspec import Struct

from swarmd import api
from swarmd.base import varint
from swarmd.base.clock import Clock
from swarmd.base.limits import ENTRY_BYTES_MAX
from swarmd.manager.raft.node.errors import RequestTooLarge
from swarmd.manager.raft.wal.frames import Malformed, read_varint

_ID_TAG = 0x08
_ACTION_TAG = b"\x12"


class RequestIds:
    """Numbers for proposals and configuration changes, built as SwarmKit managers build them.

    The first number has 16 zero bits, 40 bits of the clock in milliseconds and 8 bits for counting.
    Each further one is larger by one. A number only has to differ from those of other proposals
    that wait on this member.
    """

    def __init__(self, clock: Clock) -> None:
        self._last = (int(clock.now() * 1000) & ((1 << 40) - 1)) << 8

    def next(self) -> int:
        """Return a number that this process has not used before."""
        self._last = (self._last + 1) & ((1 << 48) - 1)
        return self._last


class Proposal(Struct):
    """Success and failure callbacks of one proposal; exactly one is called, once."""

    on_commit: Callable[[int], None]  # gets the entry's index, while it is being applied
    on_fail: Callable[[Exception], None]

    @classmethod
    def awaited(cls, on_commit: Callable[[int], None], done: asyncio.Future[None]) -> Proposal:
        """Return callbacks that complete the future `done`.

        At a commit, `on_commit` runs even if `done` was cancelled.
        """

        def committed(index: int) -> None:
            on_commit(index)
            if not done.done():
                done.set_result(None)

        def failed(error: Exception) -> None:
            if not done.done():
                done.set_exception(error)

        return cls(committed, failed)


class PendingProposals:
    """Proposals of this member that are in the log but not applied yet."""

    def __init__(self) -> None:
        self._proposals: dict[int, Proposal] = {}

    def add(self, number: int, proposal: Proposal) -> None:
        """Remember a proposal under its number."""
        self._proposals[number] = proposal

    def take(self, number: int) -> Proposal | None:
        """Forget and return the proposal with this number; None if it does not wait here."""
        return self._proposals.pop(number, None)

    def fail_all(self, error: Callable[[], Exception]) -> None:
        """Fail all waiting proposals, oldest first. They may still be committed."""
        proposals = list(self._proposals.values())
        self._proposals.clear()
        for proposal in proposals:
            proposal.on_fail(error())


def encode_action(action: api.StoreAction) -> bytes:
    """Marshal an action as a field of an `InternalRaftRequest`."""
    body = action.SerializeToString()
    return _ACTION_TAG + varint.encode(len(body)) + body


def encode_request(number: int, actions: Sequence[bytes]) -> bytes:
    """Marshal an `InternalRaftRequest`. `actions` come from `encode_action`.

    Raises `RequestTooLarge` over 1.5 MiB.
    """
    data = b"".join((bytes((_ID_TAG,)), varint.encode(number), *actions))
    if len(data) > ENTRY_BYTES_MAX:
        raise RequestTooLarge
    return data


def request_number(data: bytes) -> int:
    """Read the number of a marshalled request without decoding the rest; 0 if it has none."""
    try:
        return read_varint(data, 1)[0] if data[0] == _ID_TAG else 0
    except Malformed:
        return 0
