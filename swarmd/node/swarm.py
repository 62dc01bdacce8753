"""State machine of this node: inactive, pending, active, locked, error.

`init`, `join`, `leave` and `unlock` are commands of an operator; the REST API calls them. At most
one membership exists at a time, in a child task of `run`.

Code that only members of a swarm need is imported inside functions, for a faster start.
"""

from __future__ import annotations

import asyncio
import enum
import errno
import logging
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from socket import gethostname
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import SerialExecutor, Tasks, cancel_and_wait, first_of
from swarmd.base.backoff import Backoff
from swarmd.base.errors import FailedPrecondition, SwarmError, Unauthenticated, Unavailable
from swarmd.cluster.ca.errors import InvalidKEK
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.recovery import RecoveryPreview
from swarmd.manager.manager import Manager
from swarmd.manager.raft.node import NodeStopped
from swarmd.manager.raft.wal import RaftDisk
from swarmd.node.addresschange import demand_found
from swarmd.node.backup import Source, put_back, read, take_away
from swarmd.node.bootstrap import found
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IdentityClient, IssuedCertificate, Request
from swarmd.node.keystore import KeyStore
from swarmd.node.membership import Membership
from swarmd.node.options import JoinOptions, NodeOptions
from swarmd.node.recovery import look_out
from swarmd.node.remotes import Remotes
from swarmd.node.statedir import NodeSettings, StateDir, StateError
from swarmd.worker.executor import Executor, NoExecutor, remove_abandoned

log = logging.getLogger(__name__)

T = TypeVar("T")
Readdress = Callable[[NodeSettings], NodeSettings]

# Maximum seconds that `docker swarm init` and `join` wait for the node. After that, a join
# continues in the background.
READY_SECONDS_MAX = 20.0
RETRY = Backoff(base_seconds=2.0, cap_seconds=30.0)

NO_MANAGER = "no manager runs on this node now; its state and reason are in info"
WRONG_KEY = "swarm could not be unlocked: invalid key provided"


class LocalNodeState(enum.Enum):
    """The state of this node, with the names that the API's /info uses."""

    INACTIVE = "inactive"
    PENDING = "pending"
    ACTIVE = "active"
    ERROR = "error"
    LOCKED = "locked"


class WrongNodeState(FailedPrecondition):
    """This node refuses a command because of its current state."""


class CannotStart(SwarmError):
    """This node could not start in the swarm. The text has the reason, as `docker info` does."""


class JoinInProgress(SwarmError):
    """The join took too long to wait for; it continues in the background."""


class Start(Struct, frozen=True):
    """How to start this node in a cluster; for a new cluster also its first objects.

    `fresh`: an operator waits for the result, so the first failure ends the attempt. `alone`:
    continue without the other managers.
    """

    settings: NodeSettings
    cluster: ClusterStart | None = None
    fresh: bool = False
    alone: bool = False

    @property
    def joins(self) -> bool:
        """True for a node that joins a cluster because an operator has told it to."""
        return self.fresh and self.cluster is None and not self.alone


class SwarmNode:
    """This machine as a node. Start `run` first; commands are possible once its `ready` is set."""

    def __init__(
        self, state: StateDir, deps: NodeDeps, readdress: Readdress = lambda settings: settings
    ) -> None:
        """`readdress` applies the daemon's options to settings found on disk.

        It raises `SwarmError` if the options cannot be used; the settings then stay as they are.
        """
        self._state = state
        self._deps = deps
        self.network = deps.network
        self._readdress = readdress
        self._executor = SerialExecutor("node-state")
        self._tasks: Tasks | None = None
        self._life: asyncio.Task[Any] | None = None
        # Only one command runs at a time. Each has a time limit, so this lock is always released.
        self._command = asyncio.Lock()
        self.local_state = LocalNodeState.INACTIVE
        self.error = ""
        self.warning = ""
        """Why the address options had no effect at the start.

        Empty once an operator has set an address.
        """
        self.joined_drained = False
        """True if the last join asked for the availability drain, though the operator did not."""
        self.membership: Membership | None = None
        self.settings = NodeSettings()
        self._keys: KeyStore | None = None  # open while a membership runs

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
                await self._resume()
                if self.local_state is LocalNodeState.INACTIVE:  # a leave may have been interrupted
                    await self._leave_networks()
                ready.set()
                await asyncio.Event().wait()
        finally:
            self._tasks = None
            self._executor.close()

    async def _resume(self) -> None:
        try:
            await self._take_up()
        except SwarmError as error:
            # The REST API must start all the same, so that the operator can look at the state or
            # leave.
            self.local_state, self.error = LocalNodeState.ERROR, str(error)
            log.error("the state of this node cannot be used: %s", error)

    async def _take_up(self) -> None:
        """After a restart, continue in the role that the files on disk show.

        An init or join that was interrupted is undone.
        """
        settings = await self._blocking(self._state.settings)
        if settings is None:
            if self._state.has_identity():
                raise StateError(f"{self._state.settings_path} is missing")
            return
        if settings.init_in_progress or (
            settings.join_in_progress and not self._state.has_identity()
        ):
            log.warning("the init or join of a swarm was interrupted: its state is removed")
            await self._blocking(self._state.forget)
            return
        self.settings = replace(self._by_options(settings), join_in_progress=False)
        if self.settings != settings and not self.is_manager:
            # A manager writes these settings when the other managers know its new address.
            await self._blocking(partial(self._state.save_settings, self.settings))
        if await self._blocking(self._new_keys().is_locked):
            self.local_state = LocalNodeState.LOCKED
        else:
            keys = await self._open_keys(b"")
            has_log = self.is_manager  # without one, a manager has to join the others first
            settled = self._begin(keys, Start(self.settings))
            if await self._is_sole_manager(keys):
                await self._served_first(settled, registered=True)
            elif keys.identity().is_manager and has_log:
                await self._served_first(settled, registered=False)

    def _by_options(self, settings: NodeSettings) -> NodeSettings:
        try:
            return self._readdress(settings)
        except SwarmError as error:
            self.warning = error.message
            log.error("%s", error)
            return settings

    async def _is_sole_manager(self, keys: KeyStore) -> bool:
        own = keys.identity()
        remotes = await self._blocking(self._state.remotes)
        return own.is_manager and all(remote.node_id == own.node_id for remote in remotes)

    async def _served_first(self, settled: asyncio.Event, *, registered: bool) -> None:
        """Wait, for a limited time, until this manager serves, which needs no other manager.

        `registered`: also until it leads and its own node is registered.
        """
        try:
            async with asyncio.timeout(READY_SECONDS_MAX):
                await settled.wait()
                if registered:
                    await self._registered()
        except TimeoutError:
            log.warning("this manager does not serve yet after %.0f s", READY_SECONDS_MAX)

    @property
    def is_manager(self) -> bool:
        """Whether this node is a manager: by its certificate or, if it cannot run, by its log."""
        if self.membership is not None:
            return self.membership.identity.is_manager
        return RaftDisk.exists(self._state.raft)

    # Commands

    async def init(self, options: NodeOptions, settings: NodeSettings) -> str:
        """Create a cluster; return this node's id once it is ready.

        If that fails, everything that was created is removed again.
        """
        async with self._command:
            self._demand(LocalNodeState.INACTIVE)
            self.settings, self.local_state = settings, LocalNodeState.PENDING
            try:
                return await self._found(options)
            except BaseException as error:
                await self._undo(error)
                raise

    async def _found(self, options: NodeOptions) -> str:
        settings, keys = self.settings, self._new_keys()
        # Until this node is registered, its log may not contain a cluster. After a crash, the next
        # start then deletes the state.
        await self._change_settings(replace(settings, join_in_progress=True))
        start = await self._blocking(
            partial(found, self._state, keys, options, self._deps.clock, self._deps.entropy)
        )
        await self._settled(self._begin(keys, Start(self.settings, start, fresh=True)))
        await self._registered()
        await self._change_settings(settings)
        return start.node_id

    async def _registered(self) -> None:
        membership = self.membership
        if self.local_state is LocalNodeState.ACTIVE and membership is not None:
            async with asyncio.timeout(READY_SECONDS_MAX):
                await membership.host.registered.wait()

    async def go_on_alone(self, settings: NodeSettings) -> str:
        """Make this manager the only one of its cluster; return the node's id.

        The others leave the quorum; nodes, certificates and all other objects stay. If this
        fails, the node continues as before. Raises `WrongNodeState` if this node is not a manager.
        """
        async with self._command:
            if not self.is_manager or self.local_state is LocalNodeState.LOCKED:
                raise WrongNodeState("this node is not a manager")
            keys = self._keys or await self._open_keys(b"")
            before, remotes = self.settings, await self._blocking(self._state.remotes)
            try:
                await self._begin_again(keys, Start(settings, alone=True), ())
            except SwarmError:
                await self._begin_again(keys, Start(before), remotes, wait=False)
                raise
            self.warning = ""
            await self._registered()
            return keys.identity().node_id

    async def _begin_again(
        self, keys: KeyStore, start: Start, remotes: Sequence[Remote], *, wait: bool = True
    ) -> None:
        await self._end_life()
        self.settings = start.settings
        await self._blocking(partial(self._state.save_settings, start.settings))
        await self._blocking(partial(self._state.save_remotes, remotes))
        settled = self._begin(keys, start)
        if wait:
            await self._settled(settled)

    async def backup(self) -> bytes:
        """Return a backup of this manager's current state.

        Raises `Unavailable` when none runs here.
        """
        manager, keys = self._own_manager()
        source = Source(self._state, keys, self.settings, self._deps.hostname or gethostname())
        try:
            taken = manager.raft.checkpoint()
        except NodeStopped as error:
            raise Unavailable(NO_MANAGER) from error
        clock, entropy = self._deps.clock, self._deps.entropy
        return await self._blocking(partial(take_away, source, taken, clock, entropy))

    async def restore(self, data: bytes, settings: NodeSettings) -> str:
        """Continue as the only manager of the cluster in a backup; return the node's id.

        Raises `InvalidArgument` if the backup is incomplete; then nothing was changed.
        """
        async with self._command:
            self._demand(LocalNodeState.INACTIVE)
            found = await self._blocking(partial(read, data, self._deps.clock))
            self.settings, self.local_state = settings, LocalNodeState.PENDING
            try:
                work = partial(put_back, self._state, found, settings, self._deps.entropy)
                keys, self.settings = await self._blocking(work)
                start = Start(self.settings, fresh=True, alone=True)
                await self._settled(self._begin(keys, start))
                await self._registered()
            except BaseException as error:
                await self._undo(error)
                raise
            return found.node_id

    async def move(self, settings: NodeSettings, *, force: bool = False) -> str:
        """Give this manager the address in `settings`; return the one it had before.

        If something prevents that, it raises an error and changes nothing. `force`: change the
        address even if some nodes cannot be told and lose this manager, or if a sole manager cannot
        dial it.
        """
        async with self._command:
            manager, keys = self._own_manager()
            if not force:
                demand_found(manager, keys.identity().node_id, settings.advertise_addr)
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
        if self.membership is not None:
            self.membership.change_settings(settings)
        await self._blocking(partial(self._state.save_settings, settings))

    async def outlook(self) -> RecoveryPreview:
        """Return what `--force-new-cluster` would do.

        Raises `Unavailable` when no manager runs here.
        """
        manager, keys = self._own_manager()
        try:
            return await look_out(manager, keys.identity().node_id)
        except NodeStopped as error:
            raise Unavailable(NO_MANAGER) from error

    def _own_manager(self) -> tuple[Manager, KeyStore]:
        membership = self.membership
        if membership is None or membership.manager is None or self._keys is None:
            raise Unavailable(NO_MANAGER)
        return membership.manager, self._keys

    async def join(self, options: JoinOptions) -> None:
        """Join a cluster; return when this node is registered.

        Raises `JoinInProgress` after 20 seconds.
        """
        async with self._command:
            self._demand(LocalNodeState.INACTIVE)
            self.settings, self.local_state = options.settings, LocalNodeState.PENDING
            task = self._spawn(self._join(options), "node-join")
            self._life = task
        done, _ = await asyncio.wait({task}, timeout=READY_SECONDS_MAX)
        if not done:
            raise JoinInProgress
        if task.cancelled():
            raise WrongNodeState("the join was given up")
        error = task.result()
        if error is not None:
            raise error

    async def _join(self, options: JoinOptions) -> SwarmError | None:
        """Do the whole join. If it fails, undo it and return the error."""
        try:
            keys = await self._certify(options)
            await self._settled(self._begin(keys, Start(options.settings, fresh=True)))
        except SwarmError as error:
            self._life = None  # that is the current task
            await self._undo(error)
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
            # Only this keeps a stock scheduler from assigning tasks that the node must reject.
            availability = api.NodeSpec.Availability.DRAIN
            log.warning("no container engine, and a stock manager leads: joining as drained")
        granted = await client.obtain(root_pem, Request(options.token, availability))
        keys = self._new_keys()
        write = partial(write_joined, self._state, keys, options.settings, remotes.all(), granted)
        await self._blocking(write)
        return keys

    async def leave(self) -> None:
        """Stop this node's part in the swarm and delete its state.

        The caller must have checked that the other managers keep a quorum.
        """
        async with self._command:
            await self.hand_over()
            node_id = self._keys.identity().node_id if self._keys is not None else ""
            await self._end_life()
            executor = self._deps.executor() if self._deps.executor else NoExecutor()
            await executor.abandon(node_id)  # first, so that a crash from here on leaves nothing
            await self._end()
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
        manager = self.membership.manager if self.membership is not None else None
        if manager is not None:
            await manager.hand_over()

    async def unlock(self, key: bytes) -> None:
        """Start a locked node. Raises `Unauthenticated` for a wrong key."""
        async with self._command:
            self._demand(LocalNodeState.LOCKED)
            try:
                keys = await self._open_keys(key)
            except InvalidKEK as error:
                raise Unauthenticated(WRONG_KEY) from error
            await self._settled(self._begin(keys, Start(self.settings)))

    # The membership

    def _demand(self, local_state: LocalNodeState) -> None:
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
        return KeyStore(self._state, self._deps.entropy)

    async def _open_keys(self, kek: bytes) -> KeyStore:
        keys = self._new_keys()
        await self._blocking(partial(keys.open, kek))
        return keys

    def _begin(self, keys: KeyStore, start: Start) -> asyncio.Event:
        """Start to take part in a cluster; return an event that is set on success or failure."""
        self.local_state, self._keys = LocalNodeState.PENDING, keys
        settled = asyncio.Event()
        self._life = self._spawn(self._live(keys, start, settled), "node-life")
        return settled

    async def _settled(self, settled: asyncio.Event) -> None:
        """Wait until this node takes part in the cluster; raise an error if that has failed."""
        await settled.wait()
        if self.local_state is LocalNodeState.ERROR:
            raise CannotStart(self.error)

    async def _live(self, keys: KeyStore, start: Start, settled: asyncio.Event) -> None:
        """Take part in a cluster until cancelled.

        After a failure, show the state "error" and try again.
        """
        attempt = 0
        while True:
            try:
                await self._once(keys, start, settled)
            except* (SwarmError, OSError) as group:
                self.error = describe_failure(first_of(group), self.settings.listen_addr)
                log.error("this node's part in the swarm ended: %s", self.error)
            if self.local_state is LocalNodeState.ACTIVE:  # it was running well: short pauses again
                attempt = 0
            self.local_state = LocalNodeState.ERROR
            first = start.fresh and not settled.is_set()
            # If this node has asked to join as a manager, the others may count on its vote. So it
            # continues, and nothing is undone.
            goes_on = first and start.joins and self._state.may_be_member()
            if not goes_on:
                settled.set()
                if first:
                    return
            start = replace(start, settings=self.settings, cluster=None, fresh=goes_on, alone=False)
            await asyncio.sleep(RETRY.delay(attempt, self._deps.entropy))
            attempt += 1

    async def _once(self, keys: KeyStore, start: Start, settled: asyncio.Event) -> None:
        membership = Membership(
            self._state,
            keys,
            start.settings,
            self._deps,
            self._executor,
            start.cluster,
            alone=start.alone,
        )
        self.membership = membership
        ready = asyncio.Event()
        try:
            async with Tasks() as tasks:
                tasks.spawn(membership.run(ready), "membership")
                if start.joins:
                    tasks.spawn(membership.host.end_if_rejected(), "join-rejection")
                await ready.wait()
                self.local_state, self.error = LocalNodeState.ACTIVE, ""
                settled.set()
                await asyncio.Event().wait()
        finally:
            self.membership = None

    async def _undo(self, error: BaseException) -> None:
        """Delete the state of a cluster that could not start.

        If that fails, too, log both errors.
        """
        try:
            await self._end()
        except StateError as second:
            log.error("%s; its state could not be deleted: %s", error, second)
            self._reset()
        await self._leave_networks()

    async def _end(self) -> None:
        await self._end_life()
        await self._blocking(self._state.forget)
        self._reset()

    async def _end_life(self) -> None:
        life, self._life = self._life, None
        if life is not None and not life.done():
            await cancel_and_wait(life)

    def _reset(self) -> None:
        self.local_state, self.error, self.settings = LocalNodeState.INACTIVE, "", NodeSettings()
        self.warning, self._keys = "", None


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

    For a port that cannot be opened it is the stock text.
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
