"""Requests to one engine, in an API version that both sides support."""

from __future__ import annotations

import ssl
from typing import Any

from swarmd.transport.http.client import TcpClient
from swarmd.transport.http.jsonclient import JsonClient

# The newest version we use, as Swarm v1 does. Older engines get a lower one.
API_VERSION = (1, 40)


class EngineCalls(JsonClient):
    """Calls to an engine over TCP, with the API version in front of every path."""

    def __init__(self, address: str, context: ssl.SSLContext | None) -> None:
        super().__init__(TcpClient(address, "the engine", context))
        self.version = API_VERSION

    def negotiate(self, newest: str, oldest: str) -> None:
        """Choose the API version to use, from the newest and oldest that the engine supports."""
        ours = min(API_VERSION, _version(newest) or API_VERSION)
        self.version = max(ours, _version(oldest) or ours)

    def target(self, path: str, /, **query: Any) -> str:
        """Return `path` with the API version before it and the `query` behind it.

        Values None are left out.
        """
        return f"/v{self.version[0]}.{self.version[1]}{super().target(path, **query)}"


def _version(text: str) -> tuple[int, int] | None:
    major, _, minor = text.partition(".")
    return (int(major), int(minor)) if major.isdigit() and minor.isdigit() else None
