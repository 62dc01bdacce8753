"""Translate errors into the HTTP status and text that a REST client gets.

There are two kinds. An `HTTPError` is this node's own response, and its text is shown unchanged.
Any other `SwarmError` came from a manager call. Docker Engine shows those with a gRPC prefix, and
scripts match on it, so the prefix is added here.
"""

from __future__ import annotations

from swarmd.base.errors import Code, SwarmError
from swarmd.transport.http.errors import HTTPError, bad_request, not_found, unavailable

__all__ = [
    "HTTPError",
    "status_and_message",
    "bad_request",
    "not_found",
    "plain",
    "status_of",
    "unavailable",
]

# HTTP status by gRPC code (moby httpstatus). All other codes are 500.
_STATUS: dict[Code, int] = {
    Code.INVALID_ARGUMENT: 400,
    Code.FAILED_PRECONDITION: 400,
    Code.OUT_OF_RANGE: 400,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.UNAUTHENTICATED: 401,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
}


def status_of(code: Code) -> int:
    """Return the HTTP status for a gRPC code."""
    return _STATUS.get(code, 500)


def plain(error: SwarmError) -> HTTPError:
    """Convert an error raised on this node, not by a manager, for the client.

    The `HTTPError` has the HTTP status of the error's code, and the text without a gRPC prefix.
    """
    return HTTPError(status_of(error.code), error.message)


def status_and_message(error: HTTPError | SwarmError) -> tuple[int, str]:
    """Return the status and message that a REST client gets for `error`."""
    if isinstance(error, HTTPError):
        return error.status, error.message
    return status_of(error.code), error.status_text
