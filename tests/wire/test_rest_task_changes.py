"""GET /swarmd/tasks/changes: each change of a task on a line, until the reader must start again."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from swarmd import api
from swarmd.base.aio import ChannelClosed
from swarmd.engineapi.backend import TaskChange
from swarmd.engineapi.convert.task import task_row
from swarmd.engineapi.routes import taskchanges
from swarmd.transport.http.client import UnixClient
from tests.wire.rest_kit import WORKER, FakeBackend, serving
from tests.wire.test_rest_networks import created, listening

PATH = "/v1.41/swarmd/tasks/changes"


def a_task(name: str) -> api.Task:
    """Return a task with this id."""
    return api.Task(id=name, service_id="web")


async def test_changes_arrive_line_by_line_until_the_watch_ends(tmp_path: Path) -> None:
    backend = FakeBackend()
    async with asyncio.timeout(20), serving(tmp_path, backend) as rest:
        listed = api.ListTasksResponse(tasks=[a_task("t1")])
        backend.client.responses["Control/ListTasks"] = listed
        [same] = await rest.get("/v1.41/tasks")
        connection = await UnixClient(rest.path, "api").open()
        connection.send_head("GET", PATH, [("Host", "x")])
        head = await connection.head()
        assert (head.status, head.header("Content-Type")) == (200, "application/x-ndjson")
        backend.tasks.put_nowait([TaskChange("create", a_task("t1"))])
        pieces = connection.body()
        assert json.loads(await anext(pieces)) == {"Action": "create", "Task": same}
        backend.tasks.put_nowait(
            [TaskChange("update", a_task("t2")), TaskChange("remove", a_task("t1"))]
        )
        lines = (await anext(pieces)).splitlines()
        assert [json.loads(line)["Action"] for line in lines] == ["update", "remove"]
        backend.tasks.close()
        assert [piece async for piece in pieces] == []
        await connection.close()


@pytest.mark.parametrize("lines", [[], ["ab"], ["ab", "c"]])
async def test_the_list_of_tasks_comes_before_their_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lines: list[str]
) -> None:
    monkeypatch.setattr(taskchanges, "ROWS_PER_LINE", 2)
    hidden = a_task("x")
    hidden.spec.attachment.container_id = "c1"
    backend = FakeBackend(stored_tasks=[hidden, *map(a_task, "".join(lines))])
    backend.tasks.put_nowait([TaskChange("create", a_task("new"))])
    backend.tasks.put_nowait([])
    async with asyncio.timeout(20), serving(tmp_path, backend) as rest:
        reply = await rest.call("GET", f"{PATH}?list=1")
    *listed, change = map(json.loads, reply.body.splitlines())
    assert ["".join(row[0] for row in line["Rows"]) for line in listed] == [*lines, ""]
    assert change["Task"]["ID"] == "new"


async def test_a_watch_ends_with_its_reader(tmp_path: Path) -> None:
    backend = FakeBackend()
    async with asyncio.timeout(20), serving(tmp_path, backend) as rest:
        connection = await UnixClient(rest.path, "api").open()
        connection.send_head("GET", PATH, [("Host", "x")])
        await connection.head()
        await connection.close()
        with pytest.raises(ChannelClosed):
            await backend.tasks.get()


async def test_a_reader_that_is_too_slow_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(taskchanges, "WRITE_SECONDS", 0)
    backend, large = FakeBackend(), a_task("t1")
    large.status.err = "x" * (1 << 22)  # more than all buffers on the way
    async with asyncio.timeout(20), serving(tmp_path, backend) as rest:
        connection = await UnixClient(rest.path, "api").open()
        connection.send_head("GET", PATH, [("Host", "x")])
        await connection.head()
        backend.tasks.put_nowait([TaskChange("update", large)])
        with pytest.raises(ConnectionError):
            assert [piece async for piece in connection.body()]
        await connection.close()


async def test_a_worker_refuses(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend(state=WORKER)) as rest:
        reply = await rest.call("GET", PATH)
        assert reply.status == 503
        assert "not a swarm manager" in reply.message


async def test_a_page_gets_events_in_the_same_response(tmp_path: Path) -> None:
    """Past and new ones. Browsers allow few connections, so each page must need only one."""
    backend, at = FakeBackend(), 1795278433
    async with asyncio.timeout(20), serving(tmp_path, backend) as rest:
        async with listening(rest) as stream:
            backend.messages.put_nowait(created("network", "past", at))
            await stream.next()
        connection = await UnixClient(rest.path, "api").open()
        connection.send_head("GET", f"{PATH}?events={at - 1}", [("Host", "x")])
        await connection.head()
        pieces = connection.body()
        assert json.loads(await anext(pieces))["Actor"]["ID"] == "id-past"
        backend.messages.put_nowait(created("network", "new", at + 1))
        assert json.loads(await anext(pieces))["Actor"]["ID"] == "id-new"
        backend.tasks.put_nowait([TaskChange("create", a_task("t1"))])
        assert json.loads(await anext(pieces))["Task"]["ID"] == "t1"
        await connection.close()
        with pytest.raises(ChannelClosed):
            await backend.tasks.get()
        assert (await rest.call("GET", f"{PATH}?events=soon")).status == 400


@pytest.mark.parametrize("seconds", [2**62, -(2**62)])
def test_a_row_has_no_time_that_a_browser_refuses(seconds: int) -> None:
    task, timeless = a_task("t1"), a_task("t1")
    task.status.timestamp.seconds = seconds
    timeless.status.ClearField("timestamp")
    assert task_row(task) == task_row(timeless)
