"""The files of this node's Raft member: created before a join, kept or deleted after a removal.

When a node asks to join, the leader may make it a voter even if the response is lost. So the disk
space for the log is reserved, and the attempt written down, before the first request. If only
another manager says that this member was removed, its log is moved away, not deleted: a single
manager may be wrong, for example that of a forced new cluster.
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from swarmd.base.aio import SerialExecutor
from swarmd.base.errors import FailedPrecondition
from swarmd.base.files import sync_directory
from swarmd.cluster.model.managers import Remote
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.manager.raft.wal import RaftDisk
from swarmd.node.keystore import KeyStore
from swarmd.node.remotes import Remotes
from swarmd.node.statedir import StateDir, StateError

log = logging.getLogger(__name__)

# Maximum number of logs of removed members that are kept, each of them 64 MB or more. The oldest is
# deleted first.
LOGS_ASIDE_MAX = 2
_ASIDE = "raft-removed-"


class MemberLog:
    """Implements `join.Joiner`. Methods without `async` block: call them in a thread."""

    def __init__(
        self,
        state: StateDir,
        keys: KeyStore,
        executor: SerialExecutor,
        remotes: Callable[[], Sequence[Remote]],
        known: Remotes,
    ) -> None:
        """`remotes` returns the other managers, the best first.

        It raises `SwarmError` if none is known. `known` is the list from which it takes them.
        """
        self._state = state
        self._keys = keys
        self._executor = executor
        self._remotes = remotes
        self._known = known
        self._moved: dict[str, str] = {}  # new addresses of known managers, by node id

    @property
    def exists(self) -> bool:
        """True when this node has the log of a Raft member with which it can continue."""
        return RaftDisk.exists(self._state.raft)

    # Joining

    def managers(self) -> list[str]:
        """Return the addresses of the other managers, the best first.

        Raises `SwarmError` if none is known.
        """
        remotes = self._remotes()
        moved = [self._moved[remote.node_id] for remote in remotes if remote.node_id in self._moved]
        return list(dict.fromkeys([*(remote.addr for remote in remotes), *moved]))

    def found_at(self, node_id: str, addr: str) -> None:
        """Ask the manager `node_id` also at `addr`, if it is one of the known managers.

        Other nodes are ignored: a former manager could make this node a member of its own group.
        """
        if any(remote.node_id == node_id for remote in self._remotes()):
            self._moved[node_id] = addr

    async def stored_ids(self) -> Collection[str]:
        """Return the node ids of the managers in the list on disk. Raises `StateError`."""
        return {
            remote.node_id
            for remote in await self._executor.run(self._state.remotes)
            if remote.node_id
        }

    async def store(self, node_id: str, addr: str) -> None:
        """Add a manager to the known ones, and write them to disk. Raises `StateError`."""
        self._known.add(Remote(node_id, addr))
        try:
            await self._executor.run(partial(self._state.save_remotes, self._known.all()))
        except OSError as error:
            raise StateError(f"the list of managers could not be saved: {error}") from error

    async def has_asked(self) -> bool:
        """True if an earlier attempt to join ended without a clear response."""
        return (await self._executor.run(self._state.raft_ids))[-1:] == [0]

    async def prepare(self) -> Collection[int]:
        """Reserve disk space for the log, and write down that this node may soon be a member.

        Returns this node's earlier raft ids, if their logs are lost.
        """
        return await self._executor.run(partial(self._prepare, self._remotes()))

    def _prepare(self, remotes: Sequence[Remote]) -> Collection[int]:
        try:
            RaftDisk.reserve(self._state.raft)
            self._state.save_remotes(remotes)
            self._state.begin_join()
        except OSError as error:
            text = f"this node cannot be a manager, the log cannot be written to its disk: {error}"
            raise CannotJoin(FailedPrecondition(text)) from error
        former = self._state.raft_ids()[:-1]
        return [raft_id for raft_id in former if not self._archived_log(raft_id).exists()]

    async def accept(self, raft_id: int) -> None:
        """If the log of the member `raft_id` was moved away, use it again.

        Called with the id in the leader's response to a join. If it is an old one, that member was
        not removed.
        """
        await self._executor.run(partial(self._restore_log, raft_id))

    def _restore_log(self, raft_id: int) -> None:
        aside = self._archived_log(raft_id)
        if aside.exists():
            shutil.rmtree(self._state.raft, ignore_errors=True)
            for copy in (self._state.key_path, self._state.cert_path):
                (aside / copy.name).unlink(missing_ok=True)
            os.rename(aside, self._state.raft)
            sync_directory(self._state.path)
            log.warning("raft member %x was not removed: it resumes from its log", raft_id)

    def note(self, raft_id: int) -> None:
        """Write down the raft id to which the log belongs.

        If the log is lost, this node must not use the id again.
        """
        try:
            self._state.save_raft_id(raft_id)
        except (OSError, StateError) as error:
            log.error("could not save the raft id of this manager: %s", error)

    async def refused(self) -> None:
        """Release the space reserved for the log, because this node did not become a member."""

        def release() -> None:
            if not self.exists:
                self._state.forget_log()

        await self._executor.run(release)

    # After a removal

    async def set_aside(self, raft_id: int) -> None:
        """Move the log away, with the key to read it, so that no manager uses it."""
        await self._executor.run(partial(self._set_aside, raft_id))

    def _set_aside(self, raft_id: int) -> None:
        if not self.exists:
            return
        aside = self._archived_log(raft_id)
        with suppress(OSError):  # disk full: the node's own key file has that key, too
            for path in (self._state.key_path, self._state.cert_path):
                shutil.copy2(path, self._state.raft)
        shutil.rmtree(aside, ignore_errors=True)
        os.rename(self._state.raft, aside)
        os.utime(aside)
        sync_directory(self._state.path)
        log.warning(
            "another manager says that raft member %x was removed: its log is kept in %s",
            raft_id,
            aside,
        )
        for old in self._archived_logs()[LOGS_ASIDE_MAX:]:
            shutil.rmtree(old, ignore_errors=True)

    async def forget(self) -> None:
        """Delete all that a manager leaves behind: its logs, and the keys to read them."""
        await self._executor.run(self._forget)

    def _forget(self) -> None:
        self._state.forget_log()
        for aside in self._archived_logs():
            shutil.rmtree(aside, ignore_errors=True)
        self._keys.update(lambda file: file.without_deks())

    def _archived_log(self, raft_id: int) -> Path:
        return self._state.path / f"{_ASIDE}{raft_id:x}"

    def _archived_logs(self) -> list[Path]:
        """Return the directories of logs that were moved away, the newest first."""
        found = self._state.path.glob(f"{_ASIDE}*")
        return sorted(found, key=lambda path: path.stat().st_mtime_ns, reverse=True)
