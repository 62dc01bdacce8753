"""Routes: one module per noun, each with a `ROUTES` table of (method, shape) -> handler.

A shape is a path for aiohttp's router, without the API version. `{id}` stands for one segment,
which the handler finds in `RestCall.ident`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from aiohttp import web

from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context

Route = Callable[[Context, RestCall], Awaitable[web.StreamResponse]]
Table = dict[tuple[str, str], Route]
