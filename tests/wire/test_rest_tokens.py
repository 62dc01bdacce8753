"""/swarmd/tokens with the real Control service, and its warnings about permanent tokens."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster import jointokens
from swarmd.cluster.ca import tokens
from swarmd.cluster.store import edit
from swarmd.engineapi import texts
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import ControlHarness, a_cluster
from tests.wire.rest_kit import WORKER, FakeBackend, Rest, serving

HOUR = 3600 * 10**9


@asynccontextmanager
async def a_manager(
    tmp_path: Path, stock_leader: str = ""
) -> AsyncIterator[tuple[ControlHarness, Rest]]:
    harness = ControlHarness()
    a_cluster(harness)
    client = InProcess([harness.control], Peer("m1", local=True), None)
    backend = FakeBackend(client=client, stock_leader=stock_leader)
    async with serving(tmp_path, backend) as rest:
        yield harness, rest


async def made(rest: Rest, **asked: Any) -> Any:
    reply = await rest.call("POST", "/v1.41/swarmd/tokens", asked)
    assert reply.status == 201, reply.body
    return reply.json


async def test_a_token_is_shown_once_and_kept_as_a_hash(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (harness, rest):
        first, second = await made(rest), await made(rest, Description="again")
        token = tokens.parse_token(first["Token"])
        (resource,) = [
            one for one in harness.store.view().all(api.Resource) if one.id == first["ID"]
        ]
        assert token.secret.encode() not in resource.SerializeToString()
        grant = jointokens.JOIN_TOKENS.decode(resource.payload)
        assert grant.is_for(token.secret) and not grant.is_for(token.secret[::-1])
        assert (grant.expires, grant.uses) == (rest.clock.now() + 3600, 1)
        listed = await rest.get("/swarmd/tokens")
        assert {one["ID"] for one in listed["Tokens"]} == {first["ID"], second["ID"]}
        assert listed["Warnings"] == []
        shown = await rest.get(f"/swarmd/tokens/{first['ID'][:12]}")
        assert shown == {key: first[key] for key in shown}
        assert "Token" not in shown


async def test_a_token_says_whether_it_still_admits_nodes(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (harness, rest):
        id = (await made(rest, TTL=HOUR))["ID"]
        assert (await rest.get(f"/swarmd/tokens/{id}"))["State"] == "valid"
        cluster = edit(harness.there(api.Cluster, "cluster1"))
        old, cluster.root_ca.ca_cert = cluster.root_ca.ca_cert, b"another root"
        harness.committer.write(lambda tx: tx.update(cluster))
        assert (await rest.get(f"/swarmd/tokens/{id}"))["State"] == "old root"
        cluster = edit(harness.there(api.Cluster, "cluster1"))
        cluster.root_ca.ca_cert = old
        harness.committer.write(lambda tx: tx.update(cluster))
        rest.clock.advance(3601)
        assert (await rest.get(f"/swarmd/tokens/{id}"))["State"] == "expired"


async def test_a_revoked_token_is_gone_and_no_other_resource(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (harness, rest):
        id = (await made(rest))["ID"]
        harness.add(api.Extension(id="e", annotations=api.Annotations(name="other")))
        harness.add(api.Resource(id="r", annotations=api.Annotations(name="r"), kind="other"))
        for target, status in ((id, 204), (id, 404), ("r", 404)):
            reply = await rest.call("DELETE", f"/swarmd/tokens/{target}")
            assert reply.status == status, reply.body
        assert reply.message == "join token r not found"
        assert [one.id for one in harness.store.view().all(api.Resource)] == ["r"]


@pytest.mark.parametrize(
    ("asked", "text"),
    [
        ({"Role": "boss"}, 'invalid Role: "boss", only worker and manager exist'),
        ({"TTL": -1}, "a join token must be valid for between one second and ten years"),
        ({"TTL": 10**18}, "a join token must be valid for between one second and ten years"),
        ({"Role": "manager", "TTL": 0}, "a join token for managers has to expire"),
        ({"Role": "manager", "Ephemeral": HOUR}, "only workers can be ephemeral"),
        ({"Role": "manager", "Hostname": "m*"}, "the host name can be limited for workers only"),
        ({"Networks": ["10.0.0.1/8"]}, "invalid network: 10.0.0.1/8 has host bits set"),
        ({"Availability": "x"}, 'invalid Availability: "x"'),
        ({"Uses": -1}, "json: cannot unmarshal number -1"),
    ],
)
async def test_what_no_token_can_be_is_refused(
    tmp_path: Path, asked: dict[str, Any], text: str
) -> None:
    async with a_manager(tmp_path) as (harness, rest):
        reply = await rest.call("POST", "/swarmd/tokens", asked)
        assert reply.status == 400 and reply.message.startswith(text)
        assert harness.store.view().count(api.Resource) == 0


async def test_responses_say_that_a_stock_manager_leads(tmp_path: Path) -> None:
    async with a_manager(tmp_path, stock_leader="m2") as (_, rest):
        warnings = [texts.STOCK_LEADER.format("m2")]
        assert (await made(rest))["Warnings"] == warnings
        assert (await rest.get("/swarmd/tokens"))["Warnings"] == warnings


async def test_only_managers_have_tokens(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend(WORKER)) as rest:
        reply = await rest.call("GET", "/swarmd/tokens")
        assert (reply.status, reply.message) == (503, texts.WORKER_MANAGER_CALL)


async def test_permanent_tokens_that_are_turned_off_are_not_shown(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (_, rest):
        swarm = await rest.get("/swarm")
        assert tokens.parse_token(swarm["JoinTokens"]["Worker"])
        spec = {**swarm["Spec"], "Labels": {"swarmd.permanent-tokens": "deny"}}
        version = swarm["Version"]["Index"]
        assert (await rest.call("POST", f"/swarm/update?version={version}", spec)).status == 200
        shown = (await rest.get("/swarm"))["JoinTokens"]
        assert shown == dict.fromkeys(("Worker", "Manager"), texts.PERMANENT_DENIED)
