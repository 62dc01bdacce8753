"""A client of the Engine REST API, on `http.client`."""

from __future__ import annotations

import codecs
import contextlib
import http.client
import json
import select
import socket
import ssl
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import urlencode

from swarmctl import __version__
from swarmctl.endpoint import DaemonAddress, open_socket
from swarmctl.errors import ApiError, CliError, ConnectError

if TYPE_CHECKING:
    from swarmctl.ssh import CommandSocket

DEFAULT_API_VERSION = "1.50"
OLDEST_API_VERSION = "1.24"  # assumed for a daemon that does not report its version
MAX_ERROR_BYTES = 1 << 20
_CHUNK_BYTES = 1 << 16
_NO_HOST = "api.moby.localhost"  # the Host header where the address has no name

# Advice for OpenSSL errors, by the suffix of their reason.
_TLS_HINTS = (
    (
        "ALERT_HANDSHAKE_FAILURE",
        "\nUsers can connect to a manager only, and only while it is unlocked. "
        "`swarmctl info` on that host says what is missing.",
    ),
    (
        "ALERT_CERTIFICATE_EXPIRED",
        "\nYour certificate has expired. An admin gives you a new one with `swarmctl user renew`.",
    ),
)


class Response:
    """A response whose body can be read as a whole or as a stream.

    All methods that read raise ConnectError if the connection ends before the body does.
    """

    def __init__(self, raw: http.client.HTTPResponse) -> None:
        self._raw = raw
        self.status, self.reason, self.headers = raw.status, raw.reason, raw.headers

    def content(self, limit: int | None = None) -> bytes:
        """Return the rest of the body, or its next `limit` bytes."""
        with _reading():
            return self._raw.read(limit)

    def text(self) -> str:
        """Return the rest of the body as text. Bytes that are not UTF-8 are replaced."""
        return self.content().decode("utf-8", "replace")

    def json(self) -> Any:
        """Return the decoded body; None when empty. Raises CliError if it is not JSON."""
        text = self.text()
        try:
            return json.loads(text) if text.strip() else None
        except ValueError as error:
            raise CliError(f"Error reading remote info: {error}") from None

    def chunks(self) -> Iterator[bytes]:
        """Yield the bytes of the body as they arrive, until it ends.

        Raises `CliError` if the connection breaks, or ends before the announced length.
        """
        with _reading():
            while chunk := self._raw.read1(_CHUNK_BYTES):
                yield chunk
            if self._raw.length:  # `read1` does not check the Content-Length
                raise http.client.IncompleteRead(b"")

    def objects(self) -> Iterator[Any]:
        """Yield the JSON objects of a stream as they arrive, until it ends."""
        decoder, pending = json.JSONDecoder(), ""
        for text in codecs.iterdecode(self.chunks(), "utf-8", "replace"):
            pending += text
            while pending := pending.lstrip():
                try:
                    found, end = decoder.raw_decode(pending)
                except ValueError:
                    break
                pending = pending[end:]
                yield found

    def read_ahead(self) -> bytes:
        """After an upgrade, return the first bytes of the raw stream: all that are buffered."""
        with _reading():
            return self._raw.fp.read1(_CHUNK_BYTES)

    def close(self) -> None:
        """Stop reading the body."""
        self._raw.close()


@contextlib.contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except http.client.IncompleteRead:
        raise ConnectError("error during connect: unexpected EOF") from None
    except (http.client.HTTPException, OSError) as error:
        raise ConnectError(f"error during connect: {error}") from None


class _Connection(http.client.HTTPConnection):
    """An HTTP connection over any of the sockets that `open_socket` makes."""

    def __init__(self, endpoint: DaemonAddress) -> None:
        super().__init__(endpoint.rest if endpoint.scheme == "tcp" else _NO_HOST)
        self._endpoint = endpoint
        self.ssh: CommandSocket | None = None

    def connect(self) -> None:
        self.stop_ssh()
        self.sock = open_socket(self._endpoint)
        if self._endpoint.scheme == "ssh":
            # http.client closes its socket before it reads a connection's last body. It gets a
            # duplicate, so that this does not end ssh.
            self.ssh = cast("CommandSocket", self.sock)
            self.sock = socket.fromfd(self.ssh.fileno(), self.ssh.family, self.ssh.type)

    def stop_ssh(self) -> None:
        if self.ssh is not None:
            self.ssh.close()
            self.ssh = None


class Client:
    """Makes calls of the Engine API over one connection.

    It connects at the first call, and agrees with the daemon on an API version. Paths are given
    without that version, as `/nodes`. Every call raises ApiError for an error status, and
    ConnectError if the daemon cannot be reached.
    """

    def __init__(self, endpoint: DaemonAddress, api_version: str = "") -> None:
        self.endpoint = endpoint
        self._connection = _Connection(endpoint)
        self._last: Response | None = None
        self._version = api_version
        self.warned: set[str] = set()
        """The daemon's warnings that a deploy has shown. Clones share them."""

    @property
    def api_version(self) -> str:
        """The API version in use: the user's choice, else the lower of the daemon's and ours."""
        if not self._version:
            self._version = self._negotiate()
        return self._version

    def clone(self) -> Client:
        """Return a second client for the same daemon, for use while this one reads a response."""
        other = Client(self.endpoint, self.api_version)
        other.warned = self.warned
        return other

    def supports(self, major: int, minor: int) -> bool:
        """Whether the API version in use is at least this one."""
        return _numbers(self.api_version) >= (major, minor)

    def require(self, what: str, version: tuple[int, int]) -> None:
        """Raise CliError if the daemon's API version is too old for `what`."""
        if not self.supports(*version):
            raise CliError(
                f"{what} requires API version {version[0]}.{version[1]}, but the Docker daemon API "
                f"version is {self.api_version}"
            )

    def get(
        self,
        path: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send a GET request. Raises ApiError for an error status."""
        return self.call("GET", path, query, headers=headers)

    def post(
        self,
        path: str,
        body: Any = None,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send a POST request with a JSON body or none."""
        return self.call("POST", path, query, body, headers)

    def upload(self, path: str, data: bytes, query: Mapping[str, str] | None = None) -> Response:
        """Send a POST request with a tar file."""
        return self.call("POST", path, query, data)

    def upload_stream(
        self, path: str, pieces: Iterable[bytes], query: Mapping[str, str]
    ) -> Response:
        """Send a POST request with a tar stream. It stops early if the daemon responds early."""
        target = f"/v{self.api_version}{path}?{urlencode(query)}"
        # Wait for a first response. Before it, a TLS session ticket could be mistaken for an early
        # response.
        self._send("GET", "/_ping").content()
        connection = self._connection
        try:
            connection.putrequest("POST", target)
            connection.putheader("Content-Type", "application/x-tar")
            connection.putheader("Transfer-Encoding", "chunked")
            connection.endheaders()
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                for piece in chain(filter(None, pieces), [b""]):
                    if select.select([connection.sock], [], [], 0)[0]:
                        break
                    connection.send(b"%x\r\n%b\r\n" % (len(piece), piece))
            self._last = Response(connection.getresponse())
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise self._explain(error) from None
        return self._checked(self._last, target)

    def upgrade(self, path: str, body: Any) -> tuple[socket.socket, bytes]:
        """Send a POST request that upgrades the connection to a raw stream.

        The daemon writes first.

        Returns the socket, which `close` closes, and the first bytes of the stream. Raises
        `ConnectError` if the daemon does not upgrade the connection.
        """
        target = f"/v{self.api_version}{path}"
        response = self._send("POST", target, body, {"Connection": "Upgrade", "Upgrade": "tcp"})
        if response.status != 101:
            self._checked(response, target)
            raise self._failed(f"unable to upgrade to tcp, received {response.status}")
        return self._connection.sock, response.read_ahead()

    def delete(self, path: str, query: Mapping[str, str] | None = None) -> Response:
        """Send a DELETE request."""
        return self.call("DELETE", path, query)

    def call(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send one request below `/v<version>`. Raises ApiError, ConnectError."""
        target = f"/v{self.api_version}{path}"
        if query:
            target += "?" + urlencode(sorted(query.items()))
        return self._checked(self._send(method, target, body, headers), target)

    def close(self) -> None:
        """Close the connection."""
        if self._last is not None:
            self._last.close()
            self._last = None
        self._connection.close()
        self._connection.stop_ssh()

    def _negotiate(self) -> str:
        response = self._send("HEAD", "/_ping")
        if response.status != 200:
            response = self._send("GET", "/_ping")
        theirs = response.headers.get("Api-Version") or OLDEST_API_VERSION
        try:
            older = _numbers(theirs) < _numbers(DEFAULT_API_VERSION)
        except ValueError:
            return OLDEST_API_VERSION
        return theirs if older else DEFAULT_API_VERSION

    def _send(
        self, method: str, target: str, body: Any = None, more: Mapping[str, str] | None = None
    ) -> Response:
        headers = {"User-Agent": f"swarmctl/{__version__} (linux)", **(more or {})}
        data = None
        if isinstance(body, bytes):
            data, headers["Content-Type"] = body, "application/x-tar"
        elif body is not None:
            data = json.dumps(body, ensure_ascii=False).encode()
            headers["Content-Type"] = "application/json"
        if self._last is not None:
            self._last.content()  # a connection is free when its last response has been read
        for fresh in (self._connection.sock is None, True):
            try:
                self._connection.request(method, target, data, headers)
                self._last = Response(self._connection.getresponse())
                return self._last
            except (BrokenPipeError, ConnectionResetError):
                # The daemon may have closed an idle connection. Then a call that can be repeated is
                # sent once more, on a new connection.
                reason = self._connection.ssh.failure() if self._connection.ssh else ""
                self.close()
                if fresh or method not in ("GET", "HEAD"):
                    raise self._failed(reason or "EOF") from None
            except (OSError, http.client.HTTPException) as error:
                self.close()
                raise self._explain(error) from None
        raise self._unreachable()

    def _unreachable(self) -> ConnectError:
        return ConnectError(
            f"Cannot connect to the daemon at {self.endpoint.url}. Is the daemon running?"
        )

    def _failed(self, text: str) -> ConnectError:
        return ConnectError(f"error during connect: {text}")

    def _explain(self, error: Exception) -> ConnectError:
        if isinstance(error, PermissionError):
            return ConnectError(
                "permission denied while trying to connect to the daemon socket at "
                f"{self.endpoint.url}: {error.strerror or error}"
            )
        if isinstance(error, ssl.SSLError):
            hint = next((text for end, text in _TLS_HINTS if str(error.reason).endswith(end)), "")
            return self._failed(f"tls: {error.reason or error}{hint}")
        if isinstance(error, http.client.BadStatusLine) and self.endpoint.tls is None:
            return ConnectError(
                f"malformed HTTP response {str(error)!r}.\n"
                "* Are you trying to connect to a TLS-enabled daemon without TLS?"
            )
        if isinstance(error, ConnectionRefusedError | FileNotFoundError | TimeoutError):
            return self._unreachable()
        return self._failed(str(error))

    def _checked(self, response: Response, target: str) -> Response:
        if 200 <= response.status < 400:
            return response
        content_type = response.headers.get("Content-Type", "")
        text = response.content(MAX_ERROR_BYTES).decode("utf-8", "replace")
        if not text:
            raise ApiError(
                f"request returned {response.status} {response.reason} for API route and version "
                f"{target}, check if the server supports the requested API version",
                response.status,
            )
        message = text
        if content_type.partition(";")[0] == "application/json":
            message = _message(text, response)
        raise ApiError(f"Error response from daemon: {message.strip()}", response.status)


def _message(text: str, response: Response) -> str:
    try:
        message = json.loads(text).get("message", "")
    except (ValueError, AttributeError) as error:
        raise ApiError(f"Error reading JSON: {error}", response.status) from None
    if message:
        return str(message)
    return f"API returned a {response.status} ({response.reason}) but provided no error-message"


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split("."))
