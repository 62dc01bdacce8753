"""After the clock was ahead, a node continues with its previous certificate once it is right."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from swarmd.base.aio import Tasks
from swarmd.cluster.ca.certificates import Identity, KeyPair, new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from tests.harness.ca.ca_kit import CLUSTER_ID, NOW
from tests.harness.virtual import run_virtual
from tests.unit.node.node_kit import Kit

DAY = 86_400.0


class Clock:
    """A wall clock that the test sets."""

    def __init__(self) -> None:
        self.days = 0.0

    def now(self) -> float:
        return NOW + self.days * DAY

    def monotonic(self) -> float:
        return 0.0


class Node(Kit):
    """A worker whose certificates are signed by a manager with the same clock."""

    clock: Clock

    def renew(self, role: str = WORKER_ROLE, kek: KEK | None = None) -> Identity:
        key, csr = new_key_and_csr()
        subject = Subject("n1", CLUSTER_ID, (role,))
        chain = sign(
            self.world.root, csr, subject, now=self.clock.now(), entropy=self.world.entropy
        )
        issued = self.issued(KeyPair(chain, key), kek=kek)
        self.issue, self.offered = lambda: issued, role

        async def main() -> None:
            async with Tasks() as tasks:
                tasks.spawn(self.node.certificate.run(), "renewer")
                self.node.certificate.renew_now(role)
                await asyncio.sleep(1)

        self.start()  # what waits in an event loop cannot move to another one
        run_virtual(main())
        return issued.identity


@pytest.fixture
def kit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    return Node(tmp_path, monkeypatch, WORKER_ROLE, Clock())


@pytest.mark.parametrize("restarted", [False, True])
def test_the_former_certificate_serves_until_the_newest_begins(kit: Node, restarted: bool) -> None:
    kit.clock.days = 60
    kit.renew()
    kit.clock.days = 80  # for example promoted and demoted: another new certificate
    newest = kit.renew()
    kit.clock.days = 1
    if restarted:
        kit.start()
    assert kit.node.identity == kit.first
    assert kit.node.credentials().cert_pem == kit.first.pair.cert_pem
    assert not kit.node.certificate.early
    kit.clock.days = 81
    assert kit.node.identity == newest


def test_a_former_certificate_that_has_ended_is_replaced(kit: Node) -> None:
    kit.clock.days = 60
    second = kit.renew()
    kit.clock.days = 120
    kit.renew()
    kit.clock.days = 100
    assert kit.node.identity == second


def test_another_role_leaves_no_former_certificate(kit: Node) -> None:
    kit.clock.days = 60
    newest = kit.renew(MANAGER_ROLE)
    kit.clock.days = 1
    kit.start()
    assert kit.node.identity == newest
    assert kit.node.certificate.early


def test_the_former_key_of_a_locked_manager_does_not_lie_open(kit: Node) -> None:
    kit.renew(MANAGER_ROLE)
    kit.renew(MANAGER_ROLE)
    former = kit.state.certificates / "swarm-former.pem"
    assert former.stat().st_mode & 0o777 == 0o600
    kit.renew(MANAGER_ROLE, KEK(bytes(32), 1))
    assert not former.exists()


def test_a_damaged_former_certificate_is_not_used(kit: Node) -> None:
    kit.renew()
    (kit.state.certificates / "swarm-former.pem").write_bytes(b"junk")
    kit.start()
    assert kit.node.identity.node_id == "n1"
