"""The common part of both sides of HTTP/2, without I/O: frames, windows, header blocks.

`receive` processes the peer's bytes and never raises. If the peer violates the protocol, `fault` is
set and a GOAWAY is queued for sending. A peer can only harm its own connection: windows limit the
buffered data, budgets limit frames without effect.
"""

from __future__ import annotations

import abc
from collections.abc import Callable
from functools import cache
from typing import Any, ClassVar, Generic, TypeVar

from swarmd.rpc.http2 import wire
from swarmd.rpc.http2.budget import Budget
from swarmd.rpc.http2.headers import LIST_BYTES_MAX, HeaderReader
from swarmd.rpc.http2.sender import Sender
from swarmd.rpc.http2.stream import Stream
from swarmd.rpc.http2.wire import ConnectionFault, StreamFault, frame

BLOCK_BYTES_MAX = 2 * LIST_BYTES_MAX
"""Maximum size of an encoded header block in bytes. A longer one ends the connection."""
CONTINUATIONS_MAX = 8
UNTAKEN_BYTES_MAX = 4 << 20
"""Maximum bytes of frames that wait to be written, because the peer does not read.

Then the connection ends.
"""
WORK_BYTES = 1024
"""Bytes of a frame that count as much as the frame itself in the budget for work."""
LATE_MAX = 4096
"""Maximum number of streams that we ended early and that may still receive data.

At the limit the oldest is forgotten.
"""

_HEAD_BYTES, _read_head = wire.HEAD_BYTES, wire.HEAD.unpack_from

AnyStream = TypeVar("AnyStream", bound=Stream)
Settings = tuple[tuple[int, int], ...]
_Rule = Callable[[Any, int, int, bytes], None]


class Endpoint(abc.ABC, Generic[AnyStream]):
    """One side of an HTTP/2 connection, without I/O: frames, flow-control windows and streams.

    `ServerEndpoint` is the server's side, `Outgoing` the client's.
    """

    __slots__ = (
        "_block",
        "_block_flags",
        "_block_id",
        "_calm",
        "_continuations",
        "_forgotten",
        "_greeted",
        "_has_time",
        "_last",
        "_late",
        "_now",
        "_reader",
        "_receive_window",
        "_rest",
        "_uncredited",
        "_untaken_max",
        "_window_bytes",
        "_work",
        "begun",
        "behind",
        "fault",
        "leaving",
        "sender",
        "streams",
    )

    _rules: ClassVar[tuple[_Rule, ...]]
    """The method for each type of frame; the type is the index."""

    def __init_subclass__(cls) -> None:
        """Look up the methods that handle frames: once per subclass, not for every frame."""
        super().__init_subclass__()
        cls._rules = tuple(getattr(cls, name) for name in _RULES)

    def __init__(
        self,
        window_bytes: int,
        useless_max: int,
        settings: Settings,
        preface: bytes = b"",
        *,
        work: Budget | None = None,
        untaken_max: int = UNTAKEN_BYTES_MAX,
        has_time: Callable[[], bool] | None = None,
    ) -> None:
        """`window_bytes`: unread bytes that one stream may hold; the connection may hold more.

        `useless_max`: frames without effect that the peer may send in one burst; after that, a
        quarter of this number per second. `settings`: what is sent to the peer, after the client's
        `preface`. `work`: limits all frames, useful or not. `untaken_max`: bytes that wait for a
        peer which does not read. `has_time` is asked between frames that arrived together.
        """
        self._work = work
        self._has_time = has_time
        self.behind = False
        """True while frames wait for lack of time. The next `receive` goes on with them."""
        self._untaken_max = untaken_max
        self._window_bytes = window_bytes
        self._reader = HeaderReader()
        self.sender = Sender(self._sent)
        self.streams: dict[int, AnyStream] = {}
        """The streams that are not finished in both directions."""
        self.begun = False
        """True once the peer has sent its settings (a client also its preface)."""
        self.fault: ConnectionFault | None = None
        """The error that ends the connection."""
        self.leaving = False
        """True once we have sent GOAWAY: new streams are ignored."""
        self._rest = b""
        self._greeted = bool(preface)  # the side that sends a preface expects none
        self._now = 0.0
        self._last = 0  # the client's newest stream, on both sides
        self._block: bytearray | None = None
        self._block_id = self._block_flags = self._continuations = 0
        self._calm = Budget(useless_max, useless_max / 4)
        # For each stream that we ended early: how many bytes its peer may still send. `_forgotten`
        # is the highest number of a stream that was dropped from this list.
        self._late: dict[int, int] = {}
        self._forgotten = 0
        self._receive_window = max(4 * window_bytes, wire.WINDOW_DEFAULT)
        self._uncredited = 0
        self.sender.put(preface + _first_frames(window_bytes, self._receive_window, settings))

    def receive(self, data: bytes, now: float) -> None:
        """Process bytes from the peer; `now` is in monotonic seconds."""
        if self.fault is not None:
            return
        self._now = now
        try:
            self._receive(self._rest + data if self._rest else data)
        except ConnectionFault as fault:
            self.fail(fault)

    def has_much_untaken(self) -> bool:
        """Whether the frames that wait to be written take more than an eighth of their limit."""
        return 8 * self.sender.untaken > self._untaken_max

    def fail(self, fault: ConnectionFault) -> None:
        """End the connection because of `fault`: queue a GOAWAY and end all streams."""
        if self.fault is None:
            # A copy, because the traceback refers to this object and to the received data, which
            # would stay in memory until the next garbage collection.
            self.fault = ConnectionFault(fault.code, str(fault))
            self._rest = b""
            self.goodbye(fault.code, str(fault))
            self.lost()

    def lost(self) -> None:
        """End all streams, because the transport is closed or about to close."""
        streams, self.streams = self.streams, {}
        for stream in streams.values():
            stream.close().cut()

    def goodbye(self, code: int = wire.NO_ERROR, text: str = "") -> None:
        """Queue a GOAWAY: new streams are ignored from now on, those in progress continue."""
        self.leaving = True
        payload = wire.number(self._newest_of_peer()) + wire.number(code) + text.encode()
        self.sender.put(frame(wire.GOAWAY, 0, 0, payload))

    def _newest_of_peer(self) -> int:
        """Return the number of the peer's newest stream that was processed."""
        return self._last

    # Used by streams.

    def reset(self, stream: AnyStream, code: int) -> None:
        """End a stream early, with a RST_STREAM that carries `code`."""
        self.sender.put(frame(wire.RST_STREAM, 0, stream.id, wire.number(code)))
        self._forget(stream)

    def credit(self, stream: AnyStream, size: int) -> None:
        """Let the peer send `size` more bytes on a stream.

        Small amounts are added up, and the peer is told later.
        """
        stream.uncredited += size
        if stream.uncredited >= self._window_bytes // 4:
            size, stream.uncredited = stream.uncredited, 0
            stream.receive_window += size
            self.sender.put(frame(wire.WINDOW_UPDATE, 0, stream.id, wire.number(size)))

    @abc.abstractmethod
    def _sent(self, stream: Stream) -> None:
        """Called when the last frame that we send on a stream is queued."""

    @abc.abstractmethod
    def _greeting(self, data: bytes) -> int:
        """Check the peer's preface and return where its frames begin.

        Sets `_greeted` when the preface is complete.
        """

    @abc.abstractmethod
    def _fields(self, number: int, flags: int, block: bytes) -> None:
        """Process a complete header block of the stream `number`."""

    def _forget(self, stream: AnyStream) -> None:
        stream.close()
        if self.streams.pop(stream.id, None) is None or stream.ended:
            return
        self._expect_late(stream.id, stream.receive_window)

    def _expect_late(self, number: int, size: int) -> None:
        """Note that the peer may still send `size` bytes on a stream that we have ended."""
        self._late[number] = size
        if len(self._late) > LATE_MAX:
            oldest = next(iter(self._late))
            del self._late[oldest]
            self._forgotten = max(self._forgotten, oldest)

    # Incoming frames.

    def _receive(self, data: bytes) -> None:
        at, end, self.behind = 0, len(data), False
        if not self._greeted:
            at = self._greeting(data)
            if not self._greeted:
                self._rest = data
                return
        has_time = self._has_time
        while (body := at + _HEAD_BYTES) <= end:
            high, low, kind, flags, number = _read_head(data, at)
            size = high << 8 | low
            if size > wire.FRAME_BYTES_MAX:
                raise ConnectionFault(wire.FRAME_SIZE_ERROR, f"frame of {size} bytes")
            stop = body + size
            if stop > end:
                break
            if self._work is not None:
                self._spend(1 + size / WORK_BYTES)
            self._frame(kind, flags, number & wire.WINDOW_MAX, data[body:stop])
            if self.sender.untaken > self._untaken_max:
                raise ConnectionFault(wire.ENHANCE_YOUR_CALM, "answers are left unread")
            at = stop
            if at < end and has_time is not None and not has_time():
                self.behind = True
                break
        self._rest = data[at:] if at < end else b""

    def _frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if not self.begun:
            if kind != wire.SETTINGS or flags & wire.ACK:
                raise ConnectionFault(wire.PROTOCOL_ERROR, "no SETTINGS at first")
            self.begun = True
        if self._block is not None and (kind != wire.CONTINUATION or number != self._block_id):
            raise ConnectionFault(wire.PROTOCOL_ERROR, "header block interrupted")
        try:
            if kind <= wire.CONTINUATION:
                self._rules[kind](self, number, flags, payload)
            else:
                self._useless()
        except StreamFault as fault:
            self._fail_stream(number, fault)

    def _fail_stream(self, number: int, fault: StreamFault) -> None:
        self._useless()
        stream = self.streams.get(number)
        if stream is None:
            self.sender.put(frame(wire.RST_STREAM, 0, number, wire.number(fault.code)))
            return
        listener = stream.listener
        self.reset(stream, fault.code)
        listener.cut()

    def _spend(self, amount: float) -> None:
        """Count the cost of a frame. Raises `ConnectionFault` if the peer caused too much."""
        if self._work is not None and not self._work.spend(self._now, amount):
            raise ConnectionFault(wire.ENHANCE_YOUR_CALM, "too many frames, bytes and calls")

    def _useless(self) -> None:
        if not self._calm.spend(self._now):
            raise ConnectionFault(wire.ENHANCE_YOUR_CALM, "too many frames that achieve nothing")

    def _known(self, number: int, kind: str) -> AnyStream | None:
        """Return the open stream with this number, or None when it has ended.

        Raises `ConnectionFault` if it never existed. `kind` names the frame in the error.
        """
        stream = self.streams.get(number)
        if stream is None and (number > self._last or not number & 1):
            if self.leaving and number & 1:
                return None
            raise ConnectionFault(wire.PROTOCOL_ERROR, f"{kind} on a stream that never was")
        return stream

    def _data(self, number: int, flags: int, payload: bytes) -> None:
        size = len(payload)
        self._receive_window -= size
        if self._receive_window < 0:
            raise ConnectionFault(wire.FLOW_CONTROL_ERROR, "more data than the window allows")
        self._uncredited += size
        if self._uncredited >= self._window_bytes:
            # The connection's window is refilled on arrival. Unread data is limited by the stream's
            # window, so a call whose handler does not read cannot block the others.
            self.sender.put(frame(wire.WINDOW_UPDATE, 0, 0, wire.number(self._uncredited)))
            self._receive_window += self._uncredited
            self._uncredited = 0
        stream = self._known(number, "DATA")
        ended = bool(flags & wire.END_STREAM)
        if stream is None:
            self._late_data(number, size, ended)
            return
        if stream.ended:
            raise StreamFault(wire.STREAM_CLOSED, "data behind the end")
        stream.receive_window -= size
        if stream.receive_window < 0:
            raise StreamFault(wire.FLOW_CONTROL_ERROR, "more data than the window allows")
        if flags & wire.PADDED:
            payload = wire.unpadded(payload, flags)
            stream.credit(size - len(payload))
        if ended:
            stream.ended = True
        elif not payload:
            self._useless()
        stream.listener.received(payload, ended)

    def _late_data(self, number: int, size: int, ended: bool) -> None:
        """Process data for a stream that we answered or reset before its request was complete."""
        left = self._late.get(number)
        if left is None:
            if number > self._forgotten and not self.leaving:
                raise ConnectionFault(wire.STREAM_CLOSED, "data on a closed stream")
            self._useless()
            return
        if size > left:
            raise ConnectionFault(wire.FLOW_CONTROL_ERROR, "more data than the window allows")
        if not size and not ended:
            self._useless()
        if ended:
            del self._late[number]
        else:
            self._late[number] = left - size

    def _headers(self, number: int, flags: int, payload: bytes) -> None:
        if not number & 1:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "a client's streams are odd")
        payload = wire.unpadded(payload, flags)
        if flags & wire.PRIORITISED:
            if len(payload) < 5:
                raise ConnectionFault(wire.FRAME_SIZE_ERROR, "HEADERS too short")
            payload = payload[5:]
        if flags & wire.END_HEADERS:
            self._fields(number, flags, payload)
            return
        self._block = bytearray(payload)
        self._block_id, self._block_flags, self._continuations = number, flags, 0

    def _continuation(self, number: int, flags: int, payload: bytes) -> None:
        if self._block is None:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "CONTINUATION of nothing")
        self._continuations += 1
        self._block += payload
        if self._continuations > CONTINUATIONS_MAX or len(self._block) > BLOCK_BYTES_MAX:
            raise ConnectionFault(wire.ENHANCE_YOUR_CALM, "header block too long")
        if flags & wire.END_HEADERS:
            block, self._block = bytes(self._block), None
            self._fields(number, self._block_flags, block)

    def _priority(self, number: int, flags: int, payload: bytes) -> None:
        if not number:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "PRIORITY without a stream")
        if len(payload) != 5:
            raise StreamFault(wire.FRAME_SIZE_ERROR, "PRIORITY of the wrong size")
        self._useless()

    @abc.abstractmethod
    def _rst_stream(self, number: int, flags: int, payload: bytes) -> None:
        """End a stream that the peer has reset."""

    def _reset_stream(self, number: int, payload: bytes) -> AnyStream | None:
        """Return the open stream that a RST_STREAM ends; None when it has ended before."""
        if len(payload) != 4:
            raise ConnectionFault(wire.FRAME_SIZE_ERROR, "RST_STREAM of the wrong size")
        stream = self._known(number, "RST_STREAM")
        if stream is not None:
            stream.ended = True
        elif self._late.pop(number, None) is None:
            self._useless()
        return stream

    def _settings(self, number: int, flags: int, payload: bytes) -> None:
        if number:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "SETTINGS on a stream")
        if flags & wire.ACK:
            if payload:
                raise ConnectionFault(wire.FRAME_SIZE_ERROR, "SETTINGS of the wrong size")
            self._useless()
            return
        for name, value in wire.settings_in(payload).items():
            self._setting(name, value)
        self._useless()
        self.sender.put(frame(wire.SETTINGS, wire.ACK, 0))

    def _setting(self, name: int, value: int) -> None:
        """Apply one setting of the peer."""
        if name == wire.INITIAL_WINDOW_SIZE:
            self._resize_windows(value)
        elif name == wire.MAX_FRAME_SIZE:
            self.sender.frame_max = min(value, wire.FRAME_BYTES_MAX)
        elif name == wire.HEADER_TABLE_SIZE:
            self.sender.resize_table(value)

    def _resize_windows(self, size: int) -> None:
        change = size - self.sender.initial_window
        self.sender.initial_window = size
        for stream in self.streams.values():
            stream.send_window += change
            if stream.send_window > wire.WINDOW_MAX:
                raise ConnectionFault(wire.FLOW_CONTROL_ERROR, "window too large")
            self.sender.wake(stream)

    def _push_promise(self, number: int, flags: int, payload: bytes) -> None:
        raise ConnectionFault(wire.PROTOCOL_ERROR, "nothing may be promised")

    def _ping(self, number: int, flags: int, payload: bytes) -> None:
        if number:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise ConnectionFault(wire.FRAME_SIZE_ERROR, "PING of the wrong size")
        # While we send data, peers measure the connection with one ping per round trip. Those do
        # not count as useless.
        if not self.sender.take_fresh():
            self._useless()
        if not flags & wire.ACK:
            self.sender.put(frame(wire.PING, wire.ACK, 0, payload))

    def _goaway(self, number: int, flags: int, payload: bytes) -> None:
        """Note that the peer opens no more streams.

        Its open streams continue, and it closes the connection.
        """
        if number:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "GOAWAY on a stream")
        if len(payload) < 8:
            raise ConnectionFault(wire.FRAME_SIZE_ERROR, "GOAWAY of the wrong size")
        self._useless()

    def _window_update(self, number: int, flags: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(wire.FRAME_SIZE_ERROR, "WINDOW_UPDATE of the wrong size")
        size = int.from_bytes(payload, "big") & wire.WINDOW_MAX
        if not number:
            if not size:
                raise ConnectionFault(wire.PROTOCOL_ERROR, "window widened by nothing")
            self.sender.widen(size)
            return
        stream = self._known(number, "WINDOW_UPDATE")
        if not size:
            raise StreamFault(wire.PROTOCOL_ERROR, "window widened by nothing")
        if stream is None:
            return
        self.sender.widen_stream(stream, size)


@cache
def _first_frames(window_bytes: int, connection_bytes: int, settings: Settings) -> bytes:
    """Return the frames that tell a peer our settings, and the window of the whole connection."""
    values = dict(settings) | {
        wire.INITIAL_WINDOW_SIZE: window_bytes,
        wire.MAX_HEADER_LIST_SIZE: LIST_BYTES_MAX,
    }
    frames = frame(wire.SETTINGS, 0, 0, wire.settings_payload(values))
    more = connection_bytes - wire.WINDOW_DEFAULT
    return frames + frame(wire.WINDOW_UPDATE, 0, 0, wire.number(more)) if more else frames


_RULES = (
    "_data",
    "_headers",
    "_priority",
    "_rst_stream",
    "_settings",
    "_push_promise",
    "_ping",
    "_goaway",
    "_window_update",
    "_continuation",
)
