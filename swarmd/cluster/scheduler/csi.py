"""Chooses cluster (CSI) volumes for the mounts of a task.

The rules are those of a SwarmKit manager, and one more: the volume must be published on the node
already. Only a storage plugin can publish it, and swarmd runs none.

See docs/guide/services.md#cluster-volumes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property

from msgspec import Struct

from swarmd import api
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.store import View

_GROUP = "group:"
_Mode = api.VolumeAccessMode
_Availability = api.VolumeSpec.VolumeAvailability


def cluster_mounts(task: api.Task) -> list[api.Mount]:
    """Return the mounts of a task that need a cluster volume."""
    if not (mounts := task.spec.container.mounts):
        return []
    return [mount for mount in mounts if mount.type == api.Mount.Type.CLUSTER]


class Choice(Struct, frozen=True):
    """A volume for each cluster mount of a task, or the reason why a mount gets none."""

    attachments: Sequence[api.VolumeAttachment] = ()
    rejection: str = ""


class _Use(Struct, frozen=True):
    """On which nodes tasks use a volume, and whether one of them writes."""

    nodes: frozenset[str] = frozenset()
    written: bool = False

    def plus(self, node_id: str, *, writes: bool) -> _Use:
        # Two ids are enough: for any node, at least one of them is another node.
        nodes = self.nodes if len(self.nodes) > 1 else self.nodes | {node_id}
        return _Use(nodes, self.written or writes)


class Volumes:
    """The cluster volumes of one view and their use. Reads nothing until a mount asks for one."""

    def __init__(self, view: View, without: str = "") -> None:
        """The task with the id `without` does not count as a user."""
        self._without = without
        self._view = view
        self.local = Bindings(view)
        """The local volumes of the same view."""

    def choose(self, mounts: Sequence[api.Mount], node: api.Node) -> Choice:
        """Return the volumes that a task with these cluster mounts would get on a node."""
        attachments = []
        own: dict[str, _Use] = {}  # the task's earlier mounts count as users, too
        for mount in mounts:
            if mount.source not in self._published:
                return Choice(rejection=f"{mount.source}: no such volume")
            rejection = "not published on this node, and swarmd cannot publish volumes"
            for volume in self._published[mount.source].get(node.id, ()):
                use = own.get(volume.id, self._uses[volume.id])
                rejection = _unreachable(volume, node) or _unshared(volume, use, mount, node.id)
                if not rejection:
                    break
            if rejection:
                return Choice(rejection=f"{mount.source}: {rejection}")
            own[volume.id] = use.plus(node.id, writes=not mount.readonly)
            attachments.append(
                api.VolumeAttachment(id=volume.id, source=mount.source, target=mount.target)
            )
        return Choice(attachments)

    def attach(self, draft: api.Task, node: api.Node) -> None:
        """Write the volumes into a task that fits `node`, and count it as their user."""
        if mounts := cluster_mounts(draft):
            draft.volumes.extend(self.choose(mounts, node).attachments)
            _count(self._uses, draft)

    def recount(self, assigned: Sequence[api.Task]) -> None:
        """Forget the users that `attach` has counted, except for the `assigned` tasks."""
        vars(self).pop("_uses", None)
        for task in assigned:
            if task.volumes:
                _count(self._uses, task)

    @cached_property
    def _published(self) -> dict[str, dict[str, list[api.Volume]]]:
        """The volumes by the source that a mount can name, then by a node that has them."""
        found: dict[str, dict[str, list[api.Volume]]] = {}
        for volume in self._view.all(api.Volume):
            for source in (volume.spec.annotations.name, _GROUP + volume.spec.group):
                by_node = found.setdefault(source, {})
                for status in volume.publish_status:
                    if status.state == api.VolumePublishStatus.PUBLISHED:
                        by_node.setdefault(status.node_id, []).append(volume)
        return found

    @cached_property
    def _uses(self) -> defaultdict[str, _Use]:
        """The use of each volume, by its id. Tasks of removed nodes do not count."""
        uses: defaultdict[str, _Use] = defaultdict(_Use)
        volumes = self._view.all(api.Volume)
        for id in sorted(
            {status.node_id for volume in volumes for status in volume.publish_status}
        ):
            if self._view.get(api.Node, id) is not None:
                for task in self._view.by(api.Task, "node", id):
                    if task.volumes and not has_ended(task) and task.id != self._without:
                        _count(uses, task)
        return uses


def _count(uses: defaultdict[str, _Use], task: api.Task) -> None:
    read_only = {mount.target for mount in cluster_mounts(task) if mount.readonly}
    for attachment in task.volumes:
        uses[attachment.id] = uses[attachment.id].plus(
            task.node_id, writes=attachment.target not in read_only
        )


def _unreachable(volume: api.Volume, node: api.Node) -> str:
    """Return why no new task on the node can use a volume that is published there, or ""."""
    if volume.spec.availability != _Availability.ACTIVE:
        return "paused" if volume.spec.availability == _Availability.PAUSE else "drained"
    if not node.description.csi_info:  # such as a Docker Engine node that has become one of swarmd
        return "the node has no storage plugin"
    topologies = volume.volume_info.accessible_topology
    for plugin in node.description.csi_info:
        if plugin.plugin_name == volume.spec.driver.name and plugin.HasField("accessible_topology"):
            own = dict(plugin.accessible_topology.segments).items()
            if topologies and not any(
                dict(topology.segments).items() <= own for topology in topologies
            ):
                return "the node is outside its topology"
    return ""


def _unshared(volume: api.Volume, use: _Use, mount: api.Mount, node_id: str) -> str:
    """Return why the volume's scope or sharing forbids one more mount on a node, or ""."""
    mode = volume.spec.access_mode
    if mode.scope == _Mode.SINGLE_NODE and use.nodes - {node_id}:
        return "in use on another node"
    if mode.sharing == _Mode.NONE and use.nodes:
        return "in use, and cannot be shared"
    if mode.sharing == _Mode.READ_ONLY and not mount.readonly:
        return "can only be mounted read-only"
    if mode.sharing == _Mode.ONE_WRITER and use.written and not mount.readonly:
        return "has its one writer already"
    return ""
