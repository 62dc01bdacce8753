"""The objects that all routes share: the node, the local engine, and the calls to the manager."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from msgspec import Struct, field

from swarmd import api
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.base.images import ImageReference
from swarmd.engineapi import texts
from swarmd.engineapi.backend import Backend, BackupSummary, HostFacts, LocalState
from swarmd.engineapi.control import CALL_SECONDS, ControlClient
from swarmd.engineapi.engine import EngineClient, EngineFacts
from swarmd.engineapi.errors import HTTPError, plain, unavailable
from swarmd.engineapi.eventlog import EventLog
from swarmd.engineapi.fairshare import FairShare
from swarmd.engineapi.interfaces import Interfaces
from swarmd.engineapi.listenertls import ListenerTLS
from swarmd.engineapi.localnetworks import LocalNetworks
from swarmd.engineapi.taskcache import TaskJsonCache
from swarmd.engineapi.usersessions import UserSessions
from swarmd.transport.rpc.peer import RpcClient

# Asks a registry, with credentials, for an image's digest and platforms. See `registry.describe`.
DescribeImage = Callable[[ImageReference, Mapping[str, str]], Awaitable[Any]]
# Newest and oldest API version. moby HEAD has 1.56; current Docker Engines can serve down to 1.24.
NEWEST = (1, 56)
OLDEST = (1, 24)


def why_no_manager(local: LocalState) -> HTTPError:
    """Return the error for calls that need a manager, while this node is in the state `local`.

    As in moby's cluster.errNoManager.
    """
    if local.is_manager:
        return unavailable(texts.MANAGER_PREPARING)
    if local.state == "locked":
        return unavailable(texts.LOCKED)
    if local.certificates_expired:
        return unavailable(texts.CERTIFICATES_EXPIRED)
    if local.state == "active" and local.node_id:
        return unavailable(texts.WORKER_MANAGER_CALL)
    return unavailable(texts.NOT_IN_SWARM_MANAGER_CALL)


class NeededVolumes(Protocol):
    """The volumes of this node that services need, even while no container has them."""

    def is_needed(self, name: str) -> bool:
        """True if a service that exists is bound to this node's copy of a volume."""

    def holding(self) -> AbstractAsyncContextManager[None]:
        """Make the engine regard those volumes as used. Raises `HTTPError`."""


class Context(Struct):
    """The objects that all routes of the REST API share."""

    backend: Backend
    host: HostFacts
    clock: Clock
    events: EventLog
    interfaces: Interfaces
    entropy: Entropy
    find_engine: Callable[[], str | None]
    describe_image: DescribeImage
    sessions: UserSessions
    listeners: list[ListenerTLS] = field(default_factory=list)  # of the REST API, on TCP
    networks: LocalNetworks | None = None
    local_data: NeededVolumes | None = None
    engine_facts: EngineFacts | None = None
    default_advertise: str = ""
    # Whether an entry of the engine's list of containers belongs to a task.
    is_task: Callable[[dict[str, Any]], bool] = lambda listed: False
    # This manager's scheduled backups; None if it makes none.
    backups: Callable[[], BackupSummary | None] = lambda: None
    task_texts: TaskJsonCache = field(default_factory=TaskJsonCache)
    fair_share: FairShare = field(default_factory=FairShare)
    # Only in the copy for one request of a viewer or deployer: see `authorization`.
    restrict: Callable[[ControlClient], ControlClient] | None = None
    _seen: tuple[RpcClient, str] | None = None
    _engine: EngineClient | None = None

    @property
    def engine(self) -> EngineClient | None:
        """The local engine, or None until it is found: it may start after this process."""
        if self._engine is None and (path := self.find_engine()) is not None:
            self._engine = EngineClient(path)
        return self._engine

    def control(self) -> ControlClient:
        """Return the client for calls to the manager.

        Raises a 503 with Docker Engine's text when this node cannot reach a manager.
        """
        try:
            control = ControlClient(self.backend.control(), CALL_SECONDS)
        except SwarmError as error:
            # No call was made. The state is read only in this case, because this runs for every
            # request.
            local = self.backend.local()
            if not local.control_available:
                raise why_no_manager(local) from error
            raise plain(error) from error
        return control if self.restrict is None else self.restrict(control)

    async def cluster(self) -> api.Cluster:
        """Return the cluster object. A cluster has exactly one.

        Raises `HTTPError` (503) if the manager lists none.
        """
        reply = await self.control().list_clusters()
        if not reply.clusters:
            raise unavailable(texts.NO_SWARM)
        return reply.clusters[0]

    async def cluster_id(self) -> str:
        """Return the id of the cluster object, cached for as long as the same manager runs."""
        client = self.control().client
        if self._seen is None or self._seen[0] is not client:
            self._seen = (client, (await self.cluster()).id)
        return self._seen[1]
