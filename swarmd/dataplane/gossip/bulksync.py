"""Decides when to ask which member for the table entries of which networks. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct, field

from swarmd.dataplane.gossip import limits


class _Pending(Struct):
    due_at: float
    networks: set[str] = field(default_factory=set)
    attempts: int = 0
    asked_at: float = float("-inf")


class SyncSchedule:
    """The bulk syncs that this node still needs, at most one per member at a time.

    A request is repeated with growing pauses until the member's entries arrive. It does not matter
    whether they come as the response or in a request of the member's own.
    """

    def __init__(self) -> None:
        self._pending: dict[str, _Pending] = {}
        self._now = float("-inf")

    def add(self, member: str, networks: Iterable[str], due_at: float) -> None:
        """Ask `member` for `networks`: at `due_at`, or after a request that is under way."""
        pending = self._pending.setdefault(member, _Pending(due_at))
        pending.networks.update(networks)
        if not pending.attempts:
            pending.due_at = min(pending.due_at, due_at)

    def discard(self, now: float, member: str, networks: Iterable[str]) -> None:
        """Do not ask `member` for `networks`: it has sent them, or they are no longer shared."""
        pending = self._pending.get(member)
        if pending is None:
            return
        pending.networks.difference_update(networks)
        if not pending.networks:
            del self._pending[member]
        elif pending.attempts:
            self._pending[member] = _Pending(now + limits.SYNC_DELAY_SECONDS, pending.networks)

    def wake_at(self) -> float:
        """Return when `take_due` must be called next."""
        due_at = min((sync.due_at for sync in self._pending.values()), default=float("inf"))
        slots = self._busy_slots()
        return max(due_at, min(slots)) if len(slots) >= limits.SYNCS_MAX else due_at

    def take_due(self, now: float) -> list[tuple[str, list[str]]]:
        """Return the requests to send now, as (member, networks)."""
        self._now = now
        due = sorted(
            (item for item in self._pending.items() if item[1].due_at <= now),
            key=lambda item: item[1].due_at,
        )[: max(0, limits.SYNCS_MAX - len(self._busy_slots()))]
        for _, sync in due:
            pause = limits.SYNC_RETRY_SECONDS * 2 ** min(sync.attempts, 4)
            sync.attempts, sync.asked_at, sync.due_at = sync.attempts + 1, now, now + pause
        return [(member, sorted(sync.networks)) for member, sync in due]

    def _busy_slots(self) -> list[float]:
        """Return when each request that is under way stops holding up others."""
        ends = (sync.asked_at + limits.SYNC_SLOT_SECONDS for sync in self._pending.values())
        return [end for end in ends if end > self._now]
