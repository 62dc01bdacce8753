"""The ten kinds of stored objects: their fields in entries and snapshots, and their indexes.

There is one `Kind` per message type. Index keys are strings: enum numbers in decimal (`number`),
slots in the form of `slot_key`. Start at the table at the end.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar

from msgspec import Struct

from swarmd import api
from swarmd.base.errors import InvariantViolation
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.cluster.model.states import has_ended, is_wanted

Object: TypeAlias = (
    api.Node
    | api.Service
    | api.Task
    | api.Network
    | api.Cluster
    | api.Secret
    | api.Config
    | api.Resource
    | api.Extension
    | api.Volume
)
ObjectT = TypeVar("ObjectT", bound=Object)

Keys: TypeAlias = Collection[str]
Indexer: TypeAlias = Callable[[Any], Keys]


class Kind(Struct, frozen=True):
    """A type of stored objects, such as services, with its indexes and the rules for its names."""

    type: type[Any]
    target: str  # field of the oneof in StoreAction; also used in error texts
    snapshot: str  # repeated field of StoreSnapshot
    annotations: Callable[[Any], api.Annotations]
    indexes: Mapping[str, Indexer]
    name_on_create: bool = False  # create refuses a name that is taken
    name_on_update: bool = False  # update refuses a name that another object has

    @property
    def named(self) -> bool:
        """True when names are unique within the kind."""
        return self.name_on_create


def number(value: int) -> str:
    """Return the index key for objects that have this value in an enum field."""
    return str(int(value))


def slot_key(service_id: str, slot: int) -> str:
    """Return the key that finds the tasks of one slot of a service in the store's slot index."""
    return f"{service_id}/{slot}"


def _spec_annotations(obj: Any) -> api.Annotations:
    annotations: api.Annotations = obj.spec.annotations
    return annotations


def _top_level_annotations(obj: Any) -> api.Annotations:
    annotations: api.Annotations = obj.annotations
    return annotations


def _attached(attachments: Sequence[api.NetworkAttachment]) -> Keys:
    return {entry.network.id for entry in attachments} if attachments else ()


def _targets(configs: Sequence[api.NetworkAttachmentConfig]) -> Keys:
    return {entry.target for entry in configs} if configs else ()


def _service_networks(service: api.Service) -> Keys:
    # Networks of the service itself are used only when its task template names none.
    return _targets(service.spec.task.networks or service.spec.networks)


def _waiting(task: api.Task) -> Keys:
    """Return the state of a task that waits for addresses or a node."""
    state = task.status.state
    return (number(state),) if state < api.TaskState.ASSIGNED else ()


def _stopping(task: api.Task) -> Keys:
    """Return the stack of a task that was told to stop and has not ended; "" if it is in none."""
    if is_wanted(task) or has_ended(task):
        return ()
    return (task.service_annotations.labels.get(NAMESPACE_LABEL, ""),)


_NODE: Mapping[str, Indexer] = {
    "role": lambda node: (number(node.role),),
    "attachment": lambda node: _attached(node.attachments),
}
_SERVICE: Mapping[str, Indexer] = {
    "network": _service_networks,
    "secret": lambda service: {ref.secret_id for ref in service.spec.task.container.secrets},
    "config": lambda service: {ref.config_id for ref in service.spec.task.container.configs},
}
_TASK: Mapping[str, Indexer] = {
    "service": lambda task: (task.service_id,),
    "node": lambda task: (task.node_id,),
    "slot": lambda task: (slot_key(task.service_id, task.slot),),
    "waiting": _waiting,
    "stopping": _stopping,
    "network": lambda task: _targets(task.spec.networks),
    "attachment": lambda task: _attached(task.networks),
}
_RESOURCE: Mapping[str, Indexer] = {"kind": lambda resource: (resource.kind,)}
_NONE: Mapping[str, Indexer] = {}

# Names are unique within a kind as listed in docs/reference/protocol.md#store-rules. There, names
# are not checked when a Resource is updated, and Extensions are never updated.
KINDS: tuple[Kind, ...] = (
    Kind(api.Node, "node", "nodes", _spec_annotations, _NODE),
    Kind(api.Service, "service", "services", _spec_annotations, _SERVICE, True, True),
    Kind(api.Task, "task", "tasks", _top_level_annotations, _TASK),
    Kind(api.Network, "network", "networks", _spec_annotations, _NONE, True, True),
    Kind(api.Cluster, "cluster", "clusters", _spec_annotations, _NONE, True, True),
    Kind(api.Secret, "secret", "secrets", _spec_annotations, _NONE, True, True),
    Kind(api.Config, "config", "configs", _spec_annotations, _NONE, True, True),
    Kind(api.Resource, "resource", "resources", _top_level_annotations, _RESOURCE, True),
    Kind(api.Extension, "extension", "extensions", _top_level_annotations, _NONE, True),
    Kind(api.Volume, "volume", "volumes", _spec_annotations, _NONE, True, True),
)
BY_TYPE: Mapping[type[Any], Kind] = {kind.type: kind for kind in KINDS}
BY_TARGET: Mapping[str, Kind] = {kind.target: kind for kind in KINDS}


def kind_of(cls: type[Any]) -> Kind:
    """Return the rules for objects of type `cls`. Raises if the store has no such objects."""
    kind = BY_TYPE.get(cls)
    if kind is None:
        raise InvariantViolation(f"{cls.__name__} is not a stored object")
    return kind


def edit(obj: ObjectT) -> ObjectT:
    """A copy of a stored object, to be changed and passed to `Transaction.update`.

    Unknown fields are kept. `update` raises Conflict if the object was changed since it was copied;
    it compares the version in the metadata.
    """
    copy: Any = type(obj)()
    copy.CopyFrom(obj)
    made: ObjectT = copy
    return made
