"""What one view of the store knows about local data: bindings, their users, and the nodes' reports.

A *source* is a volume's name or a host path. The rules are in `volumerules` and `pathrules`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import cached_property

from msgspec.structs import replace

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.base.timestamps import seconds
from swarmd.cluster.model import constraints, volumes
from swarmd.cluster.model.copies import CLAIMS_LABEL, Claim, PathKind, RecordState, claims_of
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.states import has_ended, is_wanted, was_rejected_by_node
from swarmd.cluster.model.volumes import BINDINGS, Binding, Copy, CopyState, binding_key, is_path
from swarmd.cluster.scheduler import mounts
from swarmd.cluster.scheduler.reports import Reports
from swarmd.cluster.store import View, slot_key

# A copy remembers this many services that no longer exist, in case they are deployed again.
REMOVED_SERVICES_MAX = 32
NAMED_NODES_MAX = 5

_CLEARED_AT_BOOT = ("/tmp/", "/dev/shm/")


def holds_node(task: api.Task) -> bool:
    """True if a task has been assigned, and has neither ended nor been told to stop."""
    return task.status.state >= api.TaskState.ASSIGNED and is_wanted(task) and not has_ended(task)


def has_started(task: api.Task) -> bool:
    """True if a task runs, or has had a container that was to start."""
    status = task.status
    is_running = api.TaskState.STARTING <= status.state <= api.TaskState.COMPLETE
    return is_running or bool(status.container.container_id)


class Bindings(Reports):
    """The local data of one view. Reads nothing until a task with a mount asks."""

    def __init__(self, view: View) -> None:
        super().__init__(view)
        self._volumes: dict[tuple[int, int, int], tuple[list[str], list[str], object]] = {}
        self._mounted: dict[int, tuple[list[str], api.Task]] = {}
        self._allowed: dict[tuple[str, ...], frozenset[str]] = {}

    @cached_property
    def is_enabled(self) -> bool:
        """False if the swarm's setting turns binding off."""
        cluster = self.view.cluster()
        return cluster is None or not volumes.is_binding_off(cluster.spec.annotations.labels)

    # Which services and tasks use a source

    def service_of(self, task: api.Task) -> api.Service | None:
        """Return the service of a task whose mounts can matter for its placement."""
        if not task.spec.container.mounts or not self.is_enabled:
            return None
        return self.view.get(api.Service, task.service_id)

    def bound_volumes(self, service: api.Service, spec: api.TaskSpec, slot: int) -> list[str]:
        """Return the volumes to which a task with `spec` in `slot` of `service` is bound."""
        own, of_replicas = self._volumes_in(service, spec, slot)
        return own + [name for name in of_replicas if self.runs_together(service, name)]

    def own_volumes(self, service: api.Service, spec: api.TaskSpec, slot: int) -> list[str]:
        """Return those `bound_volumes` that no other replica of the service mounts."""
        return self._volumes_in(service, spec, slot)[0]

    def is_exclusive(self, volume: str, service: api.Service, slot: int) -> bool:
        """False if several replicas of a service mount the volume."""
        return volume not in self._volumes_in(service, service.spec.task, slot)[1]

    def runs_together(self, service: api.Service, source: str, *, is_own: bool = False) -> bool:
        """True if all tasks of a service need the same copy of a source, and can have it.

        They need it if they share the data with another service, or if `is_own`.
        """
        if not mounts.fits_one_node(service):
            return False
        if is_own or source in mounts.announced_sources(service):
            return True
        users = {user.id: user for user in (*self.users_of(source), service)}
        if is_path(source) and len(self.nodes_with(source, PathKind.DIRECTORY, PathKind.EMPTY)) > 1:
            # Each host has this directory, such as /var/log, so its writers may be unrelated.
            if not _stack(service) and mounts.writes(service, source):
                return False
            users = {id: user for id, user in users.items() if _stack(user) == _stack(service)}
        if len(users) > 1:
            return any(mounts.writes(user, source) for user in users.values())
        # Replicas that only read stay with what a removed service has written.
        is_reader = not is_path(source) and not mounts.writes(service, source)
        names = {n for copy in self.get(source).copies for n in copy.services} if is_reader else ()
        return any(name != service.spec.annotations.name for name in names)

    def mounted_volumes(self, task: api.Task) -> list[str]:
        """Return `mounts.mounted_volumes` from a cache."""
        if id(task) not in self._mounted:
            self._mounted[id(task)] = mounts.mounted_volumes(task), task
        return self._mounted[id(task)][0]

    def volumes_of(self, task: api.Task) -> list[str]:
        """Return the names of the volumes to which `task` is bound."""
        service = self.service_of(task)
        return [] if service is None else self.bound_volumes(service, task.spec, task.slot)

    def binds_slots(self, service: api.Service) -> bool:
        """True if each slot of a service has a bound volume of its own."""
        first, common = (self._volumes_in(service, service.spec.task, slot) for slot in (1, 0))
        return first != common and self.is_enabled

    def users_of(self, source: str) -> list[api.Service]:
        """Return the services, except global ones, that mount a source whose name has no slot."""
        return self._users.get(source, [])

    def companions(self, sources: list[str]) -> dict[str, list[api.Service]]:
        """Return `sources` and all data that services mount together with them, with the users."""
        found: dict[str, list[api.Service]] = {}
        queue, seen = list(sources), set[str]()
        while queue:
            if (source := queue.pop()) in found:
                continue
            users = self.users_of(source)
            if is_path(source):
                provided = self.nodes_with(source, PathKind.DIRECTORY, PathKind.EMPTY)
                is_common = len(provided) > 1 and len(set(map(_stack, users))) > 1
                is_local = not self.nodes_with(source, PathKind.FILE, PathKind.SHARED)
                is_data = is_local and any(mounts.writes(user, source) for user in users)
                users = users if is_data and not is_common else []
                queue += self._nested_paths(source, set(map(_stack, users)) - {""})
            found[source] = users
            for user in (user for user in users if user.id not in seen):
                seen.add(user.id)
                queue += [*self._sources_of(user), *mounts.announced_sources(user)]
        return found

    def tasks_with(self, volume: str, service: api.Service, slot: int) -> list[api.Task]:
        """Return the tasks of a service that have, or had, `volume` as a local one on a node."""
        if any(volume in names for names in self._volumes_in(service, service.spec.task, 0)):
            tasks = self.view.by(api.Task, "service", service.id)
        else:
            tasks = self.view.by(api.Task, "slot", slot_key(service.id, slot))
        placed = (t for t in tasks if t.node_id and not self.is_shared(volume, t.node_id))
        return [task for task in placed if volume in self.mounted_volumes(task)]

    def services_of(self, copy: Copy) -> list[api.Service]:
        """Return those services of a copy that still exist."""
        return [found for name in copy.services if (found := self.view.named(api.Service, name))]

    def predates(self, service: api.Service, volume: str) -> bool:
        """True if a service has existed before the volume's binding, as after an upgrade."""
        stored = BINDINGS.find(self.view, binding_key(volume))
        if stored is None:
            return True
        return 0 < seconds(service.meta.created_at) < seconds(stored.meta.created_at)

    # Where a service can run

    def allowed_nodes(self, service: api.Service) -> frozenset[str]:
        """Return the ids of the nodes that meet a service's constraints, whatever their state."""
        placement = service.spec.task.placement
        if (key := tuple(placement.constraints)) not in self._allowed:
            wanted, nodes = constraints.readable(placement), self.view.all(api.Node)
            matching = (node.id for node in nodes if constraints.node_matches(wanted, node))
            self._allowed[key] = frozenset(matching)
        return self._allowed[key]

    def allows(self, service: api.Service, node_id: str) -> bool:
        """False if a service's constraints exclude a node. A removed node is not excluded."""
        return node_id in self.allowed_nodes(service) or not self.view.get(api.Node, node_id)

    def can_share(self, service: api.Service, copy: Copy) -> bool:
        """False if constraints, or a host port of another user, keep a service from a copy."""
        ports, name = mounts.published_host_ports(service), service.spec.annotations.name
        others = (o for o in self.services_of(copy) if o.spec.annotations.name != name)
        is_taken = ports and any(ports & mounts.published_host_ports(other) for other in others)
        return not is_taken and self.allows(service, copy.node_id)

    # The copies of a source

    def get(self, source: str) -> Binding:
        """Return the binding of a source, brought up to date with the reports of its own nodes."""
        stored = BINDINGS.get(self.view, binding_key(source)) or Binding(source)
        binding = replace(stored, copies=())
        for before in stored.copies:
            copy = self.current(source, before)
            if copy.node_id != before.node_id and stored.copy_on(copy.node_id):
                copy = before  # No node's word replaces the bound copy of another.
            is_scratch = source.startswith(_CLEARED_AT_BOOT) and copy.state.has_data
            is_gone = is_scratch or (is_path(source) and copy.state is CopyState.IDLE)
            if self.is_shared(source, copy.node_id) or (
                is_gone and self.lacks(source, copy.node_id)
            ):
                continue
            if copy.node_id != before.node_id:
                binding = binding.without(before.node_id)
            elif self._is_void(source, copy):
                copy = replace(copy, node_id="", hostname="")
            binding = binding.with_copy(copy)
        return binding

    def copy_on(self, source: str, node_id: str) -> Copy:
        """Return the copy on a node as it is bound, or as it would be bound."""
        found = self.get(source).copy_on(node_id) or self.reported_copies(source).get(node_id)
        return found or Copy(node_id, self.hostname(source, node_id), state=CopyState.IDLE)

    def bind(self, source: str, copy: Copy, services: Sequence[api.Service]) -> Binding:
        """Return the binding after `services` have been bound to `copy`, and to no other."""
        binding, names = self.get(source), [service.spec.annotations.name for service in services]
        removed = [old for old in copy.services if not self.view.named(api.Service, old)]
        kept = (old for old in copy.services if old not in removed[:-REMOVED_SERVICES_MAX])
        copy, copies = replace(copy, services=tuple(dict.fromkeys((*kept, *names)))), []
        for other in binding.copies:
            rest = tuple(name for name in other.services if name not in names)
            is_placed_now = not other.node_id and binding.copy_on(copy.node_id) is None
            if other.node_id == copy.node_id:
                copies.append(copy)
            elif (rest or not other.services) and not is_placed_now:
                copies.append(replace(other, services=rest))
        return replace(binding, copies=tuple(copies)).with_copy(copy)

    def reported_copies(self, volume: str) -> dict[str, Copy]:
        """Return, by the node's id, the copies that nodes report and that nothing has replaced."""
        found, abandoned = dict[str, Copy](), self.get(volume).abandoned
        for id in {*self.reporting(volume), *self.records(volume)}:
            record = self.record(volume, id)
            if record is None or record.state is not RecordState.RECEIVED:
                copy = Copy(id, self.hostname(volume, id), state=CopyState.IDLE)
                copy = self.current(volume, copy)
                is_newer = copy.generation >= found.get(copy.node_id, copy).generation
                if is_newer and copy.node_id not in abandoned:
                    found[copy.node_id] = copy
        # Of the copies with one id, the newest counts. A host that has joined again has it twice.
        ranked = sorted(
            found.values(), key=lambda c: (c.generation, self.is_connected(c.node_id), c.node_id)
        )
        newest = {copy.data_id or copy.node_id: copy for copy in ranked}.values()
        return {copy.node_id: copy for copy in newest if not self.lacks(volume, copy.node_id)}

    def old_copies(self, volume: str, *, with_abandoned: bool = False) -> frozenset[str]:
        """Return the ids of the nodes that have a copy which they refuse to mount.

        `with_abandoned` adds the nodes whose copy was given up, whether they know it or not.
        """
        binding, records = self.get(volume), self.records(volume)
        ids = {id for id, record in records.items() if record.state is not RecordState.CURRENT}
        ids.update(binding.abandoned if with_abandoned else ())
        return frozenset(id for id in ids if not (self.lacks(volume, id) or binding.copy_on(id)))

    def is_outdated(self, volume: str, node_id: str) -> bool:
        """True if the copy on a node is not the bound one, or if another node knows a newer one."""
        copy, own = self.copy_on(volume, node_id), self.record(volume, node_id)
        if own and (own.data_id, own.generation) != (copy.data_id, copy.generation):
            is_behind = own.state is RecordState.CURRENT and not copy.state.is_pending
            if is_behind or own.generation > copy.generation:
                return True
        return self._newest_generation(volume, copy) > copy.generation

    def is_unverifiable(self, volume: str, node_id: str) -> bool:
        """True if a node has lost the record of its bound copy, and not every node can be asked.

        That happens when a backup is restored into an empty state directory.
        """
        copy, cluster = self.get(volume).copy_on(node_id), self.view.cluster()
        if not copy or not copy.data_id or copy.state.is_pending or self.record(volume, node_id):
            return False
        if self.report(node_id) is None or volume not in self.local_volumes(node_id):
            return False
        has_removed_nodes = cluster is not None and bool(cluster.blacklisted_certificates)
        return has_removed_nodes or not all(map(self.is_connected, self.node_ids))

    def newest_copy(self, volume: str, node_id: str) -> str:
        """Return a connected node that says it has the newest data of the copy on a node, or ""."""
        copy = self.copy_on(volume, node_id)
        newest = copy.data_id, self._newest_generation(volume, copy)
        for id in filter(self.is_connected, self.node_ids):
            if (record := self.record(volume, id)) and copy.data_id:
                has_it = record.state is not RecordState.MOVED
                has_it &= (record.data_id, record.generation) == newest
            else:  # Without records, only the name shows a host that has joined again.
                has_it = self.hostname(volume, id) == copy.hostname and newest[1] == copy.generation
                has_it &= record is None or record.state is RecordState.CURRENT
            if has_it and not self.lacks(volume, id):
                return id
        return ""

    def forks(self, volume: str, service: api.Service, slot: int) -> set[str]:
        """Return the nodes on which tasks of a bound service have started without a claim.

        A Docker Engine leader places such tasks, and their copies may have data that no other has.
        """
        stored, binding = BINDINGS.find(self.view, binding_key(volume)), self.get(volume)
        own = binding.copy_on(binding.node_of(service.spec.annotations.name))
        if not (stored and own) or own.state is CopyState.CHOSEN:
            return set()
        is_alone = self.is_exclusive(volume, service, slot)
        ids = {
            task.node_id
            for task in (self.tasks_with(volume, service, slot) if is_alone else ())
            if task.node_id != own.node_id
            and CLAIMS_LABEL not in task.annotations.labels
            and has_started(task)
            and (
                holds_node(task) or seconds(task.meta.created_at) > seconds(stored.meta.updated_at)
            )
        }
        moved = self.records(volume).items() if ids else ()
        return ids - {id for id, record in moved if record.state is RecordState.MOVED}

    def hostname(self, source: str, node_id: str) -> str:
        """Return the name of a node, also of a removed one to which `source` is bound."""
        if node := self.view.get(api.Node, node_id):
            return node_name(node)
        return copy.hostname if (copy := self.get(source).copy_on(node_id)) else node_id

    def describe_nodes(self, source: str, ids: Collection[str]) -> str:
        """Return a text like "node a", "node a, which is down" or "the nodes a, b"."""
        names = sorted(self.hostname(source, id) for id in ids)
        if len(names) != 1:
            more = " and others" * (len(names) > NAMED_NODES_MAX)
            return f"the nodes {', '.join(names[:NAMED_NODES_MAX])}{more}"
        state = self.node_state(min(ids))
        return f"node {names[0]}" + ("" if state == "ready" else f", which is {state}")

    def _newest_generation(self, volume: str, copy: Copy) -> int:
        """Only a node that has had the data knows its id, so no other can cast doubt on a copy."""
        related = (r for r in self.records(volume).values() if r.data_id == copy.data_id != "")
        known = (r.generation for r in related if r.state is not RecordState.RECEIVED)
        return max((copy.generation, *known))

    def _is_void(self, source: str, copy: Copy) -> bool:
        """A new copy holds no data if its node has rejected all tasks, as for a missing image."""
        if copy.state is not CopyState.NEW or not copy.node_id:
            return False
        if (record := self.record(source, copy.node_id)) and record.generation >= copy.generation:
            return False
        tasks = self.view.by(api.Task, "node", copy.node_id)
        own = [task for task in tasks if task.service_annotations.name in copy.services]
        if copy.generation:
            claim = Claim(copy.state, copy.data_id, copy.generation)
            own = [task for task in own if (claims_of(task) or {}).get(source) == claim]
        else:  # from version 0.2.0
            own = [task for task in own if source in self.mounted_volumes(task)]
        return bool(own) and all(map(was_rejected_by_node, own))

    def _volumes_in(
        self, service: api.Service, spec: api.TaskSpec, slot: int
    ) -> tuple[list[str], list[str]]:
        """Return a task's own local volumes, and those that all replicas mount, from a cache."""
        # The entry references both objects, so their ids cannot be reused.
        key = id(service), id(spec), slot
        if key not in self._volumes:
            shared = {
                name
                for name, path in mounts.devices(spec).items()
                if self.nodes_with(path, PathKind.SHARED) and not self.get(name).copies
            }
            own = [name for name in mounts.bound_volumes(service, spec, slot) if name not in shared]
            common = [n for n in mounts.scaled_out_volumes(service, spec) if n not in shared]
            self._volumes[key] = own, common, (service, spec)
        return self._volumes[key][:2]

    def _nested_paths(self, path: str, stacks: set[str]) -> list[str]:
        """Return the host paths above and below `path` that services of some `stacks` mount."""
        return [
            other
            for other, users in (self._users.items() if stacks else ())
            if (other.startswith(f"{path}/") or path.startswith(f"{other}/"))
            and not stacks.isdisjoint(map(_stack, users))
        ]

    def _sources_of(self, service: api.Service) -> list[str]:
        own, common = self._volumes_in(service, service.spec.task, 0)
        paths = mounts.host_paths(service, service.spec.task, 0)
        return [*own, *common, *(mount.path for mount in paths)]

    @cached_property
    def _users(self) -> dict[str, list[api.Service]]:
        users = defaultdict(list)
        for service in self.view.all(api.Service):
            for source in self._sources_of(service) if service.spec.task.container.mounts else ():
                users[source].append(service)
        return dict(users)


def _stack(service: api.Service) -> str:
    return service.spec.annotations.labels.get(NAMESPACE_LABEL, "")
