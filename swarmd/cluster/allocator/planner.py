"""`Allocator`, the control loop that gives addresses to networks, services, nodes and tasks.

It plans for all objects together, so that no two plans can give the same address twice.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice

from swarmd import api
from swarmd.base.limits import BATCH_BYTES_MAX, ENTRY_BYTES_MAX
from swarmd.cluster.allocator.allocations import Allocations, Cursors, is_allocated
from swarmd.cluster.allocator.backlog import Backlog
from swarmd.cluster.allocator.ipam import CannotAllocate
from swarmd.cluster.allocator.networks import allocate, allocation_order, first_ingress, pools_of
from swarmd.cluster.allocator.nodes import (
    attach,
    explain_waiting,
    may_wait_for_node,
    wanted_networks,
)
from swarmd.cluster.allocator.reservations import Reservations
from swarmd.cluster.allocator.services import is_settled, networks_of, settle
from swarmd.cluster.allocator.tasks import admit, after_newest_tasks, refuse
from swarmd.cluster.model.networks import is_ingress
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Key,
    Plan,
    PlanContext,
    Planner,
    Update,
)
from swarmd.cluster.store import Action, Event, View
from swarmd.cluster.store.kinds import number

log = logging.getLogger(__name__)

KEY = "cluster"
RETRY_SECONDS = 300.0
# Maximum bytes of an object, so that it fits into an entry of the log. A larger one gets no
# addresses.
OBJECT_BYTES_MAX = ENTRY_BYTES_MAX - 512
# A task also needs space for its node's status reports. Otherwise it could run without ever being
# reported as running.
TASK_BYTES_MAX = BATCH_BYTES_MAX - (32 << 10)


class Allocator(Planner):
    """Gives addresses to networks, services, tasks and nodes, and then moves new tasks to PENDING.

    Between plans it keeps data derived from the stored objects: the allocations, the networks that
    have no addresses yet, and the nodes and services that may need something (`_affected_nodes` and
    `_services`, which may contain too many, never too few). Nodes that found a network full wait in
    `_starved` until an address is freed: the usual ingress network has room for only 253. Events
    keep this data up to date; it is built again when the store has changed without them. Its
    `Plan.memo` (`Cursors`) says where the next search for a free address starts.
    """

    name = "allocator"
    owns = {
        "Network.driver_state",
        "Network.ipam",
        "Service.endpoint",
        "Task.networks",
        "Task.endpoint",
        "Task.status",
        "Node.attachments",
    }
    quiet_seconds = 0.0

    def __init__(self) -> None:
        self._stamp: object = None
        self._allocations = Allocations()
        self._affected_nodes: dict[str, None] = {}
        self._starved: dict[str, str] = {}  # node id -> the reason
        self._services: dict[str, None] = {}
        self._waiting: set[str] = set()  # ids of networks without addresses
        self._ingress: set[str] = set()  # ids of ingress networks; there should be one at most

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key. It stands for all objects, which are planned together."""
        self._rebuild(view)
        return [KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if the event affects addresses that an object has or needs.

        Every event since `all_keys` must be passed in, in order, before the next plan.
        """
        if self._stamp is None:
            return self.all_keys(view)
        self._stamp = view.stamp
        obj = event.object
        if not _needs_plan(event):
            # The tasks of a node that lacks an address must say why they wait.
            if not (self._starved and isinstance(obj, api.Task) and obj.node_id in self._starved):
                return []
            if not may_wait_for_node(obj) or obj.status.err:
                return []
            self._affected_nodes[obj.node_id] = None
            return [KEY]
        if event.action is Action.DELETE:
            freed = self._allocations.release(obj)
        else:
            freed = self._allocations.enter(obj)
        if not (freed or self._waiting) and _keeps_attachments(event):
            return []  # as when a node registers; its own address only matters to new networks
        if freed or isinstance(obj, api.Network):
            self._affected_nodes.update(dict.fromkeys(self._starved))
        if isinstance(obj, api.Network):
            self._note_network(obj, event.action is not Action.DELETE)
        self._mark_affected(event, view)
        return [KEY]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Allocate networks, then services, then attach nodes, then allocate tasks.

        Each step waits until the step before is stored, because objects contain copies of others:
        tasks contain networks and endpoints, nodes contain networks. Nodes come before tasks,
        because `docker run` fails if its task reaches the engine before the node's attachment.
        """
        if self._stamp is not view.stamp:
            self._rebuild(view)
        cursors = context.memo
        if not isinstance(cursors, Cursors):
            cursors = Cursors(addresses=after_newest_tasks(view))
        reservations = Reservations(self._allocations, cursors)
        failures: dict[str, str] = {}
        changes: list[Change] = self._networks(view, reservations, failures, context)
        for step in (self._endpoints, self._nodes, self._tasks):
            if not changes:
                changes = step(view, reservations, failures, context)
        if changes:  # do not log the other failures again when their step is next reached
            failures = {**cursors.failures, **failures}
        for id, text in failures.items():
            if cursors.failures.get(id) != text:
                log.warning("cannot allocate for %s: %s", id, text)
        return Plan(
            changes=tuple(changes),
            wake_at=context.now + RETRY_SECONDS if failures else None,
            memo=reservations.cursors(failures),
            reason="networks or nodes wait for addresses",
        )

    def _networks(
        self, view: View, reservations: Reservations, failures: dict[str, str], context: PlanContext
    ) -> list[Change]:
        pools = pools_of(view.cluster(), view.all(api.Node) if self._waiting else ())
        changes: list[Change] = []
        for network in allocation_order(
            _existing_networks(view, self._waiting), self._ingress_of(view)
        ):
            if len(changes) == CHANGES_PER_PLAN_MAX:
                break
            try:
                with _contained(network.id, reservations, context):
                    changes.append(_checked(allocate(network, reservations, pools)))
            except CannotAllocate as error:
                failures[network.id] = str(error)
        return changes

    def _endpoints(
        self, view: View, reservations: Reservations, failures: dict[str, str], context: PlanContext
    ) -> list[Change]:
        changes: list[Change] = []
        ingress = self._ingress_of(view)
        for id in sorted(self._services):
            if len(changes) == CHANGES_PER_PLAN_MAX:
                break
            service = view.get(api.Service, id)
            try:
                if service is not None:
                    with _contained(id, reservations, context):
                        networks = networks_of(service, view, ingress)
                        if not is_settled(service, networks):
                            changes.append(_checked(settle(service, networks, reservations)))
                            continue
            except CannotAllocate as error:
                failures[id] = _reason(error, failures)
                continue
            del self._services[id]
        return changes

    def _tasks(
        self, view: View, reservations: Reservations, failures: dict[str, str], context: PlanContext
    ) -> list[Change]:
        """Give new tasks their addresses, or write the reason why they wait."""
        changes: list[Change] = []
        ingress = self._ingress_of(view)
        backlog = None
        for task in view.by(api.Task, "waiting", number(api.TaskState.NEW)):
            if len(changes) == CHANGES_PER_PLAN_MAX:
                break
            gone = task.service_id and view.get(api.Service, task.service_id) is None
            gone = gone or (task.node_id and view.get(api.Node, task.node_id) is None)
            if gone or not is_wanted(task):
                continue
            backlog = backlog or Backlog(view, reservations)
            if backlog.must_wait(task):
                if (reason := backlog.reason(task)) and task.status.err != reason:
                    changes.append(Update(refuse(task, reason)))
                continue
            try:
                with _contained(task.service_id or task.id, reservations, context):
                    admitted = admit(task, view, ingress, reservations, context.now)
                    changes.append(_checked(admitted))
                    backlog.add(admitted)
            except CannotAllocate as error:
                reason = failures.setdefault(task.service_id or task.id, _reason(error, failures))
                if task.status.err != reason:
                    changes.append(Update(refuse(task, reason)))
        return changes

    def _nodes(
        self, view: View, reservations: Reservations, failures: dict[str, str], context: PlanContext
    ) -> list[Change]:
        changes: list[Change] = []
        ingress = self._ingress_of(view)
        for id in sorted(self._affected_nodes):
            if len(changes) == CHANGES_PER_PLAN_MAX:
                break
            node = view.get(api.Node, id)
            self._starved.pop(id, None)
            if node is None:
                del self._affected_nodes[id]
                continue
            used = self._allocations.networks_used_on(id)
            try:
                with _contained(id, reservations, context):
                    draft, errors = attach(node, wanted_networks(view, used, ingress), reservations)
            except CannotAllocate as error:
                failures[id] = str(error)
                continue
            if errors:
                self._starved[id] = "; ".join(errors.values())
            if draft is not None:
                try:
                    changes.append(_checked(draft))
                except CannotAllocate as error:
                    failures[id] = str(error)
                continue
            if not errors.keys().isdisjoint(used):
                capacity = CHANGES_PER_PLAN_MAX - len(changes)
                changes += map(Update, islice(explain_waiting(view, id, errors), capacity))
            # This plan's changes may never be committed. In that case the node is checked again.
            provisional = bool(changes) or reservations.mark() > 0
            if not (errors and provisional):
                del self._affected_nodes[id]
        failures.update(self._starved)
        return changes

    def _ingress_of(self, view: View) -> api.Network | None:
        return first_ingress(_existing_networks(view, self._ingress))

    def _note_network(self, network: api.Network, there: bool) -> None:
        for ids, fits in (
            (self._waiting, not is_allocated(network)),
            (self._ingress, is_ingress(network)),
        ):
            if there and fits:
                ids.add(network.id)
            else:
                ids.discard(network.id)

    def _mark_affected(self, event: Event, view: View) -> None:
        """Remember the nodes and services that may need other addresses because of an event."""
        obj = event.object
        ids: list[str] = []
        if isinstance(obj, api.Node):
            ids = [obj.id]
        elif isinstance(obj, api.Service):
            self._services[obj.id] = None
        elif isinstance(obj, api.Task):
            ids = [obj.node_id]
            if isinstance(event.old, api.Task):
                ids.append(event.old.node_id)
        elif isinstance(obj, api.Network) and is_ingress(obj):
            ids = [node.id for node in view.all(api.Node)]
        elif isinstance(obj, api.Network):
            ids = [node.id for node in view.by(api.Node, "attachment", obj.id)]
            ids += [task.node_id for task in view.by(api.Task, "attachment", obj.id)]
        if isinstance(obj, api.Network):
            on_it = view.by(api.Service, "network", obj.id)
            using = view.all(api.Service) if is_ingress(obj) else on_it
            self._services.update((service.id, None) for service in using)
        self._affected_nodes.update((id, None) for id in ids if id)

    def _rebuild(self, view: View) -> None:
        self._allocations = Allocations.of(view)
        self._affected_nodes = {node.id: None for node in view.all(api.Node)}
        self._starved = {}
        self._services = {service.id: None for service in view.all(api.Service)}
        self._waiting, self._ingress = set(), set()
        for network in view.all(api.Network):
            self._note_network(network, there=True)
        self._stamp = view.stamp


@contextmanager
def _contained(id: str, reservations: Reservations, context: PlanContext) -> Iterator[None]:
    """Turn an unexpected exception for one object into `CannotAllocate`, and free what it took."""
    mark = reservations.mark()
    try:
        yield
    except CannotAllocate:
        raise
    except Exception as error:
        reservations.undo_to(mark)
        raise CannotAllocate(context.contain(id, error)) from error


def _keeps_attachments(event: Event) -> bool:
    """True for an update of a node that has the same addresses in networks as before."""
    new, old = event.object, event.old
    if event.action is not Action.UPDATE or not isinstance(new, api.Node):
        return False
    return isinstance(old, api.Node) and old.attachments == new.attachments


def _reason(error: CannotAllocate, failures: Mapping[str, str]) -> str:
    """Return why an object gets no addresses; for one that waits for a network, also its reason."""
    cause = failures.get(error.network_id)
    return f"{error}: {cause}" if cause else str(error)


def _existing_networks(view: View, ids: set[str]) -> list[api.Network]:
    """Return the networks with these ids that still exist, sorted by id."""
    found = (view.get(api.Network, id) for id in sorted(ids))
    return [network for network in found if network is not None]


def _checked(draft: api.Network | api.Service | api.Task | api.Node) -> Update:
    """Return the update that writes `draft`.

    Raises CannotAllocate if the object is too large for a log entry.
    """
    size = draft.ByteSize()
    if size > (TASK_BYTES_MAX if isinstance(draft, api.Task) else OBJECT_BYTES_MAX):
        raise CannotAllocate(f"the object, of {size} bytes, is too large to be written")
    return Update(draft)


_CONCERNED = (api.Network, api.Node, api.Task, api.Service)


def _needs_plan(event: Event) -> bool:
    """True when an event changes the addresses that an object has or needs.

    A false positive only costs time, but a false negative loses an address.
    """
    new, old = event.object, event.old
    if not isinstance(new, _CONCERNED):
        return False
    if event.action is Action.UPDATE:
        if isinstance(new, api.Node) and isinstance(old, api.Node):
            return not event.only_spec and (
                old.status.addr != new.status.addr or old.attachments != new.attachments
            )
        if isinstance(new, api.Task) and isinstance(old, api.Task):
            if new.status.state == api.TaskState.NEW:
                return False  # only the reason for waiting was written
            if not (old.networks or new.networks):
                return False
            same_place = old.node_id == new.node_id and old.networks == new.networks
            is_stuck = not new.node_id and bool(new.status.err) and not old.status.err
            return not same_place or is_stuck or has_ended(old) != has_ended(new)
        if isinstance(new, api.Service) and isinstance(old, api.Service):
            return old.endpoint != new.endpoint or old.spec != new.spec
    elif isinstance(new, api.Task):
        return new.status.state == api.TaskState.NEW or bool(new.networks)
    return True
