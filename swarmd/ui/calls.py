"""Decides which calls of the web UI reach the daemon, and removes secrets from the responses."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

from aiohttp import web
from multidict import CIMultiDict

from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.hijack import when_lost
from swarmd.transport.http.relay import send_response
from swarmd.ui.daemon import Daemon

# A call is a method and the path without its version; `*` stands for an id or name. Reads that show
# files, processes or images of a host, contents of configs, or keys are left out on purpose.
READS = frozenset(
    {
        "/_ping",
        "/events",
        "/info",
        "/networks",
        "/networks/*",
        "/nodes",
        "/nodes/*",
        "/services",
        "/services/*",
        "/services/*/logs",
        "/swarm",
        "/swarmd/audit",
        "/swarmd/certificates",
        "/swarmd/drains",
        "/swarmd/schedules",
        "/swarmd/services/*/audit",
        "/swarmd/stacks",
        "/swarmd/stacks/*",
        "/swarmd/stacks/*/diff",
        "/swarmd/stats",
        "/swarmd/tasks/changes",
        "/swarmd/tokens",
        "/swarmd/volumes",
        "/swarmd/whoami",
        "/tasks",
        "/tasks/*/why",
    }
)
CHANGES = frozenset(
    {
        ("DELETE", "/nodes/*"),
        ("DELETE", "/services/*"),  # the rollback of a stack removes and creates services
        ("DELETE", "/swarmd/tokens/*"),
        ("GET", "/distribution/*/json"),  # makes the daemon ask a registry
        ("POST", "/nodes/*/update"),
        ("POST", "/services/*/update"),
        ("POST", "/services/create"),
        ("POST", "/swarmd/nodes/*/drain"),
        ("POST", "/swarmd/services/*/run"),
        ("POST", "/swarmd/stacks/*/lock"),
        ("POST", "/swarmd/stacks/*/rollback"),
        ("POST", "/swarmd/tokens"),
    }
)
# No percent sign, no empty segment and no leading dot: the daemon cannot read another path from it.
# Only a ping needs no version, because its response tells the daemon's.
_PATH = re.compile(r"/v1\.[0-9]{2}((?:/[A-Za-z0-9_][A-Za-z0-9_.:-]{0,255}){1,9})|/_ping")
# An image's name may have slashes.
_IMAGE = re.compile(r"(?<=^/distribution/).+(?=/json$)")
_QUERY = re.compile(r"[!-~]*")
_WITH_TOKENS = "/swarm"
_HIDDEN = ("JoinTokens", "UnlockKey")
# Headers of the daemon's response that the web UI gets.
_PASSED = ("Api-Version", "Content-Length", "Content-Type", "Swarm")


def target_of(method: str, raw: str, *, changes: bool) -> str:
    """Return the daemon's path and query for `raw`, the request's target below /api.

    Raises an `HTTPError` for calls that the web UI does not need. Without `changes`, only `READS`
    are allowed.
    """
    path, mark, query = raw.partition("?")
    found = _PATH.fullmatch(path)
    if found is None or not _QUERY.fullmatch(query):
        raise HTTPError(404, "page not found")
    called = found[1] or path
    shapes = _shapes(_IMAGE.sub("*", called))
    if method == "GET" and not shapes.isdisjoint(READS):
        return path + mark + query
    if not any((method, shape) in CHANGES for shape in shapes):
        raise HTTPError(403, f"the page may not call {method} {called}")
    if not changes:
        raise HTTPError(403, "this page may only read: start it with --allow-changes")
    return path + mark + query


def _shapes(path: str) -> frozenset[str]:
    """Return the patterns with which the list of allowed calls may allow `path`.

    They are the path itself, and the path with `*` for its second or third segment.
    """
    parts = path.split("/")
    shapes = {path}
    for position in (2, 3):
        if position < len(parts):
            shapes.add("/".join([*parts[:position], "*", *parts[position + 1 :]]))
    return frozenset(shapes)


def _has_tokens(target: str) -> bool:
    """Whether the response to this GET contains join tokens."""
    path = target.partition("?")[0]
    return path.endswith(_WITH_TOKENS) and path.count("/") == 2


def without_tokens(data: bytes) -> bytes:
    """Return a swarm's JSON without its join tokens and keys."""
    swarm = json.loads(data)
    if isinstance(swarm, Mapping):
        swarm = {name: value for name, value in swarm.items() if name not in _HIDDEN}
    return json.dumps(swarm, ensure_ascii=False).encode()


async def forward_request(
    request: web.BaseRequest, daemon: Daemon, target: str, changes: bool, common: Mapping[str, str]
) -> web.StreamResponse:
    """Send a call to the daemon, and the daemon's response to the browser as it arrives.

    The browser's headers are not sent on, and the response also gets the `common` headers. Without
    `changes`, join tokens are removed from the response. Raises a 503 `HTTPError` if the daemon
    does not respond.
    """
    reads, dialer = request.method == "GET", daemon.dialer
    fields = [("Host", dialer.host), ("User-Agent", "swarmd-page")]
    body = b""
    if not reads:
        body = await request.read()
        fields += [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
    async with daemon.connection(new=not reads) as connection:
        with when_lost(request, connection.abort):
            connection.send_head(request.method, target, fields)
            connection.writer.write(body)
            try:
                head = await connection.head()
            except (OSError, HTTPError) as error:  # it may be restarting
                raise dialer.gone(str(error)) from error
            headers = CIMultiDict(common)
            headers.extend((name, head.header(name) or "") for name in _PASSED if head.header(name))
            if changes or head.status != 200 or not _has_tokens(target):
                return await send_response(request, connection, head, headers)
            text = without_tokens(await connection.whole(head))
            return web.Response(body=text, headers=common, content_type="application/json")
