"""Discovery of Swarm v1: entries, the registry on disk, request budgets, the protocol."""

from __future__ import annotations

import asyncio
import contextlib
import json
import resource
import sqlite3
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import InvalidArgument, NotFound, ResourceExhausted, SwarmError
from swarmd.classic.discovery import backends, entries
from swarmd.classic.discovery.connections import ConnectionLimits, granted
from swarmd.classic.discovery.registry import RegistryLimits, TokenRegistry, is_token
from swarmd.classic.discovery.server import DiscoveryListen, DiscoveryServer, parse_listen
from swarmd.gocompat.hostport import join_host_port, split_host_port
from swarmd.transport.http.client import Head, TcpClient
from tests.harness.ca.tlsfiles import Authority

PATTERNS: list[tuple[str, list[str]]] = [
    ("10.0.0.1:2375", ["10.0.0.1:2375"]),
    ("10.0.0.[1:3]:2375", ["10.0.0.1:2375", "10.0.0.2:2375", "10.0.0.3:2375"]),
    ("h[9:10]", ["h9", "h10"]),
    ("h[3:1]", []),
    ("[::1]:2375", ["[::1]:2375"]),
    ("h[a:b]", ["h[a:b]"]),
    ("", [""]),
]


@pytest.mark.parametrize(("pattern", "written_out"), PATTERNS)
def test_ranges_are_written_out(pattern: str, written_out: list[str]) -> None:
    assert entries.generate(pattern) == written_out


def test_a_range_has_an_end() -> None:
    with pytest.raises(InvalidArgument):
        entries.generate("10.0.0.[0:999999999]:2375")


ADDRESSES = [
    ("10.0.0.1:2375", True),
    ("host.example:1", True),
    ("[fe80::1]:65535", True),
    ("10.0.0.1", False),
    ("10.0.0.1:0", False),
    ("10.0.0.1:65536", False),
    ("10.0.0.1:x", False),
    ("10.0.0.1:0000080", False),
    ("10.0.0.1:000008" + "9" * 200, False),
    ("10.0.0.1:80\n", False),
    ("fe80::1:2375", False),
    ("[fe80::1", False),
    ("", False),
]


@pytest.mark.parametrize(("address", "good"), ADDRESSES)
def test_addresses_are_host_and_port(address: str, good: bool) -> None:
    assert entries.is_address(address) is good
    if address and not good:
        with pytest.raises(InvalidArgument):
            entries.create_entries([address])


written = st.builds(
    "{}:{}".format,
    st.sampled_from(["10.0.0.1", "host", "[fe80::1]", "fe80::1", "[]", ""]),
    st.one_of(st.integers(-1, 70_000), st.text(max_size=3)),
)


@given(st.one_of(st.text(max_size=30), written))
def test_an_address_never_breaks_the_check(text: str) -> None:
    if entries.is_address(text):
        parts = split_host_port(text)
        assert split_host_port(join_host_port(*parts)) == parts


def test_a_file_may_have_comments_ranges_and_empty_lines() -> None:
    text = "# nodes\n10.0.0.1:2375 # first\n\n  10.0.0.[2:3]:2376\n"
    assert entries.parse_file(text) == ["10.0.0.1:2375", "10.0.0.2:2376", "10.0.0.3:2376"]


def test_nodes_without_scheme_and_the_hint_for_a_forgotten_one() -> None:
    assert entries.split_url("a:1,b:2") == ("nodes", "a:1,b:2")
    assert entries.parse_nodes("a:1,10.0.0.[1:2]:5") == ["a:1", "10.0.0.1:5", "10.0.0.2:5"]
    with pytest.raises(InvalidArgument, match=r"missing token:// \?") as caught:
        entries.parse_nodes("abcdef")
    assert caught.value.message.startswith("address abcdef: missing port in address, ")


def test_logs_show_a_url_without_its_token() -> None:
    assert entries.without_secret("token://h:1/v1/abc") == "token://h:1/v1/..."
    assert entries.without_secret("token://abc") == "token://..."
    assert entries.without_secret("nodes://a:1") == "nodes://a:1"


def opened(path: Path, limits: RegistryLimits | None = None) -> TokenRegistry:
    registry = TokenRegistry(path, SeededEntropy(1), limits)
    registry.open()
    return registry


def test_registrations_lapse_unless_repeated_and_survive_a_restart(tmp_path: Path) -> None:
    path = tmp_path / "d.db"
    registry = opened(path)
    token = registry.create(100.0)
    assert is_token(token)
    assert registry.entries(token, 100.0) == []
    registry.register(token, "b:1", 10, 100.0)
    registry.register(token, "a:1", 30, 101.0)
    registry.register(token, "b:1", 10, 105.0)
    registry.close()
    registry = opened(path)
    assert registry.entries(token, 114.9) == ["b:1", "a:1"]
    assert registry.entries(token, 115.0) == ["a:1"]
    registry.delete(token)
    for use in (
        lambda: registry.entries(token, 116.0),
        lambda: registry.register(token, "a:1", 5, 116.0),
        lambda: registry.delete(token),
    ):
        with pytest.raises(NotFound):
            use()
    registry.close()


def test_the_file_is_private_and_does_not_hold_the_token(tmp_path: Path) -> None:
    path = tmp_path / "d.db"
    registry = opened(path)
    token = registry.create(1.0)
    registry.register(token, "secret-host:1", 10, 1.0)
    registry.close()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    text = b"".join(file.read_bytes() for file in tmp_path.iterdir())
    assert b"secret-host" in text
    assert token.encode() not in text
    assert bytes.fromhex(token) not in text


def test_a_file_that_is_no_database_is_told_by_name(tmp_path: Path) -> None:
    path = tmp_path / "d.db"
    path.write_bytes(b"something else entirely, and long enough to be looked at" * 20)
    with pytest.raises(SwarmError, match=r"d\.db"):
        opened(path)


def test_limits_hold(tmp_path: Path) -> None:
    limits = RegistryLimits(clusters_max=2, entries_per_cluster_max=2, ttl_seconds_max=50)
    registry = opened(tmp_path / "d.db", limits)
    token = registry.create(0.0)
    registry.create(0.0)
    with pytest.raises(ResourceExhausted):
        registry.create(0.0)
    registry.register(token, "a:1", 10, 0.0)
    registry.register(token, "b:1", 20, 0.0)
    registry.register(token, "b:1", 20, 1.0)  # a known address is not a new entry
    with pytest.raises(ResourceExhausted):
        registry.register(token, "c:1", 10, 1.0)
    registry.register(token, "c:1", 10, 10.0)  # the entry of a has expired
    for address, ttl in (("nonsense", 5), ("a:1", 0), ("a:1", 51), ("h" * 300 + ":1", 5)):
        with pytest.raises(InvalidArgument):
            registry.register(token, address, ttl, 10.0)
    registry.close()


def test_a_cluster_nobody_uses_is_forgotten(tmp_path: Path) -> None:
    registry = opened(tmp_path / "d.db", RegistryLimits(idle_seconds_max=10_000.0))
    used, idle = registry.create(0.0), registry.create(0.0)
    registry.register(idle, "a:1", 10, 0.0)
    registry.entries(used, 9_000.0)
    registry.sweep(12_000.0)
    assert registry.entries(used, 12_000.0) == []
    with pytest.raises(NotFound):
        registry.entries(idle, 12_000.0)
    with sqlite3.connect(tmp_path / "d.db") as db:
        assert db.execute("SELECT count(*) FROM entries").fetchone() == (0,)
    db.close()
    registry.close()


def test_clusters_that_nothing_uses_do_not_lock_others_out(tmp_path: Path) -> None:
    day, limits = 86_400.0, RegistryLimits(clusters_max=3)
    registry = opened(tmp_path / "d.db", limits)
    resting = registry.create(0.0)
    registry.register(resting, "a:1", 10, 0.0)  # its nodes are switched off for some days
    unused = [registry.create(2 * day), registry.create(2 * day)]
    with pytest.raises(ResourceExhausted):
        registry.create(2 * day + 200.0)
    newest = registry.create(2 * day + 400.0)  # replaces one that was never used
    assert registry.entries(resting, 2 * day + 400.0) == []
    registry.register(newest, "b:1", 10, 2 * day + 400.0)
    registry.sweep(3 * day + 1000.0)
    for token in unused:
        with pytest.raises(NotFound):
            registry.entries(token, 3 * day + 1000.0)
    assert registry.entries(newest, 3 * day + 1000.0) == []
    registry.close()


def test_who_fills_the_file_loses_clusters_to_newcomers(tmp_path: Path) -> None:
    registry = opened(tmp_path / "d.db", RegistryLimits(clusters_max=21))
    mine = [registry.create(0.0, "operator")]
    for number in range(20):
        registry.register(registry.create(1.0, f"flood{number % 4}"), "a:1", 86_400, 1.0)
    mine += [registry.create(2.0, f"newcomer{number}") for number in range(3)]
    for number in range(40):  # the flood goes on, and harms only itself
        with contextlib.suppress(ResourceExhausted):
            registry.create(3.0, f"flood{number % 4}")
    assert [registry.entries(token, 4.0) for token in mine] == [[]] * 4
    registry.close()


def test_clusters_registered_in_once_are_evicted_after_a_day(tmp_path: Path) -> None:
    registry = opened(tmp_path / "d.db", RegistryLimits(clusters_max=3))
    tokens = [registry.create(0.0) for _ in range(3)]
    for token in tokens:
        registry.register(token, "a:1", 7 * 86_400, 1.0)
    registry.entries(tokens[0], 80_000.0)
    with pytest.raises(ResourceExhausted):
        registry.create(80_000.0)
    registry.create(86_402.0)
    assert registry.entries(tokens[0], 86_402.0) == ["a:1"]
    registry.close()


@pytest.mark.parametrize(
    ("text", "files", "insecure", "good"),
    [
        ("127.0.0.1:0", ("", ""), False, True),
        ("localhost:80", ("", ""), False, True),
        ("[::1]:80", ("", ""), False, True),
        ("0.0.0.0:80", ("", ""), False, False),
        (":80", ("", ""), False, False),
        ("0.0.0.0:80", ("", ""), True, True),
        ("0.0.0.0:80", ("c", "k"), False, True),
        ("127.0.0.1:80", ("c", ""), False, False),
        ("127.0.0.1:99999", ("", ""), False, False),
        ("127.0.0.1", ("", ""), False, False),
    ],
)
def test_plain_text_stays_on_loopback(
    text: str, files: tuple[str, str], insecure: bool, good: bool
) -> None:
    if good:
        assert parse_listen(text, *files, insecure=insecure).insecure is insecure
    else:
        with pytest.raises(InvalidArgument):
            parse_listen(text, *files, insecure=insecure)


@asynccontextmanager
async def serving(
    path: Path, clock: ManualClock, authority: Authority | None = None
) -> AsyncIterator[int]:
    """Run the service on loopback. Yields its port."""
    files = authority.issue("hub") if authority is not None else None
    listen = DiscoveryListen(
        "127.0.0.1", 0, str(files.cert) if files else "", str(files.key) if files else ""
    )
    server = DiscoveryServer(listen, path, clock, SeededEntropy(5))
    ready = asyncio.Event()
    async with Tasks() as tasks:
        tasks.spawn(server.run(ready), "hub")
        async with asyncio.timeout(10):
            await ready.wait()
        yield server.port


async def ask(
    port: int, method: str, target: str, body: bytes = b"", kind: str = ""
) -> tuple[Head, bytes]:
    return await TcpClient(f"127.0.0.1:{port}", "hub", None).call(method, target, body, kind)


def test_where_few_files_are_granted_few_connections_are_taken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 256))
    lowered = granted(ConnectionLimits())
    assert (lowered.connections_max, lowered.per_address_max) == (8, 2)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1 << 20, 1 << 20))
    assert granted(ConnectionLimits()) == ConnectionLimits()


async def test_the_protocol_as_stock_clients_speak_it(tmp_path: Path) -> None:
    clock = ManualClock()
    async with serving(tmp_path / "d.db", clock) as port:
        head, data = await ask(port, "POST", "/v1/clusters")
        token = data.decode()
        assert head.status == 200
        assert is_token(token)
        head, data = await ask(port, "GET", f"/v1/clusters/{token}")
        assert (head.status, data) == (200, b"[]")
        target = f"/v1/clusters/{token}?ttl=180"
        head, _ = await ask(port, "POST", target, b"10.0.0.1:2376", "application/json")
        assert head.status == 200
        head, data = await ask(port, "GET", f"/some/path/clusters/{token}")
        assert (head.status, data) == (200, b'["10.0.0.1:2376"]')
        clock.advance(180.0)
        assert (await ask(port, "GET", f"/clusters/{token}"))[1] == b"[]"
        assert (await ask(port, "DELETE", f"/v1/clusters/{token}"))[0].status == 204
        assert (await ask(port, "GET", f"/v1/clusters/{token}"))[0].status == 404


async def test_a_restart_forgets_nothing(tmp_path: Path) -> None:
    clock = ManualClock()
    async with serving(tmp_path / "d.db", clock) as port:
        token = (await ask(port, "POST", "/clusters"))[1].decode()
        await ask(port, "POST", f"/clusters/{token}?ttl=60", b"a:1")
    async with serving(tmp_path / "d.db", clock) as port:
        assert (await ask(port, "GET", f"/clusters/{token}"))[1] == b'["a:1"]'


async def test_a_damaged_file_ends_nothing_and_can_be_exchanged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "d.db"
    path.write_bytes(b"something else entirely, and long enough to be looked at" * 20)
    async with serving(path, ManualClock()) as port:
        assert "d.db" in caplog.text
        assert (await ask(port, "POST", "/clusters"))[0].status == 500
        path.unlink()
        assert (await ask(port, "POST", "/clusters"))[0].status == 200


async def test_a_full_disk_during_a_sweep_ends_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    swept = asyncio.Event()
    loop = asyncio.get_running_loop()

    def forget(self: TokenRegistry, db: sqlite3.Connection, now: float) -> None:
        if "begun" in sweeps:
            loop.call_soon_threadsafe(swept.set)
            raise sqlite3.OperationalError("database or disk is full")
        sweeps.append("begun")

    sweeps: list[str] = []
    monkeypatch.setattr(TokenRegistry, "_forget", forget)
    monkeypatch.setattr("swarmd.classic.discovery.server.SWEEP_SECONDS", 0.0)
    async with serving(tmp_path / "d.db", ManualClock()) as port:
        async with asyncio.timeout(20):
            await swept.wait()
        assert (await ask(port, "GET", f"/clusters/{1:032x}"))[0].status == 404
    assert "disk is full" in caplog.text


async def test_web_pages_are_refused(tmp_path: Path) -> None:
    async with serving(tmp_path / "d.db", ManualClock()) as port:
        client = TcpClient(f"127.0.0.1:{port}", "hub", None)
        head, _ = await client.call("POST", "/clusters", headers={"Origin": "http://evil.example"})
        assert head.status == 403


async def test_what_makes_no_sense_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path / "d.db", ManualClock()) as port:
        token = (await ask(port, "POST", "/clusters"))[1].decode()
        base = f"/clusters/{token}"
        refused = [
            ("GET", "/", b"", 404),
            ("GET", "/clustersx", b"", 404),
            ("GET", "/" + "x" * 200 + "/clusters", b"", 404),
            ("GET", "/clusters", b"", 405),
            ("PUT", base, b"a:1", 405),
            ("POST", base + "?ttl=x", b"a:1", 400),
            ("POST", base + "?ttl=0", b"a:1", 400),
            ("POST", base, b"nonsense", 400),
            ("POST", base, b"\xff\xfe", 400),
            ("POST", base, b"h" * 5000, 400),
        ]
        for method, target, body, status in refused:
            head, _ = await ask(port, method, target, body)
            assert head.status == status, (method, target)
        assert (await ask(port, "GET", base))[1] == b"[]"


async def test_guesses_run_out(tmp_path: Path) -> None:
    clock = ManualClock()
    async with serving(tmp_path / "d.db", clock) as port:
        token = (await ask(port, "POST", "/clusters"))[1].decode()
        for number in range(20):
            head, _ = await ask(port, "GET", f"/clusters/{number:032x}")
            assert head.status == 404
        wrong = f"/clusters/{99:032x}"
        head, _ = await ask(port, "GET", wrong)
        assert (head.status, head.header("Retry-After")) == (429, "11")
        # Nodes at the same address that know the token are still served.
        assert (await ask(port, "POST", f"/clusters/{token}", b"a:1"))[0].status == 200
        assert (await ask(port, "GET", f"/clusters/{token}"))[1] == b'["a:1"]'
        clock.advance(11.0)
        assert (await ask(port, "GET", wrong))[0].status == 404
        for _ in range(19):
            assert (await ask(port, "POST", "/clusters"))[0].status == 200
        assert (await ask(port, "POST", "/clusters"))[0].status == 429


async def test_entries_that_are_no_addresses_hide_no_member() -> None:
    """Other discovery services than ours accept any text as an entry."""
    listed = ["a:1", "a:http", "a:000008" + "9" * 200, "a:²", "", "b", "b:2"]

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + json.dumps(listed).encode())
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        hub = backends.HubClient(f"http://127.0.0.1:{port}/v1", None)
        assert await hub.fetch("token") == ["a:1", "b:2"]


async def test_our_client_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    async with serving(tmp_path / "d.db", ManualClock(), authority) as port:
        settings = backends.DiscoverySettings(ttl_seconds=30, ca_file=str(authority.ca))
        base = f"127.0.0.1:{port}/v1"
        token = await backends.hub_for(f"https://{base}", settings).create()
        for url, chosen in (
            (f"token://{base}/{token}", settings),
            (
                f"token://{token}",
                backends.DiscoverySettings(f"https://{base}", 30, str(authority.ca)),
            ),
        ):
            cluster = backends.backend_for(url, chosen)
            await cluster.register("10.0.0.1:2376")
            assert await cluster.fetch() == ["10.0.0.1:2376"]
        with pytest.raises(SwarmError, match="cannot be reached"):
            await backends.backend_for(
                f"token://{base}/{token}", backends.DiscoverySettings()
            ).fetch()
        wrong = backends.backend_for(f"token://{base}/{'0' * 32}", settings)
        with pytest.raises(SwarmError, match="Discovery service returned 404 HTTP status code"):
            await wrong.fetch()
        with pytest.raises(SwarmError, match="refused to register: 404"):
            await wrong.register("10.0.0.1:2376")


def test_urls_that_cannot_work() -> None:
    for url, text in (
        ("token://abc", "hub is gone"),
        ("token://h:1/v1/", "token is empty"),
        ("consul://h:1", "discovery service not supported"),
        ("token://h:x/v1/abc", "discovery URL"),
    ):
        with pytest.raises(SwarmError, match=text):
            backends.backend_for(url, backends.DiscoverySettings())


async def test_nodes_and_files_are_read_only(tmp_path: Path) -> None:
    listed = tmp_path / "nodes"
    listed.write_text("10.0.0.[1:2]:2375\n")
    for url in (f"file://{listed}", "nodes://10.0.0.[1:2]:2375"):
        backend = backends.backend_for(url, backends.DiscoverySettings())
        assert await backend.fetch() == ["10.0.0.1:2375", "10.0.0.2:2375"]
        with pytest.raises(SwarmError, match="not implemented in this discovery service"):
            await backend.register("10.0.0.3:2375")
    with pytest.raises(SwarmError, match="failed to read"):
        await backends.backend_for(f"file://{tmp_path}/none", backends.DiscoverySettings()).fetch()


async def test_a_watch_tells_changes_and_outlives_errors() -> None:
    responses: list[list[str] | SwarmError] = [
        ["a:1"],
        ["a:1"],
        *[SwarmError("down")] * 2,
        ["a:1", "b:1"],
    ]
    faults: list[str] = []

    class Fake:
        async def fetch(self) -> list[str]:
            response = responses.pop(0)
            if isinstance(response, SwarmError):
                raise response
            return response

        async def register(self, address: str) -> None:
            raise AssertionError

    seen = []
    async with asyncio.timeout(10):
        async for found in backends.watch(Fake(), 0.01, lambda e: faults.append(e.message)):
            seen.append(found)
            if not responses:
                break
    assert seen == [["a:1"], ["a:1", "b:1"]]
    assert faults == ["down"]
