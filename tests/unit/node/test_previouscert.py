"""After the clock was ahead, a node continues with its previous certificate once it is right."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmd.base.aio import SerialExecutor
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca.certificates import Identity, KeyPair, identity, new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject, verify
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IssuedCertificate
from swarmd.node.keystore import KeyStore
from swarmd.node.membership import Membership
from swarmd.node.statedir import NodeSettings, StateDir
from tests.harness.ca.ca_kit import CLUSTER_ID, NOW, World

DAY = 86_400.0


class Clock:
    """A wall clock that the test sets."""

    def __init__(self) -> None:
        self.days = 0.0

    def now(self) -> float:
        return NOW + self.days * DAY

    def monotonic(self) -> float:
        return 0.0


class Node:
    """A worker whose certificates are signed by a manager with the same clock."""

    def __init__(self, path: Path) -> None:
        self.world, self.clock, self.executor = World(), Clock(), SerialExecutor("node-state")
        self.state = StateDir(path)
        self.state.save_root(self.world.root.pem)
        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.first = self.keys.write(self.signed())
        self.start()

    def start(self) -> None:
        """Start the node, or restart it with the files on disk."""
        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.keys.open(b"kek" if self.keys.is_locked() else b"")
        deps = NodeDeps(self.clock, SeededEntropy(4), self.dial, "host")
        self.membership = Membership(self.state, self.keys, NodeSettings(), deps, self.executor)

    async def dial(self, *_: object, **__: object) -> Any:
        raise AssertionError("no manager is asked")

    def signed(self, role: str = WORKER_ROLE) -> KeyPair:
        key, csr = new_key_and_csr()
        subject = Subject("n1", CLUSTER_ID, (role,))
        now = self.clock.now()
        chain = sign(self.world.root, csr, subject, now=now, entropy=self.world.entropy)
        return KeyPair(chain, key)

    def renew(self, role: str = WORKER_ROLE, kek: KEK | None = None) -> Identity:
        new = identity(self.signed(role))
        issuer = verify(new.pair.cert_pem, self.world.root.pem, self.clock.now()).issuer
        self.membership._write(IssuedCertificate(new, issuer, kek or KEK(), self.world.root.pem))
        self.membership._newest = new
        return new


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path / "swarm")
    yield made
    made.executor.close()


@pytest.mark.parametrize("restarted", [False, True])
def test_the_former_certificate_serves_until_the_newest_begins(node: Node, restarted: bool) -> None:
    node.clock.days = 60
    node.renew()
    node.clock.days = 80  # for example promoted and demoted: another new certificate
    newest = node.renew()
    node.clock.days = 1
    if restarted:
        node.start()
    assert node.membership.identity == node.first
    assert node.membership.credentials().cert_pem == node.first.pair.cert_pem
    assert not node.membership.early
    node.clock.days = 81
    assert node.membership.identity == newest


def test_a_former_certificate_that_has_ended_makes_room(node: Node) -> None:
    node.clock.days = 60
    second = node.renew()
    node.clock.days = 120
    node.renew()
    node.clock.days = 100
    assert node.membership.identity == second


def test_another_role_leaves_no_former_certificate(node: Node) -> None:
    node.clock.days = 60
    newest = node.renew(MANAGER_ROLE)
    node.clock.days = 1
    node.start()
    assert node.membership.identity == newest
    assert node.membership.early


def test_the_former_key_of_a_locked_manager_does_not_lie_open(node: Node) -> None:
    node.renew(MANAGER_ROLE)
    node.renew(MANAGER_ROLE)
    former = node.state.certificates / "swarm-former.pem"
    assert former.stat().st_mode & 0o777 == 0o600
    node.renew(MANAGER_ROLE, KEK(bytes(32), 1))
    assert not former.exists()


def test_a_damaged_former_certificate_is_not_used(node: Node) -> None:
    node.renew()
    (node.state.certificates / "swarm-former.pem").write_bytes(b"junk")
    node.start()
    assert node.membership.identity.node_id == "n1"
