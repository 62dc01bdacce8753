"""Who the REST API takes its clients for: users, their revocation, and the operator's own CA."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from swarmctl.userfiles import new_key_and_csr
from swarmd import api
from swarmd.cluster.access import authority, users
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.ca import certificates, chains, keys
from swarmd.cluster.ca.root import new_root
from swarmd.daemon.config import UIOptions
from swarmd.daemon.ui import serve_ui
from swarmd.engineapi import TcpListen, usersessions
from swarmd.engineapi.authentication import CertificateRoles
from swarmd.engineapi.listenertls import ADDRESSES_SECONDS, ListenerTLS
from swarmd.gocompat.durations import SECOND
from swarmd.transport.connections.tls import load_pair
from tests.harness.ca.tlsfiles import Authority
from tests.harness.lab.daemons import free_port
from tests.wire.rest_kit import INACTIVE, LOCKED, MANAGER, WORKER, an_interface
from tests.wire.users_kit import Connection, Credentials, Manager, a_swarm

WHOAMI = "GET /swarmd/whoami"
DAY = 24 * 3600


@pytest.fixture(autouse=True)
def short_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usersessions, "LEASE_SECONDS", 0.1)
    monkeypatch.setattr(usersessions, "REFRESH_SECONDS", 0.05)


def own_files(own: Authority, ca: Path | None = None) -> TcpListen:
    server = own.issue("server")
    return TcpListen("127.0.0.1", 0, str(ca or own.ca), str(server.cert), str(server.key))


def lenient(client: Credentials) -> ssl.SSLContext:
    """Return settings that accept the operator's certificates, which lack key identifiers."""
    context = client.context()
    context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


async def test_client_of_the_unix_socket_is_an_admin_named_by_its_uid(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        _, me = await (await swarm.manager()).call("GET", "/swarmd/whoami")
    assert me == {"Name": f"uid={os.getuid()}", "Role": "admin", "Stacks": [], "Grants": []}


async def test_user_of_one_manager_is_known_to_all(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        first, second = await swarm.manager(), await swarm.manager()
        ci = await first.user("ci", "deployer", Stacks=["shop"], Grants=["secret:db"])
        expected = {"Name": "ci", "Role": "deployer", "Stacks": ["shop"], "Grants": ["secret:db"]}
        assert await first.whoami(ci) == await second.whoami(ci) == (200, expected)
        _, listed = await second.call("GET", "/swarmd/users")
        assert [(one["Name"], one["State"]) for one in listed] == [("ci", "valid")]
        assert "PRIVATE" not in json.dumps(listed) + ci.ca + ci.cert


async def test_first_users_at_the_same_time_get_one_ca(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        managers = [await swarm.manager() for _ in range(3)]
        made = await asyncio.gather(*(one.user(f"u{n}") for n, one in enumerate(managers)))
        assert [(await managers[0].whoami(one))[0] for one in made] == [200] * 3


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"Name": ""}, "invalid user name"),
        ({"Name": "Alice"}, "lower-case"),
        ({"Name": "uid=0"}, "invalid user name"),
        ({"Name": "cert:ci"}, "invalid user name"),
        ({"Name": "a\n"}, "invalid user name"),
        ({"Name": "task"}, "reserved"),
        ({"Role": ""}, "invalid role"),
        ({"Role": "admin", "Stacks": ["shop"]}, "only a deployer"),
        ({"Role": "deployer", "Stacks": ["shop*"]}, "invalid stack name"),
        ({"Role": "deployer", "Stacks": [""]}, "invalid stack name"),
        ({"Role": "deployer", "Grants": ["db"]}, "invalid grant"),
        ({"TTL": 0}, "between one second and ten years"),
        ({"TTL": 4000 * DAY * SECOND}, "between one second and ten years"),
        ({"CSR": "x"}, "invalid CSR"),
    ],
)
async def test_invalid_user_stores_nothing(
    tmp_path: Path, change: dict[str, Any], text: str
) -> None:
    async with a_swarm(tmp_path) as swarm:
        request = {"Name": "ann", "Role": "viewer", "CSR": new_key_and_csr()[1], **change}
        status, error = await (await swarm.manager()).call("POST", "/swarmd/users", request)
        assert status == 400 and text in error["message"]
        assert swarm.harness.store.view().all(api.Resource) == []


async def echo_engine(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    if b"Upgrade" in await reader.readuntil(b"\r\n\r\n"):
        writer.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        while data := await reader.read(100):
            writer.write(data)
    else:
        writer.write(b"HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Length: 2\r\n\r\nOK")
    writer.close()


async def open_all_kinds(manager: Manager, client: Credentials) -> list[Connection]:
    """Return an idle connection, a stream and a hijacked connection."""
    idle, stream, raw = [await manager.connect(client) for _ in range(3)]
    assert (await idle.send(WHOAMI))[0] == 200
    assert (await stream.send("GET /swarmd/tasks/changes"))[0] == 200
    upgrade = ("Connection: Upgrade", "Upgrade: tcp")
    assert (await raw.send("POST /containers/c/attach", *upgrade))[0] == 101
    raw.writer.write(b"hi")
    assert await raw.reader.readexactly(2) == b"hi"
    return [idle, stream, raw]


@pytest.mark.parametrize(
    ("end", "status", "text"),
    [
        ("revoke", 403, "user ann was revoked"),
        ("recreate", 403, "replaced by a newer one"),
        ("renew", 403, "replaced by a newer one"),
        ("expire", 403, "has expired"),
        ("demote", 200, '"viewer"'),
    ],
)
async def test_end_of_rights_holds_on_other_managers_and_ends_connections(
    tmp_path: Path, end: str, status: int, text: str
) -> None:
    engine = str(tmp_path / "engine.sock")
    async with await asyncio.start_unix_server(echo_engine, engine), a_swarm(tmp_path) as swarm:
        first, second = await swarm.manager(), await swarm.manager(engine=engine)
        ann, bob = await first.user("ann", TTL=60 * SECOND), await first.user("bob")
        hers, (his, *_) = await open_all_kinds(second, ann), await open_all_kinds(second, bob)
        if end in ("revoke", "recreate"):
            assert (await first.call("DELETE", "/swarmd/users/ann"))[0] == 204
        if end == "recreate":
            assert (await second.whoami(await first.user("ann")))[0] == 200
        elif end == "renew":
            assert (await second.whoami(await first.issue("/swarmd/users/ann/renew")))[0] == 200
        elif end == "expire":
            swarm.clock.advance(61)
        elif end == "demote":
            version = (await first.call("GET", "/swarmd/users/ann"))[1]["Version"]["Index"]
            path = f"/swarmd/users/ann/update?version={version}"
            assert (await first.call("POST", path, {"Role": "viewer"}))[0] == 200
            assert (await first.call("POST", path, {"Role": "admin"}))[0] == 400  # out of sequence
        got = await second.whoami(ann)
        assert got[0] == status and text in json.dumps(got[1])
        for connection in hers:
            await connection.ended()
        assert (await his.send(WHOAMI))[0] == 200


async def test_certificate_that_expired_long_ago_is_told_so(tmp_path: Path) -> None:
    async with a_swarm(tmp_path, ago=2 * DAY) as swarm:
        manager = await swarm.manager()
        ann = await manager.user("ann", TTL=DAY * SECOND)
        swarm.clock.advance(2 * DAY)
        status, error = await manager.whoami(ann)
        assert status == 403 and "swarmctl user renew ann" in error["message"]


async def test_manager_that_is_cut_off_fails_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with a_swarm(tmp_path) as swarm:
        first, second = await swarm.manager(), await swarm.manager()
        ann = await first.user("ann")
        idle, stream = await second.connect(ann), await second.connect(ann)
        assert (await idle.send(WHOAMI))[0] == 200
        assert (await stream.send("GET /swarmd/tasks/changes"))[0] == 200
        second.backend.client.is_cut_off = True
        await first.call("DELETE", "/swarmd/users/ann")
        status, error = await idle.send(WHOAMI)
        assert status == 503 and "cannot confirm user ann" in error["message"]
        monkeypatch.setattr(usersessions, "UNCONFIRMED_SECONDS_MAX", 0.2)
        await stream.ended()
        assert (await second.call("GET", "/swarmd/whoami"))[0] == 200


async def test_admin_who_revokes_itself_gets_the_response(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager()
        connection = await manager.connect(await manager.user("ann"))
        assert (await connection.send("DELETE /swarmd/users/ann"))[0] == 204
        assert (await connection.send(WHOAMI))[0] == 403


async def test_revoking_all_replaces_the_ca(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager()
        old = await manager.user("ann")
        assert await manager.call("DELETE", "/swarmd/user-ca") == (200, {"Revoked": ["ann"]})
        new = await manager.user("ann")
        assert (await manager.whoami(new))[0] == 200
        assert (await manager.whoami(Credentials(new.ca, old.cert, old.key)))[0] == 0


async def test_user_with_a_limit_of_a_later_release_is_refused(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager()
        ann = await manager.user("ann")
        stored = manager.backend.read(lambda view: users.USERS.find(view, "ann"))
        assert stored is not None
        request = api.UpdateResourceRequest(
            resource_id=stored.id, resource_version=stored.meta.version, payload=stored.payload
        )
        request.payload.value = stored.payload.value[:-1] + b',"networks":["10.0.0.0/8"]}'
        await manager.backend.client.unary("Control/UpdateResource", request)
        assert (await manager.whoami(ann))[0] == 403
        assert (await manager.call("GET", "/swarmd/users/ann"))[1]["State"] == "unreadable"
        assert (await manager.call("DELETE", "/swarmd/users/ann"))[0] == 204


@pytest.mark.parametrize("with_files", [False, True])
async def test_resumed_tls_session_is_checked_like_a_new_one(
    tmp_path: Path, with_files: bool
) -> None:
    def ask(port: int, session: ssl.SSLSession | None) -> tuple[bytes, ssl.SSLSession | None]:
        plain = socket.create_connection(("127.0.0.1", port), 10)
        with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as tls:
            tls.sendall(b"GET /swarmd/whoami HTTP/1.0\r\n\r\n")
            text = b"".join(iter(lambda: tls.recv(4096), b""))
            assert tls.session_reused == (session is not None)
            kept = tls.session
            tls.unwrap()  # else the session is not kept
            return text, kept

    listen = own_files(Authority(tmp_path / "own")) if with_files else TcpListen("127.0.0.1", 0)
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager(listen)
        context = lenient(await manager.user("ann", "viewer"))
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # there are no tickets, so 1.3 cannot
        _, session = await asyncio.to_thread(ask, manager.port, None)
        text, session = await asyncio.to_thread(ask, manager.port, session)
        assert b'"Name":"ann","Role":"viewer"' in text
        await manager.call("DELETE", "/swarmd/users/ann")
        text, _ = await asyncio.to_thread(ask, manager.port, session)
        assert b"user ann was revoked" in text


# The listener's own certificate


async def test_listener_follows_the_state_of_the_node(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        first, second = await swarm.manager(), await swarm.manager()
        assert "has no users yet" in str((await second.call("GET", "/info"))[1]["Warnings"])
        ann = await first.user("ann")
        for state, text in ((INACTIVE, "not in a swarm"), (WORKER, "a worker"), (LOCKED, "locked")):
            second.backend.state = state
            assert (await second.whoami(ann))[0] == 0
            assert text in str((await second.call("GET", "/info"))[1]["Warnings"])
            second.backend.state = MANAGER
            assert (await second.whoami(ann))[0] == 200


async def test_certificate_has_the_names_of_the_host_and_is_renewed(tmp_path: Path) -> None:
    def shown() -> x509.Certificate:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = tls.context().wrap_bio(incoming, outgoing, server_side=True)
        anybody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        anybody.check_hostname, anybody.verify_mode = False, ssl.CERT_NONE
        client = anybody.wrap_bio(outgoing, incoming)
        for side in (client, server, client, server):  # the server asks for another key share
            with pytest.raises(ssl.SSLWantReadError):
                side.do_handshake()
        client.do_handshake()
        return x509.load_der_x509_certificate(client.getpeercert(binary_form=True) or b"")

    def names() -> set[str]:
        found = shown().extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return {str(name.value) for name in found.value}

    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager()
        await manager.user("ann")
        listen = TcpListen("0.0.0.0", 2376, names=("swarm.example", "192.0.2.7"))
        tls = ListenerTLS(listen, manager.backend, swarm.clock, lambda: manager.interfaces)
        assert tls.url == "tcp://swarm.example:2376"
        assert names() >= {"swarm.example", "192.0.2.7", "10.77.30.2", "localhost", "127.0.0.1"}
        manager.interfaces.append(an_interface("eth1", "2001:db8::5", "fe80::1"))
        swarm.clock.advance(ADDRESSES_SECONDS)
        assert names() & {"2001:db8::5", "fe80::1"} == {"2001:db8::5"}
        assert shown() == shown()
        for _ in range(10):
            swarm.clock.advance(9 * DAY)
            start, end = chains.validity(shown())
            assert start < swarm.clock.now() < end - 10 * DAY


# The operator's own CA


async def test_own_ca_works_beside_users(tmp_path: Path) -> None:
    own = Authority(tmp_path / "own")
    ci, ann_too = (own.client_context(own.issue(name)) for name in ("ci", "ann"))
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager(own_files(own))
        ann = lenient(await manager.user("ann", "viewer"))

        async def seen() -> list[str]:
            responses = [await manager.whoami(client) for client in (ann, ann_too, ci)]
            return [f"{me.get('Name', status)} {me.get('Role')}" for status, me in responses]

        assert await seen() == ["ann viewer", "cert:ann admin", "cert:ci admin"]
        named = {"ci": Principal("cert:ci", Role.DEPLOYER, ("shop",))}
        manager.api.authenticator.roles = CertificateRoles(named, Role.VIEWER)
        assert await seen() == ["ann viewer", "cert:ann viewer", "cert:ci deployer"]
        manager.api.authenticator.roles = CertificateRoles(named, None)
        assert await seen() == ["ann viewer", "403 None", "cert:ci deployer"]
        manager.backend.state = LOCKED
        await manager.api.context.sessions.wait_for_lease_expiry()
        assert await seen() == ["503 None", "403 None", "cert:ci deployer"]
        connection = await manager.connect(ci)
        swarm.clock.advance(DAY)
        assert "has expired" in (await connection.send(WHOAMI))[1]["message"]


async def test_user_gets_what_verifies_a_server_of_a_third_ca_and_no_key(tmp_path: Path) -> None:
    listen = own_files(Authority(tmp_path / "public"), ca=Authority(tmp_path / "own").ca)
    cert, key = (tmp_path / "public" / name for name in ("server.pem", "server-key.pem"))
    cert.write_text(cert.read_text() + key.read_text())
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager(listen)
        ann = await manager.user("ann")
        assert "PRIVATE" not in ann.ca
        assert (await manager.whoami(lenient(ann)))[0] == 200


@pytest.mark.parametrize("role", ["swarm-manager", "swarm-worker"])
async def test_certificate_of_a_node_opens_nothing(tmp_path: Path, role: str) -> None:
    async with a_swarm(tmp_path) as swarm:
        now, entropy = swarm.clock.now(), swarm.harness.entropy
        root, (key, csr) = new_root(now, entropy), certificates.new_key_and_csr()
        subject = chains.Subject("ann", "swarm", (role,))
        cert = certificates.sign(root, csr, subject, now=now, entropy=entropy).decode()
        (tmp_path / "root.pem").write_bytes(root.pem)
        trusting = own_files(Authority(tmp_path / "own"), ca=tmp_path / "root.pem")
        for listen, status in ((TcpListen("127.0.0.1", 0), 0), (trusting, 403)):
            manager = await swarm.manager(listen)
            node = Credentials((await manager.user(f"u{status}")).ca, cert, key.decode())
            assert (await manager.whoami(lenient(node)))[0] == status


def forge(name: x509.Name, issuer: x509.Name, key: Any, *, is_ca: bool = False) -> tuple[str, Any]:
    own, now, hour = keys.new_key(), datetime.now(UTC), timedelta(hours=1)
    builder = x509.CertificateBuilder(issuer, name, own.public_key(), 1, now - hour, now + hour)
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    return chains.to_pem(builder.sign(key, hashes.SHA256())).decode(), own


async def test_key_of_the_ca_makes_neither_a_user_nor_an_admin(tmp_path: Path) -> None:
    """A former manager knows that key."""
    name = x509.Name.from_rfc4514_string
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager(own_files(Authority(tmp_path / "own")))
        ann = await manager.user("ann")
        stored = manager.backend.read(lambda view: authority.AUTHORITY.find(view, "swarmd.api-ca"))
        assert stored is not None
        ca = authority.decode(stored.payload.value)
        real = ca.certificate.subject
        respelled = name(real.rfc4514_string().upper())
        forged = [forge(name("CN=ann"), issuer, ca.key) for issuer in (real, respelled)]
        for middle in (name("CN=other"), respelled):
            middle_pem, middle_key = forge(middle, real, ca.key, is_ca=True)
            leaf, key = forge(name("CN=ann"), middle, middle_key)
            forged.append((leaf + middle_pem, key))
        for chain, key in forged:
            context = lenient(ann)
            load_pair(context, chain.encode(), keys.to_pkcs8(key))
            assert (await manager.whoami(context))[0] in (0, 403)


# Browsers


@pytest.mark.parametrize(
    ("header", "status"),
    [
        ("Origin: https://evil.example", 403),
        ("Origin: null", 403),
        ("Origin: http://api", 403),
        ("Origin: https://api:8443", 403),
        ("Sec-Fetch-Site: cross-site", 403),
        ("Sec-Fetch-Site: same-site", 403),
        ("Sec-Fetch-Site: none", 200),
        ("Origin: https://api", 200),
    ],
)
async def test_foreign_origin_is_refused(tmp_path: Path, header: str, status: int) -> None:
    own = Authority(tmp_path / "own")
    async with a_swarm(tmp_path) as swarm:
        manager = await swarm.manager(own_files(own))
        for client in (lenient(await manager.user("ann")), own.client_context(own.issue("ci"))):
            connection = await manager.connect(client)
            assert (await connection.send(WHOAMI, header))[0] == status
            if status == 403:  # also what would go to the engine
                assert (await connection.send("POST /containers/c/kill", header))[0] == 403


async def test_web_ui_calls_the_api_as_the_user_of_the_browser(tmp_path: Path) -> None:
    async with a_swarm(tmp_path) as swarm:
        manager, port, ready = await swarm.manager(), free_port("127.0.0.1"), asyncio.Event()
        options, listen = UIOptions("", changes=True), TcpListen("127.0.0.1", port)
        swarm.tasks.spawn(serve_ui(options, listen, manager.api, ready), "ui")
        await ready.wait()
        ann, bob = await manager.user("ann", "viewer"), await manager.user("bob")
        hers, his = await manager.connect(ann, port=port), await manager.connect(bob, port=port)
        token = f"Authorization: Bearer {(await his.send('POST /session'))[1]['token']}"
        for connection, name in ((his, "bob"), (hers, "ann"), (his, "bob")):
            assert (await connection.send("GET /api/v1.41/swarmd/whoami", token))[1]["Name"] == name
        assert (await his.send("GET /", "Origin: https://evil.example"))[0] == 403
        assert (await hers.send("GET /api/v1.41/swarmd/tasks/changes", token))[0] == 200
        await manager.call("DELETE", "/swarmd/users/ann")
        await hers.ended()
        assert (await (await manager.connect(ann, port=port)).send("GET /"))[0] == 403
