"""What the REST API writes to the audit log, and /swarmd/audit."""

from __future__ import annotations

import asyncio
import errno
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from swarmd import api
from swarmd.base.clock import ManualClock
from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.audit import START, Entry, StoredLog, encode
from swarmd.cluster.audit.search import NodeLogs
from swarmd.daemon.config import UIOptions
from swarmd.daemon.ui import serve_ui
from swarmd.engineapi import TcpListen, usersessions
from swarmd.engineapi.authentication import acting_as
from swarmd.engineapi.engineactions import engine_action
from swarmd.manager.audit import requestlog
from swarmd.manager.audit.files import AuditFiles
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.transport.http.server import RawServer
from tests.harness.lab.daemons import free_port
from tests.harness.waiting import eventually
from tests.wire.rest_kit import WORKER, FakeBackend, Rest, serving
from tests.wire.users_kit import Credentials, a_swarm

ME = f"uid={os.getuid()}"
SECRET = "hunter2"
SHOP = {"com.docker.stack.namespace": "shop"}
TOKEN = f"SWMTKN-1-{'a' * 50}-{SECRET}{'b' * 18}"
WEB = api.Service(
    id="service1", spec={"annotations": {"name": "web"}, "task": {"container": {"image": "old"}}}
)
OUTBOUND = api.Network(id="n1", spec={"annotations": {"name": "shop_outbound", "labels": SHOP}})
SPEC = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "a", "Env": [f"P={SECRET}"]}}}
CHANGE = "image old to a; replicas 0 to 1; variables +P"


def kept(*entries: Entry) -> StoredLog:
    lines, last = [], START
    for entry in entries:
        line, last = encode(last, entry)
        lines.append(line.removesuffix(b"\n"))
    return StoredLog(1, last, lines)


async def engine_route(request: web.BaseRequest) -> web.StreamResponse:
    """Respond as an engine with one container does."""
    path = request.path.removeprefix("/v1.41")
    if path in ("/_ping", "/info"):
        return web.json_response({}, headers={"Api-Version": "1.41"})
    if path in ("/containers/db/json", "/containers/c0ffee/json"):
        return web.json_response({"Id": "c0ffee", "Name": "/db"})
    if path == "/exec/e1/json":
        return web.json_response({"ContainerID": "c0ffee"})
    if path == "/volumes/create":
        return web.json_response({"Name": "data", "Options": {"o": SECRET}}, status=201)
    if path in ("/containers/create", "/containers/db/exec"):
        return web.json_response({"Id": "new1"}, status=201)
    if path == "/exec/e1/start":
        assert request.transport is not None
        request.transport.write(b"HTTP/1.1 101 UPGRADED\r\nUpgrade: tcp\r\n\r\n")
        await eventually(lambda: request.transport is None)
    elif path == "/containers/db/stop":
        await eventually(lambda: request.transport is None)
    elif path == "/build":
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b'{"errorDetail":{"message":"%s"}}' % SECRET.encode())
        return response
    elif "/db" not in path and path != "/images/create":
        return web.json_response({"message": f"no such thing: {SECRET}"}, status=404)
    return web.Response(status=204)


@asynccontextmanager
async def audited(tmp_path: Path) -> AsyncIterator[Rest]:
    """Serve a manager with the service `web`, and an engine. No file may contain `SECRET`."""
    backend = FakeBackend(requests=RequestLog(tmp_path / "audit", ManualClock()))
    cluster = api.Cluster(id="c", root_ca={"join_tokens": {"worker": TOKEN}})
    backend.client.responses |= {
        "Control/ListClusters": api.ListClustersResponse(clusters=[cluster]),
        "Control/ListServices": api.ListServicesResponse(services=[WEB]),
        "Control/CreateNetwork": api.CreateNetworkResponse(network=OUTBOUND),
        "Control/CreateService": api.CreateServiceResponse(service=WEB),
        "Control/UpdateService": lambda request: api.UpdateServiceResponse(
            service=api.Service(id=WEB.id, spec=request.spec)
        ),
        "Control/RemoveService": api.RemoveServiceResponse(),
        "Control/CreateSecret": InvalidArgument(f"bad data {SECRET}"),
        "CA/GetUnlockKey": api.GetUnlockKeyResponse(unlock_key=b"k" * 32),
    }
    path, server = str(tmp_path / "engine.sock"), RawServer(engine_route)
    listener = await asyncio.get_running_loop().create_unix_server(server, path)
    try:
        async with serving(tmp_path, backend, engine=path) as rest:
            yield rest
    finally:
        listener.close()
        await server.shut_down()
    assert not any(SECRET in one.read_text() for one in (tmp_path / "audit").glob("*/*.log"))


@asynccontextmanager
async def as_user(rest: Rest, name: str, role: Role) -> AsyncIterator[Rest]:
    server, path = await RawServer.of(rest.api.application()), f"{rest.path}.{name}"
    factory = acting_as(server, Principal(name, role, ("shop",), address="10.0.0.9"))
    listener = await asyncio.get_running_loop().create_unix_server(factory, path)
    try:
        yield Rest(rest.backend, rest.api, path, rest.clock)
    finally:
        listener.close()
        await server.shut_down()


async def entries(rest: Rest, query: str = "") -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = (await rest.get(f"/swarmd/audit?{query}"))["Entries"]
    return found


async def told(rest: Rest, query: str = "") -> list[str]:
    fields = ("Action", "Result", "Kind", "ObjectID", "ObjectName", "Detail")
    found = await entries(rest, query)
    return [" ".join(filter(None, (entry[name] for name in fields))) for entry in found]


async def until_told(rest: Rest, count: int) -> list[str]:
    async with asyncio.timeout(20):
        while True:
            if len(found := await told(rest)) >= count:
                return found
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("request_line", "body", "expected"),
    [
        ("POST /services/create", SPEC, "service-create ok service service1 web"),
        (
            "POST /services/serv/update?version=1",
            SPEC,
            f"service-update ok service service1 web {CHANGE}",
        ),
        (
            "POST /v1.30/services/web/update?version=1&rollback=previous",
            SPEC,
            f"service-update ok service service1 web rollback: {CHANGE}",
        ),
        ("DELETE /services/web", None, "service-remove ok service service1 web"),
        (f"POST /services/web/update?version={SECRET}", SPEC, "service-update failed service web"),
        ("POST /secrets/create", {"Name": "pw", "Data": "eA=="}, "secret-create failed secret pw"),
        (
            "POST /networks/create",
            {"Name": "host", "Driver": "overlay"},
            "network-create refused network host",
        ),
        (f"DELETE /swarmd/tokens/{TOKEN}", None, "token-revoke failed token [redacted]"),
        ("POST /swarm/unlock", {"UnlockKey": SECRET}, "swarm-unlock failed swarm"),
        ("GET /swarm", None, "swarm-inspect ok swarm c with the join tokens"),
        ("GET /swarm/unlockkey", None, "unlock-key-read ok swarm"),
        ("GET /swarm?tokens=false", None, ""),
        ("GET /services/web", None, ""),
        ("GET /containers/db/logs", None, ""),
        ("POST /containers/db/wait", None, ""),
        (
            "POST /containers/create?name=x",
            {"Env": [SECRET]},
            "container-create ok container new1 x",
        ),
        ("POST /containers/db/exec", {"Cmd": [SECRET]}, "exec-create ok container c0ffee db"),
        ("DELETE /v1.41/containers/db?force=1", None, "container-remove ok container c0ffee db"),
        ("POST /containers/gone/kill", None, "container-kill failed container gone"),
        (
            f"GET /containers/db/%61rchive?path={SECRET}",
            None,
            "container-copy-out ok container c0ffee db",
        ),
        ("POST /volumes/create", {"DriverOpts": {"o": SECRET}}, "volume-create ok volume data"),
        (
            f"POST /images/create?fromImage=me:{SECRET}@host/a&tag=1&fromSrc={SECRET}",
            None,
            "image-pull ok image me[redacted]host/a:1",
        ),
        (f"POST /odd/path?x={SECRET}", None, "engine-change failed engine POST /odd/path"),
    ],
)
async def test_request_has_one_entry_without_secrets(
    tmp_path: Path, request_line: str, body: Any, expected: str
) -> None:
    async with audited(tmp_path) as rest:
        method, target = request_line.split()
        await rest.call(method, target, body, headers={"X-Registry-Auth": SECRET})
        assert await told(rest) == ([expected] if expected else [])
        assert all(entry["User"] == ME for entry in await entries(rest))


@pytest.mark.parametrize(
    ("request_line", "expected"),
    [
        ("GET /v1.41/containers/db/attach/ws", ("container-attach", "db")),
        ("GET /v4.0.0/libpod/containers/db/export", ("container-export", "db")),
        ("PUT /containers/db/archive", ("container-copy-in", "db")),
        ("POST /containers/prune", ("container-prune", "")),
        ("DELETE /containers/wait", ("container-remove", "wait")),
        ("DELETE /containers/db/checkpoints/one", ("engine-change", "")),
        ("DELETE /images/host/a/tag", ("image-remove", "host/a/tag")),
        ("POST /images/host/a:1/push", ("image-push", "host/a:1")),
        ("POST /plugins/a/b/enable", ("plugin-enable", "a/b")),
        ("POST /libpod/play/kube", ("engine-change", "")),
        ("POST /", ("engine-change", "")),
    ],
)
def test_engine_requests_are_named_by_their_paths(
    request_line: str, expected: tuple[str, str]
) -> None:
    method, path = request_line.split()
    found = engine_action(method, path, {})
    assert found.audited and (found.action, found.name) == expected


@pytest.mark.parametrize(
    ("role", "request_line", "expected"),
    [
        (
            Role.VIEWER,
            "DELETE /services/serv",
            "service-remove refused service service1 web needs role:deployer",
        ),
        (Role.VIEWER, "POST /swarmd/backup", "backup-create refused backup needs role:admin"),
        (
            Role.VIEWER,
            "GET /containers/db/logs",
            "engine-read refused engine GET /containers/db/logs needs role:admin",
        ),
        (Role.VIEWER, "GET /swarm", ""),
        (
            Role.DEPLOYER,
            "POST /containers/db/exec",
            "exec-create refused container db needs role:admin",
        ),
        (
            Role.DEPLOYER,
            "POST /services/create",
            "service-create refused service shop_a needs bind:/etc",
        ),
    ],
)
async def test_refusal_names_the_object_and_the_missing_right(
    tmp_path: Path, role: Role, request_line: str, expected: str
) -> None:
    mount = {"Type": "bind", "Source": "/etc", "Target": "/a"}
    container = {"Image": "a", "Env": [f"P={SECRET}"], "Mounts": [mount]}
    spec = {"Name": "shop_a", "Labels": SHOP, "TaskTemplate": {"ContainerSpec": container}}
    async with audited(tmp_path) as rest, as_user(rest, "eve", role) as client:
        method, target = request_line.split()
        await client.call(method, target, spec)
        assert await told(rest, "user=eve") == ([expected] if expected else [])


async def test_client_that_leaves_within_its_body_has_an_entry_but_no_traceback(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with audited(tmp_path) as rest:
        reader, writer = await asyncio.open_unix_connection(rest.path)
        head = "POST /secrets/create HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n"
        writer.write(f"{head}Content-Length: 9\r\n\r\n".encode())
        await reader.readline()
        writer.transport.abort()
        assert await until_told(rest, 1) == ["secret-create interrupted secret"]
    assert "Traceback" not in caplog.text


async def test_user_whom_no_leader_confirms_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(usersessions, "LEASE_SECONDS", 0.0)
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager()
        connection = await manager.connect(await manager.user("ann"))
        manager.backend.client.is_cut_off = True
        assert (await connection.send("DELETE /services/web"))[0] == 503
        [entry] = (await manager.call("GET", "/swarmd/audit?user=ann"))[1]["Entries"]
    assert (entry["Action"], entry["Address"]) == ("service-remove", "127.0.0.1")


async def test_users_and_their_refusals_on_both_listeners_are_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(usersessions, "LEASE_SECONDS", 0.01)
    async with a_swarm(tmp_path) as swarm:
        manager, port, ready = await swarm.manager(), free_port("127.0.0.1"), asyncio.Event()
        listen = TcpListen("127.0.0.1", port)
        swarm.tasks.spawn(serve_ui(UIOptions("", changes=True), listen, manager.api, ready), "ui")
        await ready.wait()
        ann = await manager.user("ann", "deployer", Stacks=["shop"])
        bob = await manager.user("bob", TTL=60 * 10**9)

        async def ask(client: Credentials, *headers: str) -> None:
            for listener in manager.port, port:
                swarm.clock.advance(1)
                connection = await manager.connect(client, port=listener)
                assert (await connection.send("GET /info", *headers))[0] == 403

        await ask(ann, "Origin: https://evil.example")
        await manager.call("DELETE", "/swarmd/users/ann")
        await ask(ann)
        swarm.clock.advance(60)
        await ask(bob)
        found = (await manager.call("GET", "/swarmd/audit"))[1]["Entries"]
    lines = {(one["Action"], one["ObjectName"], one["User"], one["Detail"]) for one in found}
    assert len(found) == 9 and lines == {
        ("user-create", "ann", ME, "deployer stack:shop"),
        ("user-create", "bob", ME, "admin"),
        ("info", "", "ann", "foreign origin"),
        ("ui-request", "", "ann", "requests from other pages are refused"),
        ("user-revoke", "ann", ME, ""),
        ("info", "", "ann", "revoked"),
        ("ui-request", "", "ann", "revoked"),
        ("info", "", "bob", "expired"),
        ("ui-request", "", "bob", "expired"),
    }
    assert {one["Address"] for one in found if one["Result"] == "refused"} == {"127.0.0.1"}


async def test_exec_is_recorded_at_its_start_and_at_its_end(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest:
        reader, writer = await asyncio.open_unix_connection(rest.path)
        writer.write(b"POST /exec/e1/start HTTP/1.1\r\nHost: a\r\nUpgrade: tcp\r\n\r\n")
        assert b" 101 " in await reader.readuntil(b"\r\n\r\n")
        assert await told(rest) == ["exec-start ok container c0ffee db"]
        rest.clock.advance(90)
        writer.close()
        assert (await until_told(rest, 2))[1:] == [
            "exec-start-end ok container c0ffee db after 90s"
        ]


async def test_backup_is_recorded_while_its_client_does_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def backup() -> bytes:
        return bytes(16 << 20)

    async with audited(tmp_path) as rest:
        monkeypatch.setattr(rest.backend, "backup", backup, raising=False)
        reader, writer = await asyncio.open_unix_connection(rest.path)
        writer.write(b"POST /swarmd/backup HTTP/1.1\r\nHost: a\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n")
        assert await told(rest) == ["backup-create ok backup"]
        writer.transport.abort()
        assert (await until_told(rest, 2))[1] == "backup-create-end interrupted backup after 0s"


async def test_build_that_fails_in_its_stream_has_a_second_entry(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest:
        await rest.call("POST", f"/build?t=app&buildargs={SECRET}")
        assert await until_told(rest, 2) == [
            "image-build ok image app",
            "image-build-end failed image app after 0s",
        ]


@pytest.mark.parametrize(
    ("head", "expected"),
    [
        (
            "POST /services/web/update?version=1 HTTP/1.1\r\nContent-Length: 99",
            "service-update interrupted service web",
        ),
        ("POST /containers/db/stop HTTP/1.1", "container-stop interrupted container c0ffee db"),
    ],
    ids=["in its body", "while the engine works"],
)
async def test_client_that_disconnects_leaves_an_entry(
    tmp_path: Path, head: str, expected: str
) -> None:
    async with audited(tmp_path) as rest:
        _, writer = await asyncio.open_unix_connection(rest.path)
        writer.write(f"{head}\r\nHost: a\r\n\r\n".encode())
        await writer.drain()
        writer.close()
        assert await until_told(rest, 1) == [expected]


async def test_names_cannot_add_lines_or_make_long_ones(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest:
        await rest.call("POST", "/containers/a%0Ab%1B%5B2J%FF/kill")
        await rest.call("POST", "/secrets/create", {"Name": "\N{SPOUTING WHALE}" * 100_000})
        assert (await entries(rest))[0]["ObjectName"].startswith("a\nb\x1b[2J")
    (file,) = (tmp_path / "audit").glob("*/*.log")
    lines = file.read_text().split("\n")[:-1]
    assert len(lines) == 2 and all(line.isprintable() and len(line) < 700 for line in lines)


async def test_entries_are_filtered_and_followed(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest, as_user(rest, "alice", Role.ADMIN) as alice:
        began = rest.clock.now()
        for client, target in (
            (rest, "/services/web"),
            (alice, "/containers/db"),
            (alice, "/nodes/x"),
        ):
            await client.call("DELETE", target)
            rest.clock.advance(60)
        for query, expected in {
            "user=alice": "container node",
            "user=ali": "",
            "object=web": "service",
            "object=c0ffe": "container",
            "object=c0": "",
            "object=node&user=alice": "node",
            f"since={began + 60}": "container node",
            f"since={began + 60.5}": "node",
            f"until={began + 60}": "service container",
            "since=90s": "node",
            "limit=2": "container node",
        }.items():
            assert [one["Kind"] for one in await entries(rest, query)] == expected.split(), query
        assert (await entries(rest, "user=alice"))[0]["Address"] == "10.0.0.9"
        cursor = (await rest.get("/swarmd/audit"))["Cursor"]
        assert await told(rest, f"after={cursor}") == []
        await rest.call("GET", "/swarm/unlockkey")
        assert await told(rest, f"after={cursor}") == ["unlock-key-read ok swarm"]


async def test_viewer_learns_who_changed_a_service_and_nothing_else(tmp_path: Path) -> None:
    async with (
        audited(tmp_path) as rest,
        as_user(rest, "alice", Role.ADMIN) as alice,
        as_user(rest, "vic", Role.VIEWER) as viewer,
    ):
        rest.backend.other_logs = [NodeLogs("n2", "m2", error="did not respond")]
        await rest.call("POST", "/services/create", SPEC)
        await alice.call("POST", "/services/web/update?version=1", SPEC)
        await rest.call("POST", "/services/web/update?version=1&rollback=x", SPEC)
        found = await viewer.get("/swarmd/services/web/audit?limit=1")
        (entry,) = found["Entries"]
        assert entry.pop("Time")
        assert entry == {"Action": "service-update", "User": "alice", "Detail": CHANGE}
        assert found["Warnings"] == ["manager m2 did not respond"]


async def test_refusal_is_recorded_with_the_missing_right(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest, as_user(rest, "dana", Role.DEPLOYER) as deployer:
        labelled = {**SPEC, "Name": "bank_web", "Labels": {"com.docker.stack.namespace": "bank"}}
        await deployer.call("POST", "/services/create", labelled)
        (entry,) = await entries(rest)
        assert (entry["Status"], entry["Detail"]) == (403, "needs stack:bank")


async def test_full_disk_stops_deployers_only_when_entries_would_be_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(requestlog, "PENDING_MAX", 2)
    async with audited(tmp_path) as rest, as_user(rest, "dana", Role.DEPLOYER) as deployer:
        labelled = {**SPEC, "Name": "shop_web", "Labels": SHOP}
        with monkeypatch.context() as disk:
            disk.setattr(AuditFiles, "append", full)
            replies = [await deployer.call("POST", "/services/create", labelled) for _ in range(3)]
            assert [reply.status for reply in replies] == [201, 201, 503]
            assert (await rest.call("DELETE", "/services/web")).status == 200
            found = await rest.get("/swarmd/audit")
            assert [one["Status"] for one in found["Entries"]] == [201, 201, 503]
            assert "cannot be written (No space left on device)" in found["Warnings"][0]
            assert "audit log cannot be written" in json.dumps(
                (await rest.get("/info"))["Warnings"]
            )
        assert (await rest.get("/swarmd/audit"))["Warnings"] == []
    async with audited(tmp_path) as rest:
        gaps = [line for line in await told(rest) if line.startswith("log-gap")]
        assert gaps == ["log-gap ok 1 requests were not recorded: the log could not be written"]


async def test_deployer_cannot_push_its_entries_out_of_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmd.engineapi.audit.CHANGES_BURST", 2)
    async with (
        audited(tmp_path) as rest,
        as_user(rest, "dana", Role.DEPLOYER) as dana,
        as_user(rest, "dave", Role.DEPLOYER) as dave,
    ):

        async def statuses(*clients: Rest) -> list[int]:
            spec = {**SPEC, "Name": "shop_web", "Labels": SHOP}
            return [(await one.call("POST", "/services/create", spec)).status for one in clients]

        assert await statuses(dana, dana, dana, dave) == [201, 201, 429, 201]
        assert await statuses(rest, rest, rest) == [201, 201, 201]
        assert (await dana.call("GET", "/services")).status == 200
        logs = sorted(one["Log"] for one in await entries(rest, "user=dana"))
        assert logs == ["refusals", "requests", "requests"]
        rest.clock.advance(5)
        assert await statuses(dana, dana) == [201, 429]


async def test_bad_queries_are_refused_and_a_worker_says_what_it_shows(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest:
        for query in ("after=x", "after=7", "limit=1001", "limit=-1", "since=soon"):
            assert (await rest.call("GET", f"/swarmd/audit?{query}")).status == 400, query
        assert await told(rest, f"until={'9' * 30}&user=%FF") == []
        rest.backend.state = WORKER
        assert (
            "only the requests to its own API" in (await rest.get("/swarmd/audit"))["Warnings"][0]
        )
        rest.backend.fails["search_audit"] = Unavailable("the audit log is closed")
        reply = await rest.call("GET", "/swarmd/audit")
        assert (reply.status, reply.message) == (503, "the audit log is closed")


async def test_tokens_are_as_old_as_their_rotation_or_the_log(tmp_path: Path) -> None:
    backend = FakeBackend()
    clusters = api.ListClustersResponse(clusters=[api.Cluster(id="c")])
    backend.client.responses["Control/ListClusters"] = clusters
    async with serving(tmp_path, backend) as rest:
        assert (await rest.get("/swarmd/tokens"))["PermanentSince"] == {}
        backend.kept = kept(Entry(0.0, "swarm-begin"), Entry(60.0, "token-rotate", detail="worker"))
        since = (await rest.get("/swarmd/tokens"))["PermanentSince"]
    assert since == {"worker": "1970-01-01T00:01:00Z", "manager": "1970-01-01T00:00:00Z"}


async def test_writes_that_change_nothing_have_no_entry(tmp_path: Path) -> None:
    async with audited(tmp_path) as rest:
        responses = rest.backend.client.responses
        stored = api.Secret(id="s1", spec={"annotations": {"name": "pw"}})
        responses["Control/UpdateService"] = api.UpdateServiceResponse(service=WEB)
        responses["Control/GetSecret"] = api.GetSecretResponse(secret=stored)
        responses["Control/UpdateSecret"] = InvalidArgument("update out of sequence")
        assert (await rest.call("POST", "/services/web/update?version=1", SPEC)).status == 200
        compared = await rest.call("POST", "/secrets/s1/update?version=0", {"Name": "pw"})
        assert "out of sequence" in compared.message
        responses["Control/UpdateSecret"] = api.UpdateSecretResponse()
        for labels in ({}, {"a": "b"}):
            await rest.call(
                "POST", "/secrets/s1/update?version=1", {"Name": "pw", "Labels": labels}
            )
        assert await told(rest) == ["secret-update ok secret s1 pw"]
