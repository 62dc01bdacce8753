"""Computes what the leader tells each node about data. See `model.copies.Notice`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from swarmd import api
from swarmd.cluster.model.copies import Claim, CopyRecord, Notice, RecordState
from swarmd.cluster.model.nodes import swarmd_version
from swarmd.cluster.model.volumes import BINDINGS, Binding, CopyState, is_path
from swarmd.cluster.scheduler import mounts
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.store import Event, View
from swarmd.cluster.store.kinds import number


def may_change(event: Event) -> bool:
    """True if the notices have to be computed again after a change of the store."""
    match event.object, event.old:
        case api.Task() as task, old if task.spec.container.mounts:
            states = [
                version.status.state for version in (task, old) if isinstance(version, api.Task)
            ]
            return api.TaskState.PENDING in states
        case api.Service() as service, _:
            specs = service.spec, service.previous_spec
            return any(spec.task.container.mounts for spec in specs)
        case api.Node() as node, api.Node() as old:
            before, after = ((n.role, n.status.state, n.description.engine) for n in (old, node))
            return before != after
    return isinstance(event.object, api.Cluster) or BINDINGS.includes(event.object)


def notices(view: View) -> dict[str, Notice]:
    """Return the notice for each node that keeps records, by its id."""
    bindings = Bindings(view)
    users, paths = _mounted(view)
    awaited = set(_awaited_paths(bindings))
    stored = [bindings.get(binding.volume) for _, binding in BINDINGS.all(view)]
    common = sorted(paths | awaited) if bindings.is_enabled else []
    found = {
        id: Notice(paths=list(common), awaited=sorted(awaited))
        for id in bindings.node_ids
        if bindings.report(id) is not None
    }
    managers = (node for node in view.all(api.Node) if node.role == api.NodeRole.MANAGER)
    may_be_ignored = bindings.is_enabled and not all(map(swarmd_version, managers))
    having: defaultdict[str, list[str]] = defaultdict(list)
    for id, notice in found.items():
        for volume in sorted(bindings.local_volumes(id)):
            having[volume].append(id)
            notice.needed.update({volume: users[volume]} if volume in users else {})
    for binding in stored:
        source = binding.volume
        for copy in (copy for copy in binding.copies if copy.node_id in found):
            own = found[copy.node_id]
            own.needed.update({source: users[source]} if source in users else {})
            if is_path(source):  # Its binding is kept until the directory is gone.
                own.paths.extend({source}.difference(own.paths))
            elif not bindings.is_unverifiable(source, copy.node_id):
                own.bound[source] = Claim(copy.state, copy.data_id, copy.generation)
        if may_be_ignored and (ids := _tied_services(bindings, binding)):
            for id in found.keys() - {copy.node_id for copy in binding.copies}:
                found[id].elsewhere[source] = ids
        for id in having[source] if bindings.is_enabled else ():
            if record := _replacement(bindings, binding, id):
                found[id].replaced[source] = record
    return found


def _awaited_paths(bindings: Bindings) -> Iterator[str]:
    for task in bindings.view.by(api.Task, "waiting", number(api.TaskState.PENDING)):
        if service := bindings.service_of(task):
            yield from (mount.path for mount in mounts.host_paths(service, task.spec, task.slot))


def _tied_services(bindings: Bindings, binding: Binding) -> list[str]:
    """Return the ids of the services of which one task has its data in a binding's copy."""
    ids = set[str]()
    for copy in (copy for copy in binding.copies if copy.state is not CopyState.NEW):
        # A service whose first task still waits is not bound yet.
        sharing = (s for s in bindings.users_of(binding.volume) if bindings.can_share(s, copy))
        services = (*bindings.services_of(copy), *sharing)
        ids.update(s.id for s in services if mounts.is_single(s) or bindings.binds_slots(s))
    return sorted(ids)


def _mounted(view: View) -> tuple[dict[str, list[str]], set[str]]:
    """Return the ids of the services by the local volume that they mount, and all host paths."""
    users, paths = defaultdict[str, list[str]](list), set[str]()
    for service in view.all(api.Service):
        if not service.spec.task.container.mounts:
            continue
        for volume in mounts.service_volumes(service):
            users[volume].append(service.id)
        for slot in mounts.slots_of(service):
            paths.update(m.path for m in mounts.host_paths(service, service.spec.task, slot))
        paths.update(filter(is_path, mounts.announced_sources(service)))
    for _, binding in BINDINGS.all(view):  # These include the slots that scaling has removed.
        for name in (name for copy in binding.copies for name in copy.services):
            user = view.named(api.Service, name)
            has_slots = user and any(map(mounts.is_per_slot, mounts.local_sources(user.spec.task)))
            if user and has_slots and not is_path(binding.volume) and binding.volume not in users:
                users[binding.volume].append(user.id)
    return dict(users), paths


def _replacement(bindings: Bindings, binding: Binding, node_id: str) -> CopyRecord | None:
    """Return the record for a node whose copy a bound one has replaced, once no task has it."""
    volume, record = binding.volume, bindings.record(binding.volume, node_id)
    if binding.copy_on(node_id) or (record and record.state is not RecordState.CURRENT):
        return None
    successors = [copy for copy in binding.copies if record and copy.data_id == record.data_id]
    successors += binding.copies if node_id in binding.abandoned else ()
    if not successors or (copy := successors[0]).state is CopyState.NEW:
        return None
    tasks = filter(holds_node, bindings.view.by(api.Task, "node", node_id))
    if any(volume in bindings.mounted_volumes(task) for task in tasks):
        return None
    return CopyRecord(copy.data_id, copy.generation, RecordState.MOVED, moved_to=copy.node_id)
