"""The objects that a new cluster starts with, as a SwarmKit manager creates them.

Each new leader writes them in one transaction, in this order: cluster `default`, the leader's own
node, network `ingress`, then the predefined networks `bridge` and `host`. Existing objects are left
unchanged, so this only has an effect for the first leader.

Sub-messages that a SwarmKit manager always writes are set here even when empty, so that our first
entry has the same fields.

See docs/reference/protocol.md#first-objects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.cluster.model.names import DEFAULT_CLUSTER, MANAGER_KEYS

HOUR_SECONDS = 3600
NODE_CERT_EXPIRY_SECONDS = 90 * 24 * HOUR_SECONDS
HEARTBEAT_PERIOD_SECONDS = 5
TASK_HISTORY_RETENTION_LIMIT = 5
SNAPSHOT_INTERVAL_ENTRIES = 10_000
LOG_ENTRIES_FOR_SLOW_FOLLOWERS = 500
HEARTBEAT_TICKS = 1
ELECTION_TICKS = 10
VXLAN_UDP_PORT = 4789
DEFAULT_POOL = "10.0.0.0/8"  # of subnets for overlay networks
SUBNET_BITS = 24
INGRESS_NAME = "ingress"
PREDEFINED_LABEL = "com.docker.swarm.predefined"
PREDEFINED_NETWORKS = ("bridge", "host")


class ClusterStart(Confidential, frozen=True):
    """The settings, keys and tokens with which a new cluster is created.

    `spec` contains the operator's settings, without the defaults (see `merge_spec`). `ca_key` is
    empty with an external CA. `unlock_key` is the 32-byte key if managers are to be locked, else
    empty. `subnet_size` is a prefix length, `data_path_port` a UDP port; 0 means the default for
    both.
    """

    cluster_id: str
    node_id: str
    ca_cert: bytes
    ca_key: bytes
    ca_cert_hash: str
    worker_token: str
    manager_token: str
    node_addr: str = ""  # without port; "": not known before the node registers
    spec: api.ClusterSpec | None = None
    availability: api.NodeSpec.Availability = api.NodeSpec.Availability.ACTIVE
    default_address_pool: Sequence[str] = ()
    subnet_size: int = 0
    ingress_subnet: str = ""  # "": the first free one of the pool
    data_path_port: int = 0
    unlock_key: bytes = b""
    fips: bool = False


class Creator(Protocol):
    """The methods of a store transaction that this module uses."""

    def get(self, kind: type[Any], id: str) -> Any | None:
        """Return the object of type `kind` with this id, or None."""
        ...

    def named(self, kind: type[Any], name: str) -> Any | None:
        """Return the object of type `kind` with this name, or None."""
        ...

    def create(self, obj: Any) -> Any:
        """Add an object, and return it as it will be stored."""
        ...


def ensure_started(tx: Creator, start: ClusterStart, new_id: Callable[[], str]) -> bool:
    """Create the initial objects that are missing. Returns True if the leader's node was missing.

    The ingress network is created only with a new node: an operator may have removed it.
    """
    cluster = default_cluster(start)
    known = tx.get(api.Cluster, start.cluster_id) or tx.named(api.Cluster, DEFAULT_CLUSTER)
    if known is None:
        tx.create(cluster)
    fresh = tx.get(api.Node, start.node_id) is None
    if fresh:
        node = first_node(start.node_id, start.availability, cluster.VXLANUDPPort)
        node.status.addr = start.node_addr
        tx.create(node)
        if tx.named(api.Network, INGRESS_NAME) is None:
            tx.create(ingress_network(new_id(), start.ingress_subnet))
    ensure_predefined(tx, new_id)
    return fresh


def ensure_predefined(tx: Creator, new_id: Callable[[], str]) -> None:
    """Create the objects for the networks `bridge` and `host` of every engine, where missing."""
    for name in PREDEFINED_NETWORKS:
        if tx.named(api.Network, name) is None:
            tx.create(predefined_network(new_id(), name))


def default_cluster(start: ClusterStart) -> api.Cluster:
    """Return the first cluster object of a new swarm. The key manager adds its network keys."""
    cluster = api.Cluster(
        id=start.cluster_id,
        spec=merge_spec(default_spec(), start.spec) if start.spec else default_spec(),
        root_ca=api.RootCA(
            ca_key=start.ca_key,
            ca_cert=start.ca_cert,
            ca_cert_hash=start.ca_cert_hash,
            join_tokens=api.JoinTokens(worker=start.worker_token, manager=start.manager_token),
        ),
        fips=start.fips,
        defaultAddressPool=list(start.default_address_pool),
        subnetSize=start.subnet_size or SUBNET_BITS,
        VXLANUDPPort=start.data_path_port or VXLAN_UDP_PORT,
    )
    if start.unlock_key:
        cluster.spec.encryption_config.auto_lock_managers = True
        cluster.unlock_keys.add(subsystem=MANAGER_KEYS, key=start.unlock_key)
    return cluster


def default_spec() -> api.ClusterSpec:
    """The spec of a cluster for which the operator set no options."""
    spec = api.ClusterSpec(
        annotations=api.Annotations(name=DEFAULT_CLUSTER),
        orchestration=api.OrchestrationConfig(
            task_history_retention_limit=TASK_HISTORY_RETENTION_LIMIT
        ),
        raft=api.RaftConfig(
            snapshot_interval=SNAPSHOT_INTERVAL_ENTRIES,
            log_entries_for_slow_followers=LOG_ENTRIES_FOR_SLOW_FOLLOWERS,
            heartbeat_tick=HEARTBEAT_TICKS,
            election_tick=ELECTION_TICKS,
        ),
    )
    spec.dispatcher.heartbeat_period.seconds = HEARTBEAT_PERIOD_SECONDS
    spec.ca_config.node_cert_expiry.seconds = NODE_CERT_EXPIRY_SECONDS
    for empty in (spec.acceptance_policy, spec.task_defaults, spec.encryption_config):
        empty.SetInParent()
    return spec


def merge_spec(base: api.ClusterSpec, requested: api.ClusterSpec) -> api.ClusterSpec:
    """Return `base` with an operator's settings applied. Settings of zero keep the `base` value.

    As at a Docker Engine's init, `force_rotate` and `auto_lock_managers` are taken even if they are
    false, and external CAs are added. The history limit is taken, even zero, when
    `requested.orchestration` is present.
    """
    spec = api.ClusterSpec()
    spec.CopyFrom(base)
    if requested.annotations.name:
        spec.annotations.name = requested.annotations.name
    if requested.annotations.labels:
        spec.annotations.labels.clear()
        spec.annotations.labels.update(requested.annotations.labels)
    if requested.HasField("orchestration"):
        spec.orchestration.CopyFrom(requested.orchestration)
    spec.raft.MergeFrom(requested.raft)  # proto3 merging skips zeros, which is the rule needed here
    if requested.dispatcher.heartbeat_period.ByteSize():
        spec.dispatcher.heartbeat_period.CopyFrom(requested.dispatcher.heartbeat_period)
    _merge_ca(spec.ca_config, requested.ca_config)
    spec.encryption_config.auto_lock_managers = requested.encryption_config.auto_lock_managers
    return spec


def _merge_ca(config: api.CAConfig, requested: api.CAConfig) -> None:
    if requested.node_cert_expiry.ByteSize():
        config.node_cert_expiry.CopyFrom(requested.node_cert_expiry)
    if requested.signing_ca_cert:
        config.signing_ca_cert = requested.signing_ca_cert
    if requested.signing_ca_key:
        config.signing_ca_key = requested.signing_ca_key
    config.force_rotate = requested.force_rotate
    config.external_cas.extend(requested.external_cas)


def first_node(
    node_id: str, availability: api.NodeSpec.Availability, vxlan_udp_port: int
) -> api.Node:
    """The node object of the manager that starts a cluster.

    The role manager sets the node's `role` later. The node's certificate is not stored.
    """
    node = api.Node(id=node_id, VXLANUDPPort=vxlan_udp_port)
    node.spec.annotations.SetInParent()
    node.spec.desired_role = api.NodeRole.MANAGER
    node.spec.membership = api.NodeSpec.Membership.ACCEPTED
    node.spec.availability = availability
    node.status.SetInParent()
    node.certificate.cn = node_id
    node.certificate.role = api.NodeRole.MANAGER
    node.certificate.status.state = api.IssuanceStatus.State.ISSUED
    return node


def ingress_network(id: str, subnet: str = "") -> api.Network:
    """The routing mesh's network. The allocator adds its driver state, and any missing subnet."""
    network = api.Network(id=id)
    network.spec.annotations.name = INGRESS_NAME
    network.spec.ingress = True
    network.spec.driver_config.SetInParent()
    network.spec.ipam.driver.SetInParent()
    if subnet:
        network.spec.ipam.configs.add(family=api.IPAMConfig.AddressFamily.IPV4, subnet=subnet)
    return network


def predefined_network(id: str, name: str) -> api.Network:
    """The object for a network that exists on every engine, so that services can name it."""
    network = api.Network(id=id)
    network.spec.annotations.name = name
    network.spec.annotations.labels[PREDEFINED_LABEL] = "true"
    network.spec.driver_config.name = name
    return network
