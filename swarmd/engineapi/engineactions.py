"""Names the requests for the container engine in the audit log, from their paths."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec import Struct

# Podman has the same paths once more, below /libpod.
_PREFIX = re.compile(r"(?:/v[0-9][^/]*)?(?:/libpod)?(?=/)")
_KINDS = {
    "containers": "container",
    "exec": "container",
    "images": "image",
    "volumes": "volume",
    "plugins": "plugin",
    "networks": "network",
}
# The final path segments that name an action. Any other segment is part of an object's name.
_VERBS = frozenset(
    {"archive", "attach", "checkpoints", "copy", "create", "disable", "enable", "exec", "export"}
    | {"get", "json", "kill", "load", "pause", "prune", "pull", "push", "rename", "resize"}
    | {"restart", "set", "start", "stop", "tag", "unpause", "update", "upgrade", "wait", "ws"}
)
_ACTIONS = {
    "/build": "image-build",
    "/commit": "container-commit",
    "/images/create": "image-pull",
    "/auth": "registry-login",
}
# Reads that give a shell, or the files of a container with the secrets in it.
_AUDITED_READS = {"archive": "copy-out", "export": "export", "ws": "attach"}
_NO_CHANGES = ("wait", "resize")
# Only these query parameters are recorded. Others, such as build arguments, may be secret.
_NAMES = ("fromImage", "container", "name", "t", "repo")


class EngineAction(Struct, frozen=True):
    """What a request asks of the engine. `name` and `detail` contain texts of the client."""

    action: str  # as "container-kill"
    audited: bool
    kind: str = ""
    name: str = ""
    detail: str = ""
    lookup: str = ""  # "container" or "exec" if `name` refers to an existing one


def engine_action(method: str, path: str, query: Mapping[str, str]) -> EngineAction:
    """Describe a request. `path` is decoded, as the engine decodes it before it chooses a route."""
    if found := _PREFIX.match(path):
        path = path[found.end() :]
    group, *parts = path.strip("/").split("/")
    is_read = method in ("GET", "HEAD", "OPTIONS")
    queried = next((query[key] for key in _NAMES if query.get(key)), "")
    if method == "POST" and (action := _ACTIONS.get(path)):
        tag = f":{query['tag']}" if action == "image-pull" and query.get("tag") else ""
        kind = action.partition("-")[0]
        return EngineAction(action, True, kind, queried + tag, lookup=_lookup(kind, queried))
    verb = parts.pop() if parts and parts[-1] in _VERBS and method != "DELETE" else ""
    audited = (method == "GET" and verb in _AUDITED_READS) if is_read else verb not in _NO_CHANGES
    kind = _KINDS.get(group, "")
    if is_read:
        verb = _AUDITED_READS.get(verb, "read") if audited else "read"
    elif method == "DELETE":
        verb = "remove"
    elif method == "PUT":
        verb = "copy-in" if verb == "archive" else "update"
    # Only the names of images and plugins contain slashes.
    is_longer = len(parts) > 1 and kind not in ("image", "plugin") and verb != "attach"
    if not kind or not verb or is_longer:
        action = "engine-read" if is_read else "engine-change"
        return EngineAction(action, audited, "engine", detail=f"{method} {path}")
    name = "/".join(parts[:1] if kind == "container" else parts)
    if group == "exec":
        return EngineAction(f"exec-{verb}", audited, "exec", name, lookup="exec")
    action = "exec-create" if verb == "exec" else f"{kind}-{verb}"
    detail = f"to {queried}" if verb in ("rename", "tag") else ""
    return EngineAction(action, audited, kind, name or queried, detail, _lookup(kind, name))


def _lookup(kind: str, name: str) -> str:
    return kind if kind == "container" and name else ""
