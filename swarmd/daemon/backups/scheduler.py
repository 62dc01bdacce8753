"""Makes this manager's backups when they are due, and reports how they went."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError
from swarmd.cluster.audit import FAILED, OK
from swarmd.cluster.ca.unlock import format_unlock_key
from swarmd.daemon.backups import policy
from swarmd.daemon.backups.policy import Status
from swarmd.daemon.backups.writer import Job, Result, write_in_child
from swarmd.daemon.config import BackupOptions
from swarmd.engineapi.backend import BackupSummary
from swarmd.node.autolock import unlock_key_of
from swarmd.node.statedir import write_atomically
from swarmd.node.swarm import SwarmNode
from swarmd.node.swarmstate import LocalNodeState

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

log = logging.getLogger(__name__)

# The loop polls, because the wall clock may jump and the node's role may change.
POLL_SECONDS = 1.0
# How long a manager that has just started may take to get the leader's entries.
CATCH_UP_SECONDS = 15
PASSPHRASE_BYTES_MAX = 1 << 16
NO_PASSPHRASE = (
    "nothing can encrypt it: set backup-passphrase-file, such as /etc/swarmd.passphrase, or run "
    "`swarmctl update --autolock`; then reload the daemon"
)


def read_passphrase(path: Path) -> str:
    """Return the first line of a file, as `swarmctl backup` reads it. Raises `SwarmError`."""
    try:
        with path.open("rb") as file:
            if passphrase := file.readline(PASSPHRASE_BYTES_MAX).decode().rstrip("\r\n"):
                return passphrase
        reason = "the passphrase is empty"
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text file"
    raise SwarmError(
        f"--backup-passphrase-file {path}: {reason}; expected a file that the daemon's user can "
        "read, with a first line such as that of `openssl rand -base64 24`"
    )


class BackupScheduler(Collector):
    """Makes backups while this node is a manager and has a schedule. Also yields their metrics."""

    def __init__(
        self, node: SwarmNode, options: BackupOptions | None, state_dir: Path, clock: Clock
    ) -> None:
        self._node = node
        self._options = options
        self._clock = clock
        self._path = state_dir / "backup-status.json"
        self._stored = _load(self._path)
        # Whether a backup is wanted now, whatever the schedule says.
        self._is_requested = bool(self._stored.error) or self._stored.settings != _settings_text(
            options
        )
        # Since when this node is a manager with a schedule, as far as this process knows.
        self._waiting_since = clock.now()

    def configure(self, options: BackupOptions | None) -> None:
        """Use `options` from now on.

        Back up immediately if they changed or the last backup failed.
        """
        self._is_requested |= options != self._options or bool(self._stored.error)
        self._options = options

    async def run(self) -> None:
        """Make backups until cancelled."""
        while True:
            options, manager, now = self._options, self._ready_manager(), self._clock.now()
            if options is None or not self._is_manager():
                self._waiting_since = now
            elif manager is not None and self._due_time(options, now) <= now:
                self._is_requested = False
                await self._back_up(options, manager)
            await asyncio.sleep(POLL_SECONDS)

    def summary(self) -> BackupSummary | None:
        """Return what `info` shows; None unless this node is a manager with a schedule."""
        options, now = self._options, self._clock.now()
        if options is None or not self._is_manager():
            return None
        status, locked = self._status(options), self._node.local_state is LocalNodeState.LOCKED
        return BackupSummary(
            options.schedule.expression,
            options.schedule.zone,
            status.succeeded,
            status.file,
            max(now, self._due_time(options, now)),
            policy.warning(status, overdue=self._is_overdue(options), locked=locked),
        )

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics `swarmd_backup_*`. All are 0 on a node that makes no backups."""
        options = self._options if self._is_manager() else None
        status = self._status(options) if options else Status()
        overdue = options is not None and self._is_overdue(options)
        for name, text, value in (
            ("scheduled", "1 if this node is a manager with a backup schedule", bool(options)),
            ("failed", "1 if the last scheduled backup failed", bool(status.error)),
            ("overdue", "1 if the last good backup is older than the schedule allows", overdue),
            ("last_success_timestamp_seconds", "Time of the last good backup", status.succeeded),
            ("size_bytes", "Size of the last good backup", status.size),
        ):
            yield GaugeMetricFamily(f"swarmd_backup_{name}", text, value=value)

    def _is_manager(self) -> bool:
        return self._node.local_state is not LocalNodeState.INACTIVE and self._node.is_manager

    def _ready_manager(self) -> Manager | None:
        """Return this node's manager if it has the swarm's state. It needs no leader."""
        runtime = self._node.runtime
        manager = runtime.manager if runtime is not None else None
        if manager is None or not manager.ready.is_set() or not manager.store.view().cluster():
            return None
        return manager

    def _status(self, options: BackupOptions) -> Status:
        """Return the stored status, unless it is that of another directory, swarm or node."""
        series = self._stored.series  # a locked node cannot read its own id
        if (runtime := self._node.runtime) is not None:
            identity = runtime.identity
            series = policy.series_name(identity.organization, identity.node_id)
        if (self._stored.directory, self._stored.series) == (str(options.directory), series):
            return self._stored
        return Status(str(options.directory), series)

    def _due_time(self, options: BackupOptions, now: float) -> float:
        if self._is_requested:
            return now
        return policy.due_time(options.schedule, self._status(options), now)

    def _is_overdue(self, options: BackupOptions) -> bool:
        status, now = self._status(options), self._clock.now()
        return policy.is_overdue(options.schedule, status, self._waiting_since, now)

    async def _back_up(self, options: BackupOptions, manager: Manager) -> None:
        await _catch_up(manager)
        if manager is not self._ready_manager():  # it was demoted, or has left
            return
        status = self._status(options)
        name = policy.file_name(status.series, self._clock.now())
        path = str(options.directory / name)
        try:
            passphrase = await _passphrase(options, manager)
            bundle = await self._node.backup()
            job = Job(bundle, passphrase, status.directory, status.series, name, options.keep)
            result = await write_in_child(job)
        except (SwarmError, OSError) as error:
            result = Result(error=str(error))
        except Exception as error:
            log.exception("the scheduled backup failed")
            result = Result(error=f"{type(error).__name__}; see the daemon's log")
        now = self._clock.now()
        self._stored = replace(
            status, attempted=now, error=result.error, settings=_settings_text(options)
        )
        if result.size:
            self._stored = replace(self._stored, succeeded=now, file=path, size=result.size)
            log.info("backup written to %s and verified", path)
        if result.error:
            log.error("%s", policy.warning(self._stored, overdue=False, locked=False))
        detail = f"scheduled: {path if result.size else result.error}"
        manager.audit.note("backup-create", detail, result=OK if result.size else FAILED)
        try:
            data = msgspec.json.encode(self._stored)
            await asyncio.to_thread(write_atomically, self._path, data, 0o600)
        except (SwarmError, OSError) as error:
            log.error("cannot write %s: %s", self._path, error)


async def _catch_up(manager: Manager) -> None:
    """Wait briefly for the leader's entries. A backup must also be made without a quorum."""
    raft = manager.raft
    for _ in range(CATCH_UP_SECONDS):
        if raft.leader() is not None and raft.applied_index() >= raft.commit_index():
            return
        await asyncio.sleep(1)


async def _passphrase(options: BackupOptions, manager: Manager) -> str:
    if options.passphrase_file is not None:
        return await asyncio.to_thread(read_passphrase, options.passphrase_file)
    cluster = manager.store.view().cluster()
    if cluster is None or not (key := unlock_key_of(cluster).key):
        raise SwarmError(NO_PASSPHRASE)
    return format_unlock_key(key)


def _settings_text(options: BackupOptions | None) -> str:
    if options is None:
        return ""
    schedule = options.schedule
    return f"{schedule.expression} {schedule.zone} {options.keep} {options.passphrase_file}"


def _load(path: Path) -> Status:
    """Return the stored status. Without a usable one, a backup is due at once."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=Status)
    except (OSError, ValueError):
        return Status()
