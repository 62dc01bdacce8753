"""Exceptions that are answered with an HTTP status and a text."""

from __future__ import annotations


class HTTPError(Exception):
    """An error that the client gets as a response with this HTTP status and text.

    The text is sent as it is, without the prefix of gRPC errors.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


class Unreachable(HTTPError):
    """The container engine does not respond.

    Clients get status 503, unless the caller catches this.
    """

    def __init__(self, message: str) -> None:
        super().__init__(503, message)


def bad_request(message: str) -> HTTPError:
    """Return a 400 error: the request can never succeed in this form."""
    return HTTPError(400, message)


def not_found(message: str) -> HTTPError:
    """Return a 404 error: the object does not exist."""
    return HTTPError(404, message)


def unavailable(message: str) -> HTTPError:
    """Return a 503 error: the request cannot succeed in the current state."""
    return HTTPError(503, message)
