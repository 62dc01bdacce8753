"""Decides about moves, imports and removals of local volumes. See docs/design/volume-transfers.md.

`new_move`, `new_import` and `check_removal` validate a request. `TransferPlanner` takes a stored
transfer through its phases, and `advance` stores the end of a phase for which nodes were asked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import Conflict, FailedPrecondition, InvalidArgument, NotFound
from swarmd.base.timestamps import seconds
from swarmd.cluster.controllers.volumes.volumes import inventory
from swarmd.cluster.model.copies import CopyRecord, RecordState, next_generation
from swarmd.cluster.model.extensions import seconds_to_stop
from swarmd.cluster.model.names import node_name, slot_name
from swarmd.cluster.model.nodes import swarmd_version
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.model.transfers import TRANSFERS, TRANSITIONS, Phase, Transfer, TransferEvent
from swarmd.cluster.model.volumes import BINDINGS, VOLUME_NAME, Binding, Copy, CopyState
from swarmd.cluster.orchestrator.tasks import is_down, is_job, task_template
from swarmd.cluster.planning import (
    Change,
    Delete,
    Effect,
    Key,
    Plan,
    PlanContext,
    Planner,
    Update,
    make,
)
from swarmd.cluster.scheduler import pathrules, volumerules
from swarmd.cluster.scheduler.bindingchanges import store_binding
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.scheduler.csi import Volumes
from swarmd.cluster.scheduler.filters import filters_for, first_failing_filter
from swarmd.cluster.scheduler.handover import STOP_MARGIN_SECONDS
from swarmd.cluster.scheduler.mounts import (
    concurrency,
    host_paths,
    is_per_slot,
    local_sources,
    mounted_volumes,
)
from swarmd.cluster.scheduler.nodes import Occupancy
from swarmd.cluster.store import Event, Transaction, View, edit

INTERRUPTIONS_MAX = 3
# A finished transfer is kept for this time, so that its client can read the result.
KEEP_SECONDS = 600.0
ERROR_LENGTH_MAX = 1000
USE_REPLACE = "To replace its data once the whole archive has arrived, use --replace"


class AskNodes(Effect, frozen=True):
    """Do the nodes' part of a transfer's phase, and store its end with `advance`."""

    transfer: Transfer


def new_move(view: View, id: str, request: api.MoveVolumeRequest) -> Transfer:
    """Return the move of a volume, and of all that are mounted with it. Raises `SwarmError`."""
    bindings, volume = Bindings(view), request.volume
    sources = [
        c.node_id for c in bindings.get(volume).placed if request.source_id in ("", c.node_id)
    ]
    if not sources or not bindings.is_enabled:
        raise FailedPrecondition(
            f"volume {volume} is not bound{' to that node' * bool(request.source_id)}. To bind "
            f"one of its copies, run `swarmctl volume release {volume} --node NODE`"
        )
    if len(sources) > 1:
        raise FailedPrecondition(f"volume {volume} is bound to several nodes: choose with --from")
    source = usable_node(view, sources[0])
    if source.id == request.target_id:
        raise FailedPrecondition(f"volume {volume} is on node {node_name(source)} already")
    volumes, samples = _group(view, volume, source.id)
    _refuse_busy(view, volumes)
    for name in volumes:
        if doubt := volumerules.doubt(bindings, name, [source.id]):
            raise FailedPrecondition(f"{doubt.reason}. {doubt.advice}")
    for task in _holders(view, volumes, source.id):
        if is_wanted(task) and not _can_be_stopped(view, task, volumes):
            raise FailedPrecondition(
                f"{slot_name(task)} uses volume {volume}, but is a job or is not bound to it. "
                "Wait for it to finish, or scale its service to 0"
            )
        _refuse_slot_gaps(bindings, task.service_id)
    taken = {copy.node_id for name in volumes for copy in bindings.get(name).copies}
    if request.target_id in taken:
        raise FailedPrecondition(
            f"the target has a bound copy of {' or '.join(volumes)} of its own"
        )
    ids = (
        [request.target_id]
        if request.target_id
        else [n.id for n in view.all(api.Node) if n.id not in taken]
    )
    return Transfer(id, volumes, source.id, _targets(view, ids, volumes, samples))


def new_import(view: View, id: str, volume: str, node_id: str, *, replaces: bool) -> Transfer:
    """Return an import. Only one that `replaces` may supersede data. Raises `SwarmError`."""
    if not VOLUME_NAME.fullmatch(volume):
        raise InvalidArgument(f"{volume[:100]!r} is not a valid volume name")
    _refuse_busy(view, [volume])
    binding = Bindings(view).get(volume)
    others = [copy.hostname for copy in binding.placed if copy.node_id != node_id]
    if others and not replaces:
        raise FailedPrecondition(f"volume {volume} exists on node {others[0]}. {USE_REPLACE}")
    if len(others) > 1 and not binding.copy_on(node_id):
        raise FailedPrecondition(
            f"volume {volume} is bound to the nodes {', '.join(others)}: choose one with --node"
        )
    samples = [] if _holders(view, [volume], node_id) else _group(view, volume, node_id)[1]
    targets = _targets(view, [node_id], [volume], samples)
    transfer = Transfer(id, (volume,), "", targets, replaces=replaces)
    if task := next(filter(is_wanted, _users(view, transfer)), None):
        raise FailedPrecondition(
            f"volume {volume} is in use by {slot_name(task)}: scale its service to 0 first"
        )
    return transfer


def check_removal(view: View, volume: str, node_id: str) -> None:
    """Raise `SwarmError` unless the copy of a volume on a node may be removed."""
    node, bindings = usable_node(view, node_id), Bindings(view)
    _refuse_busy(view, [volume])
    users = _holders(view, [volume], node_id)
    for name in (
        n for c in bindings.get(volume).copies if c.node_id == node_id for n in c.services
    ):
        if service := view.named(api.Service, name):
            tasks = view.by(api.Task, "service", service.id)
            waiting = (task for task in tasks if is_wanted(task) and not has_ended(task))
            users += [task for task in waiting if volume in bindings.volumes_of(task)]
    if users:
        raise FailedPrecondition(
            f"volume {volume} is in use on node {node_name(node)} by {slot_name(users[0])}. Remove "
            "the service or scale it to 0, and wait until its tasks have stopped"
        )


def unbind(tx: Transaction, volume: str, node_id: str, new_id: Callable[[], str]) -> None:
    """Drop a removed copy from its binding, unless a task has got the volume there meanwhile."""
    binding = Bindings(tx).get(volume)
    if binding.copy_on(node_id) and not _holders(tx, [volume], node_id):
        make(store_binding(tx, binding.without(node_id), new_id), tx)


def store_new(tx: Transaction, transfer: Transfer, new_id: Callable[[], str]) -> None:
    """Add a new transfer to the store."""
    for kind in (BINDINGS, TRANSFERS):
        if registration := kind.registration(tx, new_id):
            tx.create(registration)
    tx.create(TRANSFERS.new(new_id(), transfer.id, transfer))


def advance(
    tx: Transaction, transfer: Transfer, event: TransferEvent | None, new_id: Callable[[], str]
) -> Transfer:
    """Store `transfer` after `event`, or without one only its progress, and return it.

    The end of BINDING changes the bindings in the same transaction. Raises `Conflict` if the stored
    transfer is in another phase.
    """
    resource = TRANSFERS.find(tx, transfer.id)
    stored = TRANSFERS.value_of(resource)
    if resource is None or stored is None or stored.phase is not transfer.phase:
        raise Conflict
    if transfer.phase is Phase.COPYING and event is TransferEvent.COMPLETED:
        transfer = replace(transfer, generation=_next_generation(tx, transfer))
        if error := _obstacle(tx, transfer):
            transfer, event = replace(transfer, error=error), TransferEvent.FAILED
        elif _users(tx, transfer):
            event = TransferEvent.INTERRUPTED
    elif transfer.phase is Phase.BINDING and event is TransferEvent.COMPLETED:
        # The nodes have recorded the result, so nothing can fail the transfer any more.
        for volume in transfer.volumes:
            make(store_binding(tx, _transferred(tx, transfer, volume), new_id), tx)
    transfer = transfer if event is None else _after(transfer, event)
    tx.update(TRANSFERS.updated(resource, transfer))
    return transfer


def new_records(view: View, transfer: Transfer, node_id: str) -> dict[str, CopyRecord]:
    """Return what the target or the source of a transfer records in BINDING, by volume."""
    [target], records = transfer.target_ids, {}
    state = RecordState.RECEIVED if transfer.source_id else RecordState.CURRENT
    state, moved_to = (state, "") if node_id == target else (RecordState.MOVED, target)
    for volume in transfer.volumes:
        data_id = _former(view, transfer, volume).data_id or transfer.id
        records[volume] = CopyRecord(data_id, transfer.generation, state, moved_to=moved_to)
    return records


def advice_on_copy(view: View, volume: str, node_id: str) -> str:
    """Say what to do with the copy that is in a move's way. Only an outdated one may be removed."""
    copies = {copy.node_id: copy for copy in inventory(view).get(volume, ())}
    if node_id in copies and copies[node_id].state == "outdated":
        host = copies[node_id].hostname
        return f"It is outdated. To remove it, run `swarmctl volume rm {volume} --node {host}`"
    return "It may have data that no other copy has: see `swarmctl volume ls`, or take another node"


class TransferPlanner(Planner):
    """Takes each transfer through its phases. A key is a transfer's id."""

    name = "volume-transfers"
    owns = {"Resource", "Resource.payload", "Task.desired_state"}

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of all transfers."""
        return [transfer.id for _, transfer in TRANSFERS.all(view)]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the transfer that has changed; all for a node, or for a task with a mount."""
        match event.object:
            case api.Resource() as resource if TRANSFERS.includes(resource):
                return [TRANSFERS.key_of(resource)]
            case api.Task() as task if task.spec.container.mounts:
                return self.all_keys(view)
            case api.Node():
                return self.all_keys(view)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Return the next step of the transfer `key`."""
        resource = TRANSFERS.find(view, key)
        if resource is None or (transfer := TRANSFERS.value_of(resource)) is None:
            return Plan()
        since = seconds(resource.meta.updated_at)

        def ended(event: TransferEvent, error: str = "") -> Plan:
            changed = TRANSFERS.updated(resource, _after(replace(transfer, error=error), event))
            return Plan((Update(changed),), reason=f"{transfer.phase.value} {event.name.lower()}")

        if transfer.has_ended:
            if context.now < since + KEEP_SECONDS:
                return Plan(wake_at=since + KEEP_SECONDS)
            return Plan((Delete(api.Resource, resource.id, resource.meta.version.index),))
        if _is_handed_over(view, transfer):  # The source has decided it, whatever was stored.
            done = replace(transfer, phase=Phase.DONE, error="")
            return Plan((Update(TRANSFERS.updated(resource, done)),), reason="handed over")
        if transfer.can_succeed and (error := _obstacle(view, transfer)):
            return ended(TransferEvent.FAILED, error)
        users = _users(view, transfer)
        if transfer.phase is Phase.STOPPING:
            if not users:
                return ended(TransferEvent.COMPLETED)
            grace = max(map(seconds_to_stop, users))
            if context.now >= (deadline := since + grace + STOP_MARGIN_SECONDS):
                return ended(TransferEvent.FAILED, f"{slot_name(users[0])} did not stop")
            return Plan(tuple(_stops(view, users, transfer)), wake_at=deadline)
        # A single effect runs all phases from COPYING to DONE, so the planner sees a later phase
        # only if that effect was interrupted. The copies may then be stale, because a Docker Engine
        # leader may have run tasks in the meantime.
        is_lost = transfer.phase is Phase.BINDING
        if is_lost or (transfer.phase is Phase.COPYING and users):
            return ended(TransferEvent.INTERRUPTED, "the leader of the swarm has changed")
        return Plan(effects=(AskNodes(transfer),))


def usable_node(view: View, node_id: str) -> api.Node:
    """Return a node that can work on its volumes. Raises `NotFound` or `FailedPrecondition`."""
    if (node := view.get(api.Node, node_id)) is None:
        raise NotFound(f"node {node_id} is not in the swarm")
    if is_down(node):
        raise FailedPrecondition(f"node {node_name(node)} is down")
    if not swarmd_version(node):
        raise FailedPrecondition(
            f"node {node_name(node)} is a Docker Engine, and this needs swarmd there. Use `docker` "
            "on that host"
        )
    return node


def _after(transfer: Transfer, event: TransferEvent) -> Transfer:
    """Return a transfer in its next phase. An import cannot be repeated without its client."""
    count = transfer.interruptions + (event is TransferEvent.INTERRUPTED)
    if event is TransferEvent.INTERRUPTED and (count > INTERRUPTIONS_MAX or not transfer.source_id):
        event = TransferEvent.FAILED
    phase = TRANSITIONS[transfer.phase][event]
    error = transfer.error[:ERROR_LENGTH_MAX] if phase in (Phase.DISCARDING, Phase.FAILED) else ""
    if error and transfer.replaces and transfer.phase is Phase.BINDING:
        error += ". The volume has either all old files or all new ones: repeat the import"
    return replace(transfer, phase=phase, interruptions=count, done_bytes=0, error=error)


def _obstacle(view: View, transfer: Transfer) -> str:
    """Return why a transfer must not go on, or ""."""
    bindings, source = Bindings(view), transfer.source_id
    target = transfer.target_ids[0] if len(transfer.target_ids) == 1 else ""
    for volume in transfer.volumes:
        binding = bindings.get(volume)
        nodes = {copy.node_id for copy in binding.placed}
        others = nodes - {target, _superseded(view, transfer)}
        is_taken = others and not (transfer.replaces and target in nodes)
        if (source not in nodes or target in nodes) if source else is_taken:
            return f"the binding of volume {volume} has changed meanwhile"
        if source and bindings.is_outdated(volume, source):
            return f"there is a newer copy of volume {volume}: see `swarmctl volume ls`"
    for node_id in filter(None, (source, target)):
        if is_down(view.get(api.Node, node_id)):
            return f"node {bindings.hostname(transfer.volumes[0], node_id)} is down"
    if (
        target
        and transfer.phase is Phase.COPYING
        and bindings.node_state(target) in ("paused", "drained")
    ):
        return f"the target node is {bindings.node_state(target)}"
    return ""


def _is_handed_over(view: View, transfer: Transfer) -> bool:
    """True if the source of a move reports that all its volumes have gone to the target."""
    bindings, target = Bindings(view), transfer.target_ids[0]
    records = {volume: bindings.record(volume, transfer.source_id) for volume in transfer.volumes}
    return all(
        record and record.moved_to == target and bindings.get(volume).copy_on(target)
        for volume, record in records.items()
    )


def _former(view: View, transfer: Transfer, volume: str) -> Copy:
    """Return the bound copy that a transfer replaces, or else one without a node."""
    binding = Bindings(view).get(volume)
    ids = (*filter(None, [_superseded(view, transfer)]), transfer.target_ids[0], "")
    return next(filter(None, map(binding.copy_on, ids)), Copy("", ""))


def _next_generation(tx: Transaction, transfer: Transfer) -> int:
    bindings, known = Bindings(tx), [transfer.generation]
    for volume in transfer.volumes:
        known += bindings.generations(volume, _former(tx, transfer, volume), transfer.target_ids[0])
    return next_generation(tx.now, *known)


def _transferred(view: View, transfer: Transfer, volume: str) -> Binding:
    bindings, [target], old = Bindings(view), transfer.target_ids, _former(view, transfer, volume)
    names = old.services or [task.service_annotations.name for task in _group(view, volume, "")[1]]
    state = CopyState.USED if old.state is CopyState.NEW else old.state
    host, data_id = bindings.hostname(volume, target), old.data_id or transfer.id
    new = Copy(target, host, tuple(names), state, data_id, transfer.generation)
    return bindings.get(volume).without(old.node_id).with_copy(new)


def _holders(view: View, volumes: Sequence[str], node_id: str) -> list[api.Task]:
    """Return the tasks on a node that have one of the volumes, or are about to get it."""
    return [
        task
        for task in view.by(api.Task, "node", node_id)
        if task.status.state >= api.TaskState.ASSIGNED
        and not has_ended(task)
        and any(name in volumes for name in mounted_volumes(task))
    ]


def _superseded(view: View, transfer: Transfer) -> str:
    """Return the id of the node with the data whose place the new copy takes, or ""."""
    if not transfer.replaces:
        return transfer.source_id
    nodes = [copy.node_id for copy in Bindings(view).get(transfer.volumes[0]).placed]
    return nodes[0] if len(nodes) == 1 else transfer.target_ids[0]


def _users(view: View, transfer: Transfer) -> list[api.Task]:
    """Return the tasks that must stop. An import does not wait for those of a lost node."""
    node_id = _superseded(view, transfer)
    if not node_id or (transfer.replaces and is_down(view.get(api.Node, node_id))):
        return []
    return _holders(view, transfer.volumes, node_id)


def _can_be_stopped(view: View, task: api.Task, volumes: Sequence[str]) -> bool:
    """True if the task's replacement would wait for the move, and would repeat no work."""
    service = view.get(api.Service, task.service_id)
    if service is None:
        return True
    return not is_job(service) and any(name in volumes for name in Bindings(view).volumes_of(task))


def _stops(view: View, tasks: Sequence[api.Task], transfer: Transfer) -> Iterator[Change]:
    for task in filter(is_wanted, tasks):
        if _can_be_stopped(view, task, transfer.volumes):
            # Unlike SHUTDOWN, this frees the slot whatever the restart policy says.
            stopped = edit(task)
            stopped.desired_state = api.TaskState.REMOVE
            yield Update(stopped)


def _refuse_slot_gaps(bindings: Bindings, service_id: str) -> None:
    """Refuse to stop a task whose replacement could get a lower slot, and so another volume.

    Such gaps remain from scaling down under a Docker Engine leader, or without binding.
    """
    service = bindings.view.get(api.Service, service_id)
    if service is None or is_job(service) or not bindings.binds_slots(service):
        return
    tasks = filter(is_wanted, bindings.view.by(api.Task, "service", service_id))
    if (highest := max((task.slot for task in tasks), default=0)) > concurrency(service.spec):
        raise FailedPrecondition(
            f"{service.spec.annotations.name} has unused slots below slot {highest}, so a task "
            f"could start again with the volume of another slot. Scale it to {highest} first"
        )


def _refuse_busy(view: View, volumes: Sequence[str]) -> None:
    for _, transfer in TRANSFERS.all(view):
        if not transfer.has_ended and (common := set(volumes).intersection(transfer.volumes)):
            verb = "moved" if transfer.source_id else "imported"
            target = Bindings(view).hostname(min(common), transfer.target_ids[0])
            raise FailedPrecondition(
                f"volume {min(common)} is being {verb} to node {target}: wait for that to finish. "
                "If that node is lost, the transfer fails as soon as the node is down or removed"
            )


def _group(view: View, volume: str, node_id: str) -> tuple[tuple[str, ...], list[api.Task]]:
    """Return the volumes on a node that must stay with `volume`, and a task of each user."""
    bindings, users = Bindings(view), list[tuple[list[str], api.Service, int]]()
    for service in view.all(api.Service):
        has_slots = any(map(is_per_slot, local_sources(service.spec.task)))
        for slot in range(1, max(1, concurrency(service.spec) if has_slots else 1) + 1):
            if names := bindings.bound_volumes(service, service.spec.task, slot):
                users.append((names, service, slot))
    volumes, samples = [volume], dict[tuple[str, int], api.Task]()
    for name in volumes:  # The list grows.
        binding = bindings.get(name)
        for names, service, slot in users:
            if name in names and binding.node_of(service.spec.annotations.name) in ("", node_id):
                samples[service.id, slot] = sample = task_template(service, view.cluster(), 0.0)
                sample.id, sample.slot = f"{service.id}.{slot}", slot
                sample.endpoint.ports.extend(service.endpoint.ports)
                others = (other for other in names if other not in volumes)
                volumes += [other for other in others if bindings.get(other).copy_on(node_id)]
    return tuple(volumes), list(samples.values())


def _targets(
    view: View, node_ids: Sequence[str], volumes: Sequence[str], samples: Sequence[api.Task]
) -> tuple[str, ...]:
    """Return those nodes that can take the volumes and their tasks, the least busy first."""
    occupancy, refusals = Occupancy(view), []
    targets = sorted(
        occupancy.nodes.keys() & node_ids, key=lambda n: (occupancy.nodes[n].active, n)
    )
    for node_id in list(targets):
        try:
            _check_target(view, occupancy, usable_node(view, node_id), volumes, samples)
        except FailedPrecondition as error:
            refusals.append(error.message)
            targets.remove(node_id)
    if not targets:
        raise FailedPrecondition("; ".join(refusals[:5]) or "there is no node to take the volume")
    return tuple(targets)


def _check_target(
    view: View,
    occupancy: Occupancy,
    node: api.Node,
    volumes: Sequence[str],
    samples: Sequence[api.Task],
) -> None:
    bindings, info, host = Bindings(view), occupancy.nodes[node.id], node_name(node)
    if (state := bindings.node_state(node.id)) != "ready":
        raise FailedPrecondition(f"node {host} is {state}")
    for sample in samples:
        name = sample.service_annotations.name
        for other in bindings.volumes_of(sample):
            if other not in volumes and bindings.get(other).node_of(name) not in ("", node.id):
                raise FailedPrecondition(
                    f"{name} also needs volume {other}, which is not on {host}"
                )
        if service := bindings.service_of(sample):
            for mount in host_paths(service, sample.spec, sample.slot):
                need = pathrules.requirement(bindings, service, mount)
                provided = pathrules.provided_on(bindings, mount.path, bindings.node_ids)
                if need and node.id not in need.nodes | provided:
                    raise FailedPrecondition(f"{name} also needs {mount.path}: copy it to {host}")
        unbound = edit(sample)  # Otherwise the first filter would demand the present node.
        unbound.node_id, unbound.status.state = node.id, api.TaskState.ASSIGNED
        del unbound.spec.container.mounts[:]
        if rejection := first_failing_filter(filters_for(unbound, Volumes(view)), info):
            raise FailedPrecondition(f"{name} cannot run on node {host}: {rejection.text}")
        info.put(unbound)
