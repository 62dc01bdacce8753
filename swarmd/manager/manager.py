"""One manager: store, Raft member, services on port 2377, and the parts that only a leader runs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct

from swarmd import api
from swarmd.base.aio import Tasks, changes, subscribed, until, until_true
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import DeadlineExceeded, NotLeader, SwarmError
from swarmd.cluster.ca.certificates import KeyPair
from swarmd.cluster.ca.root import manager_roots
from swarmd.cluster.controllers.rolemanager import (
    RemoveRaftMember,
    RoleManager,
    TransferLeadership,
)
from swarmd.cluster.controllers.signer import Signer, SignExternally
from swarmd.cluster.controllers.volumes.transfers import AskNodes
from swarmd.cluster.jointokens import JOIN_TOKENS
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.moves import REBALANCES
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.model.networkkeys import ROTATION
from swarmd.cluster.model.revisions import REVISIONS
from swarmd.cluster.model.schedules import HISTORIES
from swarmd.cluster.model.transfers import TRANSFERS
from swarmd.cluster.model.waitingjobs import check_docker_manager
from swarmd.cluster.store import Event, Store, View
from swarmd.manager.agentbroker import AgentBroker, TaskControl, VolumeControl
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.manager.audit.service import AuditService
from swarmd.manager.caserver import CA, CAServer, NodeCA, StoreAuthorizer
from swarmd.manager.caserver.external import CfsslClient, ExternalSigner
from swarmd.manager.commit import Committer
from swarmd.manager.controlapi import Control, ControlDeps
from swarmd.manager.controlapi.scratch import scratch_control
from swarmd.manager.dispatcher import Dispatcher
from swarmd.manager.leader.group import LeaderGroup
from swarmd.manager.leader.loops import control_loops
from swarmd.manager.leader.reconciler import Reconciler
from swarmd.manager.leader.roles import RoleEffects
from swarmd.manager.leadership import RaftLeadership
from swarmd.manager.logbroker import Broker
from swarmd.manager.raft.membership.address import OwnAddress
from swarmd.manager.raft.membership.addressrequests import HAND_OVER_SECONDS, AddressRequests
from swarmd.manager.raft.membership.join import Joiner, join_group
from swarmd.manager.raft.membership.removal import OwnRemoval, remove_demoted
from swarmd.manager.raft.node import MemberChanges, MemberFiles, NotMember, RaftNode
from swarmd.manager.raft.transport import Peers, RaftMembershipService, RaftService, check_health
from swarmd.manager.raft.wal import RaftDisk
from swarmd.manager.removals import Removals
from swarmd.manager.services.health import HealthService
from swarmd.manager.services.names import ServiceNames
from swarmd.manager.services.resource import ResourceAllocator
from swarmd.manager.watch import StoreWatch
from swarmd.transport.rpc.address import host_of
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.limits import MANAGER_WINDOW_BYTES
from swarmd.transport.rpc.peer import Peer, RpcClient
from swarmd.transport.rpc.server import Credentials, Server

log = logging.getLogger(__name__)

DIAL_SECONDS = 5.0
# Maximum seconds that a new member waits for the leader's state before it reports that it is ready.
FIRST_LEADER_SECONDS = 10.0
CREDENTIALS_SECONDS = 5.0  # interval for noticing new certificates or roots
# Pause in seconds before a leader starts its parts again, after Raft has refused their first write.
# It refuses all writes while leadership is being handed over.
LEAD_AGAIN_SECONDS = 0.25


class ManagerConfig(Struct, frozen=True):
    """The settings of one manager.

    `listen`: the "ip:port" addresses to serve. `start`: the first objects of a new cluster,
    otherwise None. `joiner` knows the managers to ask when this one is not a member yet; None for
    one that starts alone. `wanted_addr`: the "host:port" by which the others should know this
    manager; empty if the one in the member list may stay. `audit`: the directory of the audit log;
    None for no log. `requests`: the daemon's log of REST requests, which other managers search.
    """

    member_files: MemberFiles
    organization: str
    listen: tuple[str, ...]
    start: ClusterStart | None = None
    tick_seconds: float = 1.0
    joiner: Joiner | None = None
    wanted_addr: str = ""
    audit: Path | None = None
    requests: RequestLog | None = None


class Manager:
    """One manager. Use a new object each time the node becomes a manager; `run` until cancelled."""

    def __init__(
        self,
        config: ManagerConfig,
        pair: Callable[[], KeyPair],
        roots_pem: Callable[[], bytes],
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        """`pair` returns the node's current certificate and key, `roots_pem` the trusted roots."""
        self._config = config
        self._pair = pair
        self._roots_pem = roots_pem
        self._clock = clock
        self._entropy = entropy
        self.store = Store()
        self._reconciler: Reconciler | None = None  # only while it runs
        self._raft_open = asyncio.Event()
        self._check_connections = asyncio.Event()
        self._peers = Peers(
            self._dial_manager, entropy, lambda peer: self._own_removal.observe(peer)
        )
        self.raft = RaftNode(
            config.member_files,
            self.store,
            clock,
            entropy,
            transport=self._peers,
            tick_seconds=config.tick_seconds,
            fast_failover=True,
        )
        self._own_removal = OwnRemoval(self.raft)
        self._membership = MemberChanges(self.raft, entropy)
        self.committer = Committer(self.store, self.raft, clock)
        self.leadership = RaftLeadership(self.raft, self._dial_manager)
        self.leading = asyncio.Event()
        """Set while this manager leads and all parts of the leader serve."""
        self.ready = asyncio.Event()
        """Set while this manager serves as a member of the cluster."""
        self._health = HealthService("Raft")
        for feature in (JOIN_TOKENS, HISTORIES, REVISIONS, REBALANCES, ROTATION, TRANSFERS):
            self._health.set(feature.name, True)
        self._cas = CfsslClient(pair)
        self.audit = AuditLog(
            config.audit, self.store, self.raft.applied_index, clock, lambda: bool(self.raft.id)
        )
        self.audit_search = AuditService(
            config.member_files.node_id, self.store, self.audit, config.requests, self._dial_manager
        )
        self._ca = self._make_ca()
        self._dispatcher = Dispatcher(
            self.store,
            self.committer,
            self.raft,
            clock,
            entropy,
            config.member_files.node_id,
            self._ca.rejections.note_host_name,
        )
        self._broker = Broker(self.store, entropy)
        self._agent_broker = AgentBroker(self.store)
        self._volumes = VolumeControl(self._agent_broker, self.committer, entropy)
        self._joining = self._make_joining()
        self._authorizer = StoreAuthorizer(self.store, config.organization, self.raft.is_leader)
        self._raft_service = RaftService(self.raft, self._peers, self._raft_open, self._is_manager)
        self._services = self._make_services()
        self.address = self._make_address()
        """The address in the member list, and the way to change it."""
        self._client = self._own_client("")
        self._watched: dict[int, StoreWatch] = {}
        self._client_addr = ""
        self._server = self._make_server()
        self._stream_ender = Removals(self.store, self._server)

    def _make_ca(self) -> CAServer:
        signer, clock, entropy = Signer(), self._clock, self._entropy
        return CAServer(
            self.store,
            self.committer,
            self._config.organization,
            self.audit,
            self._roots_pem,
            lambda node, cluster: signer.sign_new(node, cluster, clock.now(), entropy),
        )

    def _make_server(self) -> Server:
        server = Server(
            self._services,
            self.credentials,
            self._authorizer,
            self.leadership,
            clock=self._clock,
            role_now=self._role_now,
            manager_addrs=lambda: [member.addr for member in self.raft.members()],
        )
        server.refusals.node_hosts = self._node_hosts
        return server

    def _role_now(self, node_id: str, shown: str) -> str:
        """Return the role whose limits apply to a certificate with the role `shown`; "" if removed.

        A leader that was promoted recently needs a manager's limits to send its log. Until that has
        arrived this manager knows no leader, and so does not treat any node as a former manager.
        """
        if self._authorizer.is_blacklisted(node_id):
            return ""
        is_demoted = shown == MANAGER_ROLE and self._raft_service.is_former_manager(node_id)
        return WORKER_ROLE if is_demoted else shown

    def _make_joining(self) -> RaftMembershipService:
        joiner = self._config.joiner
        return RaftMembershipService(
            self.raft,
            self._membership,
            self._check_address,
            self._peers,
            self._may_join,
            on_moved=joiner.found_at if joiner is not None else None,
            check_docker_engine=lambda: check_docker_manager(self.store.view().all(api.Service)),
        )

    def _make_address(self) -> OwnAddress:
        requests = AddressRequests(
            self.raft,
            self._membership,
            self._joining,
            self._peers,
            self._dial_manager,
            self._own_peer,
        )
        return OwnAddress(self.raft, requests, self._entropy, self._config.wanted_addr)

    def scratch(self) -> tuple[RpcClient, View]:
        """Return a client of Control for a dry run, and the view that shows its writes."""
        return scratch_control(self.store, self._control_deps())

    def _control_deps(self) -> ControlDeps:
        return ControlDeps(
            store=self.store,
            committer=self.committer,
            members=self.raft.members,
            clock=self._clock,
            entropy=self._entropy,
            external_cas=self._cas,
            asking=self.audit.asking,
        )

    def _make_services(self) -> list[object]:
        return [
            CA(self._ca),
            NodeCA(self._ca),
            self._dispatcher,
            self._broker.log_broker,
            self._broker.logs,
            self._agent_broker,
            TaskControl(self._agent_broker, self._entropy),
            self._volumes,
            Control(self._control_deps()),
            ResourceAllocator(self.committer, self._clock, self._entropy),
            ServiceNames(self.store),
            self._raft_service,
            self._joining,
            self._health,
            self.audit_search,
        ]

    def _is_manager(self, node_id: str) -> bool:
        """Whether a node is a manager by its stored role; True while no cluster is stored."""
        return self._authorizer.stored_role(node_id) in (None, MANAGER_ROLE)

    def _node_hosts(self) -> set[str]:
        nodes = self.store.view().all(api.Node)
        return {node.status.addr for node in nodes} | {host_of(m.addr) for m in self.members()}

    def handshake_warning(self) -> str:
        """Return a sentence for `info` while the TLS handshakes of nodes keep failing; else ""."""
        return self._server.handshake_warning()

    @property
    def port(self) -> int:
        """The port number on which this manager listens."""
        return self._server.port

    @property
    def client(self) -> InProcess:
        """The object that sends this node's own requests to its manager.

        The manager forwards them if another one leads.
        """
        # The address may be determined by the leader, and may change.
        if (addr := self.address.known) != self._client_addr:
            self._client, self._client_addr = self._own_client(addr), addr
        return self._client

    @contextmanager
    def changes(self, wanted: Callable[[Event], bool]) -> Iterator[StoreWatch]:
        """Watch the changes in this manager's copy of the store, within a `with` block.

        Only for this process: the events contain the stored objects themselves. A reader gets
        `ChannelClosed` when it is too slow, and when this manager ends.
        """
        with StoreWatch(self.store, wanted) as changes:
            self._watched[id(changes)] = changes
            try:
                yield changes
            finally:
                del self._watched[id(changes)]

    def _own_client(self, addr: str) -> InProcess:
        return InProcess(self._services, self._own_peer(addr), self.leadership)

    def _own_peer(self, addr: str) -> Peer:
        return Peer(
            node_id=self._config.member_files.node_id,
            organization=self._config.organization,
            roles=(MANAGER_ROLE,),
            remote_addr=addr or self._config.member_files.addr,
            local=True,
        )

    def credentials(self) -> Credentials:
        """The current certificate of port 2377, and the roots that it trusts.

        During a rotation of the root these are the old one and the new one.
        """
        pair, roots = self._pair(), self._roots_pem()
        if (cluster := self.store.view().cluster()) is not None:
            roots = manager_roots(cluster.root_ca, roots, pair.cert_pem)
        return Credentials(roots, pair.cert_pem, pair.key_pem)

    async def _dial_manager(self, addr: str, node_id: str = "") -> RpcClient:
        """Connect to the manager at `addr`. With a node id, it must be that node."""
        return await dial(
            addr,
            self.credentials(),
            server_name=node_id or MANAGER_ROLE,
            timeout=DIAL_SECONDS,
            clock=self._clock,
            window_bytes=MANAGER_WINDOW_BYTES,
        )

    def _may_join(self, node_id: str) -> bool:
        node = self.store.view().get(api.Node, node_id)
        return node is not None and node.role == node.spec.desired_role == api.NodeRole.MANAGER

    async def _check_address(self, addr: str, seconds: float, node_id: str) -> None:
        try:
            async with asyncio.timeout(seconds):
                client = await self._dial_manager(addr, node_id)
                try:
                    await check_health(client, seconds)
                finally:
                    await client.close()
        except TimeoutError:
            raise DeadlineExceeded("context deadline exceeded") from None

    async def run(self, ready: asyncio.Event) -> None:
        """Serve until cancelled; `ready` once Raft's state is applied and the port is open.

        Raises `OSError` when the port cannot be opened, `CannotJoin`, `NotMember` once this
        manager is removed, and what the Raft member raises.
        """
        unfollow = (
            self._stream_ender.follow(),
            self._own_removal.follow(),
            self.raft.subscribe(self._server.regroup),
        )
        try:
            async with Tasks() as tasks:
                audit_ready = asyncio.Event()
                tasks.spawn(self.audit.run(audit_ready), "audit-log")
                await audit_ready.wait()
                peers_ready = asyncio.Event()
                tasks.spawn(self._peers.run(peers_ready, self.raft), "raft-peers")
                await peers_ready.wait()
                await self._start_raft(tasks)
                tasks.spawn(self.leadership.run(), "leader-connection")
                tasks.spawn(self.leadership.check_link(), "leader-link")
                tasks.spawn(self._lead_when_elected(), "leadership")
                tasks.spawn(self._refresh_connections(), "manager-connections")
                tasks.spawn(self.address.run(), "manager-address")
                tasks.spawn(
                    remove_demoted(self.raft, self.leadership.leader_client), "demoted-members"
                )
                self.ready.set()
                ready.set()
                await asyncio.Event().wait()
        finally:
            self.ready.clear()
            for end in unfollow:
                end()
            for watch in list(self._watched.values()):
                watch.close()
            await self.leadership.close()

    async def _start_raft(self, tasks: Tasks) -> None:
        """Start the Raft member and port 2377; join the other managers if necessary.

        A member opens its log before the port. A new member has no log yet: it must respond on the
        port before it can join.
        """
        joiner = self._config.joiner
        new = joiner is not None and not RaftDisk.exists(self._config.member_files.directory)
        if not new:
            await self._run_raft(tasks)
        open_for_calls = asyncio.Event()
        tasks.spawn(self._server.run(open_for_calls, list(self._config.listen)), "port-2377")
        await open_for_calls.wait()
        self._health.set("Raft", True)
        if joiner is None or self.raft.id in self.raft.membership:
            return
        unsure = not new or await joiner.has_asked()
        lost = await joiner.prepare() if new else ()
        addr = self._config.member_files.addr
        response = await join_group(
            self._dial_manager, joiner.managers, addr, lost, unsure=unsure, stored=joiner
        )
        if not new and response.raft_id != self.raft.id:
            raise NotMember  # the others removed the member with this empty log
        self.raft.joined(response)
        if new:
            await joiner.accept(response.raft_id)
            await self._run_raft(tasks)
        await self._first_leader()

    async def _run_raft(self, tasks: Tasks) -> None:
        ready = asyncio.Event()
        tasks.spawn(self.raft.run(ready), "raft")
        await ready.wait()
        if self._config.member_files.alone:
            self.audit.note("swarm-force", "all other managers removed from the swarm")
        self._peers.follow()
        self._raft_open.set()

    async def _first_leader(self) -> None:
        """Wait until there is a leader, and this manager has received its state.

        Before that, calls cannot be forwarded, and this manager could not continue alone.
        """
        raft = self.raft
        try:
            async with asyncio.timeout(FIRST_LEADER_SECONDS):
                await until_true(
                    lambda: raft.leader() is not None and raft.applied_index() > 0, raft.subscribe
                )
        except TimeoutError:
            log.warning("no state from the leader yet")

    async def _refresh_connections(self) -> None:
        """Replace connections after a change of our certificate, our roots or our address.

        Connections keep the credentials they were made with, and those from an old address would
        hang for a while.
        """
        used = self.credentials(), self.address.known
        changed = self._check_connections
        with subscribed(self.raft.subscribe, changed.set):
            while True:
                await until(changed, CREDENTIALS_SECONDS)
                changed.clear()
                now = self.credentials(), self.address.known
                if now != used:
                    used = now
                    self._server.check_roots()
                    await self.leadership.refresh()
                    await self._peers.refresh()

    def note_renewal(self) -> None:
        """Replace the connections to other managers now, because the node has a new certificate.

        Other managers close those with the old one when a root rotation ends, which may be as soon
        as this node has opened its next session.
        """
        self._check_connections.set()

    async def hand_over(self) -> None:
        """Before an orderly stop, hand leadership over, so that no election timeout has to pass.

        This takes a few seconds at most; a failure is only logged. SwarmKit managers can take over,
        too.
        """
        others = [m for m in self.raft.members() if m.raft_id != self.raft.id and m.reachable]
        if not self.raft.is_leader() or not others:
            return
        try:
            async with asyncio.timeout(HAND_OVER_SECONDS):
                successor = await self._membership.transfer()
        except (SwarmError, TimeoutError) as error:
            log.warning("leadership was not handed over: %r", error)
        else:
            log.info("handed leadership over to manager %s", successor.node_id)

    async def _lead_when_elected(self) -> None:
        with changes(self.raft.subscribe) as changed:
            # A leader without a quorum fails at once, again and again, until Raft makes it step
            # down. Only the first attempt is logged.
            level = logging.INFO
            while True:
                changed.clear()
                if self.raft.is_leader():
                    await self._lead(changed, level)
                    level = logging.DEBUG if self.raft.is_leader() else logging.INFO
                    if self.raft.is_leader():
                        await until(changed, LEAD_AGAIN_SECONDS)
                else:
                    level = logging.INFO
                    await changed.wait()

    async def _lead(self, changed: asyncio.Event, level: int) -> None:
        log.log(level, "this manager leads")
        group, reconciler = self._leader_group()
        try:
            async with Tasks() as tasks:
                tasks.spawn(group.run(self.leading), "leader")
                while self.raft.is_leader():
                    # Roles depend on Raft's members, and on which of them can be reached.
                    reconciler.replan(RoleManager.name)
                    changed.clear()
                    await changed.wait()
        except* NotLeader:
            log.log(level, "leadership was lost before this manager was ready to lead")
        finally:
            self.leading.clear()

    def failing_loops(self) -> list[str]:
        """Return the names of the control loops that keep failing. Only the leader runs any."""
        return self._reconciler.failing() if self._reconciler is not None else []

    def _leader_group(self) -> tuple[LeaderGroup, Reconciler]:
        roles = RoleEffects(self.raft, self._membership)
        reconciler = Reconciler(
            control_loops(self.raft.members, self._dispatcher.received_keys),
            self.store,
            self.committer.for_loops,
            self._clock,
            self._entropy,
            {
                SignExternally: ExternalSigner(self._cas, self.committer),
                RemoveRaftMember: roles.remove,
                TransferLeadership: roles.transfer,
                AskNodes: self._volumes.run_phases,
            },
            contain_failures=True,
        )

        async def run_loops(ready: asyncio.Event) -> None:
            ready.set()  # nobody has to wait until they have planned everything once
            self._reconciler = reconciler
            try:
                await reconciler.run(asyncio.Event())
            finally:
                self._reconciler = None

        group = LeaderGroup(
            self.committer,
            self._entropy,
            self._config.start,
            [
                ("dispatcher", self._dispatcher.run),
                ("logbroker", self._broker.run),
                ("agentbroker", self._agent_broker.run),
                ("ca", self._ca.run),
                ("control-loops", run_loops),
            ],
        )
        return group, reconciler

    async def move(self, addr: str, listen: str, *, unchecked: bool = False) -> None:
        """Change this manager's address to `addr` and listen on `listen`, both "host:port".

        Open ports stay open until the end, because other nodes may use the old address for a while.
        Raises `OSError` when `listen` cannot be opened, `SwarmError` when the address was not
        changed; then nothing has changed. `unchecked`: see `OwnAddress.move`.
        """
        opened = await self._server.listen_also(listen)
        try:
            await self.address.move(addr, unchecked=unchecked)
        except BaseException:
            if opened:
                await self._server.stop_listening(listen)
            raise

    async def probe_peers(self) -> None:
        """Test within 2 s which members can be reached. Then `raft.members()` is up to date."""
        await self._peers.probe()

    def members(self) -> Sequence[api.Peer]:
        """Return id and address of every manager, as this one knows them."""
        return [api.Peer(node_id=m.node_id, addr=m.addr) for m in self.raft.members()]
