"""Asks a quorum whether this member still leads, so that reads are not stale.

A leader that is cut off learns late that it was replaced, so its own state may be old. The core
confirms leadership by a round of heartbeats (read index, thesis 6.4). Only one round is in progress
at a time. All callers that ask during it share the next one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from msgspec import Struct

from swarmd.base.errors import NO_LEADER, NotLeader
from swarmd.cluster.raft import RawNode, ReadState
from swarmd.manager.raft.node.timers import PARTS

# Maximum duration of a round, in core ticks (10 s). After that, all waiting and all new callers are
# told that there is no leader, until a quorum responds again. Calls elsewhere wait equally long for
# a leader.
ROUND_TICKS_MAX = 10 * PARTS


class Confirmation(Struct):
    """One caller's callbacks: `on_confirm` if this member still leads, else `on_fail`.

    Exactly one of them is called, once.
    """

    on_confirm: Callable[[], None]
    on_fail: Callable[[Exception], None]

    @classmethod
    def awaited(cls, done: asyncio.Future[None]) -> Confirmation:
        """Return callbacks that complete the future `done`, unless it was cancelled."""

        def confirmed() -> None:
            if not done.done():
                done.set_result(None)

        def failed(error: Exception) -> None:
            if not done.done():
                done.set_exception(error)

        return cls(confirmed, failed)


class ReadIndexer:
    """The callers that wait until a quorum confirms that this member leads.

    Only the event loop's thread may use it.
    """

    def __init__(self) -> None:
        self._number = 0
        self._asked: list[Confirmation] = []  # in the round under way
        self._waiting: list[Confirmation] = []  # in the next one
        self._ticks: int | None = None  # age of the round under way

    def ask(self, raw: RawNode, who: Confirmation) -> None:
        """Call `who` back when a quorum has answered heartbeats that were sent after this call.

        Raises `NotLeader` immediately if the core does not lead any more, or if earlier heartbeats
        have had no response for too long. The caller must then send the heartbeats that are due.
        """
        if not raw.leading:
            raise NotLeader
        if self._stuck:
            raise NotLeader(NO_LEADER)
        self._waiting.append(who)
        if self._ticks is None:
            self._begin(raw)

    def observe(self, raw: RawNode, found: Sequence[ReadState] = ()) -> bool:
        """Notify the callers that wait for the current heartbeat round, if a quorum has responded.

        The core reports that by a `ReadState`, either in `found` or not yet taken from the core. If
        others have asked meanwhile, this begins the next round for them and returns True: its
        heartbeats still have to be sent.
        """
        for state in (*found, *raw.take_read_states()):
            if self._ticks is None or state.context != self._context():
                continue  # a response to an earlier leadership
            done, self._asked, self._ticks = self._asked, [], None
            for who in done:
                who.on_confirm()
        if self._ticks is None and self._waiting:
            self._begin(raw)
            return True
        return False

    def tick(self) -> None:
        """Count one tick of the core; fail all callers if a quorum is silent for too long."""
        if self._ticks is not None:
            self._ticks += 1
            if self._stuck:
                self._fail(lambda: NotLeader(NO_LEADER))

    def end(self, error: Callable[[], Exception]) -> None:
        """Fail all waiting callers with `error`, because leadership has ended."""
        self._ticks = None
        self._fail(error)

    @property
    def _stuck(self) -> bool:
        return self._ticks is not None and self._ticks >= ROUND_TICKS_MAX

    def _context(self) -> bytes:
        return self._number.to_bytes(8, "big")

    def _begin(self, raw: RawNode) -> None:
        self._number += 1
        self._asked, self._waiting, self._ticks = self._waiting, [], 0
        raw.read_index(self._context())
        self.observe(raw)  # the only member has its response already

    def _fail(self, error: Callable[[], Exception]) -> None:
        """Fail all waiting callers.

        The current round of heartbeats goes on: the next one can only begin after a response to it.
        """
        failed = self._asked + self._waiting
        self._asked, self._waiting = [], []
        for who in failed:
            who.on_fail(error())
