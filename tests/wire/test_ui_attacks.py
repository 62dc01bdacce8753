"""What strangers cannot do to the page: other web pages, other users, and crafted requests."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd.ui.calls import READS
from swarmd.ui.server import BROWSERS_MAX
from tests.wire.ui_kit import Browser, browsing

READ = "/api/v1.41/nodes"
SOURCE = Path(__file__).resolve().parents[2] / "swarmd/ui/src"
EVIL = "http://evil.example.com"


@pytest.fixture
async def browser(tmp_path: Path) -> AsyncIterator[Browser]:
    async with browsing(tmp_path) as one:
        yield one


async def test_pages_of_other_origins_are_refused(browser: Browser) -> None:
    for origin in (EVIL, "null", "http://127.0.0.1:1", f"https://{browser.host}"):
        assert (await browser.ask(READ, Origin=origin)).status == 403
        assert (await browser.open(browser.page.new_key(), Origin=origin)).status == 403
    for site in ("cross-site", "same-site", "none"):
        assert (await browser.ask(READ, Sec_Fetch_Site=site)).status == 403
    assert browser.daemon.asked == []
    own = {"Origin": f"http://{browser.host}", "Sec_Fetch_Site": "same-origin"}
    assert (await browser.ask(READ, **own)).status == 200


async def test_a_name_that_leads_to_loopback_is_refused(browser: Browser) -> None:
    port = browser.page.port
    for host in (f"evil.example.com:{port}", "127.0.0.1", "localhost", f"127.0.0.1.:{port}", ""):
        assert (await browser.ask(READ, Host=host)).status == 403
        assert (await browser.ask("/", Host=host)).status == 403
    assert browser.daemon.asked == []
    assert (await browser.ask(READ, Host=f"localhost:{port}")).status == 200


async def test_a_used_key_opens_nothing(browser: Browser) -> None:
    key = browser.page.new_key()
    assert (await browser.open(key)).status == 200
    assert (await browser.open(key)).status == 401


async def test_wrong_guesses_neither_succeed_nor_lock_the_user_out(browser: Browser) -> None:
    key = browser.page.new_key()
    for guess in ("", key[:-1], key + "A", key.swapcase(), "ÿ", *map(str, range(50))):
        assert (await browser.open(guess)).status == 401
    assert (await browser.open(key)).status == 200


async def test_a_token_is_needed_and_belongs_to_one_server(
    browser: Browser, tmp_path_factory: pytest.TempPathFactory
) -> None:
    async with browsing(tmp_path_factory.mktemp("other")) as other:
        other.token = browser.token
        assert (await other.ask(READ)).status == 401
        assert (await other.ask("/session")).status == 401
        assert (await other.ask(READ, Authorization="")).status == 401
        assert other.daemon.asked == []


@pytest.mark.parametrize(
    "path",
    [
        "/api/..%2f",
        "/api/v1.41/..%2fcontainers/json",
        "/api/v1.41/../v1.41/containers/json",
        "/api/v1.41/nodes/../containers/json",
        "/api/v1.41/nodes%2f..%2fconfigs",
        "/api/v1.41/distribution/../containers/json",
        "/api/v1.41/nodes/%2e%2e/configs",
        "/api/v1.41//containers/json",
        "/api//containers/json",
        "/api/nodes",
        "/api/v1.41/nodes/",
        "/api/v1.41/nodes\\..\\configs",
        "/api/v1.41/nodes#/../configs",
        "//evil.example.com/api/v1.41/nodes",
        "/../app.py",
        "/..%2fapp.py",
        "/static/index.html",
        "/.",
        "/app.py",
    ],
)
async def test_tricks_with_paths_lead_nowhere(browser: Browser, path: str) -> None:
    assert (await browser.ask(path)).status in (400, 403, 404)
    assert browser.daemon.asked == []


@pytest.mark.parametrize(
    "path",
    [
        "/archive",
        "/configs",
        "/configs/c1",
        "/containers/c1/archive?path=/etc/shadow",
        "/containers/c1/export",
        "/containers/c1/json",
        "/containers/json",
        "/exec/e1/json",
        "/images/get",
        "/images/json",
        "/plugins",
        "/secrets",
        "/swarm/unlockkey",
        "/swarmd/backup/recovery",
        "/swarmd/backup/unlockkey",
        "/system/df",
        "/volumes",
    ],
)
async def test_reads_of_hosts_containers_and_keys_are_refused(browser: Browser, path: str) -> None:
    assert (await browser.ask("/api/v1.41" + path)).status == 403
    assert browser.daemon.asked == []


@pytest.mark.parametrize("shape", sorted(READS))
def test_the_ui_makes_every_read_that_is_allowed(shape: str) -> None:
    called = re.escape(shape).replace(r"\*", r"\$\{[^}]+\}")
    source = "".join(path.read_text() for path in SOURCE.glob("*.ts"))
    assert re.search(rf"""["`](/api)?{called}["`]""", source)


@pytest.mark.parametrize("changes", [False, True])
async def test_only_the_changes_of_the_ui_pass(tmp_path: Path, changes: bool) -> None:
    refused = [
        ("POST", "/containers/create"),
        ("POST", "/swarm/leave?force=1"),
        ("POST", "/swarmd/backup"),
        ("DELETE", "/secrets/key"),
        ("DELETE", "/swarmd/stacks/shop/revisions"),
        ("PUT", "/nodes"),
        ("OPTIONS", "/nodes"),
        ("TRACE", "/nodes"),
        ("POST", "/distribution/box:1/json"),
    ]
    allowed = [
        ("DELETE", "/nodes/n1"),
        ("POST", "/nodes/n1/update"),
        ("POST", "/swarmd/tokens"),
        ("POST", "/swarmd/stacks/shop/rollback"),
        ("DELETE", "/services/web"),
        ("GET", "/distribution/box:1/json"),
        ("GET", "/distribution/registry.example:5000/team/app/box:1/json"),
    ]
    async with browsing(tmp_path, changes=changes) as browser:
        for method, path in refused:
            assert (await browser.ask("/api/v1.41" + path, method, b"{}")).status in (400, 403)
        assert browser.daemon.asked == []
        for method, path in allowed:
            answer = await browser.ask("/api/v1.41" + path, method, b"{}")
            assert answer.status == (200 if changes else 403)
    assert len(browser.daemon.asked) == (len(allowed) if changes else 0)


async def test_crafted_requests_cannot_hide_a_second_one(browser: Browser) -> None:
    head = f"Host: {browser.host}\r\nAuthorization: Bearer {browser.token}\r\n".encode()
    hidden = b"GET /v1.41/containers/json HTTP/1.1\r\nHost: x\r\n\r\n"
    length = b"Content-Length: %d\r\n" % len(hidden)
    for framing in (
        length + b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"Content-Length: 0\r\n" + length + b"\r\n",
        b"Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
        b"Upgrade: tcp\r\nConnection: Upgrade\r\n" + length + b"\r\n",
        length + b"\r\n",
    ):
        crafted = b"GET " + READ.encode() + b" HTTP/1.1\r\n" + head + framing + hidden
        last = b"GET / HTTP/1.1\r\nConnection: close\r\n" + head + b"\r\n"
        assert await browser.raw(crafted + last)
    for _, target, headers, body in browser.daemon.asked:
        assert (target, body) == ("/v1.41/nodes", b"")
        assert not {"Upgrade", "Transfer-Encoding", "Content-Length"} & set(headers)


async def test_absolute_addresses_and_second_hosts_are_refused(browser: Browser) -> None:
    token = f"Authorization: Bearer {browser.token}\r\nConnection: close\r\n\r\n"
    for start in (
        f"GET http://evil.example.com{READ} HTTP/1.1\r\nHost: {browser.host}\r\n",
        f"GET http://{browser.host}{READ} HTTP/1.1\r\nHost: {browser.host}\r\n",
        f"GET {READ} HTTP/1.1\r\nHost: {browser.host}\r\nHost: evil.example.com\r\n",
        f"GET {READ} HTTP/1.1\r\n",
        f"CONNECT {browser.host} HTTP/1.1\r\nHost: {browser.host}\r\n",
    ):
        answer = await browser.raw((start + token).encode())
        assert answer.split(b" ")[1] in (b"400", b"403", b"404", b"405"), start
    assert browser.daemon.asked == []


async def test_anonymous_clients_cannot_take_the_connections_of_the_user(browser: Browser) -> None:
    head = f" HTTP/1.1\r\nHost: {browser.host}\r\n"
    starts = (
        "",
        f"GET /{head}",
        f"POST /session{head}Content-Length: 9\r\n\r\n",
        f"GET /{head}\r\n",
    )
    async with asyncio.timeout(30), contextlib.AsyncExitStack() as stack:
        lines = await stack.enter_async_context(browser.events())
        for number in range(BROWSERS_MAX + 20):
            _, writer = await asyncio.open_connection("127.0.0.1", browser.page.port)
            stack.callback(writer.close)
            writer.write(starts[number % len(starts)].encode())
        assert (await browser.ask(READ)).status == 200
        browser.daemon.events.put_nowait(b"still here")
        assert await anext(lines) == b"still here"
