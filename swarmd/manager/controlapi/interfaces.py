"""What the Control service needs from other parts of the manager, and what its modules share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec import Struct

from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.cluster.ca.rotation_start import ExternalCAs
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.store import View
from swarmd.manager.interfaces import Asking, StoreWriter, not_recorded


class StoreReader(Protocol):
    """The store, or a scratch copy of it."""

    def view(self) -> View:
        """Return a view of the current state."""
        ...


class ControlDeps(Struct, frozen=True):
    """The other parts of the manager that the Control service uses."""

    store: StoreReader
    committer: StoreWriter
    members: Callable[[], Sequence[Member]]  # members of the Raft group
    clock: Clock
    entropy: Entropy
    external_cas: ExternalCAs | None = None  # None: no external CA can be asked
    asking: Asking = not_recorded


def listed(words: Sequence[str], noun: str) -> tuple[str, str]:
    """Return `noun` (plural unless there is one word), and the words joined by commas."""
    return (noun if len(words) == 1 else noun + "s"), ", ".join(words)


NAME_CONFLICT = "name conflicts with an existing object"


class NameTaken(SwarmError):
    """The name of a network or volume is taken. SwarmKit managers answer this with code Unknown."""

    def __init__(self) -> None:
        super().__init__(NAME_CONFLICT)
