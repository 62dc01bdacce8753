"""The server of the page: its files, the session, and what it passes on to the daemon."""

from __future__ import annotations

import asyncio
import gzip
import hmac
import logging
import re
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd.base.aio import cancel_and_wait
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import SwarmError
from swarmd.daemon.config import UIOptions
from swarmd.daemon.ui import serve_ui
from swarmd.engineapi import EngineAPI, TcpListen
from swarmd.transport.http.errors import HTTPError
from swarmd.ui.access import KEY_SECONDS, SESSIONS_MAX, Sessions
from swarmd.ui.app import SECURITY
from swarmd.ui.files import FOLDER, find_file
from tests.harness.ca.tlsfiles import Authority
from tests.wire.rest_kit import HOST, FakeBackend
from tests.wire.ui_kit import Browser, RecordingDaemon, browsing, listening, showing


@pytest.fixture
async def browser(tmp_path: Path) -> AsyncIterator[Browser]:
    async with browsing(tmp_path) as one:
        yield one


async def test_the_files_need_no_session_and_are_sent_once(browser: Browser) -> None:
    browser.token = ""
    first = await browser.ask("/")
    assert first.status == 200
    assert first.headers["content-type"] == "text/html; charset=utf-8"
    packed = await browser.ask("/", Accept_Encoding="gzip, br")
    assert gzip.decompress(packed.body) == first.body
    again = await browser.ask("/", If_None_Match=first.headers["etag"])
    assert (again.status, again.body) == (304, b"")


def test_the_ui_is_small_and_loads_nothing_from_elsewhere() -> None:
    files = [find_file(f"/{path.name}") for path in FOLDER.iterdir()]
    assert sum(len(file.packed) for file in files if file) < 150_000
    for file in filter(None, files):
        assert not re.search(rb"""(src|href|from|import|url)[=( ]*["']?(https?:)?//""", file.plain)


def test_the_ui_is_one_script_and_one_style_sheet() -> None:
    """Each further file delays the first view."""
    assert sorted(path.suffix for path in FOLDER.iterdir()) == [".css", ".html", ".js", ".svg"]


async def test_every_response_keeps_scripts_of_others_out(browser: Browser) -> None:
    for target in ("/", "/session", "/api/v1.41/nodes", "/nothing", "/api/v1.41/configs"):
        answer = await browser.ask(target)
        for name, value in SECURITY.items():
            assert answer.headers[name.lower()] == value, target
        if target != "/":
            assert answer.headers["cache-control"] == "no-store"


async def test_a_session_tells_the_ui_what_it_may_do(browser: Browser) -> None:
    facts = (await browser.ask("/session")).json
    assert facts == {
        "changes": False,
        "daemon": facts["daemon"],
        "identity": facts["identity"],
        "version": "1",
    }
    assert facts["daemon"].startswith("unix:///")


async def test_the_server_proves_who_it_is_without_a_session(browser: Browser) -> None:
    """A page that lost its connection must not tell its token to another program at the port."""
    identity = (await browser.ask("/session")).json["identity"]
    browser.token = ""
    proof = (await browser.ask("/session/proof?of=0f")).json["proof"]
    assert proof == hmac.new(identity.encode(), b"0f", "sha256").hexdigest()
    assert (await browser.ask("/session/proof?of=0f", Origin="http://a.example")).status == 403


async def test_reads_reach_the_daemon_without_headers_of_the_browser(browser: Browser) -> None:
    answer = await browser.ask("/api/v1.41/tasks?filters=%7B%7D", Cookie="a=b", X_Registry_Auth="c")
    assert answer.json == {"path": "/v1.41/tasks"}
    assert answer.headers["api-version"] == "1.41"
    assert "set-cookie" not in answer.headers
    [(method, target, headers, _)] = browser.daemon.asked
    assert (method, target) == ("GET", "/v1.41/tasks?filters=%7B%7D")
    assert sorted(headers) == ["Host", "User-Agent"]


async def test_a_ping_tells_the_version_before_any_other_call(browser: Browser) -> None:
    assert (await browser.ask("/api/_ping")).headers["api-version"] == "1.41"


async def test_join_tokens_are_shown_only_to_those_who_may_change(tmp_path: Path) -> None:
    async with browsing(tmp_path) as browser:
        assert (await browser.ask("/api/v1.41/swarm")).json == {"ID": "c1"}
    async with browsing(tmp_path, changes=True) as browser:
        assert (await browser.ask("/api/v1.41/swarm")).json["JoinTokens"]["Worker"]


async def test_allowed_changes_reach_the_daemon_with_their_body(tmp_path: Path) -> None:
    async with browsing(tmp_path, changes=True) as browser:
        target = "/api/v1.41/services/s1/update?version=3"
        assert (await browser.ask(target, "POST", b'{"Name":"web"}')).status == 200
        [(method, path, headers, body)] = browser.daemon.asked
        assert (method, path, body) == ("POST", target.removeprefix("/api"), b'{"Name":"web"}')
        assert headers["Content-Type"] == "application/json"


async def test_events_arrive_at_once_and_end_with_the_daemon(browser: Browser) -> None:
    async with asyncio.timeout(20), browser.events() as lines:
        for line in (b"one\n", b"two\n"):
            browser.daemon.events.put_nowait(line)
            assert await anext(lines) == line
        browser.daemon.events.put_nowait(None)
        assert [line async for line in lines] == []


async def test_old_proxies_get_streams_without_chunks(browser: Browser) -> None:
    for line in (b"one\n", None):
        browser.daemon.events.put_nowait(line)
    head = f"Host: {browser.host}\r\nAuthorization: Bearer {browser.token}\r\n\r\n"
    answer = await browser.raw(f"GET /api/v1.41/events HTTP/1.0\r\n{head}".encode())
    assert answer.startswith(b"HTTP/1.0 200 ")
    assert answer.endswith(b"\r\n\r\none\n")


async def test_calls_share_a_connection_except_for_changes(tmp_path: Path) -> None:
    async with browsing(tmp_path, changes=True) as browser:
        for _ in range(3):
            assert (await browser.ask("/api/v1.41/nodes")).status == 200
        assert len(browser.daemon.connections) == 1
        assert (await browser.ask("/api/v1.41/nodes/n1/update", "POST", b"{}")).status == 200
        assert len(browser.daemon.connections) == 2


async def test_the_ui_goes_on_when_the_daemon_has_restarted(tmp_path: Path) -> None:
    path, daemon = str(tmp_path / "daemon.sock"), RecordingDaemon()
    async with asyncio.timeout(20), showing(path, daemon) as browser:
        for _ in range(2):
            answer = await browser.ask("/api/v1.41/nodes")
            assert answer.status == 503 and "cannot be reached" in answer.json["message"]
            async with listening(daemon, path):
                assert (await browser.ask("/api/v1.41/nodes")).status == 200


def test_a_key_is_of_no_use_later() -> None:
    sessions = Sessions(SeededEntropy(1))
    key = sessions.new_key(0)
    with pytest.raises(HTTPError):
        sessions.use(key, KEY_SECONDS + 1)


def test_the_oldest_session_is_evicted() -> None:
    sessions = Sessions(SeededEntropy(1))
    first, second = sessions.open(), sessions.open()
    for _ in range(SESSIONS_MAX - 1):
        sessions.open()
    sessions.check(second)
    with pytest.raises(HTTPError):
        sessions.check(first)


async def test_a_daemon_logs_where_its_ui_is_or_names_the_option(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority, ready = Authority(tmp_path / "ca"), asyncio.Event()
    api = EngineAPI(FakeBackend(), HOST, ManualClock())
    own = authority.issue("server")
    ca, cert, key = map(str, (authority.ca, own.cert, own.key))

    async def serve(port: int) -> None:
        listen = TcpListen("127.0.0.1", port, ca, cert, key)
        await serve_ui(UIOptions(f"127.0.0.1:{port}", changes=False), listen, api, ready)

    with caplog.at_level(logging.INFO):
        served = asyncio.ensure_future(serve(0))
        await ready.wait()
        await cancel_and_wait(served)
    assert "the web UI is at https://127.0.0.1:" in caplog.text
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(SwarmError, match=f"--ui-listen 127.0.0.1:{port}: Address already"):
            await serve(port)
