"""GET /distribution/NAME/json: the digest and platforms behind an image's tag.

Clients ask for it before they create or update a service, so that all nodes run the same image.
POST /auth is here too: `docker login` has the daemon check the credentials for that.
"""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from aiohttp import web

from swarmd.base import images
from swarmd.cluster.access.principal import Role
from swarmd.engineapi import registry
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError, bad_request, not_found, unavailable
from swarmd.engineapi.routes import Table
from swarmd.engineapi.routes.engine import forward_request
from swarmd.transport.http.errors import Unreachable

AUTH_HEADER = "X-Registry-Auth"
# Maximum seconds that a look-up takes. After them a service is created without a digest.
LOOKUP_SECONDS_MAX = 3.0


async def inspect(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the digest and the platforms of an image.

    Raises `HTTPError` (404) if the lookup gives no result.
    """
    try:
        found = await look_up(context, call.ident, call.request.headers.get(AUTH_HEADER, ""))
    except HTTPError:
        if call.principal.role is Role.ADMIN:
            raise
        # The error may quote the response of a server that only this host can reach.
        raise not_found(f"image {call.ident} could not be looked up in its registry") from None
    return call.replies.json(found)


async def login(context: Context, call: RestCall) -> web.StreamResponse:
    """Have the engine try credentials at a registry. It stores nothing.

    As with a look-up, only admins learn why it failed; others get a 400 `HTTPError`.
    """
    if call.principal.role is Role.ADMIN or context.engine is None:
        return await forward_request(context, call)
    body = await call.body()
    try:
        response = await context.engine.call("POST", "/auth", body, "application/json")
        return call.replies.json(context.engine.decode(*response))
    except HTTPError:
        raise bad_request("login failed: check the registry, the name and the password") from None


async def look_up(context: Context, image: str, auth: str) -> Any:
    """Return the digest and the platforms of an image.

    The engine of this node is asked first, because it knows its mirrors and private registries.
    Without an engine this program asks the registry itself. Raises an `HTTPError`.
    """
    reference = images.parse(image)
    if reference is None:
        raise bad_request("invalid reference format")
    try:
        async with asyncio.timeout(LOOKUP_SECONDS_MAX):
            if context.engine is not None:
                target = f"/distribution/{quote(image, safe='/:@')}/json"
                headers = {AUTH_HEADER: auth} if auth else {}
                try:
                    return context.engine.decode(
                        *await context.engine.call("GET", target, headers=headers)
                    )
                except Unreachable:
                    pass
            return await context.describe_image(reference, registry.credentials(auth))
    except TimeoutError:
        text = f"no registry has answered for {image} within {LOOKUP_SECONDS_MAX:g} seconds"
        raise unavailable(text) from None


async def pinned(context: Context, image: str, auth: str) -> str:
    """Add the digest to a reference. Image ids, and references with a digest, are unchanged.

    Raises `HTTPError` if no digest is found.
    """
    reference = images.pullable(image)
    if reference is None or reference.digest:
        return image
    found = await look_up(context, image, auth)
    try:
        return str(reference._replace(digest=str(found["Descriptor"]["digest"])))
    except (TypeError, KeyError):
        raise unavailable("the response contains no digest") from None


ROUTES: Table = {
    ("GET", "/distribution/{id:.+}/json"): inspect,  # the name of an image may contain slashes
    ("POST", "/auth"): login,
}
