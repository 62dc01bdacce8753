"""The Control service, which is the managers' gRPC API, on a store that is written without Raft."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import SwarmError
from swarmd.cluster.ca.root import new_root, new_root_object
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.store import Object, ObjectT, Store
from swarmd.manager.controlapi import Control, ControlDeps
from tests.harness.manager.localstore import LocalCommitter

T = TypeVar("T")
IMAGE = "sha256:" + "4d91" * 16
PEER = object()


class FakeMember(Member, frozen=True):
    """A raft member with values set by the test."""

    addr: str = "10.0.0.1:2377"
    leader: bool = False
    reachable: bool = True


@dataclass
class FakeMembership:
    """A list of raft members that the test sets."""

    listed: list[Member] = field(default_factory=list)

    def members(self) -> Sequence[Member]:
        """Return all members."""
        return self.listed


class ControlHarness:
    """One Control service, the store that it uses, and helpers to fill and read this store."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.entropy = SeededEntropy(7)
        self.store = Store(strict=True)
        self.committer = LocalCommitter(self.store, self.clock)
        self.membership = FakeMembership()
        self.control = Control(
            ControlDeps(
                store=self.store,
                committer=self.committer,
                members=self.membership.members,
                clock=self.clock,
                entropy=self.entropy,
            )
        )

    def add(self, obj: ObjectT) -> ObjectT:
        """Create an object in the store, without the service's checks, and return it."""
        return self.committer.write(lambda tx: tx.create(obj))

    def get(self, kind: type[ObjectT], id: str) -> ObjectT | None:
        """Return the stored object, or None."""
        return self.store.view().get(kind, id)

    def there(self, kind: type[ObjectT], id: str) -> ObjectT:
        """Return the stored object, which must exist."""
        found = self.get(kind, id)
        assert found is not None
        return found

    def version(self, obj: Object) -> api.Version:
        """Return the current version of a stored object."""
        kind = type(obj)
        return api.Version(index=self.there(kind, obj.id).meta.version.index)


def a_cluster(harness: ControlHarness, **fields: Any) -> api.Cluster:
    """Store and return the default cluster with a real root CA."""
    root = new_root(harness.clock.now(), harness.entropy)
    cluster = api.Cluster(
        id="cluster1",
        spec=api.ClusterSpec(annotations=api.Annotations(name="default")),
        root_ca=new_root_object(root, harness.entropy),
        network_bootstrap_keys=[api.EncryptionKey(subsystem="networking:gossip", key=b"g" * 16)],
        encryption_key_lamport_clock=77,
        **fields,
    )
    return harness.add(cluster)


def a_node(
    harness: ControlHarness,
    id: str,
    *,
    manager: bool = False,
    state: Any = api.NodeStatus.State.READY,
    hostname: str = "",
    engine: str = "",
    labels: dict[str, str] | None = None,
) -> api.Node:
    """Store and return a node. It has a description unless `hostname` is empty."""
    role = api.NodeRole.MANAGER if manager else api.NodeRole.WORKER
    node = api.Node(
        id=id,
        role=role,
        spec=api.NodeSpec(
            desired_role=role,
            membership=api.NodeSpec.Membership.ACCEPTED,
            annotations=api.Annotations(labels=labels or {}),
        ),
        status=api.NodeStatus(state=state),
    )
    if hostname:
        node.description.hostname = hostname
        node.description.engine.engine_version = engine
    return harness.add(node)


def a_service_spec(name: str = "web", **fields: Any) -> api.ServiceSpec:
    """Return the spec of a valid replicated service."""
    spec = api.ServiceSpec(
        annotations=api.Annotations(name=name),
        task=api.TaskSpec(container=api.ContainerSpec(image=IMAGE)),
        **fields,
    )
    if spec.WhichOneof("mode") is None:
        spec.replicated.replicas = 1
    return spec


def a_port(published: int, *, host: bool = False, target: int = 80) -> api.PortConfig:
    """Return a published TCP port: in the mode "host" if `host` is true, else in "ingress"."""
    mode = api.PortConfig.PublishMode
    return api.PortConfig(
        target_port=target,
        published_port=published,
        publish_mode=mode.HOST if host else mode.INGRESS,
    )


def an_ingress(harness: ControlHarness) -> api.Network:
    """Store and return the network of the routing mesh."""
    spec = api.NetworkSpec(annotations=api.Annotations(name="ingress"), ingress=True)
    return harness.add(api.Network(id="ingress1", spec=spec))


def told(error: SwarmError) -> tuple[str, str]:
    """Return the name of an error's gRPC code, and its text, as a caller sees them."""
    return error.code.name, error.message
