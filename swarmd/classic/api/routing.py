"""Routes: which coroutine answers a request, by its method and the shape of its path."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from msgspec import Struct

from swarmd.classic.api.call import ClassicCall
from swarmd.http import web

Answer = Callable[[ClassicCall], Awaitable[web.StreamResponse]]
_HOLE = re.compile(r"\{([a-z]+)\}")


class Route(Struct, frozen=True):
    """A coroutine, and the method and paths that it answers."""

    method: str
    pattern: re.Pattern[str]
    answer: Answer


def route(method: str, shape: str, answer: Answer) -> Route:
    """Make a route for paths of one `shape`, such as /containers/{name}/json.

    The variable parts may contain slashes, as in NODE/NAME.
    """
    pattern = _HOLE.sub(r"(?P<\1>.+)", re.escape(shape).replace(r"\{", "{").replace(r"\}", "}"))
    return Route(method, re.compile(pattern), answer)
