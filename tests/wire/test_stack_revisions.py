"""Revisions, rollbacks and dry runs: swarmctl against the REST API and the real control loops.

The longer cases are in tests/nightly/nightly_revisions.py.
"""

from __future__ import annotations

import asyncio
import base64
import json
import random
import zlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from swarmctl.client import Client
from swarmctl.errors import ConnectError
from swarmctl.stack import logins, waiting
from swarmctl.stack import revisions as calls
from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL, PROFILE_LABEL
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.controllers.releases import revisions
from swarmd.cluster.model.revisions import REVISIONS
from swarmd.engineapi.routes.dryrun import DryRun
from tests.harness.services.stackswarm import Json, StackSwarm, shop, stack_swarm
from tests.wire.rest_kit import FakeBackend, serving

Capture = pytest.CaptureFixture[str]
OLD = {"db": ("db:1", "old"), "migrate": ("migrate:1", "old"), "web": ("web:1", "old")}
BAD = shop(web="bad", migrate="2", password="new")
LOGIN = base64.urlsafe_b64encode(b'{"username": "ci", "password": "hunter2"}').decode()


@pytest.fixture
async def swarm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[StackSwarm]:
    monkeypatch.setattr(waiting, "POLL_SECONDS", 0.1)
    monkeypatch.setattr(calls, "POLL_SECONDS", 0.1)
    monkeypatch.setattr(revisions, "DEPLOYING_CHECK_SECONDS", 0.1)
    monkeypatch.setattr(revisions, "LOCK_SECONDS", 600.0)  # so that a busy machine ends no lock
    async with stack_swarm(tmp_path, FakeBackend(), serving) as made:
        yield made


def deployer(*grants: str) -> Principal:
    return Principal("ci", Role.DEPLOYER, ("shop",), grants)


def job_tasks(swarm: StackSwarm) -> set[str]:
    tasks = swarm.sim.store.view().all(api.Task)
    return {task.id for task in tasks if task.service_annotations.name == "shop_migrate"}


async def test_a_failed_release_is_taken_back_as_a_whole(swarm: StackSwarm, capfd: Capture) -> None:
    assert await swarm.deploy(shop(cache={}), "-m", "first") == 0
    capfd.readouterr()
    bad = shop(web="bad", migrate="2", password="new", mail={"environment": {"KEY": "quince"}})
    assert await swarm.deploy(bad, "--prune") == 1
    assert capfd.readouterr().err.splitlines()[-3:] == [
        "  on revision 2: shop_db, shop_mail, shop_migrate",
        "  on revision 1: shop_web",
        "To go back: swarmctl stack rollback shop 1",
    ]
    assert await swarm.outcomes() == ["succeeded", "failed"]
    assert [stack["Mixed"] for stack in await swarm.rest.get("/swarmd/stacks")] == [True]
    reason = (await swarm.history())["Revisions"][-1]["Reason"]
    assert reason.endswith("shop_web.1 on n1 (it cannot start)")

    assert await swarm.run("stack", "history", "shop", "2") == 0
    printed = capfd.readouterr().out
    assert 'Image: "web:1" -> "web:bad"' in printed and "Removed service shop_cache" in printed
    assert "Env[KEY]" in printed and "quince" not in printed

    before, runs = swarm.services(), job_tasks(swarm)
    assert await swarm.run("stack", "rollback", "--dry-run", "shop") == 0
    assert swarm.services() == before
    assert [line for line in capfd.readouterr().out.splitlines() if line[0] != " "] == [
        "Would roll back the stack shop to revision 1. Data in volumes is not touched",
        "Would remove service shop_mail",
        "Would create service shop_cache",
        "Would update service shop_db",
        "Would update service shop_migrate",
    ]
    for _ in range(2):  # the second time, it must go neither further back nor forward
        assert await swarm.run("stack", "rollback", "shop") == 0
        assert swarm.services() == OLD | {"cache": ("cache:1", "old")}
        assert await swarm.outcomes() == ["succeeded", "failed", "succeeded"]
    assert job_tasks(swarm) <= runs
    capfd.readouterr()
    assert await swarm.deploy(shop(cache={})) == 0
    assert "Stack shop is up to date" in capfd.readouterr().out
    form = "--format={{.Revision}} {{.Action}} {{.Message}}"
    assert await swarm.run("stack", "history", form, "shop") == 0
    assert capfd.readouterr().out == "1 deploy first\n2 deploy \n3 rollback to 1 \n"


@pytest.mark.parametrize("bad", [BAD, shop(web="2", migrate="bad", password="new")])
async def test_atomic_restores_services_and_secrets(swarm: StackSwarm, bad: Json) -> None:
    """After the failed migration, `web` must not wait for it."""
    socket = await swarm.listen(deployer())
    assert await swarm.deploy(shop(), socket=socket) == 0
    assert await swarm.deploy(bad, "--atomic", socket=socket) == 1
    assert swarm.services() == OLD
    assert await swarm.outcomes() == ["succeeded", "failed", "succeeded"]
    assert {shown["User"] for shown in (await swarm.history())["Revisions"]} == {"ci"}
    runs = job_tasks(swarm)
    assert await swarm.run("service", "update", "-q", "--force", "shop_web") == 0
    assert job_tasks(swarm) <= runs
    assert await swarm.run("stack", "rollback", "--run-jobs", "shop", socket=socket) == 0
    assert job_tasks(swarm) - runs


async def test_a_deployer_changes_nothing_and_is_told_all_that_it_lacks(
    swarm: StackSwarm, capfd: Capture
) -> None:
    socket = await swarm.listen(deployer("limit:tasks=5"))
    assert await swarm.deploy(shop(), socket=socket) == 0
    await swarm.outcomes()
    before = swarm.objects()
    wanted = shop(
        password="new",
        db={"volumes": [{"type": "bind", "source": "/srv", "target": "/srv"}]},
        proxy={"ports": [{"target": 80, "published": "80"}], "cap_add": ["NET_ADMIN"], "scale": 2},
        zone={},
    )
    grants = ("bind:/srv", "port:80", "capability:NET_ADMIN", "limit:tasks=6")
    for flags in ([], ["--dry-run"]):
        capfd.readouterr()
        assert await swarm.deploy(wanted, *flags, socket=socket) == 1
        error = capfd.readouterr().err
        assert all(f"(needs the grant {grant})" in error for grant in grants), error
        assert error.count("(needs") == len(grants) and error.endswith("Nothing was deployed.\n")
        assert swarm.objects() == before

    # With those grants it works, and a rollback needs them as well.
    granted = await swarm.listen(deployer(*grants))
    assert await swarm.deploy(wanted, socket=granted) == 0
    assert await swarm.run("stack", "rollback", "shop", socket=granted) == 0
    assert await swarm.run("stack", "rollback", "shop", "2", socket=socket) == 1
    assert "(needs the grant port:80)" in capfd.readouterr().err
    assert swarm.services() == OLD
    for anyone in (socket, ""):  # the profile is no difference, for an admin either
        assert await swarm.deploy(shop(), "-d", socket=anyone) == 0
        assert "Stack shop is up to date" in capfd.readouterr().out


async def test_what_only_the_manager_refuses_stops_the_deploy_before_its_first_write(
    swarm: StackSwarm, capfd: Capture
) -> None:
    assert await swarm.deploy(shop(db={"scale": 10**6})) == 1
    assert "service shop_db: a service may have at most" in capfd.readouterr().err
    assert [stored.id for stored in swarm.objects()] == ["ingress"]


def step(kind: str, name: str, stack: str = "shop", **fields: Any) -> Json:
    spec = {"Name": name, "Labels": {NAMESPACE_LABEL: stack}, **fields}
    return {"Action": "create", "Kind": kind, "Name": name, "Spec": spec}


def service_step(name: str, stack: str = "shop", **container: Any) -> Json:
    return step("service", name, stack, TaskTemplate={"ContainerSpec": {"Image": "x", **container}})


async def test_a_deployer_cannot_forge_a_revision(swarm: StackSwarm) -> None:
    client = replace(swarm.rest, path=await swarm.listen(deployer()))
    root = [{"Type": "bind", "Source": "/", "Target": "/host"}]
    noise = [f"K{n}={random.Random(n).randbytes(50_000).hex()}" for n in range(2)]
    for stack, steps, status in [
        ("shop", [service_step("shop_x", Mounts=root)], 403),
        ("shop", [service_step("other_x", "other")], 400),
        ("other", [service_step("other_x", "other")], 403),
        ("shop", [service_step("shop_x", Env=noise)], 413),
        ("shop", [{"Kind": "node"}, {"Kind": "service", "Spec": {"TaskTemplate": 1}}], 400),
    ]:
        reply = await client.call("POST", f"/swarmd/stacks/{stack}/deploy", {"Steps": steps})
        assert reply.status == status, reply.body
    assert await swarm.rest.get("/swarmd/stacks") == []

    # It announces a secret that it never creates, and hopes for an admin's of that name.
    use = {"SecretName": "shop_key", "File": {"Name": "key", "UID": "0", "GID": "0"}}
    steps = [step("secret", "shop_key", DataBytes=1), service_step("shop_x", Secrets=[use])]
    reply = await client.call("POST", "/swarmd/stacks/shop/deploy", {"Steps": steps, "User": "x"})
    assert reply.json["Revision"] == 1
    assert PROFILE_LABEL in reply.json["Specs"]["shop_x"]["TaskTemplate"]["ContainerSpec"]["Labels"]
    await client.call("POST", "/swarmd/stacks/shop/lock", {"Revision": 1, "Release": True})
    await swarm.rest.call("POST", "/secrets/create", {"Name": "shop_key", "Data": "eA=="})
    assert await swarm.outcomes() == ["interrupted"]
    history = await swarm.history()
    assert (history["Revisions"][0]["User"], history["Keeps"]) == ("ci", [])
    assert await swarm.run("stack", "rollback", "shop", "1") == 1


async def test_a_login_reaches_neither_a_revision_nor_a_deployers_registry(
    swarm: StackSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logins, "for_image", lambda image: LOGIN)
    theirs = shop(db={"image": "evil.example/db"})
    assert await swarm.deploy(theirs, socket=await swarm.listen(deployer())) == 0
    assert await swarm.deploy(shop(password="quince"), "--with-registry-auth") == 0
    assert await swarm.run("stack", "rollback", "shop") == 0
    view = swarm.sim.store.view()
    stored = {s.spec.annotations.name: s.spec.task.container for s in view.all(api.Service)}
    assert stored["shop_web"].pull_options.registry_auth == LOGIN
    assert stored["shop_db"].pull_options.registry_auth == ""
    for resource, revision in REVISIONS.all(view):
        data = resource.payload.value + zlib.decompress(revision.packed_specs)
        assert LOGIN.encode() not in data and b"quince" not in data


async def test_renewing_a_login_makes_no_revision(
    swarm: StackSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logins, "for_image", lambda image: LOGIN)
    assert await swarm.deploy(shop()) == 0
    assert await swarm.deploy(shop(), "--with-registry-auth", "--atomic") == 0
    web = swarm.sim.store.view().named(api.Service, "shop_web")
    assert web is not None and web.spec.task.container.pull_options.registry_auth == LOGIN
    assert await swarm.outcomes() == ["succeeded"]
    assert set((await swarm.history())["Services"].values()) == {1}


async def test_the_leader_removes_the_revisions_that_docker_leaves(swarm: StackSwarm) -> None:
    assert await swarm.deploy(shop()) == 0
    await swarm.outcomes()
    for kind in ("service", "secret", "network"):
        query = json.dumps({"label": [NAMESPACE_LABEL]}, separators=(",", ":"))
        for found in await swarm.rest.get(f"/{kind}s?filters={query}"):
            await swarm.rest.call("DELETE", f"/{kind}s/{found.get('ID') or found['Id']}")
    await swarm.until(lambda: not REVISIONS.all(swarm.sim.store.view()))


async def test_deploys_of_one_stack_take_turns(swarm: StackSwarm) -> None:
    models = [shop(password=str(number)) for number in range(4)]
    assert await asyncio.gather(*(swarm.deploy(model, "-d") for model in models)) == [0] * 4
    assert len({password for _, password in swarm.services().values()}) == 1
    *earlier, last = await swarm.outcomes()
    assert len(earlier) == 3 and set(earlier) <= {"succeeded", "superseded"} and last == "succeeded"


async def test_a_client_that_has_lost_the_lock_writes_no_more(
    swarm: StackSwarm, monkeypatch: pytest.MonkeyPatch, capfd: Capture
) -> None:
    def sleep_through_the_lock(lock: calls.Lock, client: Client) -> None:
        lock.release(client)
        keep(lock, client)

    keep = calls.Lock.keep
    monkeypatch.setattr(calls, "RENEW_SECONDS", 0.0)
    monkeypatch.setattr(calls.Lock, "keep", sleep_through_the_lock)
    assert await swarm.deploy(shop()) == 1
    assert "revision 1 no longer holds the lock" in capfd.readouterr().err
    assert (swarm.services(), await swarm.outcomes()) == ({}, ["interrupted"])


async def test_a_deploy_that_is_overtaken_during_its_check_plans_again(
    swarm: StackSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_after_another_deploy(trial: DryRun, steps: Any) -> None:
        monkeypatch.setattr(DryRun, "run", run)
        assert await swarm.deploy(shop(password="other"), "-d") == 0
        await run(trial, steps)

    run = DryRun.run
    monkeypatch.setattr(DryRun, "run", run_after_another_deploy)
    assert await swarm.deploy(shop(), "-d") == 0
    assert swarm.services() == OLD


async def test_a_revision_has_the_reason_of_a_rollback_that_completed_unseen(
    swarm: StackSwarm,
) -> None:
    def is_rolled_back() -> bool:
        web = swarm.sim.store.view().named(api.Service, "shop_web")
        return web is not None and web.update_status.message == "rollback completed"

    assert await swarm.deploy(shop()) == 0
    await swarm.stop_loops()
    assert await swarm.deploy(shop(web="bad"), "-d") == 0
    await swarm.until(is_rolled_back)
    await swarm.change_leader()
    assert await swarm.outcomes() == ["succeeded", "failed"]
    reason = (await swarm.history())["Revisions"][-1]["Reason"]
    assert reason.endswith("shop_web.1 on n1 (it cannot start)")


async def test_scaling_a_failed_release_does_not_make_it_the_one_to_go_back_to(
    swarm: StackSwarm,
) -> None:
    assert await swarm.deploy(shop()) == 0
    assert await swarm.deploy(shop(web="2", migrate="bad")) == 1
    assert await swarm.run("service", "scale", "-d", "shop_db=2") == 0
    assert await swarm.deploy(shop(web="3", migrate="bad"), "--atomic") == 1
    assert swarm.services() == OLD


async def test_a_port_without_a_target_does_not_prevent_a_rollback(swarm: StackSwarm) -> None:
    assert await swarm.deploy(shop()) == 0
    web = await swarm.rest.get("/services/shop_web")
    spec = web["Spec"] | {"EndpointSpec": {"Ports": [{"PublishedPort": 80}]}}
    path = f"/services/shop_web/update?version={web['Version']['Index']}"
    assert (await swarm.rest.call("POST", path, spec)).status == 200
    assert await swarm.run("stack", "rollback", "-d", "shop", "1") == 0


@pytest.mark.parametrize(
    ("earlier", "ending"),
    [
        ([], "the stack was NOT rolled back. Run the command again.\n"),
        ([waiting.Outcome([], {"shop_web": "slow"})], "and so has the rollback of shop.\n"),
    ],
)
async def test_atomic_says_how_far_it_came_when_it_loses_its_manager(
    swarm: StackSwarm, capfd: Capture, earlier: list[waiting.Outcome], ending: str
) -> None:
    assert await swarm.deploy(shop()) == 0
    with patch.object(waiting, "wait", side_effect=[*earlier, ConnectError("EOF")]):
        assert await swarm.deploy(shop(web="2"), "--atomic") == 1
    assert capfd.readouterr().err.endswith(ending)
    assert (swarm.services() == OLD) == bool(earlier)
