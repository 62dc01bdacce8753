"""Splits many writes into transactions that each fit into one log entry. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeVar

from swarmd.base.limits import BATCH_BYTES_MAX, CHANGES_PER_ENTRY_MAX

T = TypeVar("T")

# Maximum bytes and objects of one batch: half an entry, the other half is for other writers.
# An item that is larger gets a batch of its own.
BATCH_BYTES_MAX = BATCH_BYTES_MAX // 2
BATCH_OBJECTS_MAX = CHANGES_PER_ENTRY_MAX // 2


def batched(sized: Iterable[tuple[T, int]]) -> Iterator[list[T]]:
    """Split (item, bytes) pairs into lists that each fit into one transaction, in their order."""
    batch: list[T] = []
    total = 0
    for item, size in sized:
        full = len(batch) >= BATCH_OBJECTS_MAX or total + size > BATCH_BYTES_MAX
        if batch and full:
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += size
    if batch:
        yield batch
