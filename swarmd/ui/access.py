"""Protects the web UI's server from other web pages, and from other users of the machine.

Any web page can make a browser send requests, also to loopback. There are two ways: the page calls
us directly (the header `Origin` or `Sec-Fetch-Site` says so), or it makes its own name resolve to
our address (then `Host` is that name). Other users of the machine can reach us too. They lack the
key, which works once and opens a session.
"""

from __future__ import annotations

import hashlib
import hmac
from base64 import urlsafe_b64encode
from collections.abc import Sequence

from aiohttp import web

from swarmd.base.entropy import Entropy
from swarmd.transport.http.errors import HTTPError

HTTP_PORT = 80
# Random bytes in a key and in a token. Nobody can guess that many, so wrong guesses need no limit,
# and an attacker who guesses cannot lock the user out.
SECRET_BYTES = 32
# Seconds in which a key must be used.
KEY_SECONDS = 300.0
# Maximum number of sessions. At the limit, the oldest one ends.
SESSIONS_MAX = 1024


def loopback_names(host: str, port: int) -> frozenset[str]:
    """Return the values of the `Host` header that browsers send if they opened our own address."""
    names = {f"[{host}]" if ":" in host else host, "localhost"}
    with_port = {f"{name}:{port}" for name in names}
    return frozenset(with_port | names if port == HTTP_PORT else with_port)


class HostCheck:
    """Refuses requests that other web pages have caused.

    `hosts`: the allowed `Host` headers; None if TLS proves the server's name.
    """

    def __init__(self, hosts: frozenset[str] | None) -> None:
        self._hosts = hosts
        self._scheme = "http" if hosts is not None else "https"

    def check_host(self, request: web.BaseRequest) -> None:
        """Raise a 403 `HTTPError` if the browser reached us under another name."""
        host = _only(request.headers.getall("Host", ()))
        if not host or (self._hosts is not None and host not in self._hosts):
            raise HTTPError(403, "open this page at the printed address")

    def check_client(self, request: web.BaseRequest) -> None:
        """Raise a 403 `HTTPError` if another web page asks. Call `check_host` first."""
        origins = request.headers.getall("Origin", ())
        site = request.headers.getall("Sec-Fetch-Site", ())
        own = f"{self._scheme}://{request.headers['Host']}"
        if (origins and _only(origins) != own) or (site and _only(site) != "same-origin"):
            raise HTTPError(403, "requests from other pages are refused")


def _only(values: Sequence[str]) -> str:
    """Return the only value of a header.

    If it is missing or repeated, return "", which is refused.
    """
    return values[0] if len(values) == 1 else ""


class Sessions:
    """The open sessions of browsers.

    Only hashes of their tokens are stored, so the time of a look-up tells nothing about a token.
    """

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._keys: dict[bytes, float] = {}  # hash of the key -> when it was made
        self._tokens: dict[bytes, None] = {}  # hashes of the tokens, oldest first
        # Sent to clients with a session, so that they recognize this server when they come back.
        self.identity = self._secret()

    def new_key(self, now: float) -> str:
        """Return a key with which one session can be opened within `KEY_SECONDS`."""
        key = self._secret()
        self._keys[_hash(key)] = now
        return key

    def use(self, key: str, now: float) -> None:
        """Use up a key. Raises a 401 `HTTPError` if it was used before or is too old."""
        made = self._keys.pop(_hash(key), None)
        if made is None or now - made > KEY_SECONDS:
            raise HTTPError(
                401,
                "this address works only once, and only for a short time: run `swarmctl ui` again",
            )

    def open(self) -> str:
        """Return the token of a new session."""
        if len(self._tokens) >= SESSIONS_MAX:
            del self._tokens[next(iter(self._tokens))]
        token = self._secret()
        self._tokens[_hash(token)] = None
        return token

    def check(self, token: str) -> None:
        """Raise a 401 `HTTPError` if this is not the token of an open session."""
        if _hash(token) not in self._tokens:
            raise HTTPError(401, "this session has ended")

    def proof(self, number: str) -> str:
        """Return the HMAC of `number` with this server's identity as the key.

        The page chooses the number. The result proves to the page that this is the server it knows.
        """
        return hmac.new(self.identity.encode(), number.encode(), hashlib.sha256).hexdigest()

    def _secret(self) -> str:
        return urlsafe_b64encode(self._entropy.token(SECRET_BYTES)).decode().rstrip("=")


def _hash(secret: str) -> bytes:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).digest()
