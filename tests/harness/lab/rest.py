"""A blocking client for the REST API. Its unix socket is a file, so every namespace can use it."""

from __future__ import annotations

import http.client
import json
import socket
import time
from pathlib import Path
from typing import Any, Self

REQUEST_SECONDS_MAX = 120.0


class ApiError(RuntimeError):
    """The API answered with an error: its status and its text."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status
        self.message = message


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: Path | str, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = str(path)

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


class Rest:
    """A client with one connection, kept alive. Use as a context manager."""

    def __init__(self, path: Path | str, timeout: float = REQUEST_SECONDS_MAX) -> None:
        self._connection = _UnixConnection(path, timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *raised: object) -> None:
        self._connection.close()

    def open(self, method: str, path: str, body: Any = None) -> http.client.HTTPResponse:
        """Make a request. Returns the response before its body is read."""
        headers = {"Content-Type": "application/json"} if body is not None else {}
        text = json.dumps(body) if body is not None else None
        self._connection.request(method, path, text, headers)
        return self._connection.getresponse()

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Make a request. Returns decoded JSON, or bytes for other content.

        Raises `ApiError`, `OSError`.
        """
        response = self.open(method, path, body)
        return _decoded(response, response.read())

    def timed(self, method: str, path: str, body: Any = None) -> tuple[float, Any]:
        """Make a request. Returns its seconds, without those for connecting, and the response."""
        self.call("HEAD", "/_ping")  # to open the connection before the measurement
        begun = time.perf_counter()
        response = self.open(method, path, body)
        data = response.read()
        return time.perf_counter() - begun, _decoded(response, data)


def _decoded(response: http.client.HTTPResponse, data: bytes) -> Any:
    is_json = "json" in response.headers.get("Content-Type", "") and bool(data.strip())
    found: Any = json.loads(data) if is_json else data
    if response.status >= 400:
        raise ApiError(response.status, str(found["message"] if is_json else found))
    return found


def responds(path: Path | str) -> bool:
    """Whether an API answers at this socket."""
    try:
        with Rest(path, 40) as rest:
            return bool(rest.call("GET", "/_ping") == b"OK")
    except (OSError, http.client.HTTPException, ApiError):
        return False
