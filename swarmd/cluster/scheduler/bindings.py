"""What one view of the store knows about local volumes: bindings, users and reports of nodes.

The rules that follow from it are in `volumerules`. See docs/design/volumes.md.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property

from msgspec.structs import replace

from swarmd import api
from swarmd.base.labels import VOLUME_GROUP_LABEL
from swarmd.base.timestamps import seconds
from swarmd.cluster.model import volumes
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.states import has_ended, is_wanted, was_rejected_by_node
from swarmd.cluster.model.volumes import BINDINGS, Binding, Copy, binding_key
from swarmd.cluster.scheduler.mounts import bound_volumes, mounted_volumes
from swarmd.cluster.store import View, slot_key

# A copy remembers this many services that no longer exist, in case they are deployed again.
REMOVED_SERVICES_MAX = 32


def holds_node(task: api.Task) -> bool:
    """True if a task has been assigned, and has neither ended nor been told to stop."""
    return task.status.state >= api.TaskState.ASSIGNED and is_wanted(task) and not has_ended(task)


class Bindings:
    """The local volumes of one view. Reads nothing until a task with a mount asks."""

    def __init__(self, view: View) -> None:
        self.view = view
        self._reports: dict[tuple[str, str], frozenset[str]] = {}
        self._bound: dict[tuple[int, int, int], tuple[list[str], api.Service, api.TaskSpec]] = {}
        self._mounted: dict[int, tuple[list[str], api.Task]] = {}

    @cached_property
    def is_enabled(self) -> bool:
        """False if the swarm's setting turns binding off."""
        cluster = self.view.cluster()
        return cluster is None or not volumes.is_binding_off(cluster.spec.annotations.labels)

    def bound_volumes(self, service: api.Service, spec: api.TaskSpec, slot: int) -> list[str]:
        """Return `bound_volumes` from a cache, because the rules ask again for each volume."""
        # The entry references both objects, so their ids cannot be reused.
        key = id(service), id(spec), slot
        if key not in self._bound:
            self._bound[key] = bound_volumes(service, spec, slot), service, spec
        return self._bound[key][0]

    def mounted_volumes(self, task: api.Task) -> list[str]:
        """Return `mounted_volumes` from a cache of the same kind."""
        if id(task) not in self._mounted:
            self._mounted[id(task)] = mounted_volumes(task), task
        return self._mounted[id(task)][0]

    def volumes_of(self, task: api.Task) -> list[str]:
        """Return the names of the volumes to which `task` is bound."""
        if not task.spec.container.mounts or not self.is_enabled:
            return []
        service = self.view.get(api.Service, task.service_id)
        return [] if service is None else self.bound_volumes(service, task.spec, task.slot)

    def binds_slots(self, service: api.Service) -> bool:
        """True if each slot of a service has a bound volume of its own."""
        first, common = (self.bound_volumes(service, service.spec.task, slot) for slot in (1, 0))
        return first != common and self.is_enabled

    def get(self, volume: str) -> Binding:
        """Return the binding of a volume, without the copies that hold no data."""
        stored = BINDINGS.get(self.view, binding_key(volume)) or Binding(volume)
        void = [copy.node_id for copy in stored.copies if self._is_void(volume, copy)]
        copies = tuple(copy for copy in stored.copies if copy.node_id not in void)
        return replace(stored, copies=copies, abandoned=(*stored.abandoned, *void))

    def bind(
        self,
        volume: str,
        service: api.Service,
        node_id: str,
        *,
        is_new: bool = False,
        has_started: bool = False,
    ) -> Binding:
        """Return the binding after `service` has been bound to the copy on a node.

        `is_new` says that the volume does not exist there yet, and `has_started` that a task has
        started with it. A copy that has lost its last service is no longer bound.
        """
        binding, name = self.get(volume), service.spec.annotations.name
        copies = {}
        for copy in binding.copies:
            others = tuple(other for other in copy.services if other != name)
            if copy.node_id == node_id:
                copies[node_id] = copy
            elif others or not copy.services:
                copies[copy.node_id] = replace(copy, services=others)
        copy = copies.get(node_id, Copy(node_id, self.hostname(volume, node_id), (), is_new))
        if name not in copy.services:
            removed = [old for old in copy.services if not self.view.named(api.Service, old)]
            kept = (old for old in copy.services if old not in removed[:-REMOVED_SERVICES_MAX])
            copy = replace(copy, services=(*kept, name))
        copies[node_id] = replace(copy, tentative=copy.tentative and not has_started)
        abandoned = tuple(id for id in binding.abandoned if id != node_id)
        return replace(binding, copies=tuple(copies.values()), abandoned=abandoned)

    def users_of(self, volume: str) -> list[api.Service]:
        """Return the services that are bound to a volume whose name has no slot."""
        return self._users.get(volume, [])

    def companions(self, names: list[str]) -> dict[str, list[api.Service]]:
        """Return `names` and all volumes that services mount together with them, with the users."""
        found: dict[str, list[api.Service]] = {}
        queue, seen = list(names), set[str]()
        while queue:
            if (name := queue.pop()) not in found:
                found[name] = self._users.get(name, [])
                for user in (user for user in found[name] if user.id not in seen):
                    seen.add(user.id)
                    queue += self.bound_volumes(user, user.spec.task, 0)
                    queue += user.spec.annotations.labels.get(VOLUME_GROUP_LABEL, "").split(",")
        return found

    def tasks_with(self, volume: str, service: api.Service, slot: int) -> list[api.Task]:
        """Return the tasks of a service that have, or had, `volume` as a local one on a node."""
        if volume in self.bound_volumes(service, service.spec.task, 0):
            tasks = self.view.by(api.Task, "service", service.id)
        else:
            tasks = self.view.by(api.Task, "slot", slot_key(service.id, slot))
        placed = (t for t in tasks if t.node_id and not self.is_shared(volume, t.node_id))
        return [task for task in placed if volume in self.volumes_of(task)]

    def services_of(self, copy: Copy) -> list[api.Service]:
        """Return those services of a copy that still exist."""
        return [found for name in copy.services if (found := self.view.named(api.Service, name))]

    def must_exist(self, volume: str, node_id: str) -> bool:
        """True if an existing service has used a node's copy, so that it must not be made anew.

        After `stack rm`, the user may remove the volume in order to get an empty one.
        """
        copies = (copy for copy in self.get(volume).copies if copy.node_id == node_id)
        return any(self.view.get(api.Service, id) for copy in copies for id in copy.used_by)

    def predates(self, service: api.Service, volume: str) -> bool:
        """True if a service has existed before the volume's binding, as after an upgrade."""
        stored = BINDINGS.find(self.view, binding_key(volume))
        if stored is None:
            return True
        return 0 < seconds(service.meta.created_at) < seconds(stored.meta.created_at)

    def is_shared(self, volume: str, node_id: str) -> bool:
        """True if a node says that its volume of this name is not local, such as an NFS mount."""
        return volume in self._report(node_id, volumes.SHARED_VOLUMES_LABEL)

    def reporting(self, volume: str) -> list[str]:
        """Return the ids of the nodes that say that they have a local volume of this name."""
        ids = (node.id for node in self.view.all(api.Node))
        return [id for id in ids if volume in self._report(id, volumes.LOCAL_VOLUMES_LABEL)]

    def copies_since_backup(self, binding: Binding) -> list[str]:
        """Return the ids of the nodes that report a copy which a restored binding does not know."""
        if not binding.known_at_backup:
            return []
        known = {*binding.known_at_backup, *(copy.node_id for copy in binding.copies)}
        known.update(*binding.scaled_out.values())
        return [id for id in self.reporting(binding.volume) if id not in known]

    @cached_property
    def awaits_reports(self) -> bool:
        """True if a node has neither registered with this leader nor been declared down."""
        settled = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN
        nodes = (node for node in self.view.all(api.Node) if node.HasField("description"))
        return any(node.status.state not in settled for node in nodes)

    def hostname(self, volume: str, node_id: str) -> str:
        """Return the name of a node, also of a removed one to which `volume` is bound."""
        if node := self.view.get(api.Node, node_id):
            return node_name(node)
        return next((c.hostname for c in self.get(volume).copies if c.node_id == node_id), node_id)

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

    def _is_void(self, volume: str, copy: Copy) -> bool:
        """A new volume holds no data if its node has rejected all tasks, as for a missing image."""
        if not copy.tentative:
            return self.is_shared(volume, copy.node_id)
        tasks = self.view.by(api.Task, "node", copy.node_id)
        own = [task for task in tasks if task.service_annotations.name in copy.services]
        own = [task for task in own if volume in self.volumes_of(task)]
        return bool(own) and all(map(was_rejected_by_node, own))

    def _report(self, node_id: str, label: str) -> frozenset[str]:
        if (node_id, label) not in self._reports:
            node = self.view.get(api.Node, node_id) or api.Node()
            self._reports[node_id, label] = volumes.reported_volumes(node, label)
        return self._reports[node_id, label]

    @cached_property
    def _users(self) -> dict[str, list[api.Service]]:
        """The services that are bound to each volume whose name has no slot."""
        users = defaultdict(list)
        for service in self.view.all(api.Service):
            for name in self.bound_volumes(service, service.spec.task, 0):
                users[name].append(service)
        return dict(users)
