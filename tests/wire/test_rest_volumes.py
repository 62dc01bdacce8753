"""The routes of local volumes, and the refusal of a drain, with the real Control service."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.cluster.model.volumes import BINDINGS, LOCAL_VOLUMES_LABEL, Binding, Copy, binding_key
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import ControlHarness
from tests.harness.services.layouts import a_node, a_service, tasks_on
from tests.wire.rest_kit import FakeBackend, Rest, serving
from tests.wire.test_rest_moves import post

RELEASE = "/swarmd/volumes/data/release"


@asynccontextmanager
async def a_manager(tmp_path: Path, *, running: bool) -> AsyncIterator[Rest]:
    """The volume `data` of `db` is bound to n0, and n1 has another copy."""
    harness, db, other = ControlHarness(), a_service("db", 1), a_node("n1")
    db.spec.task.container.mounts.add(type="VOLUME", source="data", target="/data")
    other.description.engine.labels[LOCAL_VOLUMES_LABEL] = "data"
    kind = api.Extension(id="e", annotations={"name": BINDINGS.name})
    binding = BINDINGS.new("r", binding_key("data"), Binding("data", (Copy("n0", "n0", ("db",)),)))
    for stored in (a_node("n0"), other, db, kind, binding, *tasks_on(db, ["n0"] * running)):
        harness.add(stored)
    client = InProcess([harness.control], Peer("m1", local=True), None)
    backend = FakeBackend(client=client, store=harness.store)
    backend.requests = RequestLog(tmp_path / "audit", ManualClock())
    async with serving(tmp_path, backend) as rest:
        yield rest


def audit_text(folder: Path) -> str:
    return "".join(path.read_text() for path in folder.glob("audit*/**/*") if path.is_file())


async def test_volume_in_use_is_listed_and_cannot_be_released(tmp_path: Path) -> None:
    async with a_manager(tmp_path, running=True) as rest:
        [volume] = await rest.get("/swarmd/volumes")
        assert volume == await rest.get("/swarmd/volumes/data")
        shown = [(c["Hostname"], c["Bound"], c["Services"], c["Tasks"]) for c in volume["Copies"]]
        assert shown == [("n0", True, ["db"], ["db.1"]), ("n1", False, [], [])]
        assert "--empty starts without" in (await post(rest, RELEASE, {}, 409))["message"]
        assert "Scale db to 0 first" in (await post(rest, RELEASE, {"Empty": True}, 409))["message"]
        await post(rest, "/swarmd/volumes/typo/release", {"Node": "n1"}, 404)
        await post(rest, RELEASE, {"Node": "typo"}, 404)


async def test_release_binds_the_chosen_node_and_is_audited(tmp_path: Path) -> None:
    async with a_manager(tmp_path, running=False) as rest:
        before = await rest.get("/swarmd/volumes/data")
        planned = await post(rest, RELEASE, {"Node": "n1", "DryRun": True})
        assert planned == {"Released": [{"NodeID": "n0", "Hostname": "n0"}], "NodeID": "n1"}
        assert await rest.get("/swarmd/volumes/data") == before
        assert await post(rest, RELEASE, {"Node": "n1"}) == planned
        [copy] = (await rest.get("/swarmd/volumes/data"))["Copies"]
        assert (copy["NodeID"], copy["Bound"], copy["Services"]) == ("n1", True, ["db"])
    log = audit_text(tmp_path)
    assert log.count("volume-release") == 1 and "from n0 to n1" in log


async def test_drain_is_refused_unless_bound_tasks_may_wait(tmp_path: Path) -> None:
    async with a_manager(tmp_path, running=True) as rest:
        refusal = await post(rest, "/swarmd/nodes/n0/drain", {}, 412)
        assert "data (db)" in refusal["message"] and "--leave-waiting" in refusal["message"]
        assert (await rest.get("/nodes/n0"))["Spec"]["Availability"] == "active"
        [warning] = (await post(rest, "/swarmd/nodes/n0/drain", {"LeaveWaiting": True}))["Warnings"]
        assert "data (db)" in warning
        [drain] = (await rest.get("/swarmd/drains"))["Drains"]
        assert [task["State"] for task in drain["Tasks"]] == ["last"]
        await post(rest, "/swarmd/nodes/n0/drain", {})  # to watch the drain again
        await post(rest, "/swarmd/nodes/n1/drain", {})


async def test_data_commands_need_a_swarmd_leader_but_the_list_does_not(tmp_path: Path) -> None:
    async with a_manager(tmp_path, running=True) as rest:
        [volume] = await rest.get("/swarmd/volumes?sizes=1")
        assert [copy["Size"] for copy in volume["Copies"]] == [None, None]
        for method, tail in (
            ("POST", "/export"),
            ("POST", "/import"),
            ("POST", "/move"),
            ("DELETE", "?node=n1"),
        ):
            reply = await rest.call(method, f"/swarmd/volumes/data{tail}", {})
            assert reply.status == 501 and "the leader is a Docker Engine" in reply.message
        assert "choose with --node" in (await rest.call("DELETE", "/swarmd/volumes/data")).message
    log = audit_text(tmp_path)
    assert all(f"volume-{verb}" in log for verb in ("export", "import", "move", "remove"))
