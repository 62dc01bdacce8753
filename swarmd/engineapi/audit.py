"""Writes requests to the audit log. Start at `Auditor.middleware`.

An entry has no body, header, query string or error text, since any of them may contain a secret.
The object's name is the only client-supplied text in an entry.
"""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress
from functools import partial
from typing import Any, Protocol
from urllib.parse import quote

from aiohttp import web
from aiohttp.typedefs import Handler

from swarmd.base.errors import SwarmError
from swarmd.base.logs import mask
from swarmd.base.ratelimit import TokenBucket
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.audit import FAILED, INTERRUPTED, OK, REFUSED, Entry
from swarmd.engineapi.authentication import ClientRejected
from swarmd.engineapi.authorization import Forbidden
from swarmd.engineapi.call import AuditNotes, Subject, notes_of, subject_of
from swarmd.engineapi.context import Context
from swarmd.engineapi.engineactions import EngineAction, engine_action
from swarmd.engineapi.errors import HTTPError, status_and_message, unavailable
from swarmd.engineapi.fairshare import unless_abandoned
from swarmd.engineapi.lookups import CONFIG, NETWORK, NODE, SECRET, SERVICE, TASK, ObjectKind, find
from swarmd.engineapi.permissions import rule_of
from swarmd.transport.http import hijack
from swarmd.transport.http.relay import RelayedResponse

# Limit for looking up an object's name and id. If that fails, the entry has the client's text.
LOOKUP_TIMEOUT_SECONDS = 2.0
# The burst of changes and execs that one deployer may request; after that, one per
# `CHANGE_SECONDS`. So a deployer needs days, not minutes, to push an entry out of the log.
CHANGES_BURST = 5000
CHANGE_SECONDS = 5.0
LOG_FULL = (
    "this request cannot be recorded, because the manager's audit log cannot be written: "
    "use another manager, or ask an admin to free disk space"
)

_UNKNOWN = Principal("", Role.VIEWER)
_READS = ("GET", "HEAD", "OPTIONS")
_STORED: dict[str, ObjectKind[Any]] = {
    kind.noun: kind for kind in (CONFIG, NETWORK, NODE, SECRET, SERVICE, TASK)
}
_KINDS = {"unlock": "swarm", "address": "node"}  # where an action does not begin with its kind
_PASSWORD = re.compile(r":[^:@/]*@(?!sha\d)")  # in an address, typed in place of a name
_TEXT_MAX = 300  # characters of a client's text that are looked at; the log keeps fewer


class RequestSink(Protocol):
    """Where the entries go. See `manager.audit.requestlog.RequestLog`."""

    @property
    def is_full(self) -> bool:
        """Whether the next entry for a change would be lost."""

    def add_change(self, entry: Entry) -> None:
        """Add a request that has changed something, or may have."""

    def add_read(self, entry: Entry) -> None:
        """Add a read of a token or key."""

    def add_refusal(self, entry: Entry) -> None:
        """Add a request that had no effect."""


def without_secrets(text: str) -> str:
    """Return the beginning of a client's text, without what looks like a token, key or password."""
    return _PASSWORD.sub("[redacted]", mask(text[:_TEXT_MAX]))


class _Pending:
    """A request in progress."""

    __slots__ = ("action", "audited", "began", "engine", "rejected", "request")

    def __init__(self, request: web.Request) -> None:
        rule = rule_of(request)
        self.request = request
        self.action, self.audited = rule.action, rule.audited
        self.began: float | None = None  # when its stream began; then it has an entry already
        self.engine: EngineAction | None = None
        self.rejected: Principal | None = None  # the client, if the authentication refused it
        if rule.action.startswith(("engine-", "container-")):
            self.engine = engine_action(request.method, request.path, request.query)
            self.action = self.engine.action
            self.audited = self.engine.audited or "Upgrade" in request.headers


_PENDING_KEY = web.RequestKey("audit", _Pending)


class Auditor:
    """Makes the entries for one node's REST API."""

    def __init__(self, context: Context, sink: RequestSink) -> None:
        self._context = context
        self._sink = sink
        self._changes = TokenBucket(CHANGES_BURST, 1 / CHANGE_SECONDS)

    def install(self, application: web.Application) -> None:
        """Wrap all middlewares except the first, which sends errors, and the last, which routes."""
        application.middlewares.insert(1, self.middleware)
        application.middlewares.insert(len(application.middlewares) - 1, self._before_route)
        application.on_response_prepare.append(self._on_response)

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Record the request, however it ends, if its rule says so or it is refused.

        It comes before the authentication, whose refusals are recorded too.
        """
        pending = request[_PENDING_KEY] = _Pending(request)
        connection = request.protocol
        assert isinstance(connection, hijack.Handler)
        connection.on_raw = partial(self._begin_stream, pending, 101)
        status, response = 0, None
        try:
            response = await handler(request)
            status = response.status
            return response
        except ClientRejected as error:
            status, notes_of(request).detail = error.status, error.reason
            pending.rejected = Principal(error.name, Role.VIEWER, address=error.address)
            raise
        except Forbidden as error:
            status = error.status
            await self._context.fair_share.run(_client(request).name, self._find_subject(pending))
            raise
        except (HTTPError, SwarmError) as error:
            status, _ = status_and_message(error)
            if status == 502 and request.transport is None:
                status = 0  # the client has gone, so the call to the engine was ended
            raise
        except ConnectionError:
            raise
        except Exception:
            status = 500
            raise
        finally:
            connection.on_raw = None
            del request[_PENDING_KEY]
            self._end(pending, status, response)

    @web.middleware
    async def _before_route(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Prepare the entry of a request that is authenticated.

        Raises an `HTTPError` for a deployer's change: 503 if the entry would be lost, 429 after too
        many. Admins are exempt, so that they can free disk space.
        """
        pending = request[_PENDING_KEY]
        if pending.audited:
            client = _client(request)
            if client.role is Role.DEPLOYER and request.method not in _READS:
                if self._sink.is_full:
                    raise unavailable(LOG_FULL)
                if not self._changes.take(self._context.clock.monotonic(), client.name):
                    text = f"too many changes by {client.name}: wait {CHANGE_SECONDS:g} seconds"
                    raise HTTPError(429, text)
            # Only admins will reach the engine.
            if client.role is Role.ADMIN and pending.engine is not None and pending.engine.lookup:
                await self._look_up(notes_of(request), pending.engine)
        return await handler(request)

    async def _on_response(self, request: web.Request, response: web.StreamResponse) -> None:
        """Record a request when its route begins to send.

        A stream may last for days, and a client decides how slowly it reads a backup.
        """
        pending = request.get(_PENDING_KEY)
        # The short body of a 201 has the new object's id.
        if pending is not None and response.status != 201 and response.status < 400:
            self._begin_stream(pending, response.status)

    async def _find_subject(self, pending: _Pending) -> None:
        """Look up the object of a request that the caller's role forbids.

        Clients usually send ids.
        """
        notes, text = notes_of(pending.request), pending.request.match_info.get("id")
        kind = _STORED.get(pending.action.partition("-")[0])
        if notes.subject is None and text and kind is not None and pending.engine is None:
            turn = self._context.fair_share.reads.turn(_client(pending.request).name)
            with suppress(HTTPError, SwarmError, TimeoutError, ValueError):
                async with (
                    unless_abandoned(pending.request, turn),
                    asyncio.timeout(LOOKUP_TIMEOUT_SECONDS),
                ):
                    notes.subject = subject_of(await find(self._context.control(), kind, text))

    def add_ui_refusal(self, request: web.BaseRequest, error: HTTPError) -> None:
        """Record a 403 of the web UI's listener, whose request has not reached the API."""
        client, reason = _client(request), error.message  # fixed texts, or a checked path
        if isinstance(error, ClientRejected):
            client, reason = Principal(error.name, Role.VIEWER, address=error.address), error.reason
        entry = Entry(
            self._context.clock.now(),
            "ui-request",
            detail=without_secrets(reason),
            address=client.address,
            result=REFUSED,
            user=client.name,
            status=error.status,
        )
        self._sink.add_refusal(entry)

    async def _look_up(self, notes: AuditNotes, named: EngineAction) -> None:
        """Ask the engine which container is meant, while it still exists."""
        engine, name = self._context.engine, named.name
        if engine is None:
            return

        async def inspect(path: str, reference: str) -> dict[str, object]:
            target = f"/{path}/{quote(reference, safe='', errors='replace')}/json"
            response = await engine.call("GET", target, reply_seconds=LOOKUP_TIMEOUT_SECONDS)
            found = engine.decode(*response)
            return found if isinstance(found, dict) else {}

        with suppress(HTTPError):
            if named.lookup == "exec":
                name = str((await inspect("exec", name)).get("ContainerID", ""))
            found = await inspect("containers", name)
            name = str(found.get("Name", name)).removeprefix("/")
            notes.subject = Subject("container", str(found.get("Id", "")), name)

    def _begin_stream(self, pending: _Pending, status: int) -> None:
        if pending.began is None and pending.audited:
            pending.began = self._context.clock.monotonic()
            self._add(pending, self._entry(pending, pending.action, OK, status))

    def _end(self, pending: _Pending, status: int, response: web.StreamResponse | None) -> None:
        result = _result(status)
        if pending.began is not None:
            self._end_stream(pending, pending.began, result, response)
            return
        if result != REFUSED:
            is_failed_read = result == FAILED and pending.request.method in _READS
            if not pending.audited or is_failed_read or notes_of(pending.request).skipped:
                return
        if status == 201 and pending.engine is not None and response is not None:
            _note_created(notes_of(pending.request), pending.engine, response)
        self._add(pending, self._entry(pending, pending.action, result, status))

    def _end_stream(
        self, pending: _Pending, began: float, result: str, response: web.StreamResponse | None
    ) -> None:
        """Add a second entry at the end of a session, and of a stream that did not end well."""
        if isinstance(response, RelayedResponse):
            if not response.is_complete:
                result = INTERRUPTED
            elif b'{"errorDetail":' in response.last_piece:  # how a pull, push or build fails
                result = FAILED
        if result != OK or isinstance(response, hijack.Hijacked | web.WebSocketResponse):
            seconds = self._context.clock.monotonic() - began
            notes = notes_of(pending.request)
            notes.detail = f"{notes.detail} after {seconds:.0f}s".lstrip()
            self._sink.add_change(self._entry(pending, f"{pending.action}-end", result, 0))

    def _add(self, pending: _Pending, entry: Entry) -> None:
        request = pending.request
        if pending.rejected or 400 <= entry.status < 500 or _client(request).role is Role.VIEWER:
            self._sink.add_refusal(entry)
        elif request.method in _READS and pending.engine is None:
            self._sink.add_read(entry)
        elif entry.status == 503 and self._sink.is_full:
            self._sink.add_refusal(entry)
        else:
            self._sink.add_change(entry)

    def _entry(self, pending: _Pending, action: str, result: str, status: int) -> Entry:
        client, notes = pending.rejected or _client(pending.request), notes_of(pending.request)
        subject, detail = notes.subject, notes.detail
        if (named := pending.engine) is not None:
            subject = subject or Subject(named.kind, name=named.name)
            detail = f"{named.detail} {detail}".strip()
        elif subject is None:
            kind = action.partition("-")[0]
            subject = Subject(_KINDS.get(kind, kind), name=pending.request.match_info.get("id", ""))
        return Entry(
            self._context.clock.now(),
            action,
            detail=without_secrets(detail),
            address=client.address,
            result=result,
            user=client.name,
            status=status,
            kind=subject.kind,
            object_id=subject.id,
            object_name=without_secrets(subject.name),
            change=notes.change,
        )


def _client(request: web.BaseRequest) -> Principal:
    connection = request.protocol
    assert isinstance(connection, hijack.Handler)
    return connection.client if isinstance(connection.client, Principal) else _UNKNOWN


def _result(status: int) -> str:
    if not status:
        return INTERRUPTED
    if status in (401, 403):
        return REFUSED
    return OK if status < 400 else FAILED


def _note_created(notes: AuditNotes, named: EngineAction, response: web.StreamResponse) -> None:
    """Take the id, or the name of a volume, from the engine's response to a creation."""
    if notes.subject is not None:
        return
    data = response.last_piece if isinstance(response, RelayedResponse) else b""
    if isinstance(response, web.Response) and isinstance(response.body, bytes):
        data = response.body
    with suppress(ValueError, TypeError, AttributeError):
        body = json.loads(data)
        name = body["Name"] if named.kind == "volume" and "Name" in body else named.name
        notes.subject = Subject(named.kind, str(body.get("Id", "")), str(name))
