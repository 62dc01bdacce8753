"""A full disk does not end a node that does not need to write at the moment."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca.certificates import KeyPair, RootCA, new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject, verify
from swarmd.cluster.ca.root import cross_sign, load_root, new_root
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.node import statedir
from swarmd.node.keystore import KeyStore
from swarmd.node.memberlog import MemberLog
from swarmd.node.statedir import StateDir
from tests.harness.ca.ca_kit import CLUSTER_ID, NOW, World
from tests.harness.virtual import run_virtual
from tests.unit.node.node_kit import InlineExecutor, Kit


@pytest.fixture
def kit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kit:
    return Kit(tmp_path, monkeypatch, WORKER_ROLE)


@contextmanager
def full_disk() -> Iterator[None]:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("swarmd.node.statedir.write_atomically", full)
        yield


def test_managers_that_cannot_be_written_down_are_known_all_the_same(
    kit: Kit, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with Tasks() as tasks:
            kit.host.agent.run = lambda _: asyncio.Event().wait()
            tasks.spawn(kit.node.run(asyncio.Event()), "runtime")
            await asyncio.sleep(1)
            with full_disk():
                kit.node.remotes.observe(Remote("m1", "10.0.0.1:2377"), 10)
                await asyncio.sleep(1)
            assert "could not save the list of managers: [Errno 28]" in caplog.text
            kit.node.remotes.observe(Remote("m2", "10.0.0.2:2377"), 10)
            await asyncio.sleep(1)
            assert len(kit.state.remotes()) == 2

    run_virtual(main())


def test_a_raft_id_that_cannot_be_written_down_does_no_harm(
    kit: Kit, caplog: pytest.LogCaptureFixture
) -> None:
    member_log = MemberLog(kit.state, kit.keys, InlineExecutor(), list, kit.node.remotes)
    with full_disk():
        member_log.note(0xAB)
    assert "could not save the raft id of this manager: [Errno 28]" in caplog.text
    member_log.note(0xAB)
    assert kit.state.raft_ids() == [0xAB]


def test_a_certificate_that_cannot_be_written_down_is_asked_for_again(
    kit: Kit, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with kit.running():
            with full_disk():
                kit.node.certificate.renew_now()
                await asyncio.sleep(1)
            assert "the new certificate could not be saved" in caplog.text
            assert kit.node.identity == KeyStore(kit.state, SeededEntropy(2)).open() == kit.first
            await asyncio.sleep(60)
            assert kit.node.identity == KeyStore(kit.state, SeededEntropy(2)).open() != kit.first

    run_virtual(main())


def test_a_root_that_cannot_be_written_down_is_trusted_all_the_same(
    kit: Kit, caplog: pytest.LogCaptureFixture
) -> None:
    roots = kit.world.root.pem + new_root(NOW, kit.world.entropy).pem

    async def main() -> None:
        with full_disk():
            kit.host.on_root_ca(roots)
        assert "could not save the cluster's new root certificate: [Errno 28]" in caplog.text
        assert kit.node.credentials().roots_pem == roots

    run_virtual(main())


def test_a_root_that_could_not_be_read_again_is_not_trusted(kit: Kit) -> None:
    """Blank lines after a root certificate change only its size."""
    root = kit.world.root.pem

    async def main() -> None:
        kit.host.on_root_ca(root + b"\n" * statedir.STATE_BYTES_MAX)
        assert kit.node.credentials().roots_pem == kit.keys.trusted_roots() == root

    run_virtual(main())


def test_killed_at_any_step_of_a_renewal_root_and_certificate_fit_each_other(
    kit: Kit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A worker that missed the end of a root rotation gets a new root with its certificate.

    After each write a copy of the files is taken, as a kill would leave them.
    """
    old, new = kit.world.root, new_root(NOW, kit.world.entropy)
    assert new.signer is not None
    cross = cross_sign(old, new.pem)
    during = load_root(
        old.pem, NOW, signing_cert=cross, signing_key=new.signer.key_pem, intermediates=cross
    )
    kit.keys.write(pair_of(during, kit.world))
    kit.start()
    kit.issue = lambda: kit.issued(pair_of(new, kit.world), new.pem)
    copies: list[Path] = []

    def copied(*args: Any, real: Any = statedir.write_atomically) -> None:
        real(*args)
        copies.append(shutil.copytree(tmp_path / "swarm", tmp_path / f"copy{len(copies)}"))

    async def main() -> None:
        async with kit.running():
            with monkeypatch.context() as patch:
                patch.setattr("swarmd.node.statedir.write_atomically", copied)
                kit.node.certificate.renew_now()
                await asyncio.sleep(1)

    run_virtual(main())
    assert len(copies) >= 3 and kit.keys.trusted_roots() == new.pem
    for copy in copies:
        keys = KeyStore(StateDir(copy), SeededEntropy(2))
        assert verify(keys.open().pair.cert_pem, keys.trusted_roots(), NOW)


def pair_of(root: RootCA, world: World) -> KeyPair:
    key, csr = new_key_and_csr()
    subject = Subject("n1", CLUSTER_ID, (WORKER_ROLE,))
    return KeyPair(sign(root, csr, subject, now=NOW, entropy=world.entropy), key)
