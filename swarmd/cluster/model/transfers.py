"""What is stored about a move or an import of volumes: a table of phases and events.

`cluster.controllers.volumes.transfers` decides, and `manager.agentbroker.transfers` talks to the
nodes. See docs/design/volume-transfers.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum, auto

import msgspec
from msgspec import Struct

from swarmd.cluster.model.resourcekind import Reader, ResourceKind

# The label of a volume that names the transfer which has created it.
TRANSFER_LABEL = "swarmd.transfer"
# The maximum bytes of data in one message. The whole message then stays below 256 KiB.
CHUNK_BYTES = 240 << 10
# How many of the things that a transfer leaves out are named.
LEFT_OUT_MAX = 10


class Phase(Enum):
    """How far a transfer is. Before the end of BINDING, the source stays the current copy."""

    CHECKING = "checking"  # The nodes are asked for sizes, free space and other copies.
    PRECOPYING = "precopying"  # A move copies the files while their tasks still run.
    STOPPING = "stopping"  # The tasks that have the volumes stop.
    COPYING = "copying"  # A move copies the difference, and an import extracts its archive.
    BINDING = "binding"  # The target keeps its copies, and then the source gives up its own.
    DISCARDING = "discarding"  # After a failure, the target is told to remove them.
    DONE = "done"
    FAILED = "failed"

    @classmethod
    def _missing_(cls, value: object) -> Phase | None:
        return cls.COPYING if value == "verifying" else None  # a phase of version 0.2.0


class TransferEvent(Enum):
    """How a phase has ended."""

    COMPLETED = auto()
    INTERRUPTED = auto()  # by another leader, a lost connection, or a task that has started
    FAILED = auto()


_P, _E = Phase, TransferEvent
_WITH_COPY = {_E.INTERRUPTED: _P.PRECOPYING, _E.FAILED: _P.DISCARDING}

TRANSITIONS: dict[Phase, dict[TransferEvent, Phase]] = {
    _P.CHECKING: {_E.COMPLETED: _P.PRECOPYING, _E.INTERRUPTED: _P.CHECKING, _E.FAILED: _P.FAILED},
    _P.PRECOPYING: {_E.COMPLETED: _P.STOPPING, **_WITH_COPY},
    _P.STOPPING: {_E.COMPLETED: _P.COPYING, _E.FAILED: _P.DISCARDING},
    _P.COPYING: {_E.COMPLETED: _P.BINDING, **_WITH_COPY},
    _P.BINDING: {_E.COMPLETED: _P.DONE, **_WITH_COPY},
    _P.DISCARDING: dict.fromkeys(_E, _P.FAILED),
}


class Transfer(Struct, frozen=True):
    """A move of the volumes that services mount together, or the import of one volume.

    `source_id` is empty for an import. `target_ids` are the nodes that may get the volumes, the
    best first; after CHECKING there is one. An import that `replaces` may find data in its volume.
    The counts of bytes and `left_out` are for display only.
    """

    id: str
    volumes: tuple[str, ...]
    source_id: str
    target_ids: tuple[str, ...]
    phase: Phase = Phase.CHECKING
    interruptions: int = 0
    total_bytes: int = 0
    done_bytes: int = 0
    error: str = ""
    replaces: bool = False
    left_out: tuple[str, ...] = ()
    generation: int = 0
    """That of the new copies, from BINDING on."""

    @property
    def has_ended(self) -> bool:
        """True if nothing is left to do."""
        return self.phase not in TRANSITIONS

    @property
    def can_succeed(self) -> bool:
        """True until the transfer is done, or has met a failure."""
        return not self.has_ended and self.phase is not Phase.DISCARDING

    @property
    def holds_tasks(self) -> bool:
        """True while tasks must not start with the volumes."""
        is_early_move = self.source_id and self.phase in (Phase.CHECKING, Phase.PRECOPYING)
        return self.can_succeed and not is_early_move


TRANSFERS = ResourceKind(
    name="swarmd.volume-transfer",
    type_url="swarmd/volume-transfer",
    from_bytes=msgspec.json.Decoder(Transfer).decode,
    prefix="volume-transfer-",
    description="Moves and imports of local volumes",
)


def lock_reason(view: Reader, volumes: Collection[str]) -> str:
    """Return why a task with these bound volumes must wait for a transfer, or ""."""
    for _, transfer in TRANSFERS.all(view):
        if transfer.holds_tasks and (common := set(volumes).intersection(transfer.volumes)):
            verb = "moved" if transfer.source_id else "imported"
            return f"volume {min(common)} is being {verb}. The task starts when that has ended"
    return ""


def abridged(left_out: Iterable[str]) -> tuple[str, ...]:
    """Return what nodes have left out, short enough for the store or for an HTTP header."""
    names = tuple(dict.fromkeys(name[:300] for name in left_out))
    return names if len(names) <= LEFT_OUT_MAX else (*names[:LEFT_OUT_MAX], "and more")
