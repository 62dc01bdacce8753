"""HTTP/2 frames written by hand, for what no gRPC library would send."""

from __future__ import annotations

import struct

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
KINDS = (
    "DATA",
    "HEADERS",
    "PRIORITY",
    "RST_STREAM",
    "SETTINGS",
    "PUSH_PROMISE",
    "PING",
    "GOAWAY",
    "WINDOW_UPDATE",
    "CONTINUATION",
)
CALL = (
    (":method", "POST"),
    (":scheme", "https"),
    (":authority", "10.0.0.1:2377"),
    ("content-type", "application/grpc"),
    ("user-agent", "grpc-go/1.33.3"),
    ("te", "trailers"),
)


def frame(kind: str, stream: int = 0, payload: bytes = b"", flags: int = 0) -> bytes:
    """Return the bytes of one frame."""
    head = struct.pack(">L", len(payload))[1:]
    return head + bytes((KINDS.index(kind), flags)) + struct.pack(">L", stream) + payload


def settings(*pairs: tuple[int, int]) -> bytes:
    """Return a SETTINGS frame."""
    return frame("SETTINGS", 0, b"".join(struct.pack(">HL", *pair) for pair in pairs))


def number(kind: str, stream: int, value: int) -> bytes:
    """Return a WINDOW_UPDATE or RST_STREAM frame."""
    return frame(kind, stream, struct.pack(">L", value))


def message(body: bytes, flag: int = 0) -> bytes:
    """Return a gRPC message with its prefix."""
    return bytes((flag,)) + struct.pack(">L", len(body)) + body


HELLO = PREFACE + settings() + frame("SETTINGS", flags=1)
"""The bytes that open a connection, and accept the server's settings."""


def headers(stream: int, method: str, *more: tuple[str, str]) -> bytes:
    """Return the HEADERS frame of a call of "Service/Method". Texts must be below 127 bytes."""
    fields = [*CALL[:2], (":path", f"/docker.swarmkit.v1.{method}"), *CALL[2:], *more]
    block = b"".join(
        b"\0" + b"".join(bytes([len(text)]) + text.encode("latin-1") for text in field)
        for field in fields
    )
    return frame("HEADERS", stream, block, 4)


def call(stream: int, method: str, body: bytes = b"", *more: tuple[str, str]) -> bytes:
    """Return the frames of a whole unary call."""
    return headers(stream, method, *more) + frame("DATA", stream, message(body), 1)
