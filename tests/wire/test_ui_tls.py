"""The page that the daemon serves itself: mutual TLS instead of a key, over its own REST API."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from swarmd.base.clock import ManualClock
from swarmd.daemon.ui import client_dialer
from swarmd.engineapi import EngineAPI, TcpListen
from swarmd.engineapi.listenertls import tls_context
from swarmd.transport.http.client import TcpClient
from swarmd.transport.http.errors import HTTPError
from swarmd.ui import access
from swarmd.ui.app import UIInfo
from swarmd.ui.server import UIAddress, serving
from tests.harness.ca.tlsfiles import Authority
from tests.wire.rest_kit import HOST, FakeBackend


async def test_a_certificate_opens_a_session_and_nothing_else_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access, "SESSIONS_MAX", 2)
    authority = Authority(tmp_path / "ca")
    server, client = authority.issue("server"), authority.issue("client")
    files = TcpListen("127.0.0.1", 0, *map(str, (authority.ca, server.cert, server.key)))
    link = await client_dialer(EngineAPI(FakeBackend(), HOST, ManualClock()))
    place = UIAddress(files.host, files.port, lambda: tls_context(files))
    async with asyncio.timeout(20), serving(link, UIInfo("d", "1"), place) as shown:
        address = f"127.0.0.1:{shown.port}"
        page = TcpClient(address, "page", authority.client_context(client), host=address)
        other = {"Origin": "https://evil.example.com"}
        head, _ = await page.call("POST", "/session", headers=other)
        assert head.status == 403  # browsers show their certificate for requests of any page
        _, data = await page.call("POST", "/session")
        token = {"Authorization": f"Bearer {json.loads(data)['token']}"}
        head, data = await page.call("GET", "/api/v1.41/nodes", headers=token)
        assert (head.status, json.loads(data)) == (200, [])
        head, _ = await page.call("POST", "/api/v1.41/swarmd/tokens", headers=token)
        assert head.status == 403
        for _ in range(3):  # another reader cannot end the session
            await page.call("POST", "/session")
        assert (await page.call("GET", "/session", headers=token))[0].status == 200
        stranger = TcpClient(address, "page", authority.client_context(None))
        with pytest.raises(HTTPError):
            await stranger.call("GET", "/")
