"""Exceptions that are answered with an HTTP status and a text."""

from __future__ import annotations


class Refusal(Exception):
    """An error that the client gets as an answer with this HTTP status and text.

    The text is sent as it is, without the prefix of gRPC errors.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


class Unreachable(Refusal):
    """The container engine does not answer.

    Clients get status 503, unless the caller catches this.
    """

    def __init__(self, message: str) -> None:
        super().__init__(503, message)


def bad_request(message: str) -> Refusal:
    """Return a 400 error: the request can never succeed in this form."""
    return Refusal(400, message)


def not_found(message: str) -> Refusal:
    """Return a 404 error: the object does not exist."""
    return Refusal(404, message)


def unavailable(message: str) -> Refusal:
    """Return a 503 error: the request cannot succeed in the current state."""
    return Refusal(503, message)
