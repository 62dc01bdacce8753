"""Handles the requests of a browser: the web UI's files, its session, and calls to the daemon.

Start reading at `UIApp.handle`.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from contextlib import closing
from typing import Any, NamedTuple

from aiohttp import web

from swarmd.base.clock import Clock
from swarmd.transport.http.errors import HTTPError
from swarmd.ui.access import HostCheck, Sessions
from swarmd.ui.calls import forward_request, target_of
from swarmd.ui.daemon import ClientDialer, Daemon
from swarmd.ui.files import StaticFile, find_file

log = logging.getLogger("ui")

OnRefusal = Callable[[web.BaseRequest, HTTPError], None]

API = "/api"
SECURITY = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "connect-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; "
    "form-action 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
_RESPONSE_HEADERS = {**SECURITY, "Cache-Control": "no-store"}
# Browsers ask each time whether a file has changed, so that an update is seen immediately.
_FILE = {**SECURITY, "Cache-Control": "no-cache", "Vary": "Accept-Encoding"}


class UIInfo(NamedTuple):
    """Facts that the server tells the web UI, about itself and the daemon."""

    daemon: str  # the address of the daemon, for display
    version: str
    changes: bool = False  # whether it may change the swarm and read join tokens
    needs_key: bool = True  # False if TLS has identified the client


class UIApp:
    """Handles the browser's requests for the web UI that shows one daemon's swarm."""

    def __init__(
        self,
        daemon: Daemon | ClientDialer,
        facts: UIInfo,
        host_check: HostCheck,
        sessions: Sessions,
        clock: Clock,
        on_refusal: OnRefusal | None = None,
    ) -> None:
        """`on_refusal` is called for each 403 that does not come from the daemon."""
        self._on_refusal = on_refusal
        self._daemon = daemon
        self._facts = facts
        self._host_check = host_check
        self._sessions = sessions
        self._clock = clock
        # With TLS, certificates identify the readers. They share one session, so that none of them
        # can end those of the others.
        self._shared = "" if facts.needs_key else sessions.open()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request. Every error becomes a status and a JSON message."""
        try:
            self._host_check.check_host(request)
            if isinstance(self._daemon, Daemon):
                return await self._dispatch(request, self._daemon)
            # No connection outlives the request, so none serves a client with another's rights.
            with closing(Daemon(await self._daemon(request))) as daemon:
                return await self._dispatch(request, daemon)
        except HTTPError as error:
            if error.status == 403 and self._on_refusal is not None:
                self._on_refusal(request, error)
            return _json({"message": error.message}, error.status)
        except web.HTTPRequestEntityTooLarge:
            return _json({"message": "the request is too large"}, 413)
        except ConnectionError:
            raise
        except Exception:
            log.exception("%s request failed", request.method)
            return _json({"message": "internal error"}, 500)

    async def _dispatch(self, request: web.BaseRequest, daemon: Daemon) -> web.StreamResponse:
        raw = request.raw_path
        path = raw.partition("?")[0]
        if path == "/session":
            self._host_check.check_client(request)
            return self._session(request)
        if path == "/session/proof":
            self._host_check.check_client(request)
            return _json({"proof": self._sessions.proof(raw.partition("?of=")[2])})
        if path.startswith(f"{API}/"):
            self._host_check.check_client(request)
            self._sessions.check(_bearer(request))
            changes = self._facts.changes
            target = target_of(request.method, raw.removeprefix(API), changes=changes)
            return await forward_request(request, daemon, target, changes, _RESPONSE_HEADERS)
        if "Origin" in request.headers:  # a link from another page has none, and may lead here
            self._host_check.check_client(request)
        if request.method not in ("GET", "HEAD"):
            raise HTTPError(405, "method not allowed")
        file = find_file(path)
        if file is None:
            raise HTTPError(404, "page not found")
        return _file(request, file)

    def _session(self, request: web.BaseRequest) -> web.Response:
        secret, opened = _bearer(request), {}
        if request.method == "GET":
            self._sessions.check(secret)
        elif request.method == "POST":
            if self._facts.needs_key:
                self._sessions.use(secret, self._clock.monotonic())
            opened = {"token": self._shared or self._sessions.open()}
        else:
            raise HTTPError(405, "method not allowed")
        facts = self._facts
        shown = {
            "changes": facts.changes,
            "daemon": facts.daemon,
            "identity": self._sessions.identity if facts.needs_key else "",
            "version": facts.version,
        }
        return _json({**opened, **shown})


def _bearer(request: web.BaseRequest) -> str:
    """Return the key or token that the web UI sends; "" if there is none."""
    kind, _, secret = request.headers.get("Authorization", "").partition(" ")
    return secret if kind == "Bearer" else ""


def _json(value: Any, status: int = 200) -> web.Response:
    return web.Response(
        text=json.dumps(value),
        status=status,
        headers=_RESPONSE_HEADERS,
        content_type="application/json",
    )


def _file(request: web.BaseRequest, file: StaticFile) -> web.Response:
    headers = {**_FILE, "ETag": file.tag, "Content-Type": file.content_type}
    if request.headers.get("If-None-Match", "").removeprefix("W/") == file.tag:
        return web.Response(status=304, headers=headers)
    if "gzip" in request.headers.get("Accept-Encoding", ""):
        return web.Response(body=file.packed, headers={**headers, "Content-Encoding": "gzip"})
    return web.Response(body=file.plain, headers=headers)
