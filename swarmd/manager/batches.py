"""Splits many writes into transactions that each fit into one log entry. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeVar

from swarmd.base.limits import batch_bytes_max, changes_per_entry_max

T = TypeVar("T")

# Maximum bytes and objects of one portion: half an entry, the other half is for other writers.
# An item that is larger gets a portion of its own.
portion_bytes_max = batch_bytes_max // 2
portion_objects_max = changes_per_entry_max // 2


def portions(sized: Iterable[tuple[T, int]]) -> Iterator[list[T]]:
    """Split (item, bytes) pairs into lists that each fit into one transaction, in their order."""
    portion: list[T] = []
    total = 0
    for item, size in sized:
        full = len(portion) >= portion_objects_max or total + size > portion_bytes_max
        if portion and full:
            yield portion
            portion, total = [], 0
        portion.append(item)
        total += size
    if portion:
        yield portion
