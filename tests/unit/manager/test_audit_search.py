"""The logs of requests under floods, and the search in the logs of several managers."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.cluster.audit import FAILED, REFUSED, START, Entry, Record, encode
from swarmd.cluster.audit.search import NodeLogs, merge, removed, search, updated
from swarmd.manager.audit import files as auditfiles
from swarmd.manager.audit import requestlog
from swarmd.manager.audit.files import AuditFiles
from swarmd.manager.audit.requestlog import RequestLog
from tests.harness.waiting import eventually

pytestmark = pytest.mark.virtual_time

EVERYTHING = api.AuditQuery(limit=1000, verify=True)


@asynccontextmanager
async def running(directory: Path, clock: ManualClock) -> AsyncIterator[RequestLog]:
    log, ready = RequestLog(directory, clock), asyncio.Event()
    async with Tasks() as tasks:
        tasks.spawn(log.run(ready), "log")
        await ready.wait()
        yield log


async def stored(directory: Path, query: api.AuditQuery = EVERYTHING) -> list[Record]:
    async with running(directory, ManualClock()) as log:
        excerpts = await log.search(query, "m1")
    assert not any(excerpt.problems for excerpt in excerpts)
    return merge([NodeLogs("m1", "m1", excerpts)])


async def test_flood_of_refusals_is_counted_and_hides_no_other_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requestlog, "LIMITED_BURST", 3)
    async with running(tmp_path, ManualClock()) as log:
        log.add_change(Entry(1.0, "service-remove", user="alice"))
        for _ in range(50_000):
            log.add_refusal(Entry(2.0, "a", user="vic", address="10.0.0.9", result=REFUSED))
        log.add_refusal(Entry(3.0, "b", user="dana", result=REFUSED))
        log.add_refusal(Entry(4.0, "c", user="vic", result=FAILED))
    found = await stored(tmp_path)
    assert [one.action for one in found] == ["service-remove", *"aaa", "log-limit", *"bc"]
    count = "49997 more since the last such entry: 49997 from 10.0.0.9"
    assert (found[4].user, found[4].detail) == ("vic", count)


async def test_count_of_a_flood_is_written_after_its_end_without_another_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requestlog, "LIMITED_BURST", 1)
    monkeypatch.setattr(requestlog, "RETRY_SECONDS", 0.01)
    clock = ManualClock()
    async with running(tmp_path, clock) as log:
        for _ in range(3):
            log.add_read(Entry(1.0, "swarm-inspect", user="monitor"))
        clock.advance(requestlog.LIMITED_SECONDS)
        await eventually(lambda: any("2 more" in f.read_text() for f in tmp_path.glob("*/*.log")))


async def test_refusals_of_many_users_displace_only_refusals(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auditfiles, "SEGMENT_BYTES_MAX", 100)
    async with running(tmp_path, ManualClock()) as log:
        log.add_change(Entry(1.0, "service-remove", user="alice"))
        for number in range(30):
            log.add_refusal(Entry(2.0, "a", user=f"user{number}", result=REFUSED))
            await log.search(api.AuditQuery(), "m1")
    users = [one.user for one in await stored(tmp_path)]
    assert users == ["alice", *(f"user{n}" for n in range(30 - auditfiles.SEGMENTS_MAX, 30))]


async def test_log_that_cannot_be_created_at_the_start_is_written_later(tmp_path: Path) -> None:
    (tmp_path / "audit").touch()
    async with running(tmp_path / "audit", ManualClock()) as log:
        log.add_change(Entry(1.0, "service-remove"))
        assert "cannot be written" in (await log.search(EVERYTHING, "m1"))[0].error
        (tmp_path / "audit").unlink()
    assert [one.action for one in await stored(tmp_path / "audit")] == ["service-remove"]


@settings(max_examples=40, deadline=None)
@given(
    st.lists(st.lists(st.sampled_from("ab"), min_size=1, max_size=4), max_size=7), st.integers(1, 5)
)
def test_pages_have_each_matching_entry_once(batches: list[list[str]], limit: int) -> None:
    """The last batch is still in memory."""
    with (
        tempfile.TemporaryDirectory() as place,
        mock.patch.object(auditfiles, "SEGMENT_BYTES_MAX", 500),
    ):
        files = AuditFiles(Path(place))
        files.open()
        *written, pending = [[Entry(1.0, "x", user=user) for user in one] for one in batches] or [
            []
        ]
        for entries in written:
            files.append(entries, 0)
        users = [user for batch in batches for user in batch]
        expected = [number for number, user in enumerate(users, 1) if user == "a"]

        def page(**more: object) -> tuple[api.AuditExcerpt, list[int]]:
            query = api.AuditQuery(user="a", limit=limit, **more)
            found = files.search("requests", query, "m1", pending)
            return found, [one.number for one in merge([NodeLogs("m1", "m1", [found])])]

        newest, numbers = page()
        assert (numbers, newest.truncated) == (expected[-limit:], len(expected) > limit)
        found, numbers = page(forward=True)
        while found.truncated:
            found, more = page(forward=True, after={"m1.requests": found.position})
            numbers += more
        assert numbers == expected
        assert found.position == newest.position == len(users)


def log_of(log: str, *entries: Entry, query: api.AuditQuery = EVERYTHING) -> api.AuditExcerpt:
    data, last = b"", START
    for entry in entries:
        line, last = encode(last, entry)
        data += line
    return search([data], log, query)


def test_change_in_the_logs_of_all_managers_is_listed_once_with_its_user() -> None:
    cluster = api.Cluster(meta={"updated_at": {"seconds": 10}})
    rotations = [Entry(10.0, "token-rotate", detail=role) for role in ("worker", "manager")]
    refusal = Entry(30.0, "node-join", result=REFUSED)
    leader = log_of(
        "swarm",
        Entry(5.0, "node-join", "w1", address="10.0.0.7"),
        *rotations,
        Entry(20.0, "token-revoke", detail="token t1"),
        refusal,
        refusal,
    )
    follower = log_of(
        "swarm",
        Entry(5.0, "node-join", "w1"),
        *rotations,
        Entry(20.4, "token-revoke", detail="token t1"),  # by its own clock
    )
    requests = log_of(
        "requests",
        Entry(10.1, "swarm-update", user="alice", change=updated(cluster)),
        Entry(20.1, "token-revoke", user="bob", change=removed("t1")),
        Entry(25.0, "node-update", user="bob", change="updated w1 only its labels"),
    )
    nodes = [NodeLogs("1", "m1", [leader]), NodeLogs("2", "m2", [follower, requests])]
    for order in (nodes, nodes[::-1]):
        assert [(one.action, one.user or one.address) for one in merge(order)] == [
            ("node-join", "10.0.0.7"),
            ("token-rotate", "alice"),
            ("token-rotate", "alice"),
            ("token-revoke", "bob"),
            ("node-update", "bob"),
            ("node-join", ""),
            ("node-join", ""),
        ]


def test_service_name_finds_its_tasks_too() -> None:
    names = [("service", "web"), ("task", "web.1.x"), ("service", "web.2"), ("task", "webs.1.x")]
    entries = (Entry(1.0, "x", kind=kind, object_name=name) for kind, name in names)
    found = log_of("requests", *entries, query=api.AuditQuery(objects=["web"], limit=9))
    assert [one.object_name for one in merge([NodeLogs("", "", [found])])] == ["web", "web.1.x"]


def test_stack_name_finds_its_objects() -> None:
    names = ["shop_web", "shop_web_db", "shopping_web"]
    entries = [Entry(1.0, "x", kind="service", object_name=name) for name in names]
    for text, expected in (("shop", names[:2]), ("shop_web", names[:1])):
        found = log_of("requests", *entries, query=api.AuditQuery(objects=[text], limit=9))
        assert [one.object_name for one in merge([NodeLogs("", "", [found])])] == expected


def test_line_of_an_earlier_version_is_read_and_written_as_before() -> None:
    body = (
        b'{"Number":1,"Time":"1970-01-01T00:01:30.5Z","Action":"node-join","Result":"ok",'
        b'"Node":"w1","Detail":"as worker","By":"m1","Address":"10.0.0.1","Previous":"%s"}'
    ) % (b"0" * 64)
    line = sha256(body).hexdigest().encode() + b" " + body + b"\n"
    (found,) = merge([NodeLogs("", "", [search([line], "swarm", EVERYTHING)])])
    assert (found.action, found.kind, found.object_id, found.user) == (
        "node-join",
        "node",
        "w1",
        "",
    )
    assert encode(START, Entry(90.5, "node-join", "w1", "as worker", "m1", "10.0.0.1"))[0] == line
