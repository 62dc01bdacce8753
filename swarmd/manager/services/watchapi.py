"""The service Watch: streams the changes in this manager's copy of the store.

The first message is empty; after it, no change is missed. Then comes one message per log entry,
with the events that were asked for and, if the store knows it, the version to resume from. Objects
are complete, including secret data: only managers may call this.

See docs/reference/protocol.md#watching-changes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Protocol

from swarmd import api
from swarmd.base.aio import ChannelClosed
from swarmd.base.errors import ResourceExhausted, SwarmError
from swarmd.cluster.store import Action, Event, Store
from swarmd.manager.services.watchfilter import add_event, compile_entries
from swarmd.manager.watch import StoreWatch

NO_VERSIONING = "store does not support versioning"
OUT_OF_ORDER = "versions are out of order"
TOO_SLOW = "watch: the reader fell too far behind"

KINDS = {
    api.StoreActionKind.STORE_ACTION_CREATE: Action.CREATE,
    api.StoreActionKind.STORE_ACTION_UPDATE: Action.UPDATE,
    api.StoreActionKind.STORE_ACTION_REMOVE: Action.DELETE,
}

Wanted = Callable[[Event], bool]


class History(Protocol):
    """Access to earlier entries of this member's Raft log."""

    def applied_index(self) -> int:
        """Index of the last entry the store has applied."""
        ...

    def changes(self, after: int, upto: int) -> Iterable[tuple[int, Sequence[api.StoreAction]]]:
        """Return the store actions of each entry in (after, upto], with the entry's index.

        Raises SwarmError when they were already deleted.
        """
        ...


def replay(history: History, resume_from: int, wanted: Wanted) -> list[tuple[int, list[Event]]]:
    """Return (index, events) for each log entry after `resume_from`.

    The events do not contain the objects as they were before the change. Raises `SwarmError` if the
    log does not hold them all.
    """
    now = history.applied_index()
    if resume_from > now:
        raise SwarmError(OUT_OF_ORDER)
    past = []
    for index, actions in history.changes(resume_from, now):
        events = [event for action in actions if wanted(event := past_event(action))]
        if events:
            past.append((index, events))
    return past


def past_event(action: api.StoreAction) -> Event:
    """Convert one logged store action to an event. Raises `SwarmError` for an unknown action."""
    target = action.WhichOneof("target")
    if target is None or action.action not in KINDS:
        raise SwarmError("unrecognized action type")
    return Event(KINDS[action.action], getattr(action, target))


def message(events: Iterable[Event], version: int | None, old: bool) -> api.WatchMessage:
    """Return the message with the events of one log entry, whose index is `version`.

    `old`: add the objects as they were before the change.
    """
    sent = api.WatchMessage()
    for event in events:
        add_event(sent, event, old)
    if version is not None:
        sent.version.index = version
    return sent


class Watch:
    """The gRPC service Watch: streams changes of the store to managers."""

    SERVICE = "docker.swarmkit.v1.Watch"

    def __init__(self, store: Store, history: History | None = None) -> None:
        """Without `history`, a request to resume is refused, as by a stock store without a log."""
        self._store = store
        self._history = history

    async def watch(
        self, request: api.WatchRequest, peer: object
    ) -> AsyncIterator[api.WatchMessage]:
        """Stream changes from now on, or from an earlier version, until the caller ends this.

        Raises `ResourceExhausted` if the caller reads too slowly.
        """
        wanted = compile_entries(request.entries)
        with StoreWatch(self._store, wanted) as changes:
            # The watch has already begun, and there is no await before the past is read. So no
            # change is missed in between.
            past = self._past(request, wanted)
            yield api.WatchMessage()
            for version, events in past:
                yield message(events, version, old=False)
            while True:
                try:
                    batch = await changes.next()
                except ChannelClosed as error:
                    raise ResourceExhausted(TOO_SLOW) from error
                if batch.events:
                    yield message(batch.events, batch.version, request.include_old_object)

    def _past(self, request: api.WatchRequest, wanted: Wanted) -> list[tuple[int, list[Event]]]:
        if not request.HasField("resume_from"):
            return []
        if self._history is None:
            raise SwarmError(NO_VERSIONING)
        return replay(self._history, request.resume_from.index, wanted)
