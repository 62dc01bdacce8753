"""Recognises paths of container engines, so that a node without an engine can say that it has none.

With an engine, every path that is unknown here is passed to it, and the engine decides.
"""

from __future__ import annotations

from urllib.parse import unquote

from aiohttp import web

from swarmd.engineapi import texts
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError, unavailable
from swarmd.transport.http.relay import relay

_GET = """
/containers/json /containers/*/export /containers/*/changes /containers/*/json
/containers/*/top /containers/*/logs /containers/*/stats /containers/*/attach/ws
/containers/*/archive /containers/*/checkpoints /exec/*/json /images/json /images/search
/images/get /images/*/get /images/*/history /images/*/json /images/*/attestations
/volumes /volumes/* /plugins /plugins/*/json /plugins/privileges /system/df
"""
_POST = """
/containers/create /containers/*/kill /containers/*/pause /containers/*/unpause
/containers/*/restart /containers/*/start /containers/*/stop /containers/*/wait
/containers/*/resize /containers/*/attach /containers/*/copy /containers/*/exec /exec/*/start
/exec/*/resize /containers/*/rename /containers/*/update /containers/prune
/containers/*/checkpoints /commit /images/load /images/create /images/*/push /images/*/tag
/images/prune /build /build/prune /build/cancel /session /grpc /auth /volumes/create
/volumes/prune /networks/*/connect /networks/*/disconnect /plugins/*/enable /plugins/*/disable
/plugins/pull /plugins/*/push /plugins/*/upgrade /plugins/*/set /plugins/create
"""
_PUT = "/containers/*/archive /volumes/*"
_DELETE = "/containers/* /containers/*/checkpoints/* /images/* /volumes/* /plugins/*"
_HEAD = "/containers/*/archive"


def _patterns(text: str) -> list[list[str]]:
    return [shape.split("/")[1:] for shape in text.split()]


_SHAPES = {
    "GET": _patterns(_GET),
    "POST": _patterns(_POST),
    "PUT": _patterns(_PUT),
    "DELETE": _patterns(_DELETE),
    "HEAD": _patterns(_HEAD),
}
# Names of images and plugins contain slashes.
_DEEP = ("images", "plugins")


def is_engine_path(method: str, path: str) -> bool:
    """Whether `method` and `path` (without version) are an endpoint of container engines."""
    parts = path.split("/")[1:]
    return any(_matches(shape, parts) for shape in _SHAPES.get(method, ()))


def _matches(shape: list[str], parts: list[str]) -> bool:
    if len(parts) > len(shape) and shape[0] in _DEEP and "*" in shape:
        extra = len(parts) - len(shape)
        parts = [parts[0], "/".join(parts[1 : 2 + extra]), *parts[2 + extra :]]
    if len(parts) != len(shape):
        return False
    return all(
        part != "" if want == "*" else part == want for want, part in zip(shape, parts, strict=True)
    )


# The error of an engine that does not have the object. `docker inspect` tries one kind after
# another, until a response is not 404.
_MISSING = {
    "/containers/*/json": "No such container: {}",
    "/images/*/json": "No such image: {}",
    "/plugins/*/json": 'plugin "{}" not found',
    "/volumes/*": "get {}: no such volume",
}


def missing_text(method: str, path: str) -> str:
    """Return the "not found" text if the request inspects a container, image, plugin or volume.

    It is for hosts without an engine, which have none of them. Returns "" for other requests.
    """
    for shape, text in _MISSING.items():
        before, _, after = shape.partition("*")
        name = path.removeprefix(before).removesuffix(after)
        if method == "GET" and f"{before}{name}{after}" == path and name:
            return text.format(unquote(name))
    return ""


async def forward_request(context: Context, call: RestCall) -> web.StreamResponse:
    """Handle a path that is not about the cluster: pass it to the engine, if there is one.

    Raises `HTTPError` (404 or 503) if there is none.
    """
    if call.request.method == "OPTIONS":
        return call.replies.empty()
    if context.engine is not None:
        return await relay(call.request, context.engine)
    if missing := missing_text(call.request.method, call.path):
        raise HTTPError(404, missing)
    if is_engine_path(call.request.method, call.path):
        raise unavailable(texts.NO_ENGINE)
    raise HTTPError(404, texts.PAGE_NOT_FOUND)
