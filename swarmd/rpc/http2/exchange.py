"""One unary call of a client: the request, the answer, and who gets the result."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from swarmd.base.errors import DeadlineExceeded, Internal, SwarmError, error_for
from swarmd.rpc.http2 import response, wire
from swarmd.rpc.http2.headers import Headers
from swarmd.rpc.http2.messages import Messages
from swarmd.rpc.http2.request import Refused
from swarmd.rpc.http2.response import Told
from swarmd.rpc.http2.stream import Stream
from swarmd.rpc.http2.wire import StreamFault

if TYPE_CHECKING:
    from swarmd.rpc.http2.outgoing import Outgoing

DEADLINE = "context deadline exceeded"


class Slot(Protocol):
    """Receives the result of a call, as an `asyncio.Future` does.

    It has only the methods that are needed here, so that this module need not import asyncio.
    """

    def done(self) -> bool:
        """True when the result is not wanted any more."""
        ...

    def set_result(self, result: bytes | None, /) -> None:
        """Set the answer; None when the call succeeded without one."""
        ...

    def set_exception(self, exception: SwarmError, /) -> None:
        """Set the error with which the call failed."""
        ...


class Exchange(Stream):
    """A unary call of a client: in progress, or waiting until a stream is free for it.

    Until the call has ended, this object is the listener of its own stream.
    """

    __slots__ = (
        "_begun",
        "_message",
        "_messages",
        "_outgoing",
        "_slot",
        "block",
        "body",
        "deadline",
    )

    def __init__(
        self, outgoing: Outgoing, slot: Slot, block: bytes, body: bytes, deadline: float | None
    ) -> None:
        super().__init__(outgoing, outgoing.sender, 0, outgoing.window_bytes, 0)
        self.listener = self
        self.block = block
        self.body = body
        """`block` and `body`: headers and message of the request; emptied when they are sent."""
        self.deadline = deadline
        self._outgoing = outgoing
        self._slot: Slot | None = slot
        self._begun = False
        self._messages = Messages(outgoing.answer_bytes_max)
        self._message: bytes | None = None

    # Used by the caller.

    def withdraw(self) -> None:
        """Cancel the call, unless it has ended."""
        if self._slot is not None:
            self._slot = None
            self._outgoing.withdraw(self)

    def expire(self) -> None:
        """Fail the call, because its deadline has passed."""
        self._refuse(DeadlineExceeded(DEADLINE))

    # Used by the connection.

    def answered(self, fields: Headers | None, ended: bool) -> None:
        """Process a header block of the answer. Raises `StreamFault`.

        `fields` is None if the block was too long; then the call fails. `ended` is True if
        nothing follows the block.
        """
        self.ended = ended
        if ended and self._begun and fields == response.USUAL_TAIL:
            self._finish(None)
        elif not ended and not self._begun and fields == response.USUAL_HEAD:
            self._begun = True
        else:
            try:
                self._unusual(Told(fields, first=not self._begun), ended)
            except SwarmError as error:
                self._refuse(error)

    def received(self, data: bytes, ended: bool) -> None:
        """Process data of the answer. Raises `StreamFault`."""
        if not self._begun:
            raise StreamFault(wire.PROTOCOL_ERROR, "data before headers")
        if data:
            try:
                found = self._messages.feed(data)
            except Refused as refusal:
                self._refuse(error_for(refusal.code, str(refusal)))
                return
            if found:
                if self._message is not None or len(found) > 1:
                    self._refuse(Internal("more than one message answers a unary call"))
                    return
                self._message = found[0]
            self.credit(len(data))
        if ended:
            self._finish(Internal("server closed the stream without sending trailers"))

    def cut(self) -> None:
        """Fail the call: its connection has ended, or the server did not process it."""
        self.settle(self._outgoing.why())

    def drained(self) -> None:
        """Do nothing: the caller only waits for the answer."""

    def reset_by_peer(self, code: int) -> None:
        """Fail the call, because the server ended its stream with RST_STREAM."""
        late = self.deadline is not None and self._outgoing.now >= self.deadline
        if code == wire.CANCEL and late:
            # The server noticed the deadline before our timer did. The caller gets the same error.
            self.settle(DeadlineExceeded(DEADLINE))
        else:
            self.settle(response.reset_error(code))

    def settle(self, error: SwarmError | None) -> None:
        """Pass the answer to the caller or, if it is not None, `error`.

        Only the first time counts.
        """
        slot, self._slot = self._slot, None
        if slot is None or slot.done():
            return
        if error is None:
            slot.set_result(self._message)
        else:
            slot.set_exception(error)

    def _unusual(self, told: Told, ended: bool) -> None:
        if self._begun:
            if not ended:
                raise StreamFault(wire.PROTOCOL_ERROR, "a second header block")
            self._finish(told.verdict())
            return
        if told.informational:
            if ended:
                raise StreamFault(wire.PROTOCOL_ERROR, "an informational status at the end")
            self._outgoing.useless()
            return
        trouble = told.trouble()
        if ended:
            self._finish(trouble or told.verdict())
        elif trouble is not None:
            self._refuse(trouble)
        else:
            self._begun = True

    def _finish(self, error: SwarmError | None) -> None:
        """End the call after the server has ended its answer.

        `error` says why the call failed; None if it succeeded.
        """
        if error is None and self._messages.partial:
            error = Internal("unexpected EOF")
        self._outgoing.finished(self)
        self.settle(error)

    def _refuse(self, error: SwarmError) -> None:
        """Fail the call, and discard the rest of the answer."""
        self.settle(error)
        self._outgoing.withdraw(self)
