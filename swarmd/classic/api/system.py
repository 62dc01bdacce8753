"""Routes about the cluster itself: ping, info, version, events."""

from __future__ import annotations

import asyncio
import contextlib
import json

from aiohttp import web

from swarmd.base.aio import ChannelClosed
from swarmd.classic.api import information
from swarmd.classic.api.call import ClassicCall, Route, as_json, streaming
from swarmd.classic.engines.cluster import ClusterEvent
from swarmd.transport.http.errors import HTTPError, bad_request
from swarmd.transport.http.hijack import when_lost


class System:
    """Routes that concern the cluster and no single object."""

    def routes(self) -> list[Route]:
        """Return the routes in the order in which they are tried."""
        return [
            Route("GET", "/_ping", self.ping),
            Route("HEAD", "/_ping", self.ping),
            Route("GET", "/info", self.info),
            Route("GET", "/version", self.version),
            Route("GET", "/events", self.events),
            Route("GET", "/images/viz", self.not_offered),
        ]

    async def ping(self, call: ClassicCall) -> web.StreamResponse:
        """Answer OK, with the API version that clients should use."""
        headers = {"Api-Version": information.API_VERSION, "Ostype": "linux"}
        body = b"" if call.request.method == "HEAD" else b"OK"
        return web.Response(body=body, headers={**headers, "Content-Type": "text/plain"})

    async def info(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker info`."""
        return as_json(information.info(call.cluster, call.cluster.clock.now()))

    async def version(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker version`."""
        return as_json(information.version())

    async def not_offered(self, call: ClassicCall) -> web.StreamResponse:
        """Raise `HTTPError` (501) for a request that Swarm v1 does not support."""
        raise HTTPError(501, "Not supported in clustering mode.")

    async def events(self, call: ClassicCall) -> web.StreamResponse:
        """Send events of all engines until the time `until`, or until the client leaves."""
        seconds = _seconds_left(call)
        filters = call.filters()
        response = await streaming(call.request)
        channel, leave = call.cluster.listen()
        try:
            with when_lost(call.request, channel.close):
                async with asyncio.timeout(seconds):
                    while True:
                        event = await channel.get()
                        kinds = filters.get("type")
                        if not kinds or event.message.get("Type") in kinds:
                            await response.write(event_line(event))
        except (TimeoutError, ChannelClosed, ConnectionError):
            # The time is over or the client has left; then the end of the stream cannot be written.
            with contextlib.suppress(ConnectionError):
                await response.write_eof()
            return response
        finally:
            leave()


def _seconds_left(call: ClassicCall) -> float | None:
    text = call.query.get("until", "")
    if not text:
        return None
    try:
        return max(0.0, float(text) - call.cluster.clock.now())
    except ValueError as error:
        raise bad_request(f"invalid until: {text}") from error


def event_line(event: ClusterEvent) -> bytes:
    """Return an event as a line of JSON, with the name and address of the engine it comes from."""
    engine, message = event.engine, event.message
    actor = message.get("Actor") or {}
    node = {"Name": engine.name, "Id": engine.id, "Addr": engine.address, "Ip": engine.ip}
    attributes = {
        **(actor.get("Attributes") or {}),
        **{f"node.{key.lower()}": value for key, value in node.items()},
    }
    told = {
        **message,
        "from": f"{message.get('from') or ''} node:{engine.name}",
        "Actor": {**actor, "Attributes": attributes},
        "node": node,
    }
    return (json.dumps(told) + "\n").encode()
