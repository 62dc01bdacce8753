"""The protocol through which the REST API uses the node, and the values in its calls."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol, TypeVar

from google.protobuf.message import Message
from msgspec import Struct

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.cluster.audit import StoredLog
from swarmd.cluster.audit.search import NodeLogs
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.recovery import RecoveryPreview
from swarmd.cluster.store.view import View
from swarmd.engineapi.addresses import ResolvedAddresses
from swarmd.engineapi.errors import HTTPError
from swarmd.transport.rpc.peer import RpcClient

T = TypeVar("T")

__all__ = [
    "Backend",
    "GossipNode",
    "HostFacts",
    "InitRequest",
    "JoinRequest",
    "LocalState",
    "MoveRequest",
    "HTTPError",
    "RestoreRequest",
]


class InitRequest(Struct, frozen=True):
    """A validated request to create a swarm: every address is resolved and has a port."""

    listen_addr: str  # "0.0.0.0:2377"
    advertise_addr: str  # "10.0.0.1:2377"
    local_addr: str  # an address of this machine, no port
    data_path_addr: str = ""
    data_path_port: int = 4789
    force_new_cluster: bool = False
    autolock: bool = False
    availability: str = ""  # "", "active", "pause", "drain"
    # None: not given. An empty tuple counts as given until the leader restarts.
    default_addr_pool: tuple[str, ...] | None = None
    subnet_size: int = 0  # 0: not given


class JoinRequest(Confidential, frozen=True):
    """A validated request to join a swarm."""

    listen_addr: str  # "0.0.0.0:2377"
    advertise_addr: str  # "": the remote manager detects the address
    remote_addr: str  # "10.0.0.1:2377"
    join_token: str
    data_path_addr: str = ""
    availability: str = ""


class RestoreRequest(Struct, frozen=True):
    """A backup to restore, and this machine's addresses as in `InitRequest`."""

    data: bytes
    listen_addr: str
    advertise_addr: str
    local_addr: str
    data_path_addr: str = ""


class MoveRequest(Struct, frozen=True):
    """A validated change of this manager's address; `addresses` has the new ones."""

    addresses: ResolvedAddresses
    force: bool = False


class NetworkFinding(Struct, frozen=True):
    """One result of `swarmctl network check`."""

    level: str  # ok, warning, fault
    text: str
    network: str  # its name; empty if the finding concerns the node


class GossipNode(Struct, frozen=True):
    """One node in the gossip of overlay networks.

    `networks` are the ids of its overlay networks.
    """

    hostname: str
    addr: str  # no port
    state: str  # alive, suspect, dead, left
    networks: tuple[str, ...]


class LocalState(Struct, frozen=True):
    """The current state of this node in the swarm."""

    state: str = "inactive"  # inactive, pending, active, error, locked
    node_id: str = ""
    node_addr: str = ""  # advertised or local address, no port
    is_manager: bool = False  # a manager runs here or is starting
    control_available: bool = False  # Control calls can be made
    error: str = ""  # Docker Engine's text if locked or expired, else the reason for the error
    certificates_expired: bool = False
    remotes: tuple[Remote, ...] = ()
    warning: str = ""  # something that failed at the start without stopping the node
    removed: bool = False  # a manager says that this node was removed from the swarm


class BackupSummary(Struct, frozen=True):
    """The scheduled backups of this manager. Times are seconds since the epoch; 0 is never."""

    schedule: str
    zone: str
    last_time: float
    last_file: str
    next_time: float
    warning: str  # a problem that needs the operator's attention, or empty


class HostFacts(Struct, frozen=True):
    """Facts about this machine for /info, /version and the headers of a ping."""

    server_version: str
    id: str = ""
    hostname: str = ""
    git_commit: str = ""
    os_type: str = "linux"
    architecture: str = "x86_64"  # as uname says; /version shows Go's name
    kernel_version: str = ""
    operating_system: str = ""
    os_version: str = ""
    cpus: int = 0
    memory_bytes: int = 0
    root_dir: str = ""


class ObjectChange(NamedTuple):
    """An object that was created, updated or removed; for a removed one, its last state."""

    action: str  # create, update, remove
    object: Message
    old: Message | None = None  # the state before an update


class TaskChange(NamedTuple):
    """A task that was created, updated or removed; for a removed one, its last state."""

    action: str  # create, update, remove
    task: api.Task


class TaskWatch(Protocol):
    """The changes of tasks from now on, for one reader."""

    def all(self) -> Sequence[api.Task]:
        """Return all tasks as they are now."""
        ...

    async def next(self) -> Sequence[TaskChange]:
        """Wait for changes of tasks, and return those made by one entry of the Raft log.

        An empty result means that the reader must read all tasks again: it was too slow, this node
        is no longer a manager, or the state was replaced.
        """
        ...

    def close(self) -> None:
        """Stop watching. A waiting reader gets no more changes."""
        ...


class Backend(Protocol):
    """The node that this API belongs to.

    `init`, `leave` and `unlock` raise `HTTPError` or `SwarmError`, whose texts reach the client
    unchanged. `join` raises `HTTPError` if this node refuses, and `SwarmError` for an error from
    the remote manager, which is shown with the gRPC prefix.
    """

    async def init(self, request: InitRequest) -> str:
        """Start a new cluster, or make this node the only manager of the existing one.

        Returns this node's id.
        """
        ...

    async def join(self, request: JoinRequest) -> list[str]:
        """Join a cluster. Returns warnings for the operator when this node has its certificate.

        After 20 s it raises `HTTPError(503, texts.JOIN_TIMEOUT)`, and the attempt continues in the
        background.
        """
        ...

    async def leave(self, force: bool) -> None:
        """Leave the swarm and delete its state from this node.

        The caller has checked before that the other managers keep a quorum.
        """
        ...

    async def unlock(self, key: bytes) -> None:
        """Start a locked node with its unlock key.

        Raises `Unauthenticated` for a wrong key.
        """
        ...

    async def backup(self) -> bytes:
        """Return the state of the local manager as a bundle (`base.archive`), not encrypted."""
        ...

    def known_unlock_key(self) -> bytes:
        """Return the unlock key in the local manager's state; empty without autolock."""
        ...

    async def restore(self, request: RestoreRequest) -> str:
        """Start as the only manager of the cluster in a backup. Returns this node's id.

        Only for a node that is not in a swarm.
        """
        ...

    def addresses(self) -> ResolvedAddresses:
        """Return the addresses at which the local manager listens and is known to the others."""
        ...

    async def move(self, request: MoveRequest) -> None:
        """Change the address of the local manager. If this raises an error, nothing was changed."""
        ...

    async def preview_recovery(self) -> RecoveryPreview:
        """Return what a forced new cluster would cause on this node, without changing anything."""
        ...

    async def audit(self, reader: Callable[[StoredLog], T]) -> T:
        """Run `reader` on this manager's log of swarm changes in a thread; return its result.

        Raises `SwarmError` if there is no log.
        """
        ...

    async def search_audit(self, query: api.AuditQuery) -> Sequence[NodeLogs]:
        """Search the audit logs of all managers; on another node, its own. Raises `SwarmError`."""
        ...

    def audit_warning(self) -> str:
        """Return a sentence while requests cannot be written to the audit log; else ""."""
        ...

    async def leader_without(self, service: str) -> str:
        """Return the leader's node id if its Health service does not know `service`; else "".

        Docker Engine managers do not know the names that only swarmd has. Also returns "" if the
        leader cannot be asked.
        """
        ...

    def read(self, function: Callable[[View], T]) -> T:
        """Call `function` with the local manager's copy of the store, and return its result.

        This needs no leader, but the copy may lag. Nothing is removed from the objects: a secret
        has its data. Raises `Unavailable` while no manager runs here.
        """
        ...

    def scratch(self) -> tuple[RpcClient, View]:
        """Return a client of Control that writes only to a scratch copy, and a view of that copy.

        It begins as the local manager's state, which may lag. Raises `Unavailable` without one.
        """
        ...

    async def check_network(self, reference: str) -> Sequence[NetworkFinding]:
        """Test an overlay network (a name or the start of an id), or with "" all, from this node.

        Raises `NotFound`, `InvalidArgument`, `Unavailable`.
        """
        ...

    async def check_ports(self) -> Sequence[NetworkFinding]:
        """Return the faults of the ports for gossip and VXLAN between this node and a manager.

        Raises `Unavailable`.
        """
        ...

    async def gossip_peers(self) -> Sequence[GossipNode]:
        """Return the nodes that exchange the state of overlay networks by gossip.

        Raises `Unavailable` if the local manager takes no part in it.
        """
        ...

    def gossip_warning(self) -> str:
        """Return a warning for /info if overlay networks may not connect hosts; else ""."""
        ...

    def local(self) -> LocalState:
        """Return this node's state in the swarm. Called for every request, so it must be cheap."""
        ...

    def control(self) -> RpcClient:
        """Return the client for the gRPC services Control and CA. It forwards calls to the leader.

        Called for every request, so it must be cheap. Raises `SwarmError` while `local()` says that
        calls are not available.
        """
        ...

    def events(self) -> AsyncIterator[list[ObjectChange]]:
        """Yield store changes of the kinds that cause events, with the old objects.

        Ends or raises when this node is not, or no longer, a manager.
        """
        ...

    def task_changes(self) -> AbstractContextManager[TaskWatch]:
        """Watch the tasks in the local manager's state, within a `with` block; needs no leader.

        Raises `SwarmError` if there is no manager.
        """
        ...
