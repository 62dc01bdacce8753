"""What the nodes of one view say about their disks. Any of it may be false, or out of date."""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model import volumes
from swarmd.cluster.model.copies import CopyRecord, PathKind, RecordState, Report, report_of
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.volumes import Copy, CopyState, is_path
from swarmd.cluster.store import View


class Reports:
    """The reports of all nodes. Each is read when it is first needed."""

    def __init__(self, view: View) -> None:
        self.view = view
        self._names: dict[tuple[str, str], frozenset[str]] = {}
        self._reports: dict[str, Report | None] = {}
        self._kinds: dict[str, dict[PathKind, set[str]]] = {}

    def report(self, node_id: str) -> Report | None:
        """Return a node's report; None if it keeps no records, or has been removed."""
        if node_id not in self._reports:
            self._reports[node_id] = report_of(self.view.get(api.Node, node_id) or api.Node())
        return self._reports[node_id]

    def record(self, volume: str, node_id: str) -> CopyRecord | None:
        """Return a node's record of its copy of a volume, if it has one."""
        report = self.report(node_id)
        return None if report is None or is_path(volume) else report.copies.get(volume)

    def records(self, volume: str) -> dict[str, CopyRecord]:
        """Return all records of a volume, by the node's id."""
        return {id: record for id in self.node_ids if (record := self.record(volume, id))}

    def local_volumes(self, node_id: str) -> frozenset[str]:
        """Return the names of the local volumes that a node says it has."""
        return self._listed(node_id, volumes.LOCAL_VOLUMES_LABEL)

    def reporting(self, volume: str) -> list[str]:
        """Return the ids of the nodes that say that they have a local volume of this name."""
        return [id for id in self.node_ids if volume in self.local_volumes(id)]

    def lacks(self, source: str, node_id: str) -> bool:
        """True if a node says that it does not have a volume or a host path."""
        if is_path(source):
            return self._kind(source, node_id) is PathKind.MISSING
        node = self.view.get(api.Node, node_id)
        is_listed = source in self.local_volumes(node_id) or self.is_shared(source, node_id)
        return node is not None and volumes.lists_all_volumes(node) and not is_listed

    def is_shared(self, source: str, node_id: str) -> bool:
        """True if a node says that a volume or a host path is no local data, as with NFS."""
        if is_path(source):
            return self._kind(source, node_id) in (PathKind.SHARED, PathKind.FILE)
        return source in self._listed(node_id, volumes.SHARED_VOLUMES_LABEL)

    def nodes_with(self, path: str, *kinds: PathKind) -> frozenset[str]:
        """Return the ids of the nodes that have one of `kinds` at a host path."""
        if path not in self._kinds:
            self._kinds[path] = defaultdict(set)
            for id in self.node_ids:
                self._kinds[path][self._kind(path, id)].add(id)
        return frozenset().union(*(self._kinds[path][kind] for kind in kinds))

    def current(self, volume: str, copy: Copy) -> Copy:
        """Return what has become of a copy according to its node, and to those that it moved to.

        Only the node of a copy is believed, so no other node can claim it.
        """
        while (record := self.record(volume, copy.node_id)) is not None:
            has_moved = record.state is RecordState.MOVED and record.generation > copy.generation
            is_confirmed = (
                record.state is RecordState.CURRENT
                and record.generation >= copy.generation
                and copy.data_id in ("", record.data_id)
            )
            if has_moved or is_confirmed:
                is_past = copy.state is CopyState.NEW or record.generation > copy.generation
                state = CopyState.USED if is_past and copy.state.is_pending else copy.state
                copy = replace(
                    copy, data_id=record.data_id, generation=record.generation, state=state
                )
            if not has_moved or not record.moved_to:
                break
            node = self.view.get(api.Node, record.moved_to)
            hostname = node_name(node) if node else record.moved_to
            copy = replace(copy, node_id=record.moved_to, hostname=hostname)
        return copy

    def generations(self, volume: str, copy: Copy, node_id: str) -> list[int]:
        """Return the generations that a successor of `copy` on the node `node_id` has to exceed."""
        records = self.records(volume).items()
        related = (r for id, r in records if id == node_id or r.data_id == copy.data_id)
        return [copy.generation, *(record.generation for record in related)]

    def is_unanswered(self, path: str) -> bool:
        """True if a connected node has yet to say what it has at a host path."""
        ids = filter(self.is_connected, self.nodes_with(path, PathKind.UNKNOWN))
        return any(path not in report.paths for id in ids if (report := self.report(id)))

    @cached_property
    def awaits_reports(self) -> bool:
        """True if a node with records has neither registered with this leader nor gone down."""
        ids = (id for id in self.node_ids if self.node_state(id) == "not connected")
        return any(self.report(id) is not None for id in ids)

    @cached_property
    def node_ids(self) -> list[str]:
        """The ids of all nodes."""
        return [node.id for node in self.view.all(api.Node)]

    def node_state(self, node_id: str) -> str:
        """Return "ready", or why a node takes no tasks: "removed", "down", "drained" and so on."""
        node = self.view.get(api.Node, node_id)
        if node is None:
            return "removed"
        if node.status.state != api.NodeStatus.State.READY:
            return "down" if node.status.state == api.NodeStatus.State.DOWN else "not connected"
        availability = api.NodeSpec.Availability
        words = {availability.PAUSE: "paused", availability.DRAIN: "drained"}
        return words.get(node.spec.availability, "ready")

    def is_connected(self, node_id: str) -> bool:
        """True if a node has a session, so that its report is recent."""
        return self.node_state(node_id) in ("ready", "paused", "drained")

    def _kind(self, path: str, node_id: str) -> PathKind:
        report = self.report(node_id)
        return report.paths.get(path, PathKind.UNKNOWN) if report else PathKind.UNKNOWN

    def _listed(self, node_id: str, label: str) -> frozenset[str]:
        if (node_id, label) not in self._names:
            node = self.view.get(api.Node, node_id) or api.Node()
            self._names[node_id, label] = volumes.reported_volumes(node, label)
        return self._names[node_id, label]
