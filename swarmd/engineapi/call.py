"""One REST request, as a route gets it, and the kinds of replies that a route can make."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from aiohttp import web
from msgspec import Struct
from multidict import CIMultiDict

from swarmd import api
from swarmd.cluster.access.principal import Role
from swarmd.cluster.model.names import task_name
from swarmd.engineapi.authentication import principal_of
from swarmd.engineapi.convert.fields import Fields, fields_of
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.filters import parse_filters
from swarmd.engineapi.jsonbody import decode_json, has_more_values, media_type
from swarmd.gocompat.jsontext import encode
from swarmd.gocompat.strconv import UINT64_MAX, parse_bool, parse_int
from swarmd.transport.http.filters import Filters

# Maximum body of a request about the cluster. Configs contain up to 1,000 KiB, sent as base64.
BODY_BYTES_MAX = 4 << 20
# Maximum JSON values in the body of a non-admin client. While they are converted and checked
# the daemon does nothing else, and a body of the maximum size can hold a million.
BODY_VALUES_MAX = 10_000
# API version of engine 23.0, the first that checks Content-Type and data after the JSON value.
# Scripts for older versions (`curl -d`) do not send the JSON type, so it is not required from them.
STRICT_SINCE = (1, 42)

_FALSE = ("", "0", "no", "false", "none")


def encode_json(value: Any) -> bytes:
    """Return compact JSON with the newline that Go's encoder adds."""
    return encode_item(value) + b"\n"


def encode_item(value: Any) -> bytes:
    """Return compact JSON for use inside a larger text. It is always valid UTF-8."""
    text = encode(value)
    try:
        return text.encode()
    except UnicodeEncodeError:  # half a surrogate pair, as from a header that is not UTF-8
        return re.sub(r"[\ud800-\udfff]", "\ufffd", text).encode()


class Subject(Struct, frozen=True):
    """The object that a request is about, for the audit log. Unknown parts are empty."""

    kind: str  # `service`, `task`, `node`, `secret`, `config`, `network`, `user`, ...
    id: str = ""
    name: str = ""


class AuditNotes(Struct):
    """What a route, or the authorization, tells the audit log about a request. No secrets."""

    subject: Subject | None = None
    detail: str = ""
    change: str = ""  # if managers record the change themselves: its key in `cluster.audit.search`
    skipped: bool = False  # the request changed nothing, and read nothing that is audited


_NOTES_KEY = web.RequestKey("notes", AuditNotes)


def notes_of(request: web.BaseRequest) -> AuditNotes:
    """Return the notes of a request. Middlewares and the route share them."""
    notes: AuditNotes | None = request.get(_NOTES_KEY)
    if notes is None:
        notes = request[_NOTES_KEY] = AuditNotes()
    return notes


def subject_of(
    stored: api.Node | api.Task | api.Service | api.Secret | api.Config | api.Network,
) -> Subject:
    """Return a stored object as the subject of a request."""
    if isinstance(stored, api.Task):
        return Subject("task", stored.id, task_name(stored))
    if isinstance(stored, api.Node):
        return Subject("node", stored.id, stored.description.hostname)
    return Subject(type(stored).__name__.lower(), stored.id, stored.spec.annotations.name)


class Replies:
    """Makes replies with the headers that all replies have."""

    def __init__(self, server: str, api_version: str, os_type: str, experimental: str) -> None:
        self.common: CIMultiDict[str] = CIMultiDict(
            {
                "Api-Version": api_version,
                "Docker-Experimental": experimental,
                "Ostype": os_type,
                "Server": server,
            }
        )

    def json(self, value: Any, status: int = 200) -> web.StreamResponse:
        """Reply with `value` as JSON."""
        return self.encoded((encode_json(value),), status)

    def encoded(self, pieces: Sequence[bytes], status: int = 200) -> web.StreamResponse:
        """Reply with a body that is JSON text already, in pieces."""
        body = b"".join(pieces)
        return web.Response(
            body=body, status=status, headers=self.common, content_type="application/json"
        )

    def empty(self, status: int = 200) -> web.StreamResponse:
        """Reply without a body."""
        return web.Response(status=status, headers=self.common)

    def text(self, body: bytes, status: int = 200) -> web.Response:
        """Reply with plain text."""
        headers = CIMultiDict(self.common)
        headers["Content-Type"] = "text/plain; charset=utf-8"
        return web.Response(body=body, status=status, headers=headers)

    def error(self, status: int, message: str) -> web.StreamResponse:
        """Reply with an error in the JSON form that all errors have."""
        return self.json({"message": message}, status)


class RestCall:
    """A request, with the API version that it names and the means to reply."""

    def __init__(
        self, request: web.Request, path: str, version: tuple[int, int], replies: Replies
    ) -> None:
        self.request = request
        self.principal = principal_of(request)
        """Who has sent the request."""
        self.path = path
        """The path without the API version, not decoded."""
        self.version = version
        self.replies = replies
        self.ident = request.match_info.get("id", "")
        """The decoded id or name in the path; empty if it has none."""
        self.target: Any = None
        """The stored object that `ident` names, if the authorization has read it."""
        self.query = request.query
        """If a name is repeated the first value counts, as in Go."""
        self.query_text = request.rel_url.raw_query_string

    @property
    def subject(self) -> Subject | None:
        """The object that the request is about. Whoever looks it up sets this, before acting."""
        return self.audit.subject

    @subject.setter
    def subject(self, subject: Subject) -> None:
        self.audit.subject = subject

    @property
    def audit(self) -> AuditNotes:
        """What the audit log is told about this request."""
        return notes_of(self.request)

    def flag(self, name: str) -> bool:
        """Return the query value `name` as a boolean.

        Everything is true except an empty value, 0, no, false and none.
        """
        return self.query.get(name, "").strip().lower() not in _FALSE

    def checked_flag(self, name: str) -> bool:
        """Return the query value `name` as a boolean, which must be spelled as Go does.

        Absent or empty is false; other words are refused. Raises `HTTPError` (400) for those.
        """
        value = self.query.get(name, "")
        try:
            return bool(value) and parse_bool(value)
        except ValueError as error:
            raise bad_request(f"invalid value for {name}: {value}: {error}") from None

    def object_version(self, noun: str) -> int:
        """Return the `version` query value: the object version that a change is based on.

        `noun` names the type of the object in error texts. Raises `HTTPError` (400) unless the
        value is a valid number.
        """
        text = self.query.get("version", "")
        try:
            return parse_int(text, 0, UINT64_MAX)
        except ValueError as error:
            raise bad_request(f"invalid {noun} version '{text}': {error}") from None

    def filters(self, *, old_status: int = 500) -> Filters:
        """Return the `filters` query value.

        `old_status` is the HTTP status with which engines before 23.0 refuse invalid filters.
        """
        old = self.version < STRICT_SINCE
        return parse_filters(self.query.get("filters", ""), old_status=old_status if old else None)

    async def fields(self, type_name: str) -> Fields:
        """Return the request body, which must be one JSON object. Raises a 400 `HTTPError`.

        `type_name` is the Go type into which a Docker Engine decodes it; error texts name that
        type.
        """
        return fields_of(await self.body_json(), type_name)

    async def body_json(self) -> Any:
        """Return the decoded request body. Old clients need not declare it as JSON.

        Raises `HTTPError` (400) for a wrong Content-Type, invalid JSON, or too many values.
        """
        content_type = self.request.headers.get("Content-Type", "")
        body = await self.body()
        strict = self.version >= STRICT_SINCE
        if strict and (content_type or body):
            kind = media_type(content_type)
            if not kind:
                raise bad_request("malformed Content-Type header (): mime: no media type")
            if kind != "application/json":
                raise bad_request(
                    f"unsupported Content-Type header ({content_type}): must be 'application/json'"
                )
        value = decode_json(body, strict=strict)
        if self.principal.role is not Role.ADMIN and has_more_values(value, BODY_VALUES_MAX):
            raise bad_request(f"only admins may send more than {BODY_VALUES_MAX} JSON values")
        return value

    def old_json_check(self) -> None:
        """Check the Content-Type as engine 20.10 does.

        Used only when a network is created: that engine does not check other cluster calls. Raises
        `HTTPError` (400) for a wrong Content-Type.
        """
        content_type = self.request.headers.get("Content-Type", "")
        if self.version >= STRICT_SINCE or not self.request.can_read_body:
            return
        if media_type(content_type) != "application/json":
            raise bad_request(f"Content-Type specified ({content_type}) must be 'application/json'")

    async def body(self) -> bytes:
        """Return the raw request body. Raises a 400 `HTTPError` above `BODY_BYTES_MAX`."""
        try:
            return await self.request.read()
        except web.HTTPRequestEntityTooLarge:
            raise bad_request("http: request body too large") from None

    async def large_body(self, bytes_max: int) -> bytes:
        """Return a body of at most `bytes_max`. Raises a 413 `HTTPError` above the limit."""
        try:
            return await self.request.clone(client_max_size=bytes_max).read()
        except web.HTTPRequestEntityTooLarge:
            raise HTTPError(413, "http: request body too large") from None
