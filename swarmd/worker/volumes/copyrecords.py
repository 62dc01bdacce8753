"""This node's records of its copies, and the one place that decides what may be done with a copy.

The records outlive `leave`, and hold whoever leads. Nothing here calls the engine, so the simulator
runs this code. See docs/design/volumes.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from contextlib import suppress

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import uninterrupted
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy, new_id
from swarmd.cluster.model.copies import (
    Claim,
    CopyRecord,
    Notice,
    RecordState,
    claims_of,
    next_generation,
)
from swarmd.cluster.model.volumes import (
    EXCLUSIVE_VOLUMES_LABEL,
    EXISTING_VOLUMES_LABEL,
    CopyState,
    is_binding_off,
    is_path,
    labelled_volumes,
)
from swarmd.worker.engine.base import TaskFailed

log = logging.getLogger(__name__)

# The records of this many removed volumes are kept, first those of copies that have moved away.
REMOVED_MAX = 128
CREATED_MAX = 1024
WRITE_SECONDS_MAX = 600.0


class Saved(Struct, frozen=True, omit_defaults=True):
    """All that is on disk. `created` has the host directories that were created for tasks.

    `mount_points` has, by a host path, where the file system that held it was mounted.
    """

    copies: dict[str, CopyRecord] = {}
    created: tuple[str, ...] = ()
    mount_points: dict[str, str] = {}
    notice: Notice = msgspec.field(default_factory=Notice)


Write = Callable[[Saved], Coroutine[None, None, None]]


def refusal(saved: Saved, task: api.Task, source: str, *, exists: bool) -> str:
    """Return why a task must not mount a local volume or host directory here; "" if it may."""
    claims, record = claims_of(task), saved.copies.get(source)
    claim, noun = (claims or {}).get(source), "directory" if is_path(source) else "volume"
    if record and (exists or claim) and (fault := _fault(record, claim, exists=exists)):
        advice = (
            f"`swarmctl volume release {source} --node NODE` chooses one"
            if claim
            else "a constraint can keep this service on the node that has it"
        )
        if not claim and not task.slot and record.state is RecordState.MOVED:  # a global service
            advice += (
                ". To run it here with an empty volume, check that the current copy has the data, "
                f"and then run `swarmctl volume rm {source} --node {task.node_id}`"
            )
        return (
            f"volume {source} on this node {fault}. `swarmctl volume ls` shows the current copy, "
            f"and {advice}"
        )
    if is_binding_off(task.service_annotations.labels):
        return ""
    is_placed = claims is not None or source in labelled_volumes(task, EXCLUSIVE_VOLUMES_LABEL)
    is_elsewhere = task.service_id in saved.notice.elsewhere.get(source, ())
    if is_elsewhere and not is_placed:
        is_provided = exists and is_path(source) and source not in saved.created
        return (
            ""
            if is_provided
            else (
                f"the data of {noun} {source} is on another node, which this leader ignores. Add a "
                "constraint for that node to the service, or let a swarmd manager lead"
            )
        )
    if not claim and not is_placed and task.service_id in saved.notice.needed.get(source, ()):
        claim = saved.notice.bound.get(source)
    had_data = (
        claim.state.has_data if claim else source in labelled_volumes(task, EXISTING_VOLUMES_LABEL)
    )
    if had_data and not exists:
        how = "" if is_path(source) else f" with `swarmctl volume import {source}`"
        return (
            f"{noun} {source} has been removed from this node, with its data. Restore a backup{how}"
            f". To continue with an empty {noun}, run `swarmctl volume release {source} --empty`"
        )
    return ""


def _fault(record: CopyRecord, claim: Claim | None, *, exists: bool) -> str:
    """Return why a recorded copy is not the one that the leader means, or ""."""
    if claim and claim.state.is_pending and claim.generation > record.generation:
        is_in_the_way = exists and record.state is not RecordState.CURRENT
        return "is an outdated copy" if claim.state is CopyState.NEW and is_in_the_way else ""
    if record.state is RecordState.MOVED:
        return "is outdated: it was moved away or given up"
    if record.state is RecordState.RECEIVED:
        is_bound = claim and claim.generation == record.generation
        return "" if is_bound else "was left by a move that has not been completed"
    is_other = claim and claim.data_id not in ("", record.data_id)
    is_older = claim and claim.generation > record.generation
    return "is not the copy that the swarm expects" if is_other or is_older else ""


class CopyRecords:
    """The records, which `write` stores durably or raises `OSError`. Methods raise `TaskFailed`."""

    def __init__(self, saved: Saved, write: Write, clock: Clock, entropy: Entropy) -> None:
        self.saved = saved
        self.on_change: Callable[[], None] = lambda: None
        """Called when the leader should get a new report at once."""
        self._write = write
        self._clock = clock
        self._entropy = entropy
        self._lock = asyncio.Lock()
        self._sent: dict[str, str] = {}  # by volume: the move whose last pass no task has followed

    def check(self, task: api.Task, sources: Mapping[str, bool]) -> None:
        """Refuse a task that must not have its `sources`. Each value says if the source exists."""
        for source, exists in sources.items():
            if reason := refusal(self.saved, task, source, exists=exists):
                raise TaskFailed(reason)

    async def admit(self, task: api.Task, sources: Mapping[str, bool]) -> None:
        """`check` a task that is about to start, and record that it uses its volumes."""
        async with self._lock:
            self.check(task, sources)
            claims, changed = claims_of(task) or {}, {}
            for name in (source for source in sources if not is_path(source)):
                self._sent.pop(name, None)
                changed[name] = self._current(name, claims.get(name))
            await self._store(changed)
        await self.note_use(changed, precision=60)

    async def prepare(self, task: api.Task, sources: Mapping[str, bool]) -> None:
        """`check` a task, and record which of its `sources` the engine is about to create."""
        async with self._lock:
            self.check(task, sources)
            claims, missing = claims_of(task) or {}, [s for s in sources if not sources[s]]
            # The record of a removed volume must not describe the new one.
            stale, fresh = {n: self.saved.copies[n] for n in missing if n in self.saved.copies}, {}
            for name in stale.keys() - claims.keys():
                generation = next_generation(self._clock.now(), stale[name].generation)
                fresh[name] = CopyRecord(new_id(self._entropy), generation)
            created = dict.fromkeys((*self.saved.created, *filter(is_path, missing)))
            await self._store(fresh, tuple(created)[-CREATED_MAX:], forgotten=stale)

    async def note_use(self, names: Iterable[str], *, precision: float = 0) -> None:
        """Record that tasks have volumes now, unless that is known to `precision` seconds."""
        async with self._lock:
            now, copies = int(self._clock.now()), self.saved.copies
            due = (n for n in names if n in copies and abs(now - copies[n].used_at) > precision)
            await self._store_if_possible(
                replace(
                    self.saved, copies=copies | {n: replace(copies[n], used_at=now) for n in due}
                )
            )

    async def note_mount_points(self, mount_points: dict[str, str]) -> None:
        """Replace `Saved.mount_points`."""
        async with self._lock:
            await self._store_if_possible(replace(self.saved, mount_points=mount_points))

    async def take_notice(self, notice: Notice) -> None:
        """Keep the leader's notice. `reconcile` applies it."""
        async with self._lock:
            await self._store_if_possible(replace(self.saved, notice=notice))
        self.on_change()

    async def reconcile(self, existing: Collection[str]) -> None:
        """Bring the records in line with the notice, and with the local volumes that exist."""
        async with self._lock:
            notice, copies, changed = self.saved.notice, self.saved.copies, {}
            for name, claim in notice.bound.items():
                is_meant = name not in copies or not _fault(copies[name], claim, exists=True)
                if name in existing and is_meant and claim.state is not CopyState.NEW:
                    changed[name] = self._current(name, claim)
            for name, moved in notice.replaced.items():
                own = copies.get(name, CopyRecord("", 0))
                if name in existing and own.generation < moved.generation:
                    changed[name] = replace(moved, used_at=own.used_at)
            removed = sorted(
                copies.keys() - {*existing, *notice.bound},
                key=lambda n: (copies[n].state is not RecordState.CURRENT, copies[n].generation),
            )
            with suppress(TaskFailed):  # The next call tries again.
                await self._store(changed, forgotten=removed[:-REMOVED_MAX])

    def needed(self) -> list[str]:
        """Return the volumes that count as used even without a container, as for a prune."""
        moved = {n for n, record in self.saved.copies.items() if record.state is RecordState.MOVED}
        return sorted(self.saved.notice.needed.keys() - moved)

    def is_spare(self, name: str) -> bool:
        """True for the only finished copy that a move may overwrite: one that was never bound."""
        return name in self.saved.copies and self.saved.copies[name].state is RecordState.RECEIVED

    def begin_sending(self, operation: api.VolumeOperation) -> None:
        """Refuse to be the source of a move with an outdated copy."""
        record = self.saved.copies.get(operation.volume)
        if record and record.state is RecordState.MOVED:
            raise TaskFailed(f"volume {operation.volume} has been moved away from here already")
        if operation.is_final:
            self._sent[operation.volume] = operation.transfer_id

    async def complete(self, operation: api.VolumeOperation) -> None:
        """Record the copy that a move or an import has written to disk."""
        async with self._lock:
            await self._store({operation.volume: self._records_in(operation)[operation.volume]})

    async def hand_over(self, operation: api.VolumeOperation) -> None:
        """Record that all volumes of a move have left this node. This write decides the move."""
        async with self._lock:
            changed = {}
            for name, record in self._records_in(operation).items():
                if self._sent.get(name) != operation.transfer_id:
                    raise TaskFailed(f"volume {name} may have changed since it was copied")
                changed[name] = replace(record, used_at=self.saved.copies.get(name, record).used_at)
            await self._store(changed)

    def _records_in(self, operation: api.VolumeOperation) -> dict[str, CopyRecord]:
        records = msgspec.json.decode(operation.records, type=dict[str, CopyRecord])
        for name, record in records.items():
            if self.saved.copies.get(name, record).generation > record.generation:
                raise TaskFailed(f"this node knows a newer copy of volume {name} than the leader")
        return records

    def _current(self, name: str, claim: Claim | None) -> CopyRecord:
        """Return the record of a copy that is used or bound. An adopted one has generation 1."""
        record = self.saved.copies.get(name) or CopyRecord(new_id(self._entropy), 0)
        if claim and claim.generation > record.generation:
            data_id = claim.data_id or record.data_id
            record = replace(record, data_id=data_id, generation=claim.generation)
        return CopyRecord(record.data_id, record.generation or 1, used_at=record.used_at)

    async def _store(
        self,
        changed: Mapping[str, CopyRecord],
        created: tuple[str, ...] = (),
        forgotten: Collection[str] = (),
    ) -> None:
        copies = {n: record for n, record in self.saved.copies.items() if n not in forgotten}
        saved = replace(
            self.saved, copies={**copies, **changed}, created=created or self.saved.created
        )
        if saved == self.saved:
            return

        async def commit() -> None:
            await self._write(saved)
            self.saved = saved
            self.on_change()

        try:  # Memory and disk must agree, even if the leader's request is cancelled.
            await uninterrupted(commit(), WRITE_SECONDS_MAX)
        except OSError as error:
            raise TaskFailed(f"swarmd cannot record the copies of volumes: {error}") from error

    async def _store_if_possible(self, saved: Saved) -> None:
        """A full disk must not stop a task whose copy is recorded already."""
        if saved != self.saved:
            self.saved = saved
            try:
                await uninterrupted(self._write(saved), WRITE_SECONDS_MAX)
            except OSError as error:
                log.warning("the records of volumes cannot be written: %s", error)
