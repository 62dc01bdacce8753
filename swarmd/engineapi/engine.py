"""The local engine, reached through its unix socket, and the facts in its ping reply."""

from __future__ import annotations

import errno
import os
from typing import Any

from msgspec import Struct

from swarmd.transport.http.client import Connection, Head, UnixClient
from swarmd.transport.http.errors import Unreachable

__all__ = ["Connection", "EngineFacts", "EngineClient", "Head", "parse_version"]


class EngineFacts(Struct, frozen=True):
    """The facts in the headers of the engine's ping reply."""

    api_version: tuple[int, int]
    builder_version: str
    experimental: str
    server: str


def parse_version(text: str) -> tuple[int, int] | None:
    """Return the API version ``1.41`` as (1, 41); None for text of another form."""
    major, dot, minor = text.partition(".")
    if not dot or not (major.isdigit() and minor.isdigit()):
        return None
    return int(major), int(minor)


class EngineClient(UnixClient):
    """The connection to the engine of this node."""

    def __init__(self, path: str) -> None:
        super().__init__(path, "the container engine of this node")

    @property
    def path(self) -> str:
        """The path of the engine's socket."""
        return self.address

    def gone(self, why: str) -> Unreachable:
        """Return the error for an engine that does not answer, with advice if access is denied."""
        if why == os.strerror(errno.EACCES):
            why += "; add swarmd's user to the socket's group (`usermod -aG docker swarmd`), "
            why += "then restart swarmd"
        return super().gone(why)

    async def get_object(self, target: str) -> dict[str, Any]:
        """GET a JSON object. Raises `Unreachable` for any other JSON, which no engine sends."""
        found = await self.get_json(target)
        if not isinstance(found, dict):
            raise self.gone(f"its response to {target} is not a JSON object")
        return found

    async def facts(self) -> EngineFacts:
        """Ping the engine and return the facts in its headers."""
        head, _ = await self.call("GET", "/_ping")
        version = parse_version(head.header("Api-Version") or "") or (1, 24)
        return EngineFacts(
            api_version=version,
            builder_version=head.header("Builder-Version") or "",
            experimental=head.header("Docker-Experimental") or "false",
            server=head.header("Server") or "",
        )
