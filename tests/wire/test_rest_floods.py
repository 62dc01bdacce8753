"""What the many requests of one viewer or deployer can cost a manager."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL
from tests.harness.waiting import eventually
from tests.wire.users_kit import Connection, Credentials, Manager, a_swarm


class SlowLeader:
    """A manager with the deployer `ci`. Calls of the method `held` wait until `gate` is set."""

    def __init__(self, manager: Manager, user: Credentials) -> None:
        self.manager, self.user = manager, user
        self.held, self.calls, self.gate = "", 0, asyncio.Event()
        self.requests: list[asyncio.Task[Any]] = []  # of the user, once they are authenticated
        self._unary, self._run = manager.backend.client.unary, manager.api.context.fair_share.run

    async def unary(self, method: str, request: Any, **options: Any) -> Any:
        if method == f"Control/{self.held}":
            self.calls += 1
            await self.gate.wait()
        return await self._unary(method, request, **options)

    def run(self, user: str, request: Any) -> Any:
        if (task := asyncio.current_task()) and task not in self.requests:
            self.requests.append(task)
        return self._run(user, request)

    async def send(self, line: str, body: str = "", header: str = "") -> Connection:
        """Send a request on a new connection, and return when the manager has taken it up."""
        connection, before = await self.manager.connect(self.user), len(self.requests)
        length = header or f"Content-Length: {len(body)}"
        head = (f"{line} HTTP/1.1", "Host: api", "Content-Type: application/json", length)
        connection.writer.write("\r\n".join([*head, "", body]).encode())
        await eventually(lambda: len(self.requests) > before)
        return connection

    async def wait_pending(self, count: int) -> None:
        await eventually(lambda: sum(not task.done() for task in self.requests) == count)


@pytest.fixture
async def leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SlowLeader]:
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager()
        made = SlowLeader(manager, await manager.user("ci", "deployer", Stacks=["a"]))
        monkeypatch.setattr(manager.backend.client, "unary", made.unary)
        monkeypatch.setattr(manager.api.context.fair_share, "run", made.run)
        yield made


async def status_of(connection: Connection) -> int:
    return int((await connection.reader.readline()).split()[1])


async def test_queued_writes_of_a_revoked_user_are_not_made(leader: SlowLeader) -> None:
    leader.held, connections = "CreateSecret", []
    for number in range(4):
        spec = {"Name": f"a_{number}", "Labels": {NAMESPACE_LABEL: "a"}, "Data": "eA=="}
        connections.append(await leader.send("POST /secrets/create", json.dumps(spec)))
        await eventually(lambda: leader.calls)
    await leader.manager.call("DELETE", "/swarmd/users/ci")
    for connection in connections:
        await connection.ended()
    leader.gate.set()
    await leader.wait_pending(0)
    assert leader.manager.backend.read(lambda view: view.count(api.Secret)) == 1


async def test_no_read_waits_behind_abandoned_ones(leader: SlowLeader) -> None:
    leader.held = "ListTasks"
    for _ in range(4):
        connection = await leader.send("GET /tasks")
        await eventually(lambda: leader.calls)
        connection.writer.transport.abort()
    await leader.wait_pending(1)  # the one at the leader keeps its turn
    leader.gate.set()
    assert await status_of(await leader.send("GET /tasks")) == 200
    assert leader.calls == 2


@pytest.mark.parametrize(("role", "status"), [("viewer", 403), ("deployer", 404)])
async def test_look_ups_for_refused_requests_take_turns(
    leader: SlowLeader, monkeypatch: pytest.MonkeyPatch, role: str, status: int
) -> None:
    monkeypatch.setattr("swarmd.engineapi.audit.LOOKUP_TIMEOUT_SECONDS", 3600)
    leader.held = "ListTasks"
    if role == "viewer":
        leader.user = await leader.manager.user("ann", role)
    connections = [await leader.send("POST /swarmd/tasks/none/exec") for _ in range(4)]
    await eventually(lambda: leader.calls)
    assert leader.calls == 1
    leader.gate.set()
    assert [await status_of(connection) for connection in connections] == [status] * 4


@pytest.mark.parametrize("header", [f"Content-Length: {4 << 20}", "Transfer-Encoding: chunked"])
async def test_large_requests_of_a_user_are_limited(leader: SlowLeader, header: str) -> None:
    uploads = [await leader.send("POST /configs/create", header=header) for _ in range(9)]
    assert await asyncio.wait_for(status_of(uploads[-1]), 20) == 429
    assert await status_of(await leader.send("GET /configs")) == 200
    for upload in uploads:
        upload.writer.transport.abort()
    await leader.wait_pending(0)
    assert await status_of(await leader.send("POST /configs/create", "x" * (1 << 20))) == 400


async def test_unread_responses_of_a_user_are_limited(leader: SlowLeader) -> None:
    for number in range(36):
        labels = {"text": "x" * (1 << 20)}
        spec = {"annotations": {"name": f"c{number}", "labels": labels}}
        leader.manager.backend.client.harness.add(api.Config(id=f"c{number}", spec=spec))
    unread = await leader.send("GET /configs")
    assert await status_of(unread) == 200
    assert await status_of(await leader.send("GET /configs/c0")) == 429
    unread.writer.transport.abort()
    await leader.wait_pending(0)
    assert await status_of(await leader.send("GET /configs/c0")) == 200


def head_with(kilobytes: int) -> bytes:
    """Return the head of a request with so many kB of headers, without the final empty line."""
    headers = (b"X-%d: %s\r\n" % (number, b"x" * 1000) for number in range(kilobytes))
    return b"GET /_ping HTTP/1.1\r\nHost: api\r\n" + b"".join(headers)


@pytest.mark.parametrize("end", [b"", b"\r\n"], ids=["unfinished", "complete"])
async def test_headers_are_limited_for_each_request(leader: SlowLeader, end: bytes) -> None:
    connection = await leader.manager.connect(leader.user)
    for _ in range(3):
        connection.writer.write(head_with(25) + b"\r\n")
        await connection.reader.readuntil(b"200 OK")
    connection.writer.write(head_with(40) + end)
    await connection.ended()
