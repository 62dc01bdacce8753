"""The routes of drains and rebalances, with the real Control service."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.cluster.model import moves
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import ControlHarness
from tests.harness.services.layouts import a_node, a_service, tasks_on
from tests.wire.rest_kit import WORKER, FakeBackend, Rest, serving

MINUTE = 60 * 10**9


@asynccontextmanager
async def a_manager(
    tmp_path: Path, stock_leader: str = ""
) -> AsyncIterator[tuple[ControlHarness, Rest]]:
    """`web` has four tasks on n0, `db` two with a volume, and n1 is empty."""
    harness = ControlHarness()
    web, db, agent = a_service("web", 4), a_service("db", 2), a_service("agent", 0)
    db.spec.task.container.mounts.add(type="VOLUME", source="data", target="/data")
    getattr(agent.spec, "global").SetInParent()
    tasks = (*tasks_on(web, ["n0"] * 4), *tasks_on(db, ["n0"] * 2))
    for each in (a_node("n0"), a_node("n1"), web, db, agent, *tasks):
        harness.add(each)
    client = InProcess([harness.control], Peer("m1", local=True), None)
    backend = FakeBackend(client=client, stock_leader=stock_leader, store=harness.store)
    backend.requests = RequestLog(tmp_path / "audit", ManualClock())
    async with serving(tmp_path, backend) as rest:
        yield harness, rest


async def post(rest: Rest, path: str, body: Any, status: int = 200) -> Any:
    reply = await rest.call("POST", f"/v1.41{path}", body)
    assert reply.status == status, reply.body
    return reply.json


async def test_a_drain_pauses_the_node_and_keeps_its_deadline(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (_, rest):
        assert await rest.get("/swarmd/drains") == {"Drains": [], "Warnings": []}
        first = await post(rest, "/swarmd/nodes/n0/drain", {"Timeout": 5 * MINUTE})
        assert first["TimeLeft"] == 5 * MINUTE
        assert "db.1 has the local volume data" in first["Warnings"][0]
        assert (await post(rest, "/swarmd/nodes/n0/drain", {}))["TimeLeft"] < 6 * MINUTE
        [drain] = (await rest.get("/swarmd/drains"))["Drains"]
        spec = (await rest.get("/nodes/n0"))["Spec"]
        assert (spec["Availability"], spec["Labels"]) == (
            "pause",
            {"swarmd.drain": drain["Deadline"]},
        )
        assert (drain["Hostname"], drain["Left"], drain["TimedOut"]) == ("n0", 6, False)
        assert 5 * MINUTE <= drain["TimeLeft"] < 6 * MINUTE
        assert (await post(rest, "/swarmd/nodes/n0/drain", {"Timeout": 0}))["TimeLeft"] is None
        assert (await rest.get("/swarmd/drains"))["Drains"][0]["TimeLeft"] is None
        warnings = (await post(rest, "/swarmd/rebalances", {}))["Warnings"]
        assert warnings == ["node n0 gets no tasks: its availability is pause"]
        assert (await post(rest, "/swarmd/nodes/n1/drain", {}))["TimeLeft"] == 60 * MINUTE


async def test_info_names_a_task_that_blocks_a_drain(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (_, rest):
        await post(rest, "/swarmd/nodes/n0/drain", {})
        assert (await rest.get("/info"))["Warnings"] is None
        await post(rest, "/swarmd/nodes/n1/drain", {})
        [warning] = (await rest.get("/info"))["Warnings"]
        assert "db.1 and 5 more cannot move: no suitable node" in warning


async def test_a_rebalance_is_stored_unless_it_is_a_dry_run(tmp_path: Path) -> None:
    async with a_manager(tmp_path) as (_, rest):
        planned = await post(rest, "/swarmd/rebalances", {"DryRun": True})
        db, web = planned["Services"]
        assert "--force" in db["Skipped"] and not db["Moves"]
        assert [(m["Name"], m["From"], m["To"]) for m in web["Moves"]] == [
            ("web.4", "n0", "n1"),
            ("web.3", "n0", "n1"),
        ]
        assert (await rest.get("/swarmd/rebalances"))["Rebalances"] == []
        for _ in range(2):
            assert await post(rest, "/swarmd/rebalances", {}) == planned
        [stored] = (await rest.get("/swarmd/rebalances"))["Rebalances"]
        assert (stored["ServiceID"], stored["State"]) == ("web", "running")
        cancel = ("DELETE", "/v1.41/swarmd/services/web/rebalance")
        assert [(await rest.call(*cancel)).status for _ in range(2)] == [204, 404]


@pytest.mark.parametrize(
    ("body", "details"),
    [
        ({}, ["web"]),
        ({"Force": True}, ["forced: db, web"]),
        ({"Force": True, "Services": ["db"]}, ["forced: db"]),
        ({"DryRun": True}, []),
    ],
)
async def test_the_audit_log_names_the_rebalanced_services_and_force(
    tmp_path: Path, body: Any, details: list[str]
) -> None:
    async with a_manager(tmp_path) as (_, rest):
        await post(rest, "/swarmd/rebalances", body)
        entries = (await rest.get("/swarmd/audit"))["Entries"]
        assert [entry["Detail"] for entry in entries] == details


@pytest.mark.parametrize(
    ("leader", "path", "body", "status", "text"),
    [
        ("m2", "/swarmd/nodes/n0/drain", {}, 409, "--availability drain n0"),
        ("m2", "/swarmd/rebalances", {}, 409, "is a Docker Engine"),
        ("", "/swarmd/nodes/n0/drain", {"Timeout": -1}, 400, "such as 10m"),
        ("", "/swarmd/nodes/none/drain", {}, 404, "node none not found"),
        ("", "/swarmd/rebalances", {"Services": ["web", "none"]}, 404, "service none not found"),
        ("", "/swarmd/rebalances", {"Services": ["web", "agent"]}, 400, "global or a job"),
    ],
)
async def test_a_request_that_cannot_work_changes_nothing(
    tmp_path: Path, leader: str, path: str, body: Any, status: int, text: str
) -> None:
    async with a_manager(tmp_path, leader) as (harness, rest):
        before = harness.store.view().stamp
        assert text in (await post(rest, path, body, status))["message"]
        assert harness.store.view().stamp is before


@pytest.mark.parametrize(
    ("kind", "label", "text"),
    [
        ("nodes/n0", "swarmd.drain", "2030-01-31T18:00:00Z"),
        ("services/web", moves.REBALANCES.name, "10m"),
    ],
)
async def test_a_bad_label_is_rejected_with_an_example(
    tmp_path: Path, kind: str, label: str, text: str
) -> None:
    async with a_manager(tmp_path) as (_, rest):
        found = await rest.get(f"/{kind}")
        spec = {**found["Spec"], "Labels": {label: "soon"}}
        path = f"/{kind}/update?version={found['Version']['Index']}"
        assert text in (await post(rest, path, spec, 400))["message"]


async def test_a_drain_says_that_it_rests_under_a_stock_leader(tmp_path: Path) -> None:
    async with a_manager(tmp_path, "m2") as (harness, rest):
        node = a_node("n2")
        node.spec.availability = api.NodeSpec.Availability.PAUSE
        node.spec.annotations.labels["swarmd.drain"] = "no-timeout"
        harness.add(node)
        assert "no task moves" in (await rest.get("/swarmd/drains"))["Warnings"][0]


async def test_a_worker_has_no_drains_to_show(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend(state=WORKER)) as rest:
        assert (await rest.call("GET", "/v1.41/swarmd/drains")).status == 503
