"""What operators and clients ask of the swarm, and the checks of the responses."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress
from typing import Any

from swarmd import api
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import NotFound, SwarmError, Unavailable
from swarmd.cluster import jointokens
from swarmd.cluster.ca import tokens
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.cluster.store import edit
from swarmd.manager.manager import Manager
from swarmd.node.options import JoinOptions, NodeOptions
from swarmd.transport.rpc.tls import Credentials
from tests.harness.nodesim.hosts import PROCESS, Host
from tests.harness.nodesim.safety import TOKEN_USES, CommittedState
from tests.harness.nodesim.world import World

CALL_SECONDS = 20.0


async def control(method: str, **fields: object) -> Any:
    """Call the control API of this daemon's own manager, as the REST API does."""
    manager = PROCESS.get().host.manager
    if manager is None or not manager.ready.is_set():
        raise Unavailable("no manager runs here")
    request = getattr(api, f"{method}Request")(**fields)
    return await manager.client.unary(f"Control/{method}", request, timeout=CALL_SECONDS)


class Operator:
    """`found` and `write_and_read` run outside the daemons, all other commands in one of them."""

    def __init__(self, world: World, committed: CommittedState) -> None:
        self._world, self._committed = world, committed
        self._limited_token = ""
        self._written = ""  # id of the config whose creation was acknowledged last
        self._kept: dict[str, tuple[Host, Credentials]] = {}  # managers' certificates, by node id

    async def found(self, managers: int) -> None:
        """Make a swarm with that many managers, and one worker."""
        first, *others = self._world.hosts
        for host in self._world.hosts:
            await host.process.ready.wait()
        await first.process.spawn(self._init(first))
        for host, kind in zip(others, [*["manager"] * (managers - 1), "worker"], strict=False):
            await asyncio.wait([host.process.spawn(self.join(host, first, kind))])
            self._world.demand(host.runtime, "M2", f"{host} cannot join, without any fault")

    async def _init(self, host: Host) -> None:
        await host.process.node.init(NodeOptions(), host.settings())
        cluster = edit(self._committed.cluster)
        if self._world.rng.random() < 0.5:  # members that were away need snapshots
            cluster.spec.raft.snapshot_interval = 20
            cluster.spec.raft.log_entries_for_slow_followers = 5
            await _update(cluster)
        self._limited_token = tokens.join_token(cluster.root_ca.ca_cert, SeededEntropy(0))
        secret = tokens.parse_token(self._limited_token).secret
        grant = jointokens.Grant(jointokens.secret_hash(secret), uses=TOKEN_USES)
        await control("CreateExtension", annotations={"name": jointokens.JOIN_TOKENS.name})
        await control(
            "CreateResource",
            annotations={"name": jointokens.resource_name(secret)},
            kind=jointokens.JOIN_TOKENS.name,
            payload=jointokens.JOIN_TOKENS.encode(grant),
        )

    async def join(self, host: Host, via: Host, kind: str) -> None:
        token = getattr(self._committed.cluster.root_ca.join_tokens, kind, self._limited_token)
        await host.process.node.join(JoinOptions(token, host.settings(via.addr)))

    async def set_role(self, node_id: str, role: api.NodeRole) -> None:
        node = edit((await control("GetNode", node_id=node_id)).node)
        node.spec.desired_role = role
        await control("UpdateNode", node_id=node_id, node_version=node.meta.version, spec=node.spec)

    async def remove(self, node_id: str) -> None:
        await control("RemoveNode", node_id=node_id, force=True)

    async def rotate(self) -> None:
        cluster = edit(self._committed.cluster)
        cluster.spec.ca_config.force_rotate += 1
        await _update(cluster)

    async def set_heartbeat(self, seconds: int) -> None:
        cluster = edit(self._committed.cluster)
        cluster.spec.dispatcher.heartbeat_period.seconds = seconds
        await _update(cluster)

    async def force(self, host: Host) -> Manager | None:
        """Force a new cluster; return its manager, or None if that did not work."""
        try:
            await host.process.node.force_new_cluster(host.settings())
        except TimeoutError:
            self._world.demand(False, "F1", f"{host} does not serve its forced cluster")
        except SwarmError as error:  # it was removed, or has no state yet
            self._world.note(f"refused: {error!r}")
        else:
            return host.manager
        return None

    async def write_and_read(self) -> None:
        """Keep asking managers, also with the certificates of those that were demoted."""
        rng = self._world.rng
        for number in itertools.count():
            await asyncio.sleep(rng.uniform(0, 4))
            managers = [host for host in self._world.hosts if host.manager]
            if not managers:
                continue
            rng.choice(managers).process.spawn(self.write(f"config{number}"))
            for host in managers:
                host.process.spawn(self._read(self._written))
                if (own := host.runtime) and own.identity.is_manager:
                    self._kept[own.identity.node_id] = host, own.credentials()
            for node_id, (host, credentials) in self._kept.items():
                if host.process.alive and self._is_demoted(node_id):
                    host.process.spawn(self._intrude(node_id, credentials, rng.choice(managers)))

    async def write(self, name: str) -> bool:
        """Create a config; return whether that was acknowledged."""
        with suppress(SwarmError):
            spec = {"annotations": {"name": name}, "data": b"x"}
            self._written = (await control("CreateConfig", spec=spec)).config.id
            self._world.tally["written"] += 1
            return True
        return False

    async def _read(self, config_id: str) -> None:
        """Ask for a config, or have a change of it refused: neither may say that it is unknown."""
        found = True
        try:
            if self._world.rng.random() < 0.5:
                await control("GetConfig", config_id=config_id)
            else:
                spec = {"annotations": {"name": "renamed"}}
                await control("UpdateConfig", config_id=config_id, config_version={}, spec=spec)
        except SwarmError as error:
            found = not isinstance(error, NotFound)
        forced = self._world.tally["forcing"]  # which gives up writes
        self._world.demand(found or forced, "E4", f"{PROCESS.get().host} misses a write")

    def _is_demoted(self, node_id: str) -> bool:
        node = self._committed.nodes.get(node_id)
        return node is None or node.role == api.NodeRole.WORKER

    async def _intrude(self, node_id: str, credentials: Credentials, via: Host) -> None:
        world = self._world
        with suppress(SwarmError):
            caller = await world.network.dial(
                via.addr, credentials, server_name=MANAGER_ROLE, timeout=1
            )
            try:
                response = await caller.unary(
                    "Control/ListNodes", api.ListNodesRequest(), timeout=1
                )
            finally:
                await caller.close()
            managers = [node.id for node in response.nodes if node.role == api.NodeRole.MANAGER]
            world.demand(node_id in managers, "R2", f"{via} answers a demoted manager")


async def _update(cluster: api.Cluster) -> None:
    version = cluster.meta.version
    await control(
        "UpdateCluster", cluster_id=cluster.id, cluster_version=version, spec=cluster.spec
    )
