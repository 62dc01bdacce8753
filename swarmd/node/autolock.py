"""Keeps a manager's key file encrypted with the cluster's unlock key.

Every manager watches the cluster object. When the unlock key changes, the key file and its headers
are encrypted with the new one. When autolock is switched on, the Raft log also gets a new key,
because the old one was on disk without encryption. That key is first stored in the headers as
pending, and new records use it. It becomes the only one once a snapshot has made all older files
unnecessary.

See docs/reference/protocol.md#autolock.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from swarmd import api
from swarmd.base.aio import SerialExecutor, subscribed
from swarmd.base.entropy import Entropy
from swarmd.cluster.ca import envelope
from swarmd.cluster.ca.errors import CAError
from swarmd.cluster.ca.keyfile import KEK, KeyFile
from swarmd.cluster.model.names import MANAGER_KEYS
from swarmd.cluster.store import Batch, Store
from swarmd.manager.raft.node import RaftNode
from swarmd.node.keystore import KeyStore

log = logging.getLogger(__name__)


def unlock_key_of(cluster: api.Cluster) -> KEK:
    """Return the key that locks the managers' key files; empty when autolock is off."""
    key = next(
        (bytes(key.key) for key in cluster.unlock_keys if key.subsystem == MANAGER_KEYS), b""
    )
    return KEK(key, cluster.meta.version.index)


class AutolockKeeper:
    """Encrypts the key file anew when the cluster's unlock key changes. Runs beside a manager."""

    def __init__(
        self,
        keys: KeyStore,
        store: Store,
        raft: RaftNode,
        executor: SerialExecutor,
        entropy: Entropy,
        renew: Callable[[], None],
    ) -> None:
        """`renew` requests a new certificate.

        It is called when autolock begins: until then, the private key was on disk without
        encryption.
        """
        self._keys = keys
        self._store = store
        self._raft = raft
        self._executor = executor
        self._entropy = entropy
        self._renew = renew
        self._wakeup = asyncio.Event()
        self._rotated = False
        self._rotating = False

    async def run(self) -> None:
        """Encrypt the key file again whenever the cluster's unlock key changes, until cancelled."""
        with subscribed(self._store.subscribe, self._on_events):
            await self._rotate_if_pending()  # a change of key that a crash interrupted
            while True:
                await self._follow()
                await self._wakeup.wait()
                self._wakeup.clear()

    def _on_events(self, batch: Batch) -> None:
        if batch.restored or api.Cluster in batch.kinds:
            self._wakeup.set()

    async def _follow(self) -> None:
        if self._rotated:
            self._rotated = self._rotating = False
            await self._executor.run(
                partial(self._keys.update, lambda file: file.finish_rotation())
            )
            log.info("the raft log is encrypted with its new key")
        cluster = self._store.view().cluster()
        if cluster is None:
            return
        wanted = unlock_key_of(cluster)
        before = self._keys.file()
        # Most changes of the cluster object do not concern the unlock key, and need no work on
        # disk.
        if before.kek.key != wanted.key:
            await self._adopt_unlock_key(before, wanted)
        await self._rotate_if_pending()

    async def _adopt_unlock_key(self, before: KeyFile, wanted: KEK) -> None:
        try:
            after = await self._executor.run(
                partial(self._keys.update, lambda file: file.with_kek(wanted))
            )
        except CAError as error:
            log.error("the new unlock key cannot be used: %s", error)
            return
        if after.kek.key != before.kek.key:
            log.info("the key file is now %s", "locked" if after.kek.key else "not locked any more")
            if not before.kek.key:
                self._renew()

    async def _rotate_if_pending(self) -> None:
        held = self._keys.file()
        if self._rotating or not (held.needs_rotation or held.pending_dek):
            return
        file = await self._executor.run(
            partial(self._keys.update, lambda file: file.begin_rotation(self._entropy))
        )
        if file.pending_dek:
            self._rotating = True
            sealer = envelope.secretbox(file.pending_dek, self._entropy)
            await self._raft.rotate(sealer, self._finished)

    def _finished(self) -> None:
        self._rotated = True
        self._wakeup.set()
