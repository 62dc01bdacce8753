"""Helpers for tests of certificates: a store that contains one cluster, written without Raft."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca import chains, pem, root
from swarmd.cluster.ca.certificates import KeyPair, RootCA, new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject, tls_info
from swarmd.cluster.ca.root import new_root
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.cluster.store import Store, Transaction, edit
from tests.harness.manager.localstore import LocalCommitter

T = TypeVar("T")

NOW = 1_792_600_578.5
CLUSTER_ID = "a2pc2g8p3j3x8g0yroy64h08o"
STOCK = Path(__file__).parents[2] / "fixtures" / "ca" / "stock-20.10.24"
State = api.IssuanceStatus.State


class World:
    """A store that contains one cluster, and the cluster's root certificate authority."""

    def __init__(self, seed: int = 1, *, with_key: bool = True) -> None:
        self.entropy = SeededEntropy(seed)
        self.root = new_root(NOW, self.entropy)
        self.store = Store(strict=True)
        self.committer = LocalCommitter(self.store, ManualClock(NOW))
        cluster = api.Cluster(id=CLUSTER_ID, VXLANUDPPort=4789)
        cluster.spec.annotations.name = "default"
        cluster.spec.ca_config.node_cert_expiry.seconds = 7_776_000
        cluster.root_ca.CopyFrom(root.new_root_object(self.root, self.entropy))
        if not with_key:
            cluster.root_ca.ca_key = b""
        self.committer.write(lambda tx: tx.create(cluster))

    @property
    def cluster(self) -> api.Cluster:
        """Return the current cluster object."""
        found = self.store.view().cluster()
        assert found is not None
        return found

    def node(self, node_id: str) -> api.Node:
        """Return the current node object."""
        found = self.store.view().get(api.Node, node_id)
        assert found is not None
        return found

    def change_cluster(self, change: Callable[[api.Cluster], None]) -> None:
        """Call `change` with a copy of the cluster object, and store the result."""

        def write(tx: Transaction) -> None:
            found = tx.cluster()
            assert found is not None
            draft = edit(found)
            change(draft)
            tx.update(draft)

        self.committer.write(write)

    def change_node(self, node_id: str, change: Callable[[api.Node], None]) -> None:
        """Call `change` with a copy of a node object, and store the result."""

        def write(tx: Transaction) -> None:
            found = tx.get(api.Node, node_id)
            assert found is not None
            draft = edit(found)
            change(draft)
            tx.update(draft)

        self.committer.write(write)

    def add_node(
        self,
        node_id: str,
        *,
        state: api.IssuanceStatus.State = State.ISSUED,
        csr: bytes = b"",
        role: api.NodeRole = api.NodeRole.WORKER,
        issuer: RootCA | None = None,
    ) -> api.Node:
        """Create a node. `issuer` is the root that signed the certificate the node reports."""
        node = api.Node(id=node_id, role=role)
        node.spec.desired_role = role
        node.spec.membership = api.NodeSpec.Membership.ACCEPTED
        node.certificate.cn = node_id
        node.certificate.role = role
        node.certificate.csr = csr
        node.certificate.status.state = state
        if issuer is not None:
            report(node, issuer)
        return self.committer.write(lambda tx: tx.create(node))

    def pair(self, node_id: str, role: str = WORKER_ROLE) -> KeyPair:
        """Return a certificate of this cluster for a node, with its key."""
        key, csr = new_key_and_csr()
        chain = sign(
            self.root,
            csr,
            Subject(node_id, CLUSTER_ID, (role,)),
            now=NOW,
            entropy=self.entropy,
        )
        return KeyPair(chain, key)


def report(node: api.Node, issuer: RootCA) -> None:
    """Make `node` look as if its engine had reported a certificate signed by `issuer`."""
    info = tls_info(issuer.pem, chains.issuer_of(issuer.certificates()[0]))
    node.description.tls_info.CopyFrom(info)


def strip_headers(key_file: bytes) -> bytes:
    """Return the private key of a key file, locked or not, without PEM headers: for OpenSSL."""
    block = pem.first(key_file)
    return pem.encode(pem.PemBlock(block.label, block.der))
