"""One call as its handler sees it: read requests, write answers, end.

A call ends early when its caller cancels it, the connection breaks, the deadline passes or a limit
is exceeded. Its task is cancelled then, so `read` never presents half a request as a complete one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Any

from swarmd.base.errors import Code
from swarmd.rpc.http2 import request as written
from swarmd.rpc.http2.messages import PREFIX_BYTES, Messages, Oversized, framed
from swarmd.rpc.http2.request import CallHeaders, Metadata, Refused
from swarmd.rpc.http2.stream import Stream
from swarmd.rpc.registry import PeerConnection

if TYPE_CHECKING:
    from swarmd.rpc.http2.line import ServerConnection

TIMER_SECONDS_MAX = 10.0 * 86_400
"""Longest timeout in seconds for which a timer is set.

Calls with a later deadline have no timer.
"""
QUEUED_BYTES = 48
"""Bytes of memory that a message takes besides its content, while it waits behind another."""


class ServerCall:
    """A gRPC call that a handler answers. `connection` identifies the caller."""

    __slots__ = (
        "_begun",
        "_deadline",
        "_due",
        "_held",
        "_host",
        "_kept",
        "_loop",
        "_messages",
        "_queue",
        "_reader",
        "_stream",
        "_timer",
        "_unread",
        "_writer",
        "code",
        "connection",
        "metadata",
        "path",
        "pauses",
        "task",
        "trouble",
    )

    def __init__(
        self,
        request: CallHeaders,
        stream: Stream,
        connection: PeerConnection,
        host: ServerConnection,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.connection = connection
        self.path = request.path
        self.metadata: Metadata = request.metadata
        self.code: Code | None = None
        """How the call ended for its caller; None while it is in progress."""
        self.trouble = ""
        """The limit that the request exceeded, as one word for the log; empty if there was none."""
        self.pauses = False
        """True when the caller may pause between messages for as long as it likes."""
        self.task: asyncio.Task[Any] | None = None
        self._stream = stream
        self._host = host
        self._loop = loop
        self._begun = False
        self._messages = Messages(host.allowance.message_bytes_max)
        self._kept = 0
        self._held = 0  # of `_kept`: the large message that the handler works on
        self._due = False
        self._queue: deque[bytes] | None = None
        self._unread = 0
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        if request.timeout is not None:
            self._deadline = loop.time() + request.timeout
            if request.timeout < TIMER_SECONDS_MAX:
                self._timer = loop.call_later(request.timeout, self._expired)

    # Used by handlers.

    def time_remaining(self) -> float | None:
        """Seconds until the caller's deadline; None when there is none."""
        return None if self._deadline is None else max(0.0, self._deadline - self._loop.time())

    async def read(self) -> bytes | None:
        """Return the next request message, or None after the last one.

        Only one task may read. Flow control lets the caller send more only when messages are read.
        """
        if self._held and self.code is None:
            self._keep(-self._held)
            self._held = 0
        while True:
            self._check_open()
            if self._queue:
                message = self._queue.popleft()
                if self._kept and not self._host.allowance.counts_whole_calls:
                    self._hand_over(len(message))
                if not self._queue:
                    self._took(self._unread)
                    if self._stream.ended:
                        self._queue = None  # an empty one takes 760 bytes, and streams last long
                return message
            if self._stream.ended:
                return None
            self._took(self._unread)
            self._reader = self._loop.create_future()
            try:
                await self._reader
            finally:
                self._reader = None

    async def write(self, message: bytes) -> None:
        """Send one answer message. Returns when it was written, which a slow caller delays."""
        self._check_open()
        stream = self._stream
        if not self._begun:
            self._begun = True
            stream.head(written.HEAD)
        stream.send(framed(message))
        self._host.kick()
        while stream.pending and not stream.over:
            self._writer = self._loop.create_future()
            try:
                await self._writer
            finally:
                self._writer = None
        self._check_open()

    def answer(self, message: bytes) -> None:
        """Send the only answer of a call, and end the call."""
        if self._over(Code.OK):
            return
        if self._begun:
            self._stream.send(framed(message))
            self._stream.finish(written.OK_TAIL)
        else:
            self._stream.respond(written.HEAD, framed(message), written.OK_TAIL)
        self._host.kick()

    def end(self, code: Code, text: str = "") -> None:
        """End the call with a status, unless it has ended already."""
        if self._over(code):
            return
        if self._begun:
            self._stream.finish(written.tail(code, text))
        elif code is Code.OK:
            self._stream.head(written.HEAD)
            self._stream.finish(written.OK_TAIL)
        else:
            self._stream.finish(written.only_tail(code, text))
        self._host.kick()

    # Used by the connection.

    def received(self, data: bytes, ended: bool) -> None:
        """Process more request data; `ended` is True with the last of it.

        Complete messages wait in a queue until the handler reads them.
        """
        queued = len(self._queue or ())
        if self.code is not None or (data and not self._add(data)):
            return
        if ended and self._messages.partial:
            self._abort(Code.INTERNAL, "unexpected EOF")
            return
        if self._reader is not None and (ended or self._queue) and not self._reader.done():
            self._reader.set_result(None)
        size = len(data)
        allowance = self._host.allowance
        if ended and size <= allowance.handled_bytes_free and not allowance.counts_whole_calls:
            size = 0  # a small call is answered even if other calls have used up the limit
        if self._queue:
            size += (len(self._queue) - (queued or 1)) * QUEUED_BYTES
        if size and not self._keep(size):
            self.trouble = "unfinished"
            self._abort(Code.RESOURCE_EXHAUSTED, "too many unfinished requests on this connection")

    def _add(self, data: bytes) -> bool:
        """Add the messages that `data` completes to the queue. False if one was refused."""
        self._unread += len(data)
        try:
            found = self._messages.feed(data)
        except Refused as refusal:
            self.trouble = "oversized" if isinstance(refusal, Oversized) else ""
            self._abort(refusal.code, str(refusal))
            return False
        if found:
            if self._queue is None:
                self._queue = deque()
            self._queue += found
            self._due = False
        elif self._reader is not None:
            # The handler waits for the rest of this message, so let the caller send more.
            self._took(self._unread)
        return True

    def hurry(self) -> None:
        """Refuse the call if its request is still as incomplete as at the last check.

        The connection calls this every `request_seconds`.
        """
        due = self._reader is not None and (
            self._messages.partial or (self._queue is None and not self.pauses)
        )
        if due and self._due:
            self.trouble = "unfinished"
            self._abort(Code.DEADLINE_EXCEEDED, "the request was not finished in time")
        self._due = due

    def cut(self) -> None:
        """End the call, because the caller cancelled it or the connection is lost."""
        if not self._over(Code.CANCELLED):
            self._host.cancel(self)

    def drained(self) -> None:
        """Continue a waiting `write`: all data so far was written."""
        if self._writer is not None and not self._writer.done():
            self._writer.set_result(None)

    def _keep(self, size: int) -> bool:
        self._kept += size
        return self._host.keep(size)

    def _hand_over(self, size: int) -> None:
        """Stop counting a message of `size` bytes: now or, if it is large, at the next `read`."""
        counted = min(self._kept, PREFIX_BYTES + size + (QUEUED_BYTES if self._queue else 0))
        if size > self._host.allowance.handled_bytes_free:
            self._held = counted
        else:
            self._keep(-counted)

    def _took(self, size: int) -> None:
        if size:
            self._unread -= size
            if not self._stream.ended:
                self._stream.credit(size)
                self._host.kick()

    def _expired(self) -> None:
        self._timer = None
        self._abort(Code.DEADLINE_EXCEEDED, "context deadline exceeded")

    def _abort(self, code: Code, text: str) -> None:
        """End the call with an error for its caller, and cancel its handler."""
        if self._stream.pending:
            # A slow caller has received half a message, so a status would not get through.
            self._over(code)
            self._stream.reset()
            self._host.kick()
        else:
            self.end(code, text)
        self._host.cancel(self)

    def _over(self, code: Code) -> bool:
        """Record the status with which the call ends. Returns True if it had ended before."""
        if self.code is not None:
            return True
        self.code = code
        # An answer that waits for room in the windows keeps this object in memory.
        self._queue = None
        if self._messages.partial:
            self._messages = Messages(0)
        if self._kept:
            self._keep(-self._kept)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False

    def _check_open(self) -> None:
        if self.code is not None:
            raise asyncio.CancelledError
