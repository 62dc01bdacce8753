"""One run of this node's manager, from opening its files to cleaning them up."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from swarmd.base.aio import SerialExecutor, Tasks
from swarmd.cluster.ca import envelope
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.managers import Remote
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.manager.raft.node import MemberFiles, NotMember, RaftNode
from swarmd.node.addresschange import follow_address
from swarmd.node.agenthost import AgentHost
from swarmd.node.autolock import AutolockKeeper
from swarmd.node.bootstrap import ensure_log_key
from swarmd.node.dependencies import NodeDeps
from swarmd.node.keystore import KeyStore
from swarmd.node.memberlog import MemberLog
from swarmd.node.remotes import NoRemotes
from swarmd.node.statedir import NodeSettings, StateDir

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager


class ManagerRunner:
    """Runs a `Manager` and the tasks that go with it. `NodeRuntime` says when."""

    def __init__(
        self,
        state: StateDir,
        keys: KeyStore,
        settings: NodeSettings,
        deps: NodeDeps,
        executor: SerialExecutor,
        *,
        host: AgentHost,
        start: ClusterStart | None,
        alone: bool,
    ) -> None:
        """`start` and `alone` are those of `NodeRuntime`, and hold for the first run only."""
        self._state = state
        self._keys = keys
        self._deps = deps
        self._executor = executor
        self._certificate = host.certificate
        self._host = host
        self._start = start
        self._alone = alone
        self.settings = settings
        self.manager: Manager | None = None
        self.log = MemberLog(state, keys, executor, self._other_managers, host.remotes)

    @property
    def must_join(self) -> bool:
        """True if the manager has no log to continue with, and does not create a cluster."""
        return self._start is None and not self.log.exists

    def is_member(self) -> bool:
        """True while a Raft member runs on this node that was not removed, as far as it knows."""
        raft = self.manager.raft if self.manager is not None else None
        return raft is not None and raft.id in raft.membership and not raft.leaving

    async def run(
        self, ready: asyncio.Event, follow: Callable[[RaftNode], Awaitable[None]]
    ) -> None:
        """Start the manager, set `ready` when it serves, and keep it as long as `follow` lasts.

        Raises `NotMember` after a removal, `CannotJoin`, and whatever else ends the manager.
        """
        deps, certificate = self._deps, self._certificate
        await self._executor.run(partial(ensure_log_key, self._keys, deps.entropy))
        manager = self._create_manager()
        locker = AutolockKeeper(
            self._keys,
            manager.store,
            manager.raft,
            self._executor,
            deps.entropy,
            certificate.renew_now,
        )
        serving = asyncio.Event()
        self.manager = manager
        try:
            async with Tasks() as tasks:
                tasks.spawn(manager.run(serving), "manager")
                await serving.wait()
                tasks.spawn(locker.run(), "locker")
                if deps.network:
                    tasks.spawn(deps.network.run_relay(manager, deps.entropy), "gossip-relay")
                following = follow_address(manager, self._host.agent.reopen, self._save_settings)
                tasks.spawn(following, "manager-address")
                tasks.spawn(self._host.prefer_own_manager(manager.raft), "agent-own-manager")
                ready.set()
                await follow(manager.raft)
        except* NotMember:
            await self._dispose_of_log(manager.raft)
            raise
        except* CannotJoin:
            await self.log.refused()
            raise
        finally:
            self.manager = None
            self._start, self._alone = None, False

    async def _dispose_of_log(self, raft: RaftNode) -> None:
        """Delete the Raft log if it contains this member's removal: a quorum has decided that.

        If only another manager says so, the log is kept, because that manager may be wrong.
        """
        if raft.membership.is_removed(raft.id):
            await self.log.forget()
        else:
            await self.log.set_aside(raft.id)

    async def _save_settings(self) -> None:
        """Write settings from the daemon's options to disk, now that they are in effect."""
        settings = self.settings

        def save() -> None:
            if self._state.settings() != settings:
                self._state.save_settings(settings)

        await self._executor.run(save)

    def _other_managers(self) -> list[Remote]:
        """Return the other managers, the best first. Raises `NoRemotes`."""
        weights = self._host.remotes.weights()
        own = (self._certificate.identity.node_id, self.settings.advertise_addr)
        others = [
            remote for remote in weights if remote.node_id != own[0] and remote.addr != own[1]
        ]
        if not others:
            text = f"{self._state.raft} holds no log, and no other manager is known to get it from"
            raise NoRemotes(text)
        return sorted(others, key=lambda remote: -weights[remote])

    def _create_manager(self) -> Manager:
        # Only this import loads the manager's services, so that they use no memory on a worker.
        from swarmd.manager.manager import Manager, ManagerConfig

        deps, certificate = self._deps, self._certificate
        file, identity = self._keys.file(), certificate.identity
        keys = [key for key in (file.pending_dek, file.dek) if key]
        member_files = MemberFiles(
            directory=self._state.raft,
            node_id=identity.node_id,
            addr=self.settings.advertise_addr or self.settings.listen_addr,
            encryptor=envelope.secretbox(keys[0], deps.entropy),
            decryptor=envelope.decryptor(*keys),
            alone=self._alone,
            opened=self.log.note,
        )
        config = ManagerConfig(
            member_files=member_files,
            organization=identity.organization,
            listen=(self.settings.listen_addr,),
            start=self._start,
            tick_seconds=deps.tick_seconds,
            joiner=self.log if self._start is None else None,
            wanted_addr=self.settings.advertise_addr,
            audit=self._state.audit,
            requests=deps.requests,
        )
        return Manager(
            config,
            lambda: certificate.identity.pair,
            lambda: certificate.root_pem,
            deps.clock,
            deps.entropy,
        )
