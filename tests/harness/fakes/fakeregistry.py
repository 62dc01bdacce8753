"""An image registry on loopback that requires a token, and counts what it is asked."""

from __future__ import annotations

import hashlib
import json
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ssl import SSLContext
from typing import Any

from aiohttp import web

USER = "Basic " + b64encode(b"me:pass:word").decode()
INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"


def digest_of(data: bytes) -> str:
    """Return the digest of a manifest or blob."""
    return "sha256:" + hashlib.sha256(data).hexdigest()


class FakeRegistry:
    """An image registry whose content the test sets. `host` is its address in image references."""

    def __init__(self) -> None:
        self.host = ""
        self.content: dict[str, tuple[str, bytes]] = {}  # path below /v2/ -> type and body
        self.seen: list[str] = []
        self.scheme = "Bearer"
        self.redirect_to = ""  # the host to which all requests are redirected

    def add(self, name: str, tag: str, manifest: Any, kind: str = MANIFEST) -> str:
        """Add an image. Returns the digest of its manifest."""
        data = json.dumps(manifest).encode()
        for reference in (tag, digest_of(data)):
            self.content[f"{name}/manifests/{reference}"] = (kind, data)
        return digest_of(data)

    def add_blob(self, name: str, content: Any) -> str:
        """Add a blob, such as an image's config. Returns its digest."""
        data = json.dumps(content).encode()
        self.content[f"{name}/blobs/{digest_of(data)}"] = ("application/octet-stream", data)
        return digest_of(data)

    async def respond(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one HTTP request: 401 without valid credentials, 404 for unknown content."""
        self.seen.append(request.path)
        if self.redirect_to:
            return web.Response(
                status=307, headers={"Location": f"http://{self.redirect_to}{request.path}"}
            )
        given = request.headers.get("Authorization", "")
        if request.path == "/token":
            form = await request.post()
            asked = request.query if request.method == "GET" else form
            allowed = given == USER or form.get("refresh_token") == "identity"
            if not allowed or not str(asked["scope"]).startswith("repository:"):
                return web.Response(status=401)
            return web.json_response({"token": "t0k"})
        if given != ("Bearer t0k" if self.scheme == "Bearer" else USER):
            challenge = f'{self.scheme} realm="http://{self.host}/token",service="fake"'
            return web.Response(status=401, headers={"WWW-Authenticate": challenge})
        kind, data = self.content.get(request.path.removeprefix("/v2/"), ("", b""))
        return web.Response(status=200 if data else 404, body=data, content_type=kind or None)


@asynccontextmanager
async def serving_registry(tls: SSLContext | None = None) -> AsyncIterator[FakeRegistry]:
    """Run a registry while the block runs. With `tls` it uses HTTPS."""
    registry = FakeRegistry()
    runner = web.ServerRunner(web.Server(registry.respond))
    await runner.setup()
    try:
        site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls)
        await site.start()
        host, port = runner.addresses[0][:2]
        registry.host = f"{host}:{port}"
        yield registry
    finally:
        await runner.cleanup()
