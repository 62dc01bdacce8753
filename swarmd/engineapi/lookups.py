"""Find one object by id, name or id prefix, as stock engines do (moby cluster/helpers.go).

The exact id is tried first, then the exact name, then the id prefix. Several matches are refused as
ambiguous, none as not found; both errors have no gRPC prefix.

Unlike in stock engines, a host name means the node of that name that is not down: a host that has
left and joined again is listed twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic, TypeVar

from google.protobuf.message import Message
from msgspec import Struct

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.engineapi.errors import bad_request, not_found
from swarmd.rpc.peer import RpcClient

# Time limit in seconds of one manager call for a REST request (moby swarmRequestTimeout).
CALL_SECONDS = 20.0

Obj = TypeVar("Obj", bound=Message)


class ObjectKind(Struct, Generic[Obj], frozen=True):
    """One kind of object, such as nodes. `noun` is its name in the gRPC service Control."""

    noun: str

    async def ask(self, control: RpcClient, verb: str, **fields: Any) -> Any:
        """Call the manager: `NODE.ask(control, "Get", node_id=id)` calls Control/GetNode."""
        name = verb + self.noun.capitalize() + ("s" if verb == "List" else "")
        request = getattr(api, f"{name}Request")(**fields)
        return await control.unary(f"Control/{name}", request, timeout=CALL_SECONDS)


NODE: ObjectKind[api.Node] = ObjectKind("node")
SERVICE: ObjectKind[api.Service] = ObjectKind("service")
TASK: ObjectKind[api.Task] = ObjectKind("task")
SECRET: ObjectKind[api.Secret] = ObjectKind("secret")
CONFIG: ObjectKind[api.Config] = ObjectKind("config")
NETWORK: ObjectKind[api.Network] = ObjectKind("network")
RESOURCE: ObjectKind[api.Resource] = ObjectKind("resource")


async def find(
    control: RpcClient, kind: ObjectKind[Obj], text: str, *, strict: bool = False
) -> Obj:
    """Return the object that `text` names. Raises `HTTPError` 404 or 400, or the manager's error.

    `strict`: a host name that several nodes have is ambiguous, even if all but one are down.
    """
    try:
        reply = await kind.ask(control, "Get", **{f"{kind.noun}_id": text})
    except SwarmError:
        # Any error is ignored here: the list calls that follow report it again if it persists.
        return await _by_name_or_prefix(control, kind, text, strict)
    found: Obj = getattr(reply, kind.noun)
    return found


async def _by_name_or_prefix(
    control: RpcClient, kind: ObjectKind[Obj], text: str, strict: bool
) -> Obj:
    try:
        found = await _listed(control, kind, names=[text])
    except SwarmError:
        found = []
    if not strict:
        found = [one for one in found if not _is_down(one)] or found
    if not found:
        found = await _listed(control, kind, id_prefixes=[text])
    if not found:
        raise not_found(f"{kind.noun} {text} not found")
    if len(found) > 1:
        raise bad_request(f"{kind.noun} {text} is ambiguous ({len(found)} matches found)")
    return found[0]


def _is_down(found: Message) -> bool:
    return isinstance(found, api.Node) and found.status.state == api.NodeStatus.State.DOWN


async def _listed(control: RpcClient, kind: ObjectKind[Obj], **filters: list[str]) -> Sequence[Obj]:
    reply = await kind.ask(control, "List", filters=filters)
    found: Sequence[Obj] = getattr(reply, f"{kind.noun}s")
    return found
