"""Find an object by id, name or id prefix, as Docker Engine does (moby cluster/helpers.go).

The exact id is tried first, then the exact name, then the id prefix. Several matches are refused as
ambiguous, none as not found; both errors have no gRPC prefix.

Unlike in Docker Engine, a host name means the node of that name that is not down: a host that has
left and joined again is listed twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, TypeVar

from google.protobuf.message import Message
from msgspec import Struct

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.errors import bad_request, not_found

Obj = TypeVar("Obj", bound=Message)


class ObjectKind(Struct, Generic[Obj], frozen=True):
    """One kind of object, such as nodes, for code that treats several kinds alike."""

    noun: str  # as in the names of the client's methods, such as `get_node`
    message: type[Obj]

    async def get(self, control: ControlClient, id: str) -> Obj:
        """Return the object with this id. Raises `NotFound`."""
        reply = await getattr(control, f"get_{self.noun}")(**{f"{self.noun}_id": id})
        found: Obj = getattr(reply, self.noun)
        return found

    async def list(self, control: ControlClient, filters: object) -> Sequence[Obj]:
        """Return the objects that pass `filters`, a `Filters` message or a dict of its fields."""
        reply = await getattr(control, f"list_{self.noun}s")(filters=filters)
        found: Sequence[Obj] = getattr(reply, f"{self.noun}s")
        return found


NODE = ObjectKind("node", api.Node)
SERVICE = ObjectKind("service", api.Service)
TASK = ObjectKind("task", api.Task)
SECRET = ObjectKind("secret", api.Secret)
CONFIG = ObjectKind("config", api.Config)
NETWORK = ObjectKind("network", api.Network)
RESOURCE = ObjectKind("resource", api.Resource)


async def find(
    control: ControlClient, kind: ObjectKind[Obj], text: str, *, strict: bool = False
) -> Obj:
    """Return the object that `text` names. Raises `HTTPError` 404 or 400, or the manager's error.

    `strict`: a host name that several nodes have is ambiguous, even if all but one are down.
    """
    try:
        return await kind.get(control, text)
    except SwarmError:
        # Any error is ignored here: the list calls that follow report it again if it persists.
        return await _by_name_or_prefix(control, kind, text, strict)


async def _by_name_or_prefix(
    control: ControlClient, kind: ObjectKind[Obj], text: str, strict: bool
) -> Obj:
    try:
        found = await kind.list(control, {"names": [text]})
    except SwarmError:
        found = []
    if not strict:
        found = [candidate for candidate in found if not _is_down(candidate)] or found
    if not found:
        found = await kind.list(control, {"id_prefixes": [text]})
    return only_match(kind, text, found)


def only_match(kind: ObjectKind[Obj], text: str, found: Sequence[Obj]) -> Obj:
    """Return the one object that was found for `text`. Raises `HTTPError` 404 or 400."""
    if not found:
        raise not_found(f"{kind.noun} {text} not found")
    if len(found) > 1:
        raise bad_request(f"{kind.noun} {text} is ambiguous ({len(found)} matches found)")
    return found[0]


def _is_down(found: Message) -> bool:
    return isinstance(found, api.Node) and found.status.state == api.NodeStatus.State.DOWN
