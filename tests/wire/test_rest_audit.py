"""/swarmd/audit, and the time since which the permanent join tokens are unchanged."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from swarmd import api
from swarmd.base.errors import Unavailable
from swarmd.cluster.audit import START, Entry, StoredLog, encode
from tests.wire.rest_kit import WORKER, FakeBackend, serving


def kept(*entries: Entry) -> StoredLog:
    lines, last = [], START
    for entry in entries:
        line, last = encode(last, entry)
        lines.append(line.removesuffix(b"\n"))
    return StoredLog(1, last, lines)


LOG = kept(
    Entry(0.0, "swarm-begin"),
    Entry(60.0, "token-rotate", detail="worker"),
    Entry(90.5, "node-join", "w1", "as worker", by="m1", address="10.0.0.1"),
)


def a_backend(**more: Any) -> FakeBackend:
    backend = FakeBackend(**more)
    clusters = api.ListClustersResponse(clusters=[api.Cluster(id="c")])
    backend.client.responses["Control/ListClusters"] = clusters
    return backend


async def test_entries_after_a_number_and_problems(tmp_path: Path) -> None:
    backend = FakeBackend(kept=LOG)
    async with serving(tmp_path, backend) as rest:
        found = await rest.get("/swarmd/audit?after=2")
        assert found["Problems"] == []
        (entry,) = found["Entries"]
        assert len(entry.pop("Previous")) == 64 and entry.pop("Hash") == LOG.last.hash
        assert entry == {
            "Number": 3,
            "Time": "1970-01-01T00:01:30.5Z",
            "Action": "node-join",
            "Result": "ok",
            "Node": "w1",
            "Detail": "as worker",
            "By": "m1",
            "Address": "10.0.0.1",
        }
        backend.kept = StoredLog(1, LOG.last, [LOG.lines[0], b"x", LOG.lines[2]])
        found = await rest.get("/swarmd/audit")
        assert found["Problems"] == ["entry 2 was changed"]
        assert [entry["Number"] for entry in found["Entries"]] == [1, 3]
        backend.kept = None
        assert await rest.get("/swarmd/audit?after=3") == {"Entries": [], "Problems": []}


async def test_what_is_refused(tmp_path: Path) -> None:
    backend = a_backend(fails={"audit": Unavailable("this manager keeps no audit log")})
    async with serving(tmp_path, backend) as rest:
        assert (await rest.call("GET", "/swarmd/audit?after=x")).status == 400
        reply = await rest.call("GET", "/swarmd/audit")
        assert (reply.status, reply.message) == (503, "this manager keeps no audit log")
        assert (await rest.get("/swarmd/tokens"))["PermanentSince"] == {}
        backend.state = WORKER
        assert (await rest.call("GET", "/swarmd/audit")).status == 503


async def test_tokens_are_as_old_as_their_rotation_or_the_log(tmp_path: Path) -> None:
    async with serving(tmp_path, a_backend(kept=LOG)) as rest:
        since = (await rest.get("/swarmd/tokens"))["PermanentSince"]
    assert since == {"worker": "1970-01-01T00:01:00Z", "manager": "1970-01-01T00:00:00Z"}
