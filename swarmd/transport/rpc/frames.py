"""Finds and counts the HTTP/2 frames that the listener relays. Only gRPC interprets them."""

from __future__ import annotations

import struct
from collections.abc import Callable

_FRAME_HEAD = struct.Struct(">IBI")  # length and type, flags, stream: RFC 9113, section 4.1
DATA, HEADERS, RST_STREAM, WINDOW_UPDATE = 0, 1, 3, 8
END_STREAM, PADDED = 0x1, 0x8
PREFACE_BYTES = 24


class FrameScanner:
    """Finds the HTTP/2 frames in one direction of a connection. It validates nothing."""

    __slots__ = ("_head", "_left", "_stream_id")

    def __init__(self, skip_bytes: int) -> None:
        """`skip_bytes` precede the first frame: `PREFACE_BYTES` from a client, 0 from a server."""
        self._head = b""
        self._left = skip_bytes  # of the current frame's payload
        self._stream_id = 0  # of the current frame, if that is DATA

    def feed(
        self,
        data: bytes,
        on_frame: Callable[[int, int, int], None],
        on_data: Callable[[int, memoryview], None] | None = None,
    ) -> None:
        """Report each frame's type, flags and stream id, and each piece of a stream's data."""
        view = memoryview(self._head + data)
        while view:
            if self._left:
                piece, view = view[: self._left], view[self._left :]
                self._left -= len(piece)
                if self._stream_id and on_data is not None:
                    on_data(self._stream_id, piece)
            elif len(view) >= _FRAME_HEAD.size:
                first, flags, stream_id = _FRAME_HEAD.unpack_from(view)
                view, stream_id = view[_FRAME_HEAD.size :], stream_id & 0x7FFFFFFF
                self._left, kind = divmod(first, 256)
                self._stream_id = stream_id if kind == DATA else 0
                on_frame(kind, flags, stream_id)
            else:
                break
        self._head = bytes(view)


class FrameLimit:
    """Limits the frames that a client may send until one of its calls reaches a handler.

    gRPC parses frames in threads that all connections share, including those that carry Raft's
    heartbeats. A call that is cancelled at once ("rapid reset", CVE-2023-44487) keeps these threads
    busy, but counts against neither the limit on streams nor the throttle of the event loop.
    """

    def __init__(self, frames_max: int) -> None:
        self._frames_max = frames_max
        self._frames = 0
        self._scanner = FrameScanner(PREFACE_BYTES)

    def allows(self, data: bytes) -> bool:
        """Count the frames in the client's next decrypted bytes. Returns False above the limit."""
        self._scanner.feed(data, self._count)
        return self._frames <= self._frames_max

    def reset(self) -> None:
        """Count from zero again, because a call has reached its handler."""
        self._frames = 0

    def _count(self, kind: int, flags: int, stream_id: int) -> None:
        self._frames += 1
