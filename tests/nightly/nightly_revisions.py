"""The longer cases of tests/wire/test_stack_revisions.py, among them a death at each step."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from swarmctl.client import Client
from swarmctl.errors import ConnectError
from swarmctl.stack import revisions as calls
from swarmd import api
from swarmd.cluster.controllers.releases import revisions, versions
from tests.harness.services.stackswarm import StackSwarm, shop
from tests.wire import test_stack_revisions as short
from tests.wire.test_stack_revisions import BAD, OLD, Capture

swarm = short.swarm


def secret_values(swarm: StackSwarm) -> set[str]:
    return {secret.spec.data.decode() for secret in swarm.sim.store.view().all(api.Secret)}


async def test_a_stack_without_revisions_or_changed_by_hand_can_be_restored(
    swarm: StackSwarm, capfd: Capture
) -> None:
    swarm.rest.backend.stock_leader = "n9"
    assert await swarm.deploy(shop(), "--atomic") == 1
    assert await swarm.deploy(shop()) == 0
    assert await swarm.run("stack", "rollback", "shop") == 1
    assert capfd.readouterr().err.count("revisions need a swarmd leader") == 3
    swarm.rest.backend.stock_leader = ""
    assert await swarm.deploy(BAD, "--atomic") == 1
    assert swarm.services() == OLD
    by_hand = ("service", "update", "-d", "--no-resolve-image", "--image=db:fix", "shop_db")
    assert await swarm.run(*by_hand) == 0
    assert (await swarm.history())["Services"]["shop_db"] == 0
    assert await swarm.deploy(BAD, "--atomic") == 1
    assert swarm.services() == OLD | {"db": ("db:fix", "old")}
    assert await swarm.outcomes() == ["found", "failed", "succeeded"] * 2


async def test_ten_revisions_keep_their_secrets_until_the_stack_is_removed(
    swarm: StackSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versions, "UNUSED_SECONDS", 0.1)
    assert await swarm.deploy(shop()) == 0
    await swarm.outcomes()
    for number in range(2, 14):
        assert await swarm.deploy(shop(migrate="bad", password=str(number)), "-d") == 0
    # The only good revision stays, however many fail after it.
    await swarm.until(lambda: len(secret_values(swarm)) <= 10)
    assert secret_values(swarm) == {"old", *map(str, range(5, 14))}
    assert [shown["Number"] for shown in (await swarm.history())["Revisions"]] == [1, *range(5, 14)]
    assert await swarm.run("stack", "rollback", "shop") == 0
    assert swarm.services() == OLD
    await swarm.stop_loops()
    assert await swarm.run("stack", "rm", "shop") == 0
    assert await swarm.outcomes() == []


class Killed(BaseException):
    """Stands for `kill -9`: the client sends nothing after it."""


@pytest.mark.parametrize("command", ["deploy", "rollback"])
@pytest.mark.parametrize("victim", ["client", "leader"])
async def test_a_death_at_each_step_leaves_a_true_history_and_is_completed(
    swarm: StackSwarm, monkeypatch: pytest.MonkeyPatch, command: str, victim: str
) -> None:
    """Each stack has its own socket, and loses the response to another of its writes."""
    first, second = shop(cache={}), shop(web="2", migrate="2", password="new", mail={})
    old = OLD | {"cache": ("cache:1", "old")}
    images = {"db": "db:1", "migrate": "migrate:2", "web": "web:2", "mail": "mail:1"}
    new = {key: (image, "new") for key, image in images.items()}
    # The revision, the new secret, five services, and the end of the lock.
    names = [f"s{number}" for number in range(1, 9 if command == "deploy" else 8)]
    sockets = {name: await swarm.listen() for name in names}
    assert not any(await asyncio.gather(*(swarm.deploy(first, name=name) for name in names)))
    if command == "rollback":
        assert not any(
            await asyncio.gather(*(swarm.deploy(second, "--prune", name=n) for n in names))
        )
    earlier, *_ = [await swarm.outcomes(name) for name in names]
    writes_left = {path: int(name[1:]) for name, path in sockets.items()}
    send, death = Client._send, Killed() if victim == "client" else ConnectError("EOF")

    def send_until_death(client: Client, method: str, target: str, *rest: Any) -> Any:
        path = client.endpoint.rest
        if writes_left.get(path, 1) <= 0:
            raise death
        is_comparison = "/secrets/" in target and not target.endswith("/create")
        if path not in writes_left or method in ("GET", "HEAD") or is_comparison:
            return send(client, method, target, *rest)
        writes_left[path] -= 1
        is_last = writes_left[path] <= 0
        response = send(client, method, target, *rest)
        if is_last:
            raise death
        return response

    async def run(name: str, socket: str = "") -> int:
        try:
            if command == "deploy":
                return await swarm.deploy(second, "--prune", name=name, socket=socket)
            return await swarm.run("stack", "rollback", name, socket=socket)
        except Killed:
            return 137

    monkeypatch.setattr(calls, "RENEW_SECONDS", 600.0)
    monkeypatch.setattr(Client, "_send", send_until_death)
    assert all(await asyncio.gather(*(run(name, sockets[name]) for name in names)))
    assert [(await swarm.history(name))["Locked"] for name in names][::-1][:2] == [False, True]
    with monkeypatch.context() as patched:
        patched.setattr(revisions, "LOCK_SECONDS", 0.0)
        await swarm.change_leader()
        found = [await swarm.outcomes(name) for name in names]
    wanted = new if command == "deploy" else old
    is_written = [swarm.services(name) == wanted for name in names]
    assert not is_written[0] and is_written[-2:] == [True, True]
    assert found == [[*earlier, "succeeded" if done else "interrupted"] for done in is_written]

    assert not any(await asyncio.gather(*map(run, names)))
    for name, before, done in zip(names, found, is_written, strict=True):
        assert swarm.services(name) == wanted
        assert await swarm.outcomes(name) == before + ["succeeded"] * (not done)
