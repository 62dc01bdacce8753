"""This machine as a node: runs the operator's commands and the state machine in `swarmstate`.

`init`, `join`, `leave` and `unlock` are commands of an operator; the REST API calls them. At most
one runtime exists at a time, in a child task of `run`.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from socket import gethostname
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import SerialExecutor, Tasks, cancel_and_wait, first_of, until
from swarmd.base.backoff import Backoff
from swarmd.base.errors import FailedPrecondition, SwarmError, Unauthenticated, Unavailable
from swarmd.cluster.allocator.networks import first_subnet
from swarmd.cluster.ca.errors import InvalidKEK
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.recovery import RecoveryPreview
from swarmd.manager.raft.node import NodeStopped
from swarmd.manager.raft.wal import RaftDisk
from swarmd.node.addresschange import check_new_address
from swarmd.node.backup import Source, create_backup, read, restore_backup
from swarmd.node.bootstrap import create_cluster
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IdentityClient, IssuedCertificate, Request
from swarmd.node.keystore import KeyStore
from swarmd.node.options import JoinOptions, NodeOptions
from swarmd.node.recovery import preview_recovery
from swarmd.node.remotes import Remotes
from swarmd.node.runtime import NodeRuntime
from swarmd.node.statedir import NodeSettings, StateDir, StateError
from swarmd.node.swarmstate import (
    JOINS,
    LOCAL_STATES,
    STARTS_ALONE,
    LocalNodeState,
    SwarmEvent,
    SwarmState,
    step,
)
from swarmd.transport.rpc.peer import HandshakeFailed
from swarmd.worker.executor import Executor, NoExecutor, remove_abandoned

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

log = logging.getLogger(__name__)

T = TypeVar("T")
Readdress = Callable[[NodeSettings], NodeSettings]

# Maximum seconds that `docker swarm init` and `join` wait for the node. After that, a join
# continues in the background.
READY_SECONDS_MAX = 20.0
RETRY = Backoff(base_seconds=2.0, cap_seconds=30.0)

NO_MANAGER = "no manager runs on this node now; its state and reason are in info"
WRONG_KEY = "swarm could not be unlocked: invalid key provided"


class WrongNodeState(FailedPrecondition):
    """This node refuses a command because of its current state."""


class CannotStart(SwarmError):
    """This node could not start in the swarm. The text has the reason, as `docker info` does."""


class JoinInProgress(SwarmError):
    """The join continues in the background. The text says what hinders it, if that is known."""


class SwarmNode:
    """This machine as a node. Start `run` first; commands are possible once its `ready` is set."""

    def __init__(
        self, state: StateDir, deps: NodeDeps, readdress: Readdress = lambda settings: settings
    ) -> None:
        """`readdress` applies the daemon's options to settings found on disk.

        It raises `SwarmError` if the options cannot be used; the settings then stay as they are.
        """
        self._files = state
        self._deps = deps
        self.network = deps.network
        self.former_tasks = deps.former_tasks
        self._readdress = readdress
        self._executor = SerialExecutor("node-state")
        self._tasks: Tasks | None = None
        self._runtime_task: asyncio.Task[Any] | None = None  # or the task of a pending join
        # Only one command runs at a time. Each has a time limit, so this lock is always released.
        self._command = asyncio.Lock()
        self._state = SwarmState.INACTIVE
        self.error = ""
        self.warning = ""
        """Why the address options had no effect at the start.

        Empty once an operator has set an address.
        """
        self.joined_drained = False
        """True if the last join asked for the availability drain, though the operator did not."""
        self._join_handshake_error = ""  # the error that ended the last join
        self._join_wait_over = asyncio.Event()
        self.runtime: NodeRuntime | None = None
        self.settings = NodeSettings()
        self._keys: KeyStore | None = None  # open while a runtime runs

    @property
    def local_state(self) -> LocalNodeState:
        """The state that `docker info` shows."""
        return LOCAL_STATES[self._state]

    @property
    def handshake_error(self) -> str:
        """The error of this node's failing TLS handshakes, now or in its last join; or ""."""
        if self.runtime is not None:
            return self.runtime.host.handshake_error
        return self._join_handshake_error

    async def run(self, ready: asyncio.Event) -> None:
        """Continue from the state on disk, set `ready`, then accept commands until cancelled.

        A manager serves before `ready` is set. The node may still be looking for a leader
        then, and the REST API must respond meanwhile. A state that cannot be read is not
        changed, and this node shows the state "error".
        """
        try:
            async with Tasks() as self._tasks:
                if self._deps.executor is not None:
                    self._spawn(self._remove_abandoned(self._deps.executor()), "abandoned-tasks")
                try:
                    await self._resume()
                except SwarmError as error:
                    # The REST API must start, so that the operator can see the error or leave.
                    self.error = str(error)
                    self._handle(SwarmEvent.FAILURE)
                    log.error("the state of this node cannot be used: %s", error)
                if self._state is SwarmState.INACTIVE:  # a leave may have been interrupted
                    await self._leave_networks()
                ready.set()
                await asyncio.Event().wait()
        finally:
            self._tasks = None
            self._executor.close()

    async def _resume(self) -> None:
        """After a restart, continue in the role that the files on disk show.

        An init or join that was interrupted is undone.
        """
        settings = await self._blocking(self._files.settings)
        if settings is None:
            if self._files.has_identity():
                raise StateError(f"{self._files.settings_path} is missing")
            return
        if settings.init_in_progress or (
            settings.join_in_progress and not self._files.has_identity()
        ):
            log.warning("the init or join of a swarm was interrupted: its state is removed")
            await self._blocking(self._files.forget)
            return
        self.settings = replace(self._apply_options(settings), join_in_progress=False)
        if self.settings != settings and not self.is_manager:
            # A manager writes these settings when the other managers know its new address.
            await self._blocking(partial(self._files.save_settings, self.settings))
        if await self._blocking(self._new_keys().is_locked):
            self._handle(SwarmEvent.KEY_LOCKED)
            return
        keys = await self._open_keys(b"")
        has_log = self.is_manager  # without one, a manager has to join the others first
        self._handle(SwarmEvent.START)
        settled = self._start_runtime(keys)
        is_sole_manager = await self._is_sole_manager(keys)
        if not (is_sole_manager or (keys.identity().is_manager and has_log)):
            return
        try:  # this manager serves without any other, so the REST API can wait for it
            async with asyncio.timeout(READY_SECONDS_MAX):
                await settled.wait()
                if is_sole_manager:
                    await self._registered()
        except TimeoutError:
            log.warning("this manager does not serve yet after %.0f s", READY_SECONDS_MAX)

    def _apply_options(self, settings: NodeSettings) -> NodeSettings:
        try:
            return self._readdress(settings)
        except SwarmError as error:
            self.warning = error.message
            log.error("%s", error)
            return settings

    async def _is_sole_manager(self, keys: KeyStore) -> bool:
        own = keys.identity()
        remotes = await self._blocking(self._files.remotes)
        return own.is_manager and all(remote.node_id == own.node_id for remote in remotes)

    @property
    def is_manager(self) -> bool:
        """Whether this node is a manager: by its certificate or, if it cannot run, by its log."""
        if self.runtime is not None:
            return self.runtime.identity.is_manager
        return RaftDisk.exists(self._files.raft)

    # Commands

    async def init(self, options: NodeOptions, settings: NodeSettings) -> str:
        """Create a cluster; return this node's id once it is ready.

        If that fails, everything that was created is removed again.
        """
        async with self._command:
            self._require_state(LocalNodeState.INACTIVE)
            self.settings = settings
            self._handle(SwarmEvent.INIT)
            try:
                return await self._create_cluster(options)
            except BaseException as error:
                await self._undo(error)
                raise

    async def _create_cluster(self, options: NodeOptions) -> str:
        settings, keys = self.settings, self._new_keys()
        # Until this node is registered, its log may not contain a cluster. After a crash, the next
        # start then deletes the state.
        await self._change_settings(replace(settings, join_in_progress=True))
        start = await self._blocking(
            partial(
                create_cluster, self._files, keys, options, self._deps.clock, self._deps.entropy
            )
        )
        if network := self._deps.network:
            start = replace(start, ingress_subnet=first_subnet(start, await network.used_subnets()))
        await self._settled(self._start_runtime(keys, start))
        await self._registered()
        await self._change_settings(settings)
        return start.node_id

    async def _registered(self) -> None:
        runtime = self.runtime
        if self._state is SwarmState.ACTIVE and runtime is not None:
            async with asyncio.timeout(READY_SECONDS_MAX):
                await runtime.host.registered.wait()

    async def force_new_cluster(self, settings: NodeSettings) -> str:
        """Make this manager the only one of its cluster; return the node's id.

        The others leave the quorum; nodes, certificates and all other objects stay. If this
        fails, the node continues as before. Raises `WrongNodeState` if this node is not a manager.
        """
        async with self._command:
            if not self.is_manager or self._state is SwarmState.LOCKED:
                raise WrongNodeState("this node is not a manager")
            keys = self._keys or await self._open_keys(b"")
            before, remotes = self.settings, await self._blocking(self._files.remotes)
            try:
                settled = await self._restart(SwarmEvent.FORCE_NEW_CLUSTER, keys, settings, ())
                await self._settled(settled)
            except SwarmError:
                await self._restart(SwarmEvent.START, keys, before, remotes)
                raise
            self.warning = ""
            await self._registered()
            return keys.identity().node_id

    async def _restart(
        self, event: SwarmEvent, keys: KeyStore, settings: NodeSettings, remotes: Sequence[Remote]
    ) -> asyncio.Event:
        await self._stop_runtime()
        self.settings = settings
        await self._blocking(partial(self._files.save_settings, settings))
        await self._blocking(partial(self._files.save_remotes, remotes))
        self._handle(event)
        return self._start_runtime(keys)

    async def backup(self) -> bytes:
        """Return a backup of this manager's current state.

        Raises `Unavailable` when none runs here.
        """
        manager, keys = self._own_manager()
        source = Source(self._files, keys, self.settings, self._deps.hostname or gethostname())
        try:
            checkpoint = manager.raft.checkpoint()
        except NodeStopped as error:
            raise Unavailable(NO_MANAGER) from error
        clock, entropy = self._deps.clock, self._deps.entropy
        return await self._blocking(partial(create_backup, source, checkpoint, clock, entropy))

    async def restore(self, data: bytes, settings: NodeSettings) -> str:
        """Continue as the only manager of the cluster in a backup; return the node's id.

        Raises `InvalidArgument` if the backup is incomplete; then nothing was changed.
        """
        async with self._command:
            self._require_state(LocalNodeState.INACTIVE)
            contents = await self._blocking(partial(read, data, self._deps.clock))
            self.settings = settings
            self._handle(SwarmEvent.RESTORE)
            try:
                work = partial(restore_backup, self._files, contents, settings, self._deps.entropy)
                keys, self.settings = await self._blocking(work)
                await self._settled(self._start_runtime(keys))
                await self._registered()
            except BaseException as error:
                await self._undo(error)
                raise
            return contents.node_id

    async def move(self, settings: NodeSettings, *, force: bool = False) -> str:
        """Give this manager the address in `settings`; return the one it had before.

        Raises an error and changes nothing if the move is not possible. With `force`, the address
        changes even if some nodes would lose contact with this manager, or if a sole manager cannot
        connect to the new address.
        """
        async with self._command:
            manager, keys = self._own_manager()
            if not force:
                check_new_address(manager, keys.identity().node_id, settings.advertise_addr)
            before, previous = self.settings, manager.address.known
            # Written to disk first: after a crash the next start continues with it.
            await self._change_settings(settings)
            try:
                await manager.move(settings.advertise_addr, settings.listen_addr, unchecked=force)
            except BaseException as error:
                await self._change_settings(before)
                if isinstance(error, OSError):
                    text = describe_failure(error, settings.listen_addr)
                    raise FailedPrecondition(text.removeprefix("manager stopped: ")) from error
                raise
            self.warning = ""
            return previous

    async def _change_settings(self, settings: NodeSettings) -> None:
        self.settings = settings
        if self.runtime is not None:
            self.runtime.change_settings(settings)
        await self._blocking(partial(self._files.save_settings, settings))

    async def preview_recovery(self) -> RecoveryPreview:
        """Return what `--force-new-cluster` would do.

        Raises `Unavailable` when no manager runs here.
        """
        manager, keys = self._own_manager()
        try:
            return await preview_recovery(manager, keys.identity().node_id)
        except NodeStopped as error:
            raise Unavailable(NO_MANAGER) from error

    def _own_manager(self) -> tuple[Manager, KeyStore]:
        runtime = self.runtime
        if runtime is None or runtime.manager is None or self._keys is None:
            raise Unavailable(NO_MANAGER)
        return runtime.manager, self._keys

    async def join(self, options: JoinOptions) -> None:
        """Join a cluster; return when this node is registered.

        Raises `JoinInProgress` after 20 seconds, or as soon as its TLS handshakes keep failing.
        """
        async with self._command:
            self._require_state(LocalNodeState.INACTIVE)
            self.settings = options.settings
            self._handle(SwarmEvent.JOIN)
            wait_over = self._join_wait_over = asyncio.Event()
            task = self._spawn(self._join(options), "node-join")
            task.add_done_callback(lambda _: wait_over.set())
            self._runtime_task = task
        await until(wait_over, READY_SECONDS_MAX)
        if not task.done():
            raise JoinInProgress(self.handshake_error)
        if task.cancelled():
            raise WrongNodeState("the join was cancelled")
        error = task.result()
        if error is not None:
            raise error

    async def _join(self, options: JoinOptions) -> SwarmError | None:
        """Do the whole join. If it fails, undo it and return the error."""
        try:
            keys = await self._certify(options)
            await self._settled(self._start_runtime(keys))
        except SwarmError as error:
            self._runtime_task = None  # that is the current task
            await self._undo(error)
            if isinstance(error, HandshakeFailed):
                self._join_handshake_error = f"the last join has failed: {error.explanation}"
            return error
        return None

    async def _certify(self, options: JoinOptions) -> KeyStore:
        remotes = Remotes([Remote("", options.settings.remote_addr)])
        deps = self._deps
        client = IdentityClient(deps.dial, remotes, deps.clock, deps.entropy)
        root_pem = await client.download_root(options.token)
        availability = options.availability
        self.joined_drained = (
            availability == api.NodeSpec.Availability.ACTIVE
            and not options.has_engine
            and not await client.is_led_by_swarmd(root_pem)
        )
        if self.joined_drained:
            # Only this keeps a SwarmKit scheduler from assigning tasks that the node must reject.
            availability = api.NodeSpec.Availability.DRAIN
            log.warning("no container engine, and a Docker Engine leads: joining as drained")
        granted = await client.obtain(root_pem, Request(options.token, availability))
        keys = self._new_keys()
        write = partial(write_joined, self._files, keys, options.settings, remotes.all(), granted)
        await self._blocking(write)
        return keys

    async def leave(self) -> None:
        """Stop this node's part in the swarm and delete its state.

        The caller must have checked that the other managers keep a quorum.
        """
        async with self._command:
            await self.hand_over()
            node_id = self._keys.identity().node_id if self._keys is not None else ""
            await self._stop_runtime()
            executor = self._deps.executor() if self._deps.executor else NoExecutor()
            await executor.abandon(node_id)  # first, so that a crash from here on leaves nothing
            await self._stop_and_delete()
            if await remove_abandoned(executor):
                self._spawn(self._remove_abandoned(executor), "abandoned-tasks")
            await self._leave_networks()

    async def _leave_networks(self) -> None:
        if self.network is not None:
            await self.network.leave()

    async def _remove_abandoned(self, executor: Executor) -> None:
        """Remove the containers of swarms that this node has left, as soon as the engine can."""
        attempt = 0
        while error := await remove_abandoned(executor):
            level = logging.DEBUG if attempt else logging.WARNING
            log.log(level, "containers of the former swarm are removed later: %s", error)
            await asyncio.sleep(RETRY.delay(attempt, self._deps.entropy))
            attempt += 1

    async def hand_over(self) -> None:
        """Before an orderly stop, let another manager lead if this one does. Takes some seconds."""
        manager = self.runtime.manager if self.runtime is not None else None
        if manager is not None:
            await manager.hand_over()

    async def unlock(self, key: bytes) -> None:
        """Start a locked node. Raises `Unauthenticated` for a wrong key."""
        async with self._command:
            self._require_state(LocalNodeState.LOCKED)
            try:
                keys = await self._open_keys(key)
            except InvalidKEK as error:
                raise Unauthenticated(WRONG_KEY) from error
            self._handle(SwarmEvent.START)
            await self._settled(self._start_runtime(keys))

    # The runtime

    def _handle(self, event: SwarmEvent) -> None:
        before, self._state = self._state, step(self._state, event)
        self._join_handshake_error = ""
        log.debug("%s: from %s to %s", event.name, before.name, self._state.name)

    def _require_state(self, local_state: LocalNodeState) -> None:
        if self.local_state is not local_state:
            raise WrongNodeState(f"this node is {self.local_state.value}, not {local_state.value}")

    def _spawn(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        if self._tasks is None:
            work.close()
            raise WrongNodeState("the node is not running")
        return self._tasks.spawn(work, name)

    async def _blocking(self, work: Callable[[], T]) -> T:
        try:
            return await self._executor.run(work)
        except OSError as error:
            raise StateError(f"the swarm's state on disk cannot be used: {error}") from error

    def _new_keys(self) -> KeyStore:
        return KeyStore(self._files, self._deps.entropy)

    async def _open_keys(self, kek: bytes) -> KeyStore:
        keys = self._new_keys()
        await self._blocking(partial(keys.open, kek))
        return keys

    def _start_runtime(self, keys: KeyStore, start: ClusterStart | None = None) -> asyncio.Event:
        """Start to take part in a cluster; return an event that is set on success or failure.

        `start` holds the first objects of a new cluster.
        """
        self._keys, settled = keys, asyncio.Event()
        self._runtime_task = self._spawn(self._supervise(keys, start, settled), "node-runtime")
        return settled

    async def _settled(self, settled: asyncio.Event) -> None:
        """Wait until this node takes part in the cluster; raise an error if that has failed."""
        await settled.wait()
        if self.local_state is LocalNodeState.ERROR:
            raise CannotStart(self.error)

    async def _supervise(
        self, keys: KeyStore, start: ClusterStart | None, settled: asyncio.Event
    ) -> None:
        """Run one runtime after another, until cancelled or until the state is `FAILED`."""
        attempt = 0
        while True:
            try:
                await self._run_runtime(keys, start, settled)
            except* (SwarmError, OSError) as group:
                self.error = describe_failure(first_of(group), self.settings.listen_addr)
                log.error("this node's part in the swarm ended: %s", self.error)
            if self._state is SwarmState.ACTIVE:  # it was running well: short pauses again
                attempt = 0
            if self._state in JOINS and self._files.may_be_member():
                self._handle(SwarmEvent.JOIN_UNDECIDED)
            else:
                self._handle(SwarmEvent.FAILURE)
                settled.set()
            if self._state is SwarmState.FAILED:
                return
            await asyncio.sleep(RETRY.delay(attempt, self._deps.entropy))
            start, attempt = None, attempt + 1

    async def _run_runtime(
        self, keys: KeyStore, start: ClusterStart | None, settled: asyncio.Event
    ) -> None:
        alone = self._state in STARTS_ALONE
        runtime = NodeRuntime(
            self._files, keys, self.settings, self._deps, self._executor, start, alone=alone
        )
        self.runtime = runtime
        ready = asyncio.Event()
        try:
            async with Tasks() as tasks:
                tasks.spawn(runtime.run(ready), "runtime")
                if self._state in JOINS:
                    tasks.spawn(runtime.host.end_if_rejected(), "join-rejection")
                    tasks.spawn(self._end_wait_at(runtime.host.handshakes_fail), "join-stall")
                await ready.wait()
                self.error = ""
                self._handle(SwarmEvent.READY)
                settled.set()
                await asyncio.Event().wait()
        finally:
            self.runtime = None

    async def _end_wait_at(self, event: asyncio.Event) -> None:
        await event.wait()
        self._join_wait_over.set()

    async def _undo(self, error: BaseException) -> None:
        """Delete the state of a cluster that could not start.

        If that fails, too, log both errors.
        """
        try:
            await self._stop_and_delete()
        except StateError as second:
            log.error("%s; its state could not be deleted: %s", error, second)
            self._reset()
        await self._leave_networks()

    async def _stop_and_delete(self) -> None:
        await self._stop_runtime()
        await self._blocking(self._files.forget)
        self._reset()

    async def _stop_runtime(self) -> None:
        task, self._runtime_task = self._runtime_task, None
        if task is not None and not task.done():
            await cancel_and_wait(task)

    def _reset(self) -> None:
        self._handle(SwarmEvent.FILES_DELETED)
        self.error, self.warning, self.settings, self._keys = "", "", NodeSettings(), None


def write_joined(
    state: StateDir,
    keys: KeyStore,
    settings: NodeSettings,
    remotes: Sequence[Remote],
    granted: IssuedCertificate,
) -> None:
    """Write the state of a node that has joined a swarm.

    The key is written last, after everything else that the node needs. If a crash comes first, the
    next start finds an unfinished join without a key, and deletes the rest.
    """
    state.save_settings(replace(settings, join_in_progress=True))
    state.save_remotes(remotes)
    state.save_root(granted.root_pem)
    keys.write(granted.identity.pair, granted.kek)
    state.save_settings(settings)


def describe_failure(error: BaseException, listen_addr: str) -> str:
    """Return why this node could not take part in a swarm, as /info and an operator see it.

    For a port that cannot be opened it is Docker Engine's text.
    """
    reasons = {
        errno.EADDRINUSE: "address already in use",
        errno.EADDRNOTAVAIL: "cannot assign requested address",
    }
    if isinstance(error, OSError) and error.errno in reasons:
        return (
            "manager stopped: failed to listen on remote API address: "
            f"listen tcp {listen_addr}: bind: {reasons[error.errno]}"
        )
    return str(error)
