"""Refuses requests that web pages send to TCP listeners.

A browser sends whatever a page tells it to, even to addresses that only its own machine or network
can reach, and with its user's client certificate. Such a request differs from that of a Docker
client in three ways: `Origin` or `Sec-Fetch-Site` names another site; its `Host` is the name of the
page's site, which was made to resolve to our address; or its JSON is not labelled as JSON, because
a page may not set that header without permission.
"""

from __future__ import annotations

import os
from ipaddress import ip_address

from aiohttp import web
from msgspec import Struct

from swarmd.transport.http.errors import HTTPError, bad_request

# The values of `Sec-Fetch-Site` for an address that the user has typed, and for our own pages.
_OWN_SITE = frozenset({"none", "same-origin"})


class OriginCheck(Struct, frozen=True):
    """Refuses requests that a web page has made a browser send.

    `names`: the host names that the listener is known by; None if any will do, as with TLS.
    """

    names: frozenset[str] | None

    def check(self, request: web.BaseRequest) -> None:
        """Raise a 403 `HTTPError` if the request comes from a web page."""
        if is_local(request):
            return
        if is_from_web_page(request):
            raise HTTPError(403, "requests from web pages are refused")
        host = request.headers.get("Host", "")
        if self.names is not None and not is_own_name(host, self.names):
            raise HTTPError(
                403, f"{host} may be the name of a web page: use an IP address, or listen with TLS"
            )

    def check_json(self, request: web.BaseRequest) -> None:
        """Raise a 400 `HTTPError`, with the engine's text, if the body is not labelled as JSON.

        Clients with a certificate need no label: over TLS, browsers always say which page asks.
        """
        value = request.headers.get("Content-Type", "")
        kind = value.partition(";")[0].strip().lower()
        is_known = is_local(request) or request.get_extra_info("peercert")
        if kind != "application/json" and not is_known:
            raise bad_request(f"Content-Type specified ({value}) must be 'application/json'")


def is_from_web_page(request: web.BaseRequest) -> bool:
    """Whether a browser says that a page of another origin has caused the request.

    WebSocket libraries name the listener itself as the origin. Only TLS proves that `Host` is our
    name, so without it every origin is foreign.
    """
    own = f"https://{request.headers.get('Host')}" if request.secure else None
    origins, sites = (request.headers.getall(name, ()) for name in ("Origin", "Sec-Fetch-Site"))
    return any(origin != own for origin in origins) or not _OWN_SITE.issuperset(sites)


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach `host`."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_local(request: web.BaseRequest) -> bool:
    """True if the request came through a unix socket, which web pages cannot reach."""
    transport = request.transport
    return transport is not None and isinstance(transport.get_extra_info("sockname"), str)


def is_own_name(host: str, names: frozenset[str]) -> bool:
    """True if no public web site can have the name in this `Host` header.

    Names of web sites contain dots. So IP addresses, names without dots, the given `names` and the
    machine's own name are accepted.
    """
    name, colon, port = host.rpartition(":")
    if not colon or not port.isdigit() or (":" in name and not name.endswith("]")):
        name = host
    name = name.strip("[]").rstrip(".").lower()
    if "." not in name or name.endswith(".localhost"):
        return True
    if name in names or name == os.uname().nodename.lower():
        return True
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
