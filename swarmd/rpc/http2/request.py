"""Reads the headers of a gRPC call, and encodes the headers and trailers of its answer.

The error texts are those of grpc-go, which stock managers send as well.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence

from msgspec import Struct

from swarmd.base.errors import Code
from swarmd.base.go.strconv import quote
from swarmd.rpc.http2 import headers, wire
from swarmd.rpc.http2.headers import Header, Headers
from swarmd.rpc.http2.wire import StreamFault

Metadata = tuple[tuple[str, str], ...]

CONTENT_TYPE = b"application/grpc"
TEXT_MAX = 256
"""Maximum characters in the text of a refusal; the rest is cut off.

The text may repeat what the caller sent, and takes up to six bytes for one. In the request the same
value may take a single byte, because it is in the header table.
"""
_PSEUDO = frozenset((b":method", b":scheme", b":path", b":authority"))
# Headers of the client's library or of the protocol: handlers do not see them. `te` and
# `user-agent` are not checked.
_OF_THE_LIBRARY = frozenset(
    (b"content-type", b"te", b"user-agent", b"accept-encoding", b"content-length", b"host")
)
_OF_A_CONNECTION = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)
_NAME = re.compile(rb"[-!#$%&'*+.^_`|~0-9a-z]+")
_TEXT = re.compile(rb"[ -~]*")
# Longer lists of headers are checked each time, so that the remembered ones take 2 MiB at most.
_REMEMBERED_FIELDS_MAX = 20
_ANY_TIMEOUT = (b"grpc-timeout", b"1S")
_TIMEOUT = re.compile(rb"([0-9]{1,8})([HMSmun])")
_UNIT_SECONDS = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_UNSAFE = re.compile(rb"[^ -$&-~]")
_ESCAPED = [b"%%%02X" % n if _UNSAFE.match(bytes((n,))) else bytes((n,)) for n in range(256)]


class Refused(Exception):
    """A request is refused before its handler runs, with this gRPC and HTTP status."""

    def __init__(self, code: Code, text: str, http: int = 200) -> None:
        super().__init__(text[:TEXT_MAX])
        self.code = code
        self.http = http


class CallHeaders(Struct, frozen=True):
    """The headers of one call."""

    path: bytes
    metadata: Metadata
    """The caller's own headers. Repeated keys, empty values and the order are kept."""
    timeout: float | None = None
    """Seconds until the caller's deadline."""


def read(fields: Sequence[Header]) -> CallHeaders:
    """Check the headers of a call, and return what they say.

    Raises `StreamFault` if this is no HTTP request, `Refused` if it is no gRPC call.
    """
    check = _read_again if len(fields) <= _REMEMBERED_FIELDS_MAX else _read
    for at in range(len(fields) - 1, -1, -1):
        if fields[at][0] == b"grpc-timeout":
            known = check((*fields[:at], _ANY_TIMEOUT, *fields[at + 1 :]))
            return CallHeaders(known.path, known.metadata, seconds_of(fields[at][1]))
    return check(tuple(fields))


def _read(fields: Headers) -> CallHeaders:
    """Do the work of `read`, which hides the timeout: it differs from call to call."""
    known: dict[bytes, bytes] = {}
    metadata: list[tuple[str, str]] = []
    regular = False
    for name, value in fields:
        if name in _PSEUDO:
            if regular or name in known:
                raise StreamFault(wire.PROTOCOL_ERROR, "pseudo header out of place")
            known[name] = value
            continue
        regular = True
        if name in _OF_THE_LIBRARY or name.startswith(b"grpc-"):
            known[name] = value
        else:
            metadata += _custom(name, value)
    _check(known)
    encoding = known.get(b"grpc-encoding", b"")
    if encoding and encoding != b"identity":
        shown = _shown(encoding)
        raise Refused(
            Code.UNIMPLEMENTED, f"grpc: Decompressor is not installed for grpc-encoding {shown}"
        )
    for name, value in fields:
        if name == b"grpc-timeout":
            seconds_of(value)  # an earlier one does not count, but must be valid
    return CallHeaders(known[b":path"], tuple(metadata))


# The headers hardly differ between the calls of a method.
_read_again = functools.lru_cache(maxsize=64)(_read)


def _check(known: dict[bytes, bytes]) -> None:
    method = known.get(b":method")
    if method is None or b":path" not in known or b":scheme" not in known:
        raise StreamFault(wire.PROTOCOL_ERROR, "no method, path or scheme")
    kind = known.get(b"content-type", b"")
    if not is_grpc(kind):
        text = f"invalid gRPC request content-type {_shown(kind)}"
        raise Refused(Code.INVALID_ARGUMENT, text, 415)
    if method != b"POST":
        text = f"Received a HEADERS frame with :method {_shown(method)} which should be POST"
        raise Refused(Code.INTERNAL, text, 405)


def is_grpc(kind: bytes) -> bool:
    """True for the content types of gRPC."""
    rest = kind[len(CONTENT_TYPE) :]
    return kind.startswith(CONTENT_TYPE) and rest[:1] in (b"", b"+", b";")


def _custom(name: bytes, value: bytes) -> list[tuple[str, str]]:
    """Return the metadata entry of one request header; none if it is binary.

    No method reads binary metadata, and one such header can list thousands of values.
    """
    if name in _OF_A_CONNECTION or not _NAME.fullmatch(name):
        raise StreamFault(wire.PROTOCOL_ERROR, "impossible header")
    if name.endswith(b"-bin"):
        return []
    if not _TEXT.fullmatch(value):
        raise StreamFault(wire.PROTOCOL_ERROR, "impossible header value")
    return [(name.decode(), value.decode())]


def _shown(value: bytes) -> str:
    """Quote as much of a header's value as fits into the text of a refusal."""
    return quote(value[:TEXT_MAX])


def seconds_of(text: bytes) -> float:
    """Return `grpc-timeout` in seconds: up to eight digits and a unit. Raises `Refused`."""
    found = _TIMEOUT.fullmatch(text)
    if found is None:
        raise Refused(Code.INTERNAL, f"malformed grpc-timeout: {_shown(text)}", 400)
    return int(found[1]) * _UNIT_SECONDS[found[2]]


HEAD = headers.status(200) + headers.literal(b"content-type", CONTENT_TYPE)
"""The header block every answer begins with."""
OK_TAIL = headers.literal(b"grpc-status", b"0")
"""The trailers of a successful answer."""


@functools.cache
def _status(code: Code) -> bytes:
    return headers.literal(b"grpc-status", str(int(code)).encode())


def tail(code: Code, text: str) -> bytes:
    """Encode trailers with a status."""
    if code is Code.OK:
        return OK_TAIL
    return _status(code) + headers.literal(b"grpc-message", escaped(text))


def only_tail(code: Code, text: str, http: int = 200) -> bytes:
    """Encode an answer without messages: headers and trailers in one block.

    `http` is the HTTP status.
    """
    head = HEAD if http == 200 else headers.status(http) + HEAD[1:]
    return head + tail(code, text)


def escaped(text: str) -> bytes:
    """Percent-encode a status text for gRPC: all but printable ASCII, and the percent sign."""
    raw = text.encode("utf-8", "replace")
    return b"".join(map(_ESCAPED.__getitem__, raw)) if _UNSAFE.search(raw) else raw
