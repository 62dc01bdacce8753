"""The base class of values that contain a key or a token."""

from __future__ import annotations

from msgspec import Struct


class Confidential(Struct, frozen=True):
    """A value whose fields never appear in a log line or a traceback."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"
