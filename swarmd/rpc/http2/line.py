"""One connection of a server in the event loop: runs calls in tasks, and writes their answers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, cast

from swarmd.base.errors import Code
from swarmd.rpc.http2 import request as written
from swarmd.rpc.http2 import wire
from swarmd.rpc.http2.call import ServerCall
from swarmd.rpc.http2.connection import Allowance, ServerEndpoint
from swarmd.rpc.http2.headers import LIST_BYTES_MAX, Headers
from swarmd.rpc.http2.plain import GONE, PlainEnd, TlsTransport
from swarmd.rpc.http2.request import CallHeaders, Metadata, Refused
from swarmd.rpc.http2.shortcut import AnswerAtOnce, Shortcut
from swarmd.rpc.http2.stream import NOBODY, Stream, StreamListener
from swarmd.rpc.http2.wire import StreamFault
from swarmd.rpc.registry import PeerConnection

ENTRY_BYTES = 128
"""Bytes of memory that an entry of metadata takes besides its content."""

Answer = Callable[[ServerCall], Coroutine[Any, Any, None]]


class CallHandlers(Protocol):
    """Finds and runs the handler of each call; implemented by `rpc.server`."""

    def find(self, path: bytes) -> Answer:
        """Return the function that answers calls of `path`. Raises `Refused`."""
        ...

    def find_at_once(self, path: bytes) -> AnswerAtOnce | None:
        """Return the function that answers calls of `path` without an asyncio task.

        None if calls of `path` need one.
        """
        ...

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a task for `work`, which answers one call."""
        ...

    def cancel(self, task: asyncio.Task[None]) -> None:
        """Cancel the task of a call soon, because its caller no longer waits for the answer."""
        ...

    def ended(self, call: ServerCall) -> None:
        """Called when a call has ended and its task is done."""
        ...


class ServerConnection(PlainEnd[ServerEndpoint]):
    """One client's connection to a server, on top of TLS: reads HTTP/2 and runs the calls.

    Implements `swarmd.base.tlslink.Partner`.
    """

    __slots__ = (
        "_answer_bytes",
        "_connection",
        "_handlers",
        "_keep",
        "_lost",
        "_seen",
        "_timer",
        "_used_at",
        "allowance",
        "calls",
        "unread_bytes",
    )

    def __init__(
        self,
        link: TlsTransport,
        connection: PeerConnection,
        handlers: CallHandlers,
        allowance: Allowance,
        lost: Callable[[ServerConnection], None],
        keep: Callable[[int], None],
    ) -> None:
        """`lost` is called when the connection has ended.

        `keep` is called with the number of request bytes stored or, when negative, freed.
        """
        super().__init__(link, ServerEndpoint(self._accept, allowance))
        self._connection = connection
        self._handlers = handlers
        self._lost: Callable[[ServerConnection], None] | None = lost
        self._keep = keep
        self._timer: asyncio.TimerHandle | None = None
        self._answer_bytes = 0  # of `unread_bytes`: answers that wait for room in the windows
        self._seen = 0  # the newest stream at the last check
        self._used_at = self._loop.time()
        self.allowance = allowance
        self.unread_bytes = 0
        """Bytes of requests in memory that no handler has read."""
        self.calls: set[ServerCall] = set()
        """Calls whose tasks are still running."""

    @property
    def begun(self) -> bool:
        """True once the peer has sent its HTTP/2 settings."""
        return self._protocol.begun

    @property
    def behind(self) -> bool:
        """True while received frames wait for their turn; `send` goes on with them."""
        return self._protocol.behind

    @property
    def idle(self) -> bool:
        """True when no call is in progress and no answer waits to be sent."""
        return not self.calls and not self._protocol.streams

    def begin(self, seconds: float, late: Callable[[], None]) -> None:
        """Send our settings; call `late` if the peer has sent none after `seconds`."""

        def look() -> None:
            if self._protocol.begun:
                self._look()
            else:
                late()

        self._timer = self._loop.call_later(seconds, look)
        self.kick()  # usually the peer's settings are here already, and one write does for both

    def keep(self, size: int) -> bool:
        """Count request bytes in memory; False when there are too many."""
        self.unread_bytes += size
        self._keep(size)
        return self.unread_bytes <= self.allowance.unread_bytes_max

    def cancel(self, call: ServerCall) -> None:
        """Stop the handler of a call that has ended early."""
        if call.task is not None:
            self._handlers.cancel(call.task)

    def goodbye(self) -> None:
        """Accept no new calls; those in progress continue."""
        if not self._protocol.leaving:
            self._protocol.goodbye()
            self._flush()

    # Used by the link (this is its `Partner`).

    def finish(self) -> None:
        """Clean up after the end of the connection."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._protocol.release()
        self._count_answers()
        # The link refers to this object. A reference cycle would keep the link's TLS state (20 KiB)
        # in memory until the garbage collector looks at old objects: once in 100,000 connections.
        self._link = GONE
        lost, self._lost = self._lost, None
        if lost is not None:
            lost(self)

    def _flush(self) -> None:
        super()._flush()
        if self.allowance.counts_whole_calls:
            self._count_answers()

    def _count_answers(self) -> None:
        """Count the answers that wait. One is in memory as a whole until its last byte has left."""
        size = 0
        for stream in self._protocol.streams.values():
            for piece in stream.pending or ():
                size += len(cast(bytes, piece.obj))
        if change := size - self._answer_bytes:
            self._answer_bytes = size
            self.keep(change)

    def _look(self) -> None:
        """Refuse calls whose requests stopped arriving; close the connection if it is unused.

        A timer calls this every `request_seconds`.
        """
        for stream in list(self._protocol.streams.values()):
            if not stream.ended and isinstance(stream.listener, ServerCall | Shortcut):
                stream.listener.hurry()
        now, allowance = self._loop.time(), self.allowance
        opened = self._protocol.opened
        if opened != self._seen or not self.idle:
            self._seen, self._used_at = opened, now
        elif now - self._used_at >= allowance.idle_seconds:
            self.goodbye()
            self._link.finish()
            return
        self._timer = self._loop.call_later(allowance.request_seconds, self._look)

    def _accept(self, stream: Stream, headers: Headers | None) -> StreamListener:
        """Start a call for a new request, or refuse it. `headers` is None if they were too long."""
        if len(self.calls) >= 2 * self.allowance.streams_max:
            raise StreamFault(wire.REFUSED_STREAM, "too many calls under way")
        try:
            if headers is None:
                raise _too_long(LIST_BYTES_MAX)
            request = written.read(headers)
            bytes_max = self.allowance.metadata_bytes_max
            if bytes_max and request.metadata and _size_of(request.metadata) > bytes_max:
                raise _too_long(bytes_max)
            if at_once := self._handlers.find_at_once(request.path):
                return Shortcut(
                    request, stream, self._connection, at_once, self._begin_call, self.keep
                )
            return self._begin_call(request, stream)
        except Refused as refusal:
            stream.finish(written.only_tail(refusal.code, str(refusal), refusal.http))
            return NOBODY

    def _begin_call(self, request: CallHeaders, stream: Stream) -> StreamListener:
        """Start a call with a task of its own. Raises `Refused`."""
        answer = self._handlers.find(request.path)
        call = ServerCall(request, stream, self._connection, self, self._loop)
        self.calls.add(call)
        if self.allowance.count_call is not None:
            self.allowance.count_call()
        call.task = self._handlers.spawn(answer(call), "rpc-call")
        call.task.add_done_callback(lambda _: self._done(call))
        return call

    def _done(self, call: ServerCall) -> None:
        self.calls.discard(call)
        call.task = None
        # If the task was cancelled from outside, the caller has no answer yet.
        call.end(Code.UNAVAILABLE, "transport is closing")
        self._handlers.ended(call)


def _size_of(metadata: Metadata) -> int:
    return sum(ENTRY_BYTES + len(key) + len(value) for key, value in metadata)


def _too_long(bytes_max: int) -> Refused:
    text = f"received metadata size exceeds the limit of {bytes_max} bytes"
    return Refused(Code.RESOURCE_EXHAUSTED, text, 431)
