"""Connects the REST API with the node: converts between the values of both."""

from __future__ import annotations

import logging
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, TypeVar

from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import ChannelClosed
from swarmd.base.errors import InvalidArgument, PermissionDenied, SwarmError, Unavailable
from swarmd.cluster.audit import StoredLog
from swarmd.cluster.audit.search import NodeLogs
from swarmd.cluster.ca.errors import CAError
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.recovery import RecoveryPreview
from swarmd.cluster.store import Event, Store, View
from swarmd.engineapi import texts
from swarmd.engineapi.addresses import HostNetwork, ResolvedAddresses, resolve_update
from swarmd.engineapi.backend import (
    GossipNode,
    HTTPError,
    InitRequest,
    JoinRequest,
    LocalState,
    MoveRequest,
    NetworkFinding,
    ObjectChange,
    RestoreRequest,
    TaskChange,
)
from swarmd.engineapi.errors import status_and_message
from swarmd.engineapi.interfaces import Interfaces
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.node.autolock import unlock_key_of
from swarmd.node.network import NodeNetwork
from swarmd.node.options import JoinOptions, NodeOptions
from swarmd.node.statedir import NodeSettings, StateError
from swarmd.node.swarm import CannotStart, JoinInProgress, SwarmNode, WrongNodeState
from swarmd.node.swarmstate import LocalNodeState
from swarmd.transport.rpc import address
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent import LocalEngine

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager
    from swarmd.manager.watch import StoreWatch

log = logging.getLogger(__name__)
T = TypeVar("T")

AVAILABILITIES = {
    "": api.NodeSpec.Availability.ACTIVE,
    "active": api.NodeSpec.Availability.ACTIVE,
    "pause": api.NodeSpec.Availability.PAUSE,
    "drain": api.NodeSpec.Availability.DRAIN,
}


def _availability(text: str) -> api.NodeSpec.Availability:
    if text not in AVAILABILITIES:
        raise HTTPError(400, f'invalid Availability: "{text}"')
    return AVAILABILITIES[text]


class NodeBackend:
    """Implements `engineapi.Backend` over a `SwarmNode`."""

    def __init__(
        self,
        node: SwarmNode,
        engine: LocalEngine | None = None,
        network: NodeNetwork | None = None,
        requests: RequestLog | None = None,
    ) -> None:
        """`engine`: the container engine that runs this node's tasks; None without one."""
        self._node = node
        self._engine = engine
        self._network = network
        self._requests = requests

    async def init(self, request: InitRequest) -> str:
        """Start a new cluster, or continue the existing one as its only manager.

        Returns the node's id.
        """
        options = NodeOptions(
            availability=_availability(request.availability),
            default_address_pool=request.default_addr_pool or (),
            subnet_size=request.subnet_size,
            data_path_port=request.data_path_port,
            autolock=request.autolock,
            node_addr=request.local_addr,
        )
        settings = NodeSettings(
            local_addr=request.local_addr,
            listen_addr=request.listen_addr,
            advertise_addr=request.advertise_addr,
            data_path_addr=request.data_path_addr,
            default_address_pool=request.default_addr_pool or (),
            subnet_size=request.subnet_size,
            data_path_port=request.data_path_port,
        )
        if request.force_new_cluster and self._node.local_state is not LocalNodeState.INACTIVE:
            return await self._node.force_new_cluster(settings)
        return await self._node.init(options, settings)

    async def join(self, request: JoinRequest) -> list[str]:
        """Join a swarm and return warnings. A manager's standard errors are raised unchanged."""
        settings = NodeSettings(
            local_addr=local_address_towards(request.remote_addr),
            remote_addr=request.remote_addr,
            listen_addr=request.listen_addr,
            advertise_addr=request.advertise_addr,
            data_path_addr=request.data_path_addr,
        )
        has_engine = self._engine is not None and await self._engine.describe() is not None
        options = JoinOptions(
            request.join_token, settings, _availability(request.availability), has_engine
        )
        try:
            await self._node.join(options)
        except JoinInProgress as pending:
            cause = pending.message
            text = f"{cause}. {texts.JOIN_CONTINUES}" if cause else texts.JOIN_TIMEOUT
            raise HTTPError(503, text) from None
        except (InvalidArgument, PermissionDenied) as error:
            if not error.message.startswith("join token "):
                raise  # Docker Engine's text, which scripts match with its gRPC prefix
            raise HTTPError(status_and_message(error)[0], error.message) from error
        except WrongNodeState as error:
            raise HTTPError(503, error.message) from error
        except (CAError, CannotStart, StateError) as error:  # errors of this node, not of a manager
            raise HTTPError(500, error.message) from error
        if self._node.joined_drained:
            return [texts.JOINED_DRAINED.format(node_id=self.local().node_id)]
        if not has_engine:
            return [texts.JOINED_WITHOUT_ENGINE]
        if (former := self._node.former_tasks) is None:
            return []
        await former.refresh(self.local().node_id)  # a manager's agent may not have begun yet
        return [former.warning] if former.warning else []

    async def leave(self, force: bool) -> None:
        """Leave the swarm and delete its state from this node.

        `force` is ignored: the REST API has already checked whether it is needed.
        """
        await self._node.leave()

    async def unlock(self, key: bytes) -> None:
        """Start a locked node with its unlock key."""
        await self._node.unlock(key)

    async def backup(self) -> bytes:
        """Return a backup of the state of this node's manager."""
        return await self._node.backup()

    def known_unlock_key(self) -> bytes:
        """Return the unlock key in the state of this node's manager; empty without autolock.

        Raises `Unavailable` while the manager is not ready.
        """
        runtime = self._node.runtime
        manager = runtime.manager if runtime is not None else None
        cluster = manager.store.view().cluster() if manager is not None else None
        if cluster is None:
            raise Unavailable(texts.MANAGER_PREPARING)
        return unlock_key_of(cluster).key

    async def restore(self, request: RestoreRequest) -> str:
        """Start a cluster from a backup, with this node as its only manager.

        Returns the node's id.
        """
        settings = NodeSettings(
            local_addr=request.local_addr,
            listen_addr=request.listen_addr,
            advertise_addr=request.advertise_addr,
            data_path_addr=request.data_path_addr,
        )
        return await self._node.restore(request.data, settings)

    def addresses(self) -> ResolvedAddresses:
        """Return where this node's manager listens, and the address that other managers know.

        Raises `Unavailable` while the manager is not ready.
        """
        runtime, settings = self._node.runtime, self._node.settings
        if runtime is None or runtime.manager is None:
            raise Unavailable(texts.MANAGER_PREPARING)
        known = runtime.manager.address.known or settings.advertise_addr
        return ResolvedAddresses(settings.listen_addr, known, settings.local_addr)

    async def move(self, request: MoveRequest) -> None:
        """Change the address under which the other managers know this one."""
        settings = with_addresses(self._node.settings, request.addresses)
        await self._node.move(settings, force=request.force)

    async def preview_recovery(self) -> RecoveryPreview:
        """Return what `swarm init --force-new-cluster` would do on this node. Changes nothing."""
        return await self._node.preview_recovery()

    async def audit(self, reader: Callable[[StoredLog], T]) -> T:
        """Call `reader` with this manager's log of the swarm's changes; return its result."""
        return await self._manager().audit.read(reader)

    async def search_audit(self, query: api.AuditQuery) -> list[NodeLogs]:
        """Search the audit logs of all managers; without a manager, this node's requests."""
        try:
            manager = self._manager()
        except Unavailable:
            if self._requests is None:
                raise
            node_id = self.local().node_id
            return [NodeLogs(node_id, "", await self._requests.search(query, node_id))]
        return await manager.audit_search.search_all(query, manager.raft.members())

    def audit_warning(self) -> str:
        """Return a sentence while requests cannot be written to the audit log; else ""."""
        return self._requests.warning if self._requests is not None else ""

    async def leader_without(self, service: str) -> str:
        """Return the leader's node id if its Health service does not know `service`; else "".

        Docker Engine managers do not know the names that only swarmd has.
        """
        try:
            return await self._manager().leadership.leader_without(service)
        except SwarmError as error:
            log.debug("the leader was not asked for %s: %s", service, error)
            return ""

    def read(self, function: Callable[[View], T]) -> T:
        """Call `function` with this manager's own copy of the store. Raises `Unavailable`."""
        return function(self._manager().store.view())

    def scratch(self) -> tuple[RpcClient, View]:
        """Return a client of Control for a dry run, and the view that shows its writes."""
        return self._manager().scratch()

    async def gossip_peers(self) -> list[GossipNode]:
        """Return the nodes that exchange the state of overlay networks by gossip."""
        view = self._manager().store.view()
        found = await self._network.members(view) if self._network is not None else []
        return [
            GossipNode(result.hostname, result.ip, result.state, result.networks)
            for result in found
        ]

    async def check_network(self, reference: str) -> list[NetworkFinding]:
        """Test one overlay network, or with "" all, from this node.

        Raises `Unavailable` if the node has no network service.
        """
        if self._network is None:
            raise Unavailable("this node has no network service")
        view = None
        with suppress(Unavailable):
            view = self._manager().store.view()
        found = await self._network.check(view, reference)
        return [NetworkFinding(result.level, result.text, result.network) for result in found]

    async def check_ports(self) -> list[NetworkFinding]:
        """Return the faults of the ports for gossip and VXLAN between this node and a manager."""
        found = await self._network.check_ports() if self._network is not None else []
        return [NetworkFinding(fault.level, fault.text, fault.network) for fault in found]

    def gossip_warning(self) -> str:
        """Return what keeps overlay networks from working on this node; "" if nothing does."""
        return "; ".join(self._network.warnings()) if self._network is not None else ""

    def local(self) -> LocalState:
        """Return the current state of this node, without waiting or calls."""
        node = self._node
        if node.local_state is LocalNodeState.INACTIVE:
            return LocalState(warning=node.handshake_error)
        settings = node.settings
        addr = settings.advertise_addr or settings.local_addr
        error = texts.LOCKED if node.local_state is LocalNodeState.LOCKED else node.error
        runtime = node.runtime
        if runtime is None:
            remotes = (Remote("", settings.remote_addr),) if settings.remote_addr else ()
            return LocalState(
                node.local_state.value,
                node_addr=_host(addr),
                is_manager=node.local_state in (LocalNodeState.PENDING, LocalNodeState.ERROR)
                and node.is_manager,
                error=error,
                remotes=remotes,
                warning=node.warning,
            )
        manager = runtime.manager
        errors = (  # the first one is shown
            error,
            manager.address.error if manager is not None else "",
            texts.CERTIFICATE_EARLY if runtime.certificate.early else "",
            runtime.host.rejection,
        )
        warnings = (
            node.warning,
            node.handshake_error,
            manager.handshake_warning() if manager is not None else "",
            _loops_warning(manager),
            node.former_tasks.warning if node.former_tasks is not None else "",
        )
        # The certificate expired while the node was off, so no manager will accept it.
        expired = (
            runtime.certificate.expired
            and node.local_state is LocalNodeState.PENDING
            and manager is None
        )
        return LocalState(
            state=LocalNodeState.ERROR.value if expired else node.local_state.value,
            node_id=runtime.identity.node_id,
            node_addr=_host(addr),
            # Also true while this node's manager starts or restarts.
            is_manager=(
                manager is not None
                or (node.local_state is not LocalNodeState.ACTIVE and node.is_manager)
            ),
            control_available=(
                manager is not None
                and manager.ready.is_set()
                and node.local_state is LocalNodeState.ACTIVE
            ),
            error=texts.CERTIFICATES_EXPIRED if expired else next(filter(None, errors), ""),
            certificates_expired=expired,
            remotes=tuple(runtime.managers()),
            warning="; ".join(filter(None, warnings)),
            removed=runtime.host.removed,
        )

    def control(self) -> RpcClient:
        """Return the object that makes calls to this node's manager. Raises `Unavailable`."""
        return self._manager().client

    def _manager(self) -> Manager:
        runtime = self._node.runtime
        if (
            runtime is None
            or runtime.manager is None
            or not runtime.manager.ready.is_set()
            or self._node.local_state is not LocalNodeState.ACTIVE
        ):
            raise Unavailable(texts.MANAGER_PREPARING)
        return runtime.manager

    async def events(self) -> AsyncIterator[list[ObjectChange]]:
        """Yield the changes of the store that cause events in the REST API.

        Ends when this manager stops, or when the reader is too slow.
        """
        with self._manager().changes(_makes_events) as changes:
            while True:
                try:
                    batch = await changes.next()
                except ChannelClosed:
                    return
                if batch.events:
                    yield [
                        ObjectChange(_ACTIONS[event.action.name], event.object, event.old)
                        for event in batch.events
                    ]

    @contextmanager
    def task_changes(self) -> Iterator[StoredTasks]:
        """Yield a reader for the changes of tasks in this manager's own copy of the store."""
        with self._manager().changes(_is_task) as changes:
            yield StoredTasks(self._manager().store, changes)


class StoredTasks:
    """The changes of tasks in this manager's store, in the form that the REST API reads."""

    def __init__(self, store: Store, changes: StoreWatch) -> None:
        self._store = store
        self._changes = changes

    def all(self) -> list[api.Task]:
        """Return all tasks as they are now."""
        return self._store.view().all(api.Task)

    async def next(self) -> list[TaskChange]:
        """Return the next changes.

        The list is empty at the end, and when a snapshot replaced the store.
        """
        try:
            batch = await self._changes.next()
        except ChannelClosed:
            return []
        if batch.restored:
            return []
        return [
            TaskChange(_ACTIONS[event.action.name], event.object)
            for event in batch.events
            if isinstance(event.object, api.Task)
        ]

    def close(self) -> None:
        """Stop watching."""
        self._changes.close()


_ACTIONS = {"CREATE": "create", "UPDATE": "update", "DELETE": "remove"}
_EVENTFUL = (api.Node, api.Service, api.Network, api.Secret, api.Config)


def _is_task(event: Event) -> bool:
    return isinstance(event.object, api.Task)


def _makes_events(event: Event) -> bool:
    return isinstance(event.object, _EVENTFUL)


def with_addresses(settings: NodeSettings, now: ResolvedAddresses) -> NodeSettings:
    """Return a copy of `settings` with the addresses in `now`."""
    return replace(
        settings, listen_addr=now.listen, advertise_addr=now.advertise, local_addr=now.local
    )


def settings_at_start(option: str, interfaces: Interfaces, settings: NodeSettings) -> NodeSettings:
    """Return the settings of the node's last run, changed by the daemon's option --advertise-addr.

    Raises `InvalidArgument` if the option cannot be used now, for example because the interface has
    no address yet.
    """
    if not option:
        return settings
    known = ResolvedAddresses(settings.listen_addr, settings.advertise_addr, settings.local_addr)
    try:
        wanted = resolve_update(option, "", known, HostNetwork(interfaces()))
    except (HTTPError, OSError) as error:
        text = f"--advertise-addr {option} cannot be used: {error}"
        raise InvalidArgument(text) from error
    if wanted.advertise == settings.advertise_addr:
        return settings
    log.info(
        "--advertise-addr: this node's address is now %s, no longer %s",
        wanted.advertise,
        settings.advertise_addr or "found out at the join",
    )
    return with_addresses(settings, wanted)


def _host(addr: str) -> str:
    """Return the host of "host:port", or `addr` itself when it has no port."""
    try:
        return address.split(addr)[0]
    except SwarmError:
        return addr


def local_address_towards(remote_addr: str) -> str:
    """Return this host's address for packets to `remote_addr`; "" when there is no route."""
    try:
        host, port = address.split(remote_addr)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((host, port or 9))  # connecting a datagram socket sends nothing
            return str(sock.getsockname()[0])
    except (OSError, SwarmError):
        return ""


def _loops_warning(manager: Manager | None) -> str:
    """Return the warning of `info` about control loops that keep failing; "" if none does."""
    if manager is None or not (names := manager.failing_loops()):
        return ""
    return f"these control loops keep failing: {', '.join(names)}; see the log of this manager"
