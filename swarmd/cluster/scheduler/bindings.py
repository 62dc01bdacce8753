"""The rules that keep a task on the node that has its local volumes.

`bound_volumes` says which volumes are bound, `Bindings.locate` where a service finds one of them,
and `Bindings.requirement` what follows for a task. See docs/design/volumes.md.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.labels import VOLUME_CONSTRAINTS_LABEL, VOLUME_GROUP_LABEL
from swarmd.base.timestamps import seconds
from swarmd.cluster.model import constraints, templating, volumes
from swarmd.cluster.model.jobs import job_size
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.states import has_ended, is_wanted, was_rejected_by_node
from swarmd.cluster.model.volumes import BINDINGS, Binding, Copy, binding_key
from swarmd.cluster.store import View, slot_key

# A copy remembers this many services that no longer exist, in case they are deployed again.
REMOVED_SERVICES_MAX = 32

_SLOT = re.compile(r"\{\{ *\.Task\.Slot *\}\}")
_PER_TASK_OR_NODE = re.compile(r"\.Node\b|\.Task\.(ID|Name)\b")


def local_sources(spec: api.TaskSpec) -> list[str]:
    """Return the names, with their templates, of the local volumes that outlast a task."""
    sources = []
    for mount in spec.container.mounts:
        options, driver = mount.volume_options, mount.volume_options.driver_config
        if (
            mount.type == api.Mount.Type.VOLUME
            and mount.source
            and volumes.is_local(driver.name, driver.options)
            and not volumes.is_binding_off(options.labels)
            and not _PER_TASK_OR_NODE.search(mount.source)
        ):
            sources.append(mount.source)
    return sources


def is_per_slot(source: str) -> bool:
    """True if the name of a volume is a template that gives each replica its own."""
    return ".Task.Slot" in source


def concurrency(spec: api.ServiceSpec) -> int:
    """Return how many tasks a replicated service or job runs at once."""
    return spec.replicated.replicas if spec.HasField("replicated") else min(job_size(spec))


def bound_volumes(service: api.Service, spec: api.TaskSpec, slot: int) -> list[str]:
    """Return the names of the volumes to which a task with `spec` in `slot` of `service` is bound.

    Slot 0 gives only the names without a slot: there, templates get the node's id in its place.
    """
    if not _may_be_bound(service):
        return []
    sources = [
        source
        for source in local_sources(spec)
        if (slot > 0 if is_per_slot(source) else concurrency(service.spec) <= 1)
    ]
    return _names(sources, service.id, service.spec.annotations, slot)


def scaled_out_volumes(service: api.Service) -> list[str]:
    """Return the names of the volumes that are not bound only because several replicas use them."""
    if not _may_be_bound(service) or concurrency(service.spec) <= 1:
        return []
    sources = [source for source in local_sources(service.spec.task) if not is_per_slot(source)]
    return _names(sources, service.id, service.spec.annotations, 0)


def mounted_volumes(task: api.Task) -> list[str]:
    """Return the names of a task's local volumes, bound or not. Its service need not exist."""
    return _names(local_sources(task.spec), task.service_id, task.service_annotations, task.slot)


def _may_be_bound(service: api.Service) -> bool:
    is_replicated = service.spec.WhichOneof("mode") in ("replicated", "replicated_job")
    return is_replicated and not volumes.is_binding_off(service.spec.annotations.labels)


def _names(sources: list[str], service_id: str, service: api.Annotations, slot: int) -> list[str]:
    """Return the valid names of volumes that `sources` give, with their templates expanded."""
    names, expand = set(), None
    for source in sources:
        name = _SLOT.sub(str(slot), source)  # This is much faster than a template.
        if "{{" in name:
            if expand is None:  # All sources share its budget.
                task = api.Task(service_id=service_id, service_annotations=service, slot=slot)
                values = templating.context(api.NodeDescription(), task)
                expand = templating.expander(values, steps=templating.MANAGER_STEPS_MAX)
            with suppress(templating.ExpandError):  # The node will reject the task.
                name = expand(source)
        names.add(name)
    return sorted(filter(volumes.VOLUME_NAME.fullmatch, names))


def holds_node(task: api.Task) -> bool:
    """True if a task has been assigned, and has neither ended nor been told to stop."""
    return task.status.state >= api.TaskState.ASSIGNED and is_wanted(task) and not has_ended(task)


def _nodes_in_use(tasks: list[api.Task]) -> set[str]:
    return {task.node_id for task in tasks if not has_ended(task)}


def _nodes_used(tasks: list[api.Task]) -> set[str]:
    return {task.node_id for task in tasks if not was_rejected_by_node(task)}


class Requirement(Struct, frozen=True):
    """The ids of the only nodes that may run a task; none if the operator has to decide.

    `reason` names the volume and its node. `advice` says what to do if the task has to wait.
    """

    volume: str
    nodes: frozenset[str]
    reason: str
    advice: str


class Bindings:
    """The local volumes of one view. Reads nothing until a task with a mount asks."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._reports: dict[tuple[str, str], frozenset[str]] = {}
        self._bound: dict[tuple[int, int, int], tuple[list[str], api.Service, api.TaskSpec]] = {}
        self._mounted: dict[int, tuple[list[str], api.Task]] = {}

    @cached_property
    def is_enabled(self) -> bool:
        """False if the swarm's setting turns binding off."""
        cluster = self._view.cluster()
        return cluster is None or not volumes.is_binding_off(cluster.spec.annotations.labels)

    def bound_volumes(self, service: api.Service, spec: api.TaskSpec, slot: int) -> list[str]:
        """Return `bound_volumes` from a cache, because the rules ask again for each volume."""
        key = id(service), id(spec), slot  # The entry keeps both objects, so the ids stay theirs.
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
        service = self._view.get(api.Service, task.service_id)
        return [] if service is None else self.bound_volumes(service, task.spec, task.slot)

    def get(self, volume: str) -> Binding:
        """Return the binding of a volume, without the copies that hold no data."""
        stored = BINDINGS.get(self._view, binding_key(volume)) or Binding(volume)
        void = [copy.node_id for copy in stored.copies if self._is_void(volume, copy)]
        copies = tuple(copy for copy in stored.copies if copy.node_id not in void)
        return replace(stored, copies=copies, abandoned=(*stored.abandoned, *void))

    def locate(self, volume: str, service: api.Service, slot: int) -> list[str]:
        """Return the ids of the nodes that have the data of `volume` for a task of `service`.

        No node means that the volume is new. Several nodes mean that the operator has to choose.
        """
        binding, name = self.get(volume), service.spec.annotations.name
        own = binding.node_of(name)
        # 1. A task that runs has the newest data, even if a Docker Engine leader has placed it.
        running = {t.node_id for t in self._tasks(volume, service, slot) if holds_node(t)}
        if len(running) == 1 and not (own and name in binding.scaled_out):
            return list(running)
        # 2. A service keeps its copy, whatever its constraints have become.
        return [own] if own else self._first_copy(binding, service, slot)

    def strays(self, service: api.Service) -> list[api.Task]:
        """Return the replicas that are left on other copies than the bound one after scaling in."""
        name, found = service.spec.annotations.name, {}
        for volume in bound_volumes(service, service.spec.task, 0) if self.is_enabled else ():
            binding = self.get(volume)
            if name in binding.scaled_out and (own := binding.node_of(name)):
                for task in filter(holds_node, self._view.by(api.Task, "service", service.id)):
                    if task.node_id != own and volume in self.mounted_volumes(task):
                        found[task.id] = task
        return list(found.values())

    def requirement(self, task: api.Task) -> Requirement | None:
        """Return where `task` must run because of its volumes; None if it may run anywhere."""
        names = self.volumes_of(task)
        service = self._view.get(api.Service, task.service_id) if names else None
        return None if service is None else self.requirement_of(service, names, task.slot)

    def requirement_of(
        self, service: api.Service, names: list[str], slot: int
    ) -> Requirement | None:
        """Return the `requirement` of a task in `slot` of `service`, with the volumes `names`."""
        located = {name: nodes for name in names if (nodes := self.locate(name, service, slot))}
        if not located:
            return self._beside_companions(service, names)
        volume = max(located, key=lambda name: len(located[name]))
        if len(located[volume]) > 1:
            reason = (
                f"volume {volume} exists on the nodes {self._hostnames(volume, located[volume])}"
            )
            advice = f"Choose the copy to use with `swarmctl volume release {volume} --node NODE`"
            return Requirement(volume, frozenset(), reason, advice)
        if apart := [name for name in located if located[name] != located[volume]]:
            reason = " but ".join(
                self._where(name, located[name][0]) for name in (volume, apart[0])
            )
            advice = "Bind both to one node with `swarmctl volume release VOLUME --node NODE`"
            return Requirement(volume, frozenset(), reason, advice)
        return self._on_node(volume, located[volume][0])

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
            removed = [old for old in copy.services if not self._view.named(api.Service, old)]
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

    def allows(self, service: api.Service, node_id: str) -> bool:
        """False if a service's constraints exclude a node. A removed node is not excluded."""
        node = self._view.get(api.Node, node_id)
        wanted = constraints.readable(service.spec.task.placement)
        return node is None or constraints.node_matches(wanted, node)

    def is_shared(self, volume: str, node_id: str) -> bool:
        """True if a node says that its volume of this name is not local, such as an NFS mount."""
        return volume in self._report(node_id, volumes.SHARED_VOLUMES_LABEL)

    def reporting(self, volume: str) -> list[str]:
        """Return the ids of the nodes that say that they have a local volume of this name."""
        ids = (node.id for node in self._view.all(api.Node))
        return [id for id in ids if volume in self._report(id, volumes.LOCAL_VOLUMES_LABEL)]

    def hostname(self, volume: str, node_id: str) -> str:
        """Return the name of a node, also of a removed one to which `volume` is bound."""
        if node := self._view.get(api.Node, node_id):
            return node_name(node)
        return next((c.hostname for c in self.get(volume).copies if c.node_id == node_id), node_id)

    def node_state(self, node_id: str) -> str:
        """Return "ready", or why a node takes no tasks: "removed", "down", "drained" and so on."""
        node = self._view.get(api.Node, node_id)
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
        tasks = self._view.by(api.Task, "node", copy.node_id)
        own = [task for task in tasks if task.service_annotations.name in copy.services]
        own = [task for task in own if volume in self.volumes_of(task)]
        return bool(own) and all(map(was_rejected_by_node, own))

    def _tasks(self, volume: str, service: api.Service, slot: int) -> Iterator[api.Task]:
        """Yield the tasks of a service that have, or had, `volume` as a local one on a node."""
        if volume in self.bound_volumes(service, service.spec.task, 0):
            tasks = self._view.by(api.Task, "service", service.id)
        else:
            tasks = self._view.by(api.Task, "slot", slot_key(service.id, slot))
        for task in tasks:
            is_there = task.node_id and not self.is_shared(volume, task.node_id)
            if is_there and volume in self.volumes_of(task):
                yield task

    def _first_copy(self, binding: Binding, service: api.Service, slot: int) -> list[str]:
        """Apply the rules of `locate` for a service that has no running task and is not bound."""
        volume = binding.volume
        nodes = {node.id for node in self._view.all(api.Node)}.difference(binding.abandoned)
        own_tasks = list(self._tasks(volume, service, slot))
        users = self._users.get(volume, [service])
        tasks = [task for user in users for task in self._tasks(volume, user, slot)]
        earlier = binding.scaled_out.get(service.spec.annotations.name, ())
        own = nodes & (_nodes_in_use(own_tasks) or _nodes_used(own_tasks).union(earlier))
        reported = nodes.intersection(self.reporting(volume))
        taken = [copy.node_id for copy in binding.copies] or sorted(nodes & _nodes_in_use(tasks))

        def allowed(ids: Iterable[str]) -> list[str]:
            return [id for id in ids if self.allows(service, id)]

        # 3. Its own earlier tasks come before the copies of other services.
        if own and taken:
            return allowed(sorted(own)) or sorted(own)
        # 4. It shares the oldest copy that its constraints allow, unless another may be its own.
        if shared := allowed(taken):
            rivals = set(reported) if self._is_older(service, volume) else set()
            if any(map(self._has_lost_service, binding.copies)):  # It may have been renamed.
                rivals.update(taken)
            return sorted({shared[0], *allowed(rivals)})
        # 5. If they allow none, it gets a copy of its own, but only beside a service that exists.
        others = (other for copy in binding.copies for other in copy.services)
        if binding.copies and not any(self._view.named(api.Service, other) for other in others):
            return taken[:1]
        # 6. Tasks and the nodes' reports say where else the volume exists.
        found = sorted(own | reported | nodes & _nodes_used(tasks))
        return allowed(found) or ([] if binding.copies else found)

    def _is_older(self, service: api.Service, volume: str) -> bool:
        """True if a service has existed before the volume's binding, as after an upgrade."""
        stored = BINDINGS.find(self._view, binding_key(volume))
        if stored is None:
            return True
        return 0 < seconds(service.meta.created_at) < seconds(stored.meta.created_at)

    def _has_lost_service(self, copy: Copy) -> bool:
        return not all(self._view.named(api.Service, name) for name in copy.services)

    def _beside_companions(self, service: api.Service, names: list[str]) -> Requirement | None:
        """Put new volumes where the services that share them can run, too, if that is possible."""
        companions = self.companions(names)
        for volume, users in companions.items():
            for user in users:
                nodes = self.locate(volume, user, 0)
                if len(nodes) == 1 and self.allows(service, nodes[0]):
                    return self._on_node(volume, nodes[0])
        users = [user for users in companions.values() for user in users if user.id != service.id]
        wanted = [text for user in users for text in user.spec.task.placement.constraints]
        if announced := service.spec.annotations.labels.get(VOLUME_CONSTRAINTS_LABEL):
            wanted += announced.split(",")  # Those services may not exist yet.
        parsed = constraints.readable(api.Placement(constraints=wanted))
        matching = (n for n in self._view.all(api.Node) if constraints.node_matches(parsed, n))
        if not parsed or not (common := [n.id for n in matching if self.allows(service, n.id)]):
            return None
        reason = f"volume {names[0]} must be on a node with {', '.join(sorted(set(wanted)))}"
        advice = "Make room on such a node, or change the constraints of the services that share it"
        return Requirement(names[0], frozenset(common), reason, advice)

    def _on_node(self, volume: str, node_id: str) -> Requirement:
        state = self.node_state(node_id)
        reason = self._where(volume, node_id) + ("" if state == "ready" else f", which is {state}")
        release = f"swarmctl volume release {volume}"
        if state == "removed":
            advice = f"If the host has joined again, run `{release} --node NODE`"
        else:
            advice = "The task starts when that node can run it"
        advice += f". To go on without the data there, run `{release}`"
        return Requirement(volume, frozenset([node_id]), reason, advice)

    def _where(self, volume: str, node_id: str) -> str:
        return f"volume {volume} is on node {self.hostname(volume, node_id)}"

    def _hostnames(self, volume: str, node_ids: list[str]) -> str:
        return ", ".join(sorted(self.hostname(volume, id) for id in node_ids))

    def _report(self, node_id: str, label: str) -> frozenset[str]:
        if (node_id, label) not in self._reports:
            node = self._view.get(api.Node, node_id) or api.Node()
            self._reports[node_id, label] = volumes.reported_volumes(node, label)
        return self._reports[node_id, label]

    @cached_property
    def _users(self) -> dict[str, list[api.Service]]:
        """The services that are bound to each volume whose name has no slot."""
        users = defaultdict(list)
        for service in self._view.all(api.Service):
            for name in self.bound_volumes(service, service.spec.task, 0):
                users[name].append(service)
        return dict(users)
