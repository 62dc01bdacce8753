"""Answers calls that need not wait as soon as they arrive, without an asyncio task for each.

Most calls are such, and a task with its timers would cost more than the answer itself.
This works only for a call whose single message has arrived completely. Any other call becomes a
`ServerCall`.
"""

from __future__ import annotations

from collections.abc import Callable

from swarmd.rpc.http2 import request as written
from swarmd.rpc.http2.messages import PREFIX_BYTES, framed
from swarmd.rpc.http2.request import CallHeaders, Metadata, Refused
from swarmd.rpc.http2.stream import Stream, StreamListener
from swarmd.rpc.registry import PeerConnection

MESSAGE_BYTES_MAX = 32 * 1024
"""Maximum message size in bytes for an answer without an asyncio task.

It must fit into the smallest window.
"""

AnswerAtOnce = Callable[[PeerConnection, Metadata, bytes], bytes | None]
"""Returns the answer to a message, or None if the call needs a task: to wait, or for much work.

Raises `Refused`.
"""


class Shortcut:
    """Answers one call without an asyncio task, as soon as its request has arrived completely."""

    __slots__ = ("_answer", "_connection", "_data", "_keep", "_ordinary", "_request", "_stream")

    def __init__(
        self,
        request: CallHeaders,
        stream: Stream,
        connection: PeerConnection,
        answer: AnswerAtOnce,
        ordinary: Callable[[CallHeaders, Stream], StreamListener],
        keep: Callable[[int], bool],
    ) -> None:
        """`answer` answers the call. If it cannot, `ordinary` takes over the stream.

        `keep` counts request bytes in memory and returns False when there are too many.
        """
        self._request = request
        self._stream = stream
        self._connection = connection
        self._answer = answer
        self._ordinary = ordinary
        self._keep = keep
        self._data = b""

    def received(self, data: bytes, ended: bool) -> None:
        """Process more request data (called by the connection)."""
        if self._data:
            data = self._take() + data
        if not ended and len(data) <= MESSAGE_BYTES_MAX:
            self._data = data
            if self._keep(len(data)):
                return
            data = self._take()
        if not (ended and _is_one_message(data) and self._respond(data[PREFIX_BYTES:])):
            self._give_way(data, ended)

    def hurry(self) -> None:
        """Leave the call to a `ServerCall`, because its request arrives slowly."""
        self._give_way(self._take(), False)

    def cut(self) -> None:
        """Forget the request: its stream or connection ended before it was complete."""
        self._take()

    def drained(self) -> None:
        """Do nothing: no task waits until the answer is sent."""

    def _take(self) -> bytes:
        data, self._data = self._data, b""
        if data:
            self._keep(-len(data))
        return data

    def _give_way(self, data: bytes, ended: bool) -> None:
        stream = self._stream
        stream.listener = self._ordinary(self._request, stream)
        if data or ended:
            stream.listener.received(data, ended)

    def _respond(self, message: bytes) -> bool:
        """Answer the request; False if the call needs a task."""
        try:
            reply = self._answer(self._connection, self._request.metadata, message)
        except Refused as refusal:
            tail = written.only_tail(refusal.code, str(refusal), refusal.http)
            self._stream.finish(tail)
            return True
        if reply is not None:
            self._stream.respond(written.HEAD, framed(reply), written.OK_TAIL)
        return reply is not None


def _is_one_message(data: bytes) -> bool:
    """Whether `data` is exactly one uncompressed message of at most `MESSAGE_BYTES_MAX`."""
    size = len(data) - PREFIX_BYTES
    return 0 <= size <= MESSAGE_BYTES_MAX and data[:PREFIX_BYTES] == size.to_bytes(5, "big")
