"""A full disk does not end a node that does not need to write at the moment."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from swarmd.base.aio import SerialExecutor, cancel_and_wait
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca.certificates import KeyPair, RootCA, identity, new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject, verify
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.ca.root import cross_sign, load_root, new_root
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.node import membership as module
from swarmd.node import statedir
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IssuedCertificate
from swarmd.node.keystore import KeyStore
from swarmd.node.membership import Membership
from swarmd.node.statedir import NodeSettings, StateDir, StateError
from tests.harness.ca.ca_kit import CLUSTER_ID, NOW, World
from tests.harness.waiting import eventually


class Node:
    """A worker whose disk can be filled."""

    def __init__(self, path: Path, patch: pytest.MonkeyPatch) -> None:
        self.world = World()
        self.state = StateDir(path)
        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.state.save_root(self.world.root.pem)
        self.identity = self.keys.write(self.world.pair("n1", WORKER_ROLE))
        self.executor = SerialExecutor("node-state")
        deps = NodeDeps(SystemClock(), SeededEntropy(4), self.dial, "host")
        self.membership = Membership(self.state, self.keys, NodeSettings(), deps, self.executor)
        self._patch = patch

    async def dial(self, *_: object, **__: object) -> Any:
        raise AssertionError("nobody is asked")

    def fill_disk(self) -> None:
        def full(*_: object) -> None:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        self._patch.setattr("swarmd.node.statedir.write_atomically", full)

    def free_disk(self) -> None:
        self._patch.undo()


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    made = Node(tmp_path / "swarm", monkeypatch)
    yield made
    made.executor.close()


async def test_managers_that_cannot_be_written_down_are_known_all_the_same(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    task = asyncio.get_running_loop().create_task(node.membership._save_remotes())
    node.fill_disk()
    node.membership.remotes.observe(Remote("m1", "10.0.0.1:2377"), 10)
    await eventually(lambda: "could not save the list of managers: [Errno 28]" in caplog.text)
    node.free_disk()
    node.membership.remotes.observe(Remote("m2", "10.0.0.2:2377"), 10)
    await eventually(lambda: len(node.state.remotes()) == 2)
    assert not task.done()
    await cancel_and_wait(task)


async def test_a_raft_id_that_cannot_be_written_down_does_no_harm(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    node.fill_disk()
    node.membership._log.note(0xAB)
    assert "could not save the raft id of this manager: [Errno 28]" in caplog.text
    node.free_disk()
    node.membership._log.note(0xAB)
    assert node.state.raft_ids() == [0xAB]


async def test_a_certificate_that_cannot_be_written_down_is_asked_for_again(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The renewer continues after a `SwarmError`. Any other exception ends the node."""
    pair = node.world.pair("n1", WORKER_ROLE)
    issuer = verify(pair.cert_pem, node.world.root.pem, NOW).issuer

    async def obtain(*_: object) -> IssuedCertificate:
        return IssuedCertificate(identity(pair), issuer, KEK(), node.world.root.pem)

    node.fill_disk()
    monkeypatch.setattr(node.membership._client, "obtain", obtain)
    with pytest.raises(StateError, match="was not written down"):
        await node.membership._renew()
    assert node.membership.identity == node.identity
    assert KeyStore(node.state, SeededEntropy(2)).open() == node.identity


async def test_a_root_that_cannot_be_written_down_is_trusted_all_the_same(
    node: Node, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module.chains, "verify", lambda *_: None)
    node.fill_disk()
    node.membership.on_root_ca(b"another root")
    assert "could not save the cluster's new root certificate: [Errno 28]" in caplog.text
    assert node.membership.credentials().roots_pem == b"another root"


async def test_a_root_that_could_not_be_read_again_is_not_trusted(node: Node) -> None:
    """Blank lines after a root certificate change only its size."""
    root = node.membership.credentials().roots_pem
    assert root is not None
    node.membership.on_root_ca(root + b"\n" * statedir.STATE_BYTES_MAX)
    assert node.membership.credentials().roots_pem == node.keys.trusted_roots() == root


class Killed(BaseException):
    """Simulates that the process is killed here."""


async def test_killed_at_any_step_of_a_renewal_root_and_certificate_fit_each_other(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A worker that missed the end of a root rotation gets a new root with its certificate."""
    old, new = node.world.root, new_root(NOW, node.world.entropy)
    assert new.signer is not None
    cross = cross_sign(old, new.pem)
    during = load_root(
        old.pem, NOW, signing_cert=cross, signing_key=new.signer.key_pem, intermediates=cross
    )
    node.keys.write(pair_of(during, node.world))
    renewed = pair_of(new, node.world)
    issuer = verify(renewed.cert_pem, new.pem, NOW).issuer
    granted = IssuedCertificate(identity(renewed), issuer, KEK(), new.pem)
    steps = 0
    for step in range(20):
        left = step

        def killed(*args: Any, real: Any = statedir.write_atomically) -> None:
            nonlocal left
            if not left:
                raise Killed
            left -= 1
            real(*args)

        with monkeypatch.context() as patch:
            patch.setattr("swarmd.node.statedir.write_atomically", killed)
            try:
                node.membership._write(granted)
            except Killed:
                steps += 1
            else:
                break
        found = KeyStore(node.state, SeededEntropy(2)).open()
        assert verify(found.pair.cert_pem, node.keys.trusted_roots(), NOW)
    assert steps == 3


def pair_of(root: RootCA, world: World) -> KeyPair:
    key, csr = new_key_and_csr()
    subject = Subject("n1", CLUSTER_ID, (WORKER_ROLE,))
    return KeyPair(sign(root, csr, subject, now=NOW, entropy=world.entropy), key)
