"""The source of random bytes for this package: any object with a `token` method."""

from __future__ import annotations

from typing import Protocol


class RandomSource(Protocol):
    """A source of random bytes, such as `Entropy` or a planner's `PlanContext`."""

    def token(self, size: int, /) -> bytes:
        """`size` unpredictable bytes."""
        ...
