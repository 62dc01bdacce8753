"""This node in one cluster: connects its parts, and carries out the table in `lifecycle`."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING

from swarmd.base.aio import SerialExecutor, Tasks, first_of, subscribed, until, until_true
from swarmd.base.listeners import Listeners
from swarmd.cluster.ca.certificates import Identity
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.managers import Remote
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.manager.raft.node import NotMember, RaftNode
from swarmd.node.agenthost import AgentHost, client_of
from swarmd.node.certificate import NodeCertificate
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IdentityClient
from swarmd.node.keystore import KeyStore
from swarmd.node.lifecycle import (
    VOTING,
    Facts,
    RoleAction,
    RoleEvent,
    RoleState,
    step,
    timeout_seconds,
)
from swarmd.node.managerrunner import ManagerRunner
from swarmd.node.remotes import Remotes
from swarmd.node.statedir import NodeSettings, StateDir
from swarmd.transport.rpc.tls import Credentials
from swarmd.worker.agent.notices import follow_notices

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

log = logging.getLogger(__name__)

FIRST_ELECTION_SECONDS = 2.0


class NodeRuntime:
    """This node in one cluster. `run` it once, until cancelled. Its lasting state is on disk."""

    def __init__(
        self,
        state: StateDir,
        keys: KeyStore,
        settings: NodeSettings,
        deps: NodeDeps,
        executor: SerialExecutor,
        start: ClusterStart | None = None,
        *,
        alone: bool = False,
    ) -> None:
        """`keys` must be open. Raises `StateError`.

        `start`: the first objects of a new cluster; None for an existing one. `alone`: continue
        without the other managers of the cluster, which are removed.
        """
        self._state = state
        self._deps = deps
        self._executor = executor
        self._role = RoleState.MANAGER if keys.identity().is_manager else RoleState.WORKER
        self._transitions = Listeners[[]]()
        self._error: BaseException | None = None  # what ended the manager's last run
        self._remotes_changed = asyncio.Event()
        self.remotes = Remotes(state.remotes(), lambda _: self._remotes_changed.set())
        client = IdentityClient(
            deps.dial, self.remotes, deps.clock, deps.entropy, lambda: client_of(self.manager)
        )
        self.certificate = NodeCertificate(
            state,
            keys,
            deps,
            executor,
            client=client,
            is_member=lambda: self._runner.is_member(),
            on_renewed=self._on_renewed,
        )
        self.host = AgentHost(
            self.certificate, self.remotes, deps, manager=lambda: self.manager, report=self._handle
        )
        self._runner: ManagerRunner = ManagerRunner(
            state,
            keys,
            settings,
            deps,
            executor,
            host=self.host,
            start=start,
            alone=alone,
        )

    @property
    def identity(self) -> Identity:
        """This node's id and role, with the certificate that it uses now."""
        return self.certificate.identity

    @property
    def manager(self) -> Manager | None:
        """This node's manager, from its start until it has stopped."""
        return self._runner.manager

    def credentials(self) -> Credentials:
        """The certificate with which this node connects, and the roots that it trusts."""
        return self.certificate.credentials()

    def managers(self) -> list[Remote]:
        """The managers that this node knows. A manager takes them from its member list."""
        if self.manager is not None and (members := self.manager.members()):
            return sorted(Remote(peer.node_id, peer.addr) for peer in members)
        return self.remotes.all()

    def change_settings(self, settings: NodeSettings) -> None:
        """Replace the settings. A running manager keeps its addresses until `move` is called."""
        self._runner.settings = settings

    async def run(self, ready: asyncio.Event) -> None:
        """Take part in the cluster. `ready` is set when a worker is registered or a manager serves.

        Raises the error that ended the manager, for example if its port is in use.
        """
        host, is_manager = self.host, self.identity.is_manager
        async with Tasks() as tasks:
            tasks.spawn(self._save_remotes(), "node-remotes")
            if network := self._deps.network:
                tasks.spawn(network.run(lambda: self._runner.settings, host.agent), "node-network")
            if volumes := self._deps.volumes:
                host.agent.run_in_sessions(partial(follow_notices, volumes.records))
                tasks.spawn(volumes.run(host.agent.redescribe), "node-volumes")
            joins = is_manager and self._runner.must_join
            if joins and len(self.remotes) <= 1 and not self._state.may_be_member():
                await host.discover_managers()  # before the first request to join
            manager_ready = asyncio.Event()
            tasks.spawn(self.run_lifecycle(manager_ready), "node-manager")
            if is_manager:
                await manager_ready.wait()
                if self.manager is not None and len(self.manager.members()) < 2:
                    # A sole manager's agent cannot register until that manager is the leader.
                    await until(self.manager.leading, FIRST_ELECTION_SECONDS)
                ready.set()
            tasks.spawn(host.agent.run(host.registered), "node-agent")
            tasks.spawn(self.certificate.run(), "node-renewer")
            await host.registered.wait()
            ready.set()
            await asyncio.Event().wait()

    async def run_lifecycle(self, ready: asyncio.Event) -> None:
        """Do what each state asks for; a part of `run`. Raises `CannotJoin` in state `FAILED`.

        `ready` is set when the manager serves, or has found that it is not a member.
        """
        if self._role is RoleState.MANAGER:
            await self._executor.run(self._state.remove_leftovers)
        failures = 0
        while (state := self._role) is not RoleState.FAILED:
            if state is RoleState.MANAGER:
                await self._run_manager(ready)
                failures = failures + 1 if self._role is RoleState.JOIN_BACKOFF else 0
                continue
            if state is RoleState.WORKER:
                await self._runner.log.forget()
            seconds = timeout_seconds(state, failures, self._deps.entropy)
            if not await self._until_left(state, seconds=seconds):
                self._handle(RoleEvent.TIMEOUT)
        assert self._error is not None
        raise self._error

    def _handle(self, event: RoleEvent) -> None:
        """Make the transition for `event`. `run_lifecycle` then starts or stops the manager."""
        facts = Facts(
            registered=self.host.registered.is_set(),
            could_not_join=isinstance(self._error, CannotJoin),
            demoted_early=self.certificate.demoted_early,
        )
        before = self._role
        self._role, actions = step(before, event, facts)
        if RoleAction.REOPEN_SESSION in actions:
            self.host.agent.reopen()
        if RoleAction.RENEW in actions:
            self.certificate.renew_now()
        if self._role is not before:
            log.debug("%s: from %s to %s", event.name, before.name, self._role.name)
            self._transitions.call()

    async def _until_left(self, *states: RoleState, seconds: float | None = None) -> bool:
        """Wait until the node is in none of `states`. Returns False if `seconds` pass first."""
        try:
            async with asyncio.timeout(seconds):
                return await until_true(lambda: self._role not in states, self._transitions.add)
        except TimeoutError:
            return False

    async def _run_manager(self, ready: asyncio.Event) -> None:
        """Run the manager until this node is a worker, or report why the manager stopped."""
        self._error = None
        try:
            async with Tasks() as tasks:
                tasks.spawn(self._runner.run(ready, self._follow_member), "manager")
                await self._until_left(*(set(RoleState) - {RoleState.WORKER}))
                log.info("this node is a worker now")
        except* (NotMember, CannotJoin) as group:
            self._error = first_of(group)
        if isinstance(self._error, CannotJoin) and not self._error.denied:
            self._handle(RoleEvent.JOIN_FAILED)
            if self._role is not RoleState.FAILED:
                log.warning("this node could not join the managers: %s", self._error)
        elif self._error is not None:
            log.warning("this node is no longer a manager: %s", self._error)
            ready.set()
            self._handle(RoleEvent.MEMBER_STOPPED)

    async def _follow_member(self, raft: RaftNode) -> None:
        """Report whether `raft` was removed. Raises `NotMember` when it is to stop."""

        def report() -> None:
            self._handle(RoleEvent.MEMBER_REMOVED if raft.leaving else RoleEvent.MEMBER_KEPT)

        with subscribed(raft.subscribe, report):
            report()
            await self._until_left(*VOTING, RoleState.WORKER)  # a worker cancels this task
        raise NotMember

    def _on_renewed(self) -> None:
        if self.manager is not None:
            self.manager.note_renewal()
        is_manager = self.identity.is_manager
        self._handle(RoleEvent.MANAGER_CERTIFICATE if is_manager else RoleEvent.WORKER_CERTIFICATE)
        self.host.agent.tls_changed(self.certificate.root_pem)

    async def _save_remotes(self) -> None:
        while True:
            await self._remotes_changed.wait()
            self._remotes_changed.clear()
            try:
                await self._executor.run(partial(self._state.save_remotes, self.remotes.all()))
            except OSError as error:  # the list in memory is used; the next change writes again
                log.error("could not save the list of managers: %s", error)
