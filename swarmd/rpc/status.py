"""Turns an exception of a handler into the status that its caller gets."""

from __future__ import annotations

import logging

from msgspec import Struct

from swarmd.base.errors import Code, InvariantViolation, SwarmError
from swarmd.rpc.http2.request import escaped

log = logging.getLogger(__name__)

# Maximum number of characters in an error text. A longer one is cut, because trailers must fit into
# gRPC's default header limit of 8 KiB at other receivers.
TEXT_CHARACTERS_MAX = 4096
TEXT_BYTES_MAX = 6000
"""The same limit for the encoded text, in which a letter beyond ASCII takes six bytes or more."""
_SURE_CHARACTERS = TEXT_BYTES_MAX // 12


class CallStatus(Struct, frozen=True):
    """The status of a failed call."""

    code: Code
    text: str


def refusal_of(method: str, error: Exception) -> CallStatus:
    """Return the status that the caller of `method` gets for `error`.

    Unexpected errors are logged here, once.
    """
    if isinstance(error, SwarmError):
        return CallStatus(error.code, _sendable(error.message))
    if isinstance(error, TimeoutError):
        return CallStatus(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    if not isinstance(error, InvariantViolation):
        log.error("%s failed", method, exc_info=error)
    return CallStatus(Code.INTERNAL, f"internal error in {method}")


def _sendable(text: str) -> str:
    clean = text.encode("utf-8", "replace").decode("utf-8")
    if len(clean) <= _SURE_CHARACTERS:
        return clean
    if len(clean) <= TEXT_CHARACTERS_MAX and len(escaped(clean)) <= TEXT_BYTES_MAX:
        return clean
    cut = clean[: TEXT_CHARACTERS_MAX - 1]
    while len(escaped(cut)) > TEXT_BYTES_MAX:
        cut = cut[: len(cut) * 3 // 4]
    return cut + "…"
