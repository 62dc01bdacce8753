"""This node in one cluster.

Runs the agent and renews the certificate. Runs the manager when the table in `lifecycle` says so.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial

from swarmd import api
from swarmd.base.aio import SerialExecutor, Tasks, first_of, subscribed, until, until_true
from swarmd.base.backoff import Backoff
from swarmd.base.errors import FailedPrecondition, PermissionDenied, SwarmError
from swarmd.base.listeners import Listeners
from swarmd.cluster.ca import chains, envelope
from swarmd.cluster.ca.certificates import Identity
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.manager.dispatcher.leaderstate import GIVE_UP
from swarmd.manager.manager import Manager, ManagerConfig
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.manager.raft.node import MemberFiles, NotMember, RaftNode
from swarmd.node.addresschange import follow_address
from swarmd.node.autolock import AutolockKeeper
from swarmd.node.bootstrap import ensure_log_key
from swarmd.node.dependencies import NodeDeps
from swarmd.node.discovery import meet_managers
from swarmd.node.identity import IdentityClient, IssuedCertificate, Request
from swarmd.node.keystore import KeyStore
from swarmd.node.lifecycle import VOTING, RoleAction, RoleEvent, RoleState, step
from swarmd.node.memberlog import MemberLog
from swarmd.node.picker import ManagerPicker
from swarmd.node.previouscert import PreviousCertificate
from swarmd.node.remotes import NoRemotes, Remotes
from swarmd.node.renewer import RenewalResult, Renewer
from swarmd.node.statedir import NodeSettings, StateDir, StateError
from swarmd.rpc.auth import BAD_FORWARDER, REMOVED
from swarmd.rpc.peer import RpcClient
from swarmd.rpc.tls import Credentials
from swarmd.worker.agent import Agent
from swarmd.worker.agent.describe import describe

log = logging.getLogger(__name__)

DIAL_SECONDS = 5.0
LEADING_SECONDS = 2.0
# Seconds that a removed manager waits for a worker's certificate. Then it requests one and waits
# once more.
ROLE_SECONDS = 16.0
REJOIN = Backoff(base_seconds=2.0, cap_seconds=30.0)
# Pauses before the agent of a manager returns from another manager to its own.
HOME = Backoff(base_seconds=5.0, cap_seconds=300.0)


class Membership:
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
        self._keys = keys
        self._settings = settings
        self._deps = deps
        self._executor = executor
        self._start = start
        self._alone = alone
        self._root_pem = keys.trusted_roots()
        self._newest, self._former = keys.identity(), PreviousCertificate(state)
        self._role = RoleState.MANAGER if self._newest.is_manager else RoleState.WORKER
        self._transitions = Listeners[[]]()
        self._demoted_early = False  # a worker's certificate came before the removal
        self._remotes_changed = asyncio.Event()
        self._node: api.Node | None = None
        self._told = False  # this session has delivered the node object
        self.registered = asyncio.Event()
        """Set when the first session with a manager begins."""
        self.rejection = ""
        """Why managers refuse this worker, which has not registered yet."""
        self.removed = False
        """True if, since the last session, a manager has said that this node was removed."""
        self._refused = asyncio.Event()
        self.manager: Manager | None = None
        self.remotes = Remotes(state.remotes(), lambda _: self._remotes_changed.set())
        self._picker = ManagerPicker(self._newest.node_id, self.remotes, deps.entropy)
        self._client = IdentityClient(
            deps.dial, self.remotes, deps.clock, deps.entropy, self._own_manager
        )
        self._agent = Agent(
            self._connect,
            self._describe,
            self,
            deps.clock,
            deps.entropy,
            self._root_pem,
            deps.executor() if deps.executor is not None else None,
        )
        self._log = MemberLog(state, keys, executor, self._other_managers, self.remotes)
        self._granted: IssuedCertificate | None = None
        self._renewer = Renewer(
            lambda: self._identity, self._renew, self._on_renewed, deps.clock, deps.entropy
        )

    @property
    def identity(self) -> Identity:
        """This node's id and role, with the certificate that it uses now."""
        return self._identity

    @property
    def _identity(self) -> Identity:
        """The newest certificate. While that is not valid yet, the previous one."""
        return self._former.valid(self._newest, self._deps.clock.now())

    @property
    def early(self) -> bool:
        """True when the certificate is not valid yet: other nodes refuse it until then."""
        return self._identity.not_before > self._deps.clock.now()

    @property
    def expired(self) -> bool:
        """True when the certificate has expired: other nodes refuse it, even for a renewal."""
        return self._identity.not_after <= self._deps.clock.now()

    def managers(self) -> list[Remote]:
        """The managers that this node knows. A manager takes them from its member list."""
        if self.manager is not None and (members := self.manager.members()):
            return sorted(Remote(peer.node_id, peer.addr) for peer in members)
        return self.remotes.all()

    def change_settings(self, settings: NodeSettings) -> None:
        """Replace the settings. A running manager keeps its addresses until `move` is called."""
        self._settings = settings

    def credentials(self) -> Credentials:
        """The certificate with which this node connects, and the roots that it trusts."""
        pair = self._identity.pair
        return Credentials(self._root_pem, pair.cert_pem, pair.key_pem)

    async def run(self, ready: asyncio.Event) -> None:
        """Take part in the cluster. `ready` is set when a worker is registered or a manager serves.

        Raises the error that ended the manager, for example if its port is in use.
        """
        async with Tasks() as tasks:
            tasks.spawn(self._save_remotes(), "node-remotes")
            if network := self._deps.network:
                tasks.spawn(network.run(lambda: self._settings, self._agent), "node-network")
            manager_ready = asyncio.Event()
            if self._identity.is_manager:
                if self._start is None and not self._log.exists:
                    await self._meet_managers()
                tasks.spawn(self._manage(manager_ready), "node-manager")
                await manager_ready.wait()
                await self._first_leadership()
                ready.set()
            else:
                tasks.spawn(self._manage(manager_ready), "node-manager")
            tasks.spawn(self._agent.run(self.registered), "node-agent")
            tasks.spawn(self._renewer.run(asyncio.Event()), "node-renewer")
            await self.registered.wait()
            ready.set()
            await asyncio.Event().wait()

    async def announce_stop(self) -> None:
        """Ask the leader to keep this node's tasks while the daemon restarts."""
        await self._agent.announce_stop()

    async def end_if_refused(self) -> None:
        """Wait until managers refuse this new worker, then raise `PermissionDenied`."""
        await self._refused.wait()
        raise PermissionDenied(self.rejection)

    async def _meet_managers(self) -> None:
        """Learn the managers before the first join request; required if their ids are unknown."""
        if len(self.remotes) > 1 or self._state.may_be_member():  # it has asked before
            return
        required = any(not remote.node_id for remote in self.remotes.all())
        self.on_managers(await meet_managers(self._connect, self._describe, required=required))

    async def _first_leadership(self) -> None:
        """If this is the only manager, give it some time to become leader.

        Only then can the agent register.
        """
        if self.manager is not None and len(self.manager.members()) < 2:
            await until(self.manager.leading, LEADING_SECONDS)

    # The manager

    def _handle(self, event: RoleEvent) -> None:
        """Make the transition for `event`. `_manage` then starts or stops the manager."""
        before = self._role
        self._role, actions = step(before, event)
        for action in actions:
            if action is RoleAction.REOPEN_SESSION:
                self._agent.reopen()
            elif action is RoleAction.RENEW or self._demoted_early:
                self._renewer.renew_now()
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

    async def _manage(self, ready: asyncio.Event) -> None:
        """Do what each state of the lifecycle asks for.

        If the manager cannot join, a node that is already registered continues without it. A node
        that is just starting raises `CannotJoin`, unless it learns its role in time.
        """
        if self._role is RoleState.MANAGER:
            await self._executor.run(self._state.remove_leftovers)
        failures, error = 0, None
        while True:
            state = self._role
            if state is RoleState.WORKER:
                await self._log.forget()
                await self._until_left(state)
            elif state is RoleState.MANAGER:
                error = await self._manage_once(ready)
                failures = failures + 1 if self._role is RoleState.JOIN_BACKOFF else 0
            else:
                seconds = ROLE_SECONDS
                if state is RoleState.JOIN_BACKOFF:
                    seconds = REJOIN.delay(failures - 1, self._deps.entropy)
                if await self._until_left(state, seconds=seconds):
                    continue
                self._handle(RoleEvent.TIMEOUT)
                gives_up = isinstance(error, CannotJoin) and not self.registered.is_set()
                if error is not None and gives_up and self._role is RoleState.MANAGER:
                    raise error

    async def _manage_once(self, ready: asyncio.Event) -> BaseException | None:
        """Run the manager until this node is a worker, or the manager stops; return its error."""
        error: BaseException | None = None
        try:
            async with Tasks() as tasks:
                tasks.spawn(self._run_manager(ready), "manager")
                await self._until_left(*(set(RoleState) - {RoleState.WORKER}))
                log.info("this node is a worker now")
        except* (NotMember, CannotJoin) as group:
            error = first_of(group)
        if isinstance(error, CannotJoin) and not error.denied:
            if not self.registered.is_set():
                raise error
            log.warning("this node could not join the managers: %s", error)
            self._handle(RoleEvent.JOIN_FAILED)
        elif error is not None:
            log.warning("this node is no manager any more: %s", error)
            ready.set()
            self._handle(RoleEvent.MEMBER_STOPPED)
        return error

    async def _run_manager(self, ready: asyncio.Event) -> None:
        await self._executor.run(partial(ensure_log_key, self._keys, self._deps.entropy))
        manager = Manager(
            self._manager_config(),
            lambda: self._identity.pair,
            lambda: self._root_pem,
            self._deps.clock,
            self._deps.entropy,
        )
        locker = AutolockKeeper(
            self._keys,
            manager.store,
            manager.raft,
            self._executor,
            self._deps.entropy,
            self._renewer.renew_now,
        )
        serving = asyncio.Event()
        self.manager = manager
        try:
            async with Tasks() as tasks:
                tasks.spawn(manager.run(serving), "manager")
                await serving.wait()
                tasks.spawn(locker.run(), "locker")
                if network := self._deps.network:
                    tasks.spawn(network.run_relay(manager, self._deps.entropy), "gossip-relay")
                following = follow_address(manager, self._agent.reopen, self._keep_settings)
                tasks.spawn(following, "manager-address")
                tasks.spawn(self._come_home(manager.raft), "agent-home")
                ready.set()
                await self._follow_member(manager.raft)
        except* NotMember:
            await self._leave_log(manager.raft)
            raise
        except* CannotJoin:
            await self._log.refused()
            raise
        finally:
            self.manager = None
            self._start, self._alone = None, False

    async def _come_home(self, raft: RaftNode) -> None:
        """Move the agent's session back to this node's manager, if it is with another one.

        Waits until this node's manager knows a leader. The other manager may belong to a forced
        cluster, which accepts this node, too. If no session can be started here, the attempts
        become rarer.
        """
        attempt = 0
        while True:
            await asyncio.sleep(HOME.delay(attempt, self._deps.entropy))
            at_home = self._picker.picked is None
            if raft.leader() is None or (at_home and self._picker.in_session):
                attempt = 0
            elif not at_home and not raft.leaving:
                self._picker.prefer_own()
                self._agent.reopen()
                attempt += 1

    async def _follow_member(self, raft: RaftNode) -> None:
        """Tell the lifecycle whether `raft` was removed. Raises `NotMember` when it is to stop."""

        def report() -> None:
            self._handle(RoleEvent.MEMBER_REMOVED if raft.leaving else RoleEvent.MEMBER_KEPT)

        with subscribed(raft.subscribe, report):
            report()
            await self._until_left(*VOTING, RoleState.WORKER)  # a worker cancels this task
        raise NotMember

    async def _leave_log(self, raft: RaftNode) -> None:
        """Delete the Raft log if it contains this member's removal: a quorum has decided that.

        If only another manager says so, the log is kept, because that manager may be wrong.
        """
        if raft.membership.is_removed(raft.id):
            await self._log.forget()
        else:
            await self._log.set_aside(raft.id)

    async def _keep_settings(self) -> None:
        """Write settings from the daemon's options to disk, now that they are in effect."""
        settings = self._settings

        def keep() -> None:
            if self._state.settings() != settings:
                self._state.save_settings(settings)

        await self._executor.run(keep)

    def _other_managers(self) -> list[Remote]:
        """Return the other managers, the best first. Raises `NoRemotes`."""
        weights = self.remotes.weights()
        own = (self._identity.node_id, self._settings.advertise_addr)
        others = [one for one in weights if one.node_id != own[0] and one.addr != own[1]]
        if not others:
            text = f"{self._state.raft} holds no log, and no other manager is known to get it from"
            raise NoRemotes(text)
        return sorted(others, key=lambda one: -weights[one])

    def _manager_config(self) -> ManagerConfig:
        file = self._keys.file()
        keys = [key for key in (file.pending_dek, file.dek) if key]
        member_files = MemberFiles(
            directory=self._state.raft,
            node_id=self._identity.node_id,
            addr=self._settings.advertise_addr or self._settings.listen_addr,
            encryptor=envelope.secretbox(keys[0], self._deps.entropy),
            decryptor=envelope.decryptor(*keys),
            alone=self._alone,
            opened=self._log.note,
        )
        return ManagerConfig(
            member_files=member_files,
            organization=self._identity.organization,
            listen=(self._settings.listen_addr,),
            start=self._start,
            tick_seconds=self._deps.tick_seconds,
            joiner=self._log if self._start is None else None,
            wanted_addr=self._settings.advertise_addr,
            audit=self._state.audit,
        )

    def _own_manager(self) -> RpcClient | None:
        """Return the way to this node's manager, if it serves. A removed one finds no leader."""
        manager = self.manager
        if manager is None or manager.raft.leaving:
            return None
        return manager.client if manager.ready.is_set() else None

    # Used by the agent

    async def _connect(self) -> RpcClient:
        self._handle(RoleEvent.DIALLED)
        own = self._own_manager()
        remote = self._picker.pick(own_serves=own is not None)
        if remote is None:
            assert own is not None
            return own
        return await self._deps.dial(
            remote.addr, self.credentials(), server_name="swarm-manager", timeout=DIAL_SECONDS
        )

    async def _describe(self) -> api.NodeDescription:
        verified = chains.verify(
            self._identity.pair.cert_pem,
            self._root_pem,
            self._deps.clock.now(),
            allow_expired=True,
        )
        info = chains.tls_info(self._root_pem, verified.issuer)
        description = await describe(info, self._deps.engine, self._deps.hostname)
        if network := self._deps.network:
            network.describe(description)
        return description

    def on_managers(self, managers: Sequence[api.WeightedPeer]) -> None:
        """Remember the list of managers that a session has sent."""
        self.remotes.replace((Remote(m.peer.node_id, m.peer.addr), m.weight) for m in managers)
        if network := self._deps.network:
            network.on_managers(m.peer.addr for m in managers)

    def on_node(self, node: api.Node) -> None:
        """Request a new certificate if `node`, which is this node's object, demands one.

        It does so if the node has another role, or if its certificate is to be renewed.
        """
        before, self._node = self._node, node
        if network := self._deps.network:
            network.on_node(node)
        if _is_promoted(node):
            self._handle(RoleEvent.PROMOTED)
        wanted = MANAGER_ROLE if node.spec.desired_role == api.NodeRole.MANAGER else WORKER_ROLE
        moved = before is not None and before.spec.desired_role != node.spec.desired_role
        if not self._told:
            # After a renewal that failed during an outage, the next attempt could be an hour away.
            # So the role is compared here as well, but only once in each session: every renewal
            # changes the node object, which calls this method again.
            moved = moved or wanted != self._identity.role
        self._told = True
        rotate = node.certificate.status.state == api.IssuanceStatus.State.ROTATE
        if moved or rotate:
            self._renewer.expect(wanted)
            self._renewer.renew_now()

    def on_network_keys(self, keys: Sequence[api.EncryptionKey]) -> None:
        """Pass the keys for gossip and IPsec on to the network service."""
        if network := self._deps.network:
            network.on_keys(keys)

    def on_root_ca(self, pem: bytes) -> None:
        """Trust the cluster's new root, if it also verifies our own certificate."""
        try:
            chains.verify(self._identity.pair.cert_pem, pem, self._deps.clock.now())
            self._state.save_root(pem)
        except SwarmError as error:
            log.warning("the cluster's new root cannot be used: %s", error)
            return
        except OSError as error:  # managers send it again after a restart
            log.error("could not save the cluster's new root certificate: %s", error)
        self._root_pem = pem
        self._agent.tls_changed(pem)

    def on_session(self, error: SwarmError | None) -> None:
        """Note that a session has begun, or ended with `error`, and rate its manager.

        If not even a session could be started through our own manager, another one is used next.
        """
        if error is not None:
            self._told = False
            self._note_rejection(error)
        else:
            self.rejection, self.removed = "", False
            # `on_node` is not called if the node is the same as in the last session.
            raft = self.manager.raft if self.manager else None
            if raft and raft.membership.is_removed(raft.id) and _is_promoted(self._node):
                self._handle(RoleEvent.PROMOTED)
        self._picker.observe(in_session=error is None)

    def _note_rejection(self, error: SwarmError) -> None:
        if not isinstance(error, PermissionDenied):
            return
        if f"node {self._identity.node_id} {REMOVED}" in error.message:
            self.removed = True
            self._agent.remove_tasks(self._identity.node_id)
            self._handle(RoleEvent.NODE_REMOVED)
        # A certificate that is not valid now is refused, too, but that may change by itself.
        lasts = not (self.registered.is_set() or self.early or self.expired)
        if lasts and not self._identity.is_manager and BAD_FORWARDER not in error.message:
            self.rejection = error.message.removesuffix(GIVE_UP)
            self._refused.set()

    async def _save_remotes(self) -> None:
        while True:
            await self._remotes_changed.wait()
            self._remotes_changed.clear()
            try:
                await self._executor.run(partial(self._state.save_remotes, self.remotes.all()))
            except OSError as error:  # the list in memory is used; the next change writes again
                log.error("could not save the list of managers: %s", error)

    # Certificates

    async def _renew(self) -> Identity:
        """Request a new certificate and write it to disk."""
        granted = await self._client.obtain(self._root_pem, Request(current=self._identity))
        self._demoted_early = not granted.identity.is_manager and self._is_member()
        if self._demoted_early:
            # With a worker's certificate this node would delete its log. A single manager may be
            # wrong about the role, for example that of a forced cluster; a removal is decided by a
            # quorum.
            raise FailedPrecondition(
                "this node got a worker's certificate, but its raft member was not removed"
            )
        try:
            await self._executor.run(partial(self._write, granted))
        except OSError as error:  # the old one is still valid, and the disk may recover
            raise StateError(f"the new certificate was not written down: {error}") from error
        self._granted = granted
        return granted.identity

    def _is_member(self) -> bool:
        """True while a Raft member runs on this node that was not removed, as far as it knows."""
        raft = self.manager.raft if self.manager is not None else None
        return raft is not None and raft.id in raft.membership and not raft.leaving

    def _write(self, granted: IssuedCertificate) -> None:
        # Write the root first. A newer root was accepted because it verifies the current
        # certificate. The old root does not verify the new certificate, so a node that starts with
        # those two is lost.
        if granted.root_pem != self._root_pem:
            self._state.save_root(granted.root_pem)
        # A worker's unlock key is empty, so that a demoted manager can open its key file.
        old = self._keys.identity()
        self._keys.write(granted.identity.pair, granted.kek)
        if self._keys.file().kek.key:
            self._former.drop()
        else:
            self._former.keep(old, granted.identity)

    def _on_renewed(self, outcome: RenewalResult) -> None:
        """Use a new certificate for connections; start or stop the manager if the role changed."""
        if outcome.identity is None or self._granted is None:
            return
        self._root_pem = self._granted.root_pem
        self._newest = outcome.identity
        if self.manager is not None:
            self.manager.note_renewal()
        is_manager = self._identity.is_manager
        self._handle(RoleEvent.MANAGER_CERTIFICATE if is_manager else RoleEvent.WORKER_CERTIFICATE)
        self._agent.tls_changed(self._root_pem)


def _is_promoted(node: api.Node | None) -> bool:
    return node is not None and node.role == node.spec.desired_role == api.NodeRole.MANAGER
