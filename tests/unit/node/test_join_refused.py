"""After a failed or interrupted init or join, the node is unchanged or a member of the swarm."""

from __future__ import annotations

import asyncio
import errno
import shutil
from pathlib import Path
from typing import Any

import pytest

from swarmd.base.aio import Tasks
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import InvalidArgument
from swarmd.cluster.ca.certificates import identity
from swarmd.cluster.ca.chains import verify
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.daemon.backend import NodeBackend
from swarmd.engineapi import HTTPError, JoinRequest
from swarmd.node import statedir
from swarmd.node import swarm as module
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IssuedCertificate
from swarmd.node.keystore import KeyStore
from swarmd.node.options import JoinOptions, NodeOptions
from swarmd.node.statedir import NodeSettings, StateDir
from swarmd.node.swarm import SwarmNode, write_joined
from swarmd.node.swarmstate import LocalNodeState
from tests.harness.ca.ca_kit import NOW, World


async def refuse(*_: object, **__: object) -> Any:
    raise InvalidArgument("A valid join token is necessary to join this cluster")


@pytest.mark.parametrize("broken", [False, True])
async def test_a_refused_join_ends_nothing_but_itself(
    tmp_path: Path, broken: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    state = StateDir(tmp_path / "swarm")

    def failing() -> None:
        raise OSError(30, "Read-only file system")

    if broken:
        monkeypatch.setattr(state, "forget", failing)
    node = SwarmNode(state, NodeDeps(SystemClock(), SeededEntropy(1), refuse, "host"))
    token = World().cluster.root_ca.join_tokens.worker
    request = JoinOptions(token, NodeSettings(remote_addr="127.0.0.1:1"))
    async with Tasks() as tasks:
        ready = asyncio.Event()
        running = tasks.spawn(node.run(ready), "node")
        await ready.wait()
        for _ in range(2):
            with pytest.raises(InvalidArgument, match="A valid join token"):
                await asyncio.wait_for(node.join(request), 10)
            assert node.local_state is LocalNodeState.INACTIVE and not running.done()
    assert ("could not be deleted" in caplog.text) == broken


async def test_a_port_in_use_is_told_of_a_join_as_of_an_init(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = StateDir(tmp_path / "swarm")

    async def certify(options: JoinOptions) -> KeyStore:
        return KeyStore(state, SeededEntropy(1))

    async def once(*_: object) -> None:
        raise OSError(errno.EADDRINUSE, "in use")

    node = SwarmNode(state, NodeDeps(SystemClock(), SeededEntropy(1), refuse, "host"))
    monkeypatch.setattr(node, "_certify", certify)
    monkeypatch.setattr(node, "_run_runtime", once)
    async with Tasks() as tasks:
        ready = asyncio.Event()
        running = tasks.spawn(node.run(ready), "node")
        await ready.wait()
        request = JoinRequest("0.0.0.0:2377", "", "127.0.0.1:2377", "", availability="drain")
        with pytest.raises(HTTPError) as caught:
            await asyncio.wait_for(NodeBackend(node).join(request), 10)
        running.cancel()
    assert caught.value.status == 500
    assert caught.value.message == (
        "manager stopped: failed to listen on remote API address: "
        "listen tcp 0.0.0.0:2377: bind: address already in use"
    )


class Killed(BaseException):
    """Simulates that the process is killed here."""


async def place_after_start(state: StateDir) -> LocalNodeState:
    node = SwarmNode(state, NodeDeps(SystemClock(), SeededEntropy(1), refuse, "host"))
    async with Tasks() as tasks:
        ready = asyncio.Event()
        running = tasks.spawn(node.run(ready), "node")
        await ready.wait()
        local_state = node.local_state
        running.cancel()
    return local_state


async def test_killed_at_any_step_of_a_join_it_is_in_no_swarm_or_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World()
    pair = world.pair("n1", MANAGER_ROLE)
    issuer = verify(pair.cert_pem, world.root.pem, NOW).issuer
    granted = IssuedCertificate(identity(pair), issuer, KEK(), world.root.pem)
    settings = NodeSettings(remote_addr="127.0.0.1:1", listen_addr="127.0.0.1:0")
    places = []
    for step in range(20):
        state = StateDir(tmp_path / str(step))
        left = step

        def killed(*args: Any, real: Any = statedir.write_atomically) -> None:
            nonlocal left
            if not left:
                raise Killed
            left -= 1
            real(*args)

        with monkeypatch.context() as patch:
            patch.setattr("swarmd.node.statedir.write_atomically", killed)
            keys = KeyStore(state, SeededEntropy(1))
            try:
                write_joined(state, keys, settings, [Remote("", "127.0.0.1:1")], granted)
                break
            except Killed:
                pass
        places.append(await place_after_start(state))
    assert places == [LocalNodeState.INACTIVE] * 5 + [LocalNodeState.PENDING]


class Waiting:
    """A runtime that is ready, and registered when the test says so."""

    begun: asyncio.Queue[Waiting]

    def __init__(self, *_: object, **__: object) -> None:
        self.registered = asyncio.Event()
        self.host = self
        self.manager = None

    def change_settings(self, settings: NodeSettings) -> None:
        """Do nothing, because no test here uses the settings."""

    async def run(self, ready: asyncio.Event) -> None:
        ready.set()
        self.begun.put_nowait(self)
        await asyncio.Event().wait()


async def test_killed_at_any_step_of_an_init_it_is_in_no_swarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After each step a copy of the files on disk is started, as after a kill."""
    copies: list[StateDir] = []

    def copied(*args: Any, real: Any = statedir.write_atomically) -> None:
        real(*args)
        copy = shutil.copytree(tmp_path / "swarm", tmp_path / f"copy{len(copies)}")
        copies.append(StateDir(copy))

    state, settings = StateDir(tmp_path / "swarm"), NodeSettings(listen_addr="127.0.0.1:0")
    node = SwarmNode(state, NodeDeps(SystemClock(), SeededEntropy(1), refuse, "host"))
    async with Tasks() as tasks:
        ready = asyncio.Event()
        running = tasks.spawn(node.run(ready), "node")
        await ready.wait()
        with monkeypatch.context() as patch:
            patch.setattr("swarmd.node.statedir.write_atomically", copied)
            patch.setattr(module, "NodeRuntime", Waiting)
            Waiting.begun = asyncio.Queue()
            init = tasks.spawn(node.init(NodeOptions(), settings), "init")
            (await asyncio.wait_for(Waiting.begun.get(), 10)).registered.set()
            await asyncio.wait_for(init, 10)
        running.cancel()
    *unfinished, done = copies
    assert len(unfinished) >= 5 and done.settings() == settings
    for copy in unfinished:
        assert await place_after_start(copy) is LocalNodeState.INACTIVE
        assert not any(copy.path.iterdir())
