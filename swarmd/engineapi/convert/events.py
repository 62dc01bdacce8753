"""Convert store changes to engine events of scope swarm.

See docs/reference/behaviour.md#events.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from google.protobuf.message import Message

from swarmd import api
from swarmd.base.timestamps import nanoseconds
from swarmd.engineapi.backend import ObjectChange
from swarmd.engineapi.convert.common import Json, words

_role_word = words(api.NodeRole)
_availability_word = words(api.NodeSpec.Availability)
_state_word = words(api.NodeStatus.State)
_reachability_word = words(api.RaftMemberStatus.Reachability)
_update_word = words(api.UpdateStatus.UpdateState)
_Shown = api.Node | api.Service | api.Network | api.Secret | api.Config


def events_json(changes: Iterable[ObjectChange], now: float) -> Iterator[Json]:
    """Yield the events that clients see for changes of the store that arrived at `now`.

    Changes of tasks, clusters and some others cause no events.
    """
    for action, obj, old in changes:
        if isinstance(obj, _Shown):
            attributes = _attributes(obj, old if action == "update" else None)
            yield _event(type(obj).__name__.lower(), action, obj, attributes, now)


def _event(kind: str, action: str, obj: _Shown, attributes: dict[str, str], now: float) -> Json:
    nanos = _nanos(action, obj.meta, now)
    return {
        "Type": kind,
        "Action": action,
        "Actor": {"ID": obj.id, "Attributes": attributes},
        "scope": "swarm",
        "time": nanos // 1_000_000_000,
        "timeNano": nanos,
    }


def _nanos(action: str, meta: api.Meta, now: float) -> int:
    # A removal has no time of its own.
    if action == "remove":
        return int(now * 1e9)
    return nanoseconds(meta.created_at if action == "create" else meta.updated_at)


def _attributes(obj: _Shown, old: Message | None) -> dict[str, str]:
    if isinstance(obj, api.Node):
        name = obj.spec.annotations.name or obj.description.hostname
        changes = _node_changes(obj, old) if isinstance(old, api.Node) else {}
    else:
        name = obj.spec.annotations.name
        changes = {}
        if isinstance(obj, api.Service) and isinstance(old, api.Service):
            changes = _service_changes(obj, old)
    changes["name"] = name
    return {key: changes[key] for key in sorted(changes)}


def _node_changes(node: api.Node, old: api.Node) -> dict[str, str]:
    out: dict[str, str] = {}

    def changed(key: str, before: str, after: str) -> None:
        if before != after:
            out[f"{key}.old"], out[f"{key}.new"] = before, after

    changed(
        "availability",
        _availability_word(old.spec.availability),
        _availability_word(node.spec.availability),
    )
    changed("role", _role_word(old.role), _role_word(node.role))
    changed("state", _state_word(old.status.state), _state_word(node.status.state))
    if node.HasField("manager_status") and old.HasField("manager_status"):
        was, now = old.manager_status, node.manager_status
        changed("leader", str(was.leader).lower(), str(now.leader).lower())
        changed(
            "reachability",
            _reachability_word(was.reachability),
            _reachability_word(now.reachability),
        )
    return out


def _service_changes(service: api.Service, old: api.Service) -> dict[str, str]:
    out: dict[str, str] = {}
    task, was = service.spec.task, old.spec.task
    both = task.HasField("container") and was.HasField("container")
    if both and task.container.image != was.container.image:
        out["image.old"], out["image.new"] = was.container.image, task.container.image
    if service.spec.HasField("replicated") and old.spec.HasField("replicated"):
        count, before = service.spec.replicated.replicas, old.spec.replicated.replicas
        if count != before:
            out["replicas.old"], out["replicas.new"] = str(before), str(count)
    if service.HasField("update_status"):
        state = service.update_status.state
        if not old.HasField("update_status"):
            out["updatestate.new"] = _update_word(state)
        elif old.update_status.state != state:
            out["updatestate.old"] = _update_word(old.update_status.state)
            out["updatestate.new"] = _update_word(state)
    return out
