"""Sends a client's request to an engine, and returns the response unchanged.

Bodies are streamed in both directions at the same time, because a build answers while its context
is still being sent. Some requests end in a raw stream, which `hijack` handles: those that ask for
an upgrade, and those on certain paths whose response has no length.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from aiohttp import web
from multidict import CIMultiDict

from swarmd.base.aio import Tasks
from swarmd.transport.http import hijack
from swarmd.transport.http.client import Connection, Head, UnixClient
from swarmd.transport.http.errors import HTTPError

# Headers that belong to a single connection. All others are passed on.
_HOP_HEADERS = frozenset(
    {"connection", "keep-alive", "transfer-encoding", "upgrade", "proxy-connection", "te"}
)
_REQUEST_DROPPED = _HOP_HEADERS | {"content-length", "expect"}


OnHead = Callable[[Head], Awaitable[None]]


async def relay(
    request: web.BaseRequest,
    client: UnixClient,
    body: bytes | None = None,
    target: str = "",
    on_head: OnHead | None = None,
) -> web.StreamResponse:
    """Send a client's `request` to the engine behind `client`, and the engine's response to the
    client.

    `body` is the request's body, if it was read already. `target` replaces the path and query of
    the request. `on_head` is awaited with the head of the engine's response, before the client gets
    anything. Raises an `HTTPError` when the engine cannot be reached.
    """
    engine = await client.open()
    joined = False
    try:
        with hijack.when_lost(request, engine.abort):
            raw = _may_switch_to_raw(request)
            if raw and body is None:
                body = await request.read()
            _send_head(request, engine, None if body is None else len(body), target)
            if body:
                engine.writer.write(body)
            outcome = await _exchange(request, engine, raw, body is None, on_head)
        if isinstance(outcome, web.StreamResponse):
            return outcome
        joined = True
    finally:
        if not joined:
            await engine.close()
    return await hijack.join(request, engine, outcome)


async def _exchange(
    request: web.BaseRequest,
    engine: Connection,
    raw: bool,
    send_body: bool,
    on_head: OnHead | None,
) -> web.StreamResponse | Head:
    """Pass the engine's response to the client and, if `send_body`, the request's body to the
    engine.

    Returns the finished response. If `raw` is true and the engine begins a raw stream, only the
    head of its response is returned. Otherwise `on_head` is awaited with the head before the client
    gets anything.
    """
    failure: Exception
    async with Tasks() as tasks:
        if send_body:
            tasks.spawn(_send_body(request, engine), "relay-body")
        # Errors are caught inside the task group, which would wrap them in an exception group.
        try:
            head = await engine.head()
            if raw and _is_raw(head):
                return head
            if on_head is not None:
                await on_head(head)
            return await send_response(request, engine, head, _kept_headers(head))
        except HTTPError as error:
            failure = error
        except OSError as error:
            failure = HTTPError(502, f"{engine.noun} was interrupted: {error}")
    raise failure


def _may_switch_to_raw(request: web.BaseRequest) -> bool:
    if "Upgrade" in request.headers:
        return True
    # Old clients attach without asking for an upgrade.
    path = request.path
    if request.method != "POST":
        return False
    return path.endswith("/attach") or ("/exec/" in path and path.endswith("/start"))


def _is_raw(head: Head) -> bool:
    return head.status == 101 or (head.status == 200 and not head.chunked and head.length is None)


def _send_head(
    request: web.BaseRequest, engine: Connection, length: int | None, target: str
) -> None:
    headers = [
        (key, value)
        for key, value in request.headers.items()
        if key.lower() not in _REQUEST_DROPPED
    ]
    if "Host" not in request.headers:
        headers.append(("Host", "docker"))
    upgrade = request.headers.get("Upgrade")
    if upgrade is not None:
        headers += [("Connection", "Upgrade"), ("Upgrade", upgrade)]
    # No "Connection: close", although we make only one request: Go's server would not read a body
    # that its handler ignores, and reset the connection before we have read the response.
    if length is None:
        length = request.content_length
    if length is not None:
        headers.append(("Content-Length", str(length)))
    elif request.can_read_body:
        headers.append(("Transfer-Encoding", "chunked"))
    elif request.method == "POST":
        headers.append(("Content-Length", "0"))
    engine.send_head(request.method, target or request.raw_path, headers)


async def _send_body(request: web.BaseRequest, engine: Connection) -> None:
    if not request.can_read_body:
        return
    framed = request.content_length is None
    try:
        async for piece in request.content.iter_any():
            engine.writer.write(b"%x\r\n%b\r\n" % (len(piece), piece) if framed else piece)
            await engine.writer.drain()
        if framed:
            engine.writer.write(b"0\r\n\r\n")
            await engine.writer.drain()
    except OSError:
        # The engine has closed early. It may have responded, so the task that reads decides.
        return
    except web.RequestPayloadError:
        # The client has disconnected in the middle of its body.
        engine.abort()


class RelayedResponse(web.StreamResponse):
    """A response to the client. It has a `Server` header only if the engine's response had one."""

    last_piece = b""
    """The end of the body that was sent: all of a short one."""
    is_complete = False
    """False if the client or the engine broke off."""

    async def _prepare_headers(self) -> None:
        named = "Server" in self.headers
        await super()._prepare_headers()
        if not named:
            del self.headers["Server"]


async def send_response(
    request: web.BaseRequest, engine: Connection, head: Head, headers: CIMultiDict[str]
) -> web.StreamResponse:
    """Send the engine's response to the client as it arrives, with `headers` instead of its own."""
    response = RelayedResponse(status=head.status, reason=head.reason, headers=headers)
    empty = request.method == "HEAD" or head.status in (204, 304)
    if head.length is None and not empty and request.version >= (1, 1):
        response.enable_chunked_encoding()
    await response.prepare(request)
    try:
        async for piece in engine.body():
            response.last_piece = piece
            await response.write(piece)
        response.is_complete = True
        await response.write_eof()
    except OSError:
        # It is too late for an error response. The incomplete body tells the client.
        response.force_close()
        if request.transport is not None:
            request.transport.abort()
    return response


def _kept_headers(head: Head) -> CIMultiDict[str]:
    return CIMultiDict(pair for pair in head.headers if pair[0].lower() not in _HOP_HEADERS)
