"""Keeps bindings up to date with the tasks that run, and with the reports of their nodes.

The scheduler stores a binding with each assignment. This planner covers the tasks that got their
node in another way: from an older swarmd, from a Docker Engine leader, or while binding was off.
It also advances the `CopyState`. See docs/design/volumes.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from swarmd import api
from swarmd.base.labels import REPORT_LABEL
from swarmd.cluster.model.copies import claims_of
from swarmd.cluster.model.volumes import BINDINGS, Binding, Copy, CopyState, is_path
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Create,
    Key,
    Plan,
    PlanContext,
    Planner,
)
from swarmd.cluster.scheduler import mounts, pathrules
from swarmd.cluster.scheduler.bindingchanges import store_binding
from swarmd.cluster.scheduler.bindings import Bindings, has_started, holds_node
from swarmd.cluster.store import Action, Event, View

ALL_BINDINGS = "all bindings"


class VolumeBinder(Planner):
    """A key is the id of a service whose tasks are read, or `ALL_BINDINGS` for the reports."""

    name = "volume-binder"
    owns = {"Extension", "Resource", "Resource.payload"}

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of the services with mounts, and `ALL_BINDINGS`."""
        ids = [
            service.id for service in view.all(api.Service) if service.spec.task.container.mounts
        ]
        return [*ids, ALL_BINDINGS]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the service that has changed, or whose task or binding has."""
        match event.object:
            case api.Task() as task if task.spec.container.mounts:
                return [task.service_id]
            case api.Service() as service if service.spec.task.container.mounts:
                return [ALL_BINDINGS if event.action is Action.DELETE else service.id]
            case api.Node() as node if isinstance(event.old, api.Node):
                old, new = (
                    n.description.engine.labels.get(REPORT_LABEL) for n in (event.old, node)
                )
                return [ALL_BINDINGS] if old != new else []
            case api.Resource() as resource if BINDINGS.includes(resource):
                binding = BINDINGS.value_of(resource) or Binding("")
                is_chosen = any(copy.state is CopyState.CHOSEN for copy in binding.copies)
                return [ALL_BINDINGS] if is_chosen else []
            case api.Cluster() | api.Extension():
                return self.all_keys(view)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Store the bindings that have changed."""
        service, bindings = view.get(api.Service, key), Bindings(view)
        if key == ALL_BINDINGS:
            wanted = [bindings.get(stored.volume) for _, stored in BINDINGS.all(view)]
        elif service is not None and bindings.is_enabled:
            wanted = [binding for binding in _from_tasks(bindings, service) if binding.copies]
        else:
            return Plan()
        changes: list[Change] = []
        for binding in wanted:
            copies = tuple(_settled(bindings, binding.volume, copy) for copy in binding.copies)
            changes += store_binding(view, replace(binding, copies=copies), context.new_id)
        if changes and (registration := BINDINGS.registration(view, context.new_id)):
            changes = [Create(registration)]  # Its event causes the next plan.
        return Plan(tuple(changes[:CHANGES_PER_PLAN_MAX]), reason="tasks use local data")


def _from_tasks(bindings: Bindings, service: api.Service) -> Iterator[Binding]:
    """Yield the binding of each source that a task of `service` has claimed, or has to itself."""
    users: defaultdict[str, list[api.Task]] = defaultdict(list)
    for task in bindings.view.by(api.Task, "service", service.id):
        sources = {*(claims_of(task) or ()), *bindings.own_volumes(service, task.spec, task.slot)}
        if mounts.is_single(service):
            paths = (m for m in mounts.host_paths(service, task.spec, task.slot) if m.writes)
            sources.update(m.path for m in paths if pathrules.binds(bindings, service, m))
        for source in sorted(sources):
            if task.node_id and not bindings.is_shared(source, task.node_id):
                users[source].append(task)
    for source, tasks in users.items():
        yield _bound(bindings, source, service, tasks)


def _bound(
    bindings: Bindings, source: str, service: api.Service, tasks: Sequence[api.Task]
) -> Binding:
    binding, name = bindings.get(source), service.spec.annotations.name
    started = [task for task in tasks if has_started(task)]
    running = {task.node_id for task in started if holds_node(task)}
    # A task without a claim may use any directory that the operator has provided.
    is_claimed = any(holds_node(task) and source in (claims_of(task) or ()) for task in tasks)
    may_follow = is_path(source) and not is_claimed
    if not binding.node_of(name) or (
        may_follow and running <= pathrules.provided_on(bindings, source, running)
    ):
        if len(running) == 1 and running.isdisjoint(bindings.old_copies(source)):
            binding = bindings.bind(source, bindings.copy_on(source, min(running)), [service])
    elif not is_path(source):
        for node_id in sorted(bindings.forks(source, service, tasks[0].slot)):
            fork = replace(bindings.copy_on(source, node_id), services=(name,))
            binding = binding.with_copy(fork)
    for copy in binding.copies:
        is_used = any(_has_used(task, source, copy) for task in started)
        if is_used and name in copy.services and not copy.state.has_data:
            binding = binding.with_copy(replace(copy, state=CopyState.USED))
    return binding


def _has_used(task: api.Task, source: str, copy: Copy) -> bool:
    """False for a task that has ended before the operator asked for an empty copy on its node."""
    claim = (claims_of(task) or {}).get(source)
    is_same = holds_node(task) or (claim is not None and claim.generation == copy.generation)
    return task.node_id == copy.node_id and is_same


def _settled(bindings: Bindings, source: str, copy: Copy) -> Copy:
    """End the state CHOSEN when the choice has taken effect, and USED with the last service."""
    services = bindings.services_of(copy)
    if copy.state is CopyState.CHOSEN:
        record = bindings.record(source, copy.node_id)
        is_known = record is not None and record.generation == copy.generation
        keeps_none = bindings.is_connected(copy.node_id) and not bindings.report(copy.node_id)
        tasks = (t for user in services for t in bindings.view.by(api.Task, "service", user.id))
        elsewhere = (t for t in tasks if holds_node(t) and t.node_id != copy.node_id)
        has_strays = any(source in bindings.mounted_volumes(task) for task in elsewhere)
        if (is_known or keeps_none or is_path(source)) and not has_strays:
            copy = replace(copy, state=CopyState.USED)
    is_idle = copy.state is CopyState.USED and not services
    return replace(copy, state=CopyState.IDLE) if is_idle else copy
