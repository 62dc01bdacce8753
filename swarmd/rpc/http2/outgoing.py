"""The client side of one HTTP/2 connection, for unary calls, without I/O.

As on the server's side, `receive` never raises. Every call gets exactly one result: an answer, an
error from the server or, if the connection ends first, the error that `Outgoing.why` creates.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from swarmd.base.errors import Internal, SwarmError
from swarmd.rpc.http2 import request, response, wire
from swarmd.rpc.http2.endpoint import Endpoint
from swarmd.rpc.http2.exchange import Exchange, Slot
from swarmd.rpc.http2.headers import Headers
from swarmd.rpc.http2.stream import Stream
from swarmd.rpc.http2.wire import ConnectionFault, StreamFault, frame
from swarmd.rpc.peer import Disconnected

STREAMS_MAX = 100
"""Maximum number of calls in progress until the server names its own limit, as in grpc-go.

Further calls wait.
"""
WINDOW_BYTES = 1 << 20
USELESS_MAX = 20_000
"""Frames without effect that the server may send in one burst: as many as managers may send us."""
ANSWER_BYTES_MAX = 128 << 20
"""Maximum size of an answer in bytes: enough for a list of all objects of a large cluster.

A call with a larger answer fails.
"""
LAST_STREAM = wire.WINDOW_MAX - 2
"""Highest stream number.

A connection that reaches it takes no more calls, and a new one is made: after 12 days with 1000
calls a second.
"""


# Our own servers always send the same header blocks, and these do not change the header table. So
# they are recognised without decoding.
_OURS: dict[bytes, Headers] = {
    request.HEAD: response.USUAL_HEAD,
    request.OK_TAIL: response.USUAL_TAIL,
}


def disconnected(reason: str = "transport is closing") -> SwarmError:
    """Return the error for calls whose connection has ended."""
    return Disconnected(f'connection error: desc = "{reason}"')


class Outgoing(Endpoint[Exchange]):
    """The client side of the protocol: calls, frames and windows of one connection."""

    __slots__ = ("_departing", "_streams_max", "_waiting", "answer_bytes_max", "why")

    def __init__(
        self, window_bytes: int = WINDOW_BYTES, answer_bytes_max: int = ANSWER_BYTES_MAX
    ) -> None:
        super().__init__(window_bytes, USELESS_MAX, ((wire.ENABLE_PUSH, 0),), wire.PREFACE)
        self.answer_bytes_max = answer_bytes_max
        self.why: Callable[[], SwarmError] = disconnected
        """Creates the error for calls that are cut off by the end of the connection."""
        self._last = -1
        self._streams_max = STREAMS_MAX
        self._departing = False
        self._waiting: deque[Exchange] = deque()

    @property
    def usable(self) -> bool:
        """True while new calls can be made."""
        return self.fault is None and not self._departing and self._last < LAST_STREAM

    @property
    def window_bytes(self) -> int:
        """Maximum number of unread bytes of one answer."""
        return self._window_bytes

    @property
    def now(self) -> float:
        """The connection's clock, in monotonic seconds. It advances only when data arrives."""
        return self._now

    def ask(self, slot: Slot, block: bytes, body: bytes, deadline: float | None = None) -> Exchange:
        """Start a call, or queue it while there are too many.

        `block` is its header block, `body` its message with prefix. The result goes to `slot`. The
        caller sets the timer for `deadline` (monotonic seconds; None means no limit).
        """
        exchange = Exchange(self, slot, block, body, deadline)
        if not self.usable:
            exchange.close().cut()
        elif self._waiting or len(self.streams) >= self._streams_max:
            self._waiting.append(exchange)
        else:
            self._start(exchange)
        return exchange

    def fail(self, fault: ConnectionFault) -> None:
        """End the connection because of `fault`; its calls fail."""
        self.why = lambda: disconnected(str(fault))
        super().fail(fault)

    def lost(self) -> None:
        """Fail all calls, because the transport is closed or about to close."""
        self._departing = True
        super().lost()
        self._dismiss()

    # Used by calls.

    def withdraw(self, exchange: Exchange) -> None:
        """Cancel a call whose answer is not wanted any more."""
        if exchange.over:
            return
        if not exchange.id:
            exchange.close()  # it is skipped when its turn comes
        elif exchange.ended:
            self.finished(exchange)
        else:
            self.reset(exchange, wire.CANCEL)

    def finished(self, exchange: Exchange) -> None:
        """Close the stream of a call whose answer is complete."""
        if exchange.pending:
            self.reset(exchange, wire.CANCEL)  # the server does not need the rest of the request
            return
        exchange.close()
        self.streams.pop(exchange.id, None)
        if self._waiting:
            self._next()

    def useless(self) -> None:
        """Count a frame of the server that has no effect.

        Raises `ConnectionFault` if there were too many.
        """
        self._useless()

    def _forget(self, stream: Exchange) -> None:
        super()._forget(stream)
        if self._waiting:
            self._next()

    def _start(self, exchange: Exchange) -> None:
        self._last += 2
        exchange.id = self._last
        exchange.send_window = self.sender.initial_window
        self.streams[exchange.id] = exchange
        block, body = exchange.block, exchange.body
        exchange.block = exchange.body = b""
        self.sender.ask(exchange, block, body)

    def _next(self) -> None:
        """Start calls that wait for a free stream, as many as the server allows."""
        while self._waiting and self.usable and len(self.streams) < self._streams_max:
            exchange = self._waiting.popleft()
            if not exchange.over:
                self._start(exchange)
        if self._waiting and not self.usable:
            self._dismiss()

    def _dismiss(self) -> None:
        """Fail the calls that still wait for a free stream."""
        waiting, self._waiting = self._waiting, deque()
        for exchange in waiting:
            exchange.close().cut()

    def _sent(self, stream: Stream) -> None:
        """Do nothing: the request is complete, but the stream ends only with its answer."""

    def _newest_of_peer(self) -> int:
        return 0

    # Incoming frames.

    def _greeting(self, data: bytes) -> int:
        return 0  # servers send no preface

    def _fields(self, number: int, flags: int, block: bytes) -> None:
        fields = _OURS.get(block)
        if fields is None:
            fields = self._reader.read(block)  # every block updates the table
        ended = bool(flags & wire.END_STREAM)
        exchange = self._known(number, "HEADERS")
        if exchange is not None:
            exchange.answered(fields, ended)
            return
        self._useless()
        if number not in self._late:
            if number > self._forgotten:
                raise ConnectionFault(wire.STREAM_CLOSED, "headers on a closed stream")
        elif ended:
            del self._late[number]

    def _fail_stream(self, number: int, fault: StreamFault) -> None:
        self._useless()
        exchange = self.streams.get(number)
        if exchange is None:
            self.sender.put(frame(wire.RST_STREAM, 0, number, wire.number(fault.code)))
            return
        self.reset(exchange, fault.code)
        exchange.settle(Internal(f"the server broke the rules of HTTP/2: {fault}"))

    def _rst_stream(self, number: int, flags: int, payload: bytes) -> None:
        exchange = self._reset_stream(number, payload)
        if exchange is not None:
            self._forget(exchange)
            exchange.reset_by_peer(int.from_bytes(payload, "big"))

    def _setting(self, name: int, value: int) -> None:
        super()._setting(name, value)
        if name == wire.MAX_CONCURRENT_STREAMS:
            self._streams_max = value
            self._next()
        elif name == wire.ENABLE_PUSH and value:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "a server cannot be pushed to")

    def _goaway(self, number: int, flags: int, payload: bytes) -> None:
        """Make no new calls. Calls that the server has not processed fail, the others continue."""
        super()._goaway(number, flags, payload)
        self._departing = True
        last = int.from_bytes(payload[:4], "big") & wire.WINDOW_MAX
        for stream in [stream for stream in self.streams if stream > last]:
            self.streams.pop(stream).close().cut()
        self._dismiss()
