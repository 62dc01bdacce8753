"""Rebalances labelled services automatically after a node has been available for some time.

Only the leader's memory records how long a node has been available, so a new leader restarts the
count. That can delay a rebalance, but never starts one early.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct, field

from swarmd import api
from swarmd.base.labels import REBALANCE_LABEL
from swarmd.cluster.model import moves
from swarmd.cluster.model.moves import REBALANCES, Rebalance, RebalanceState
from swarmd.cluster.model.states import takes_tasks
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Create,
    Key,
    Plan,
    PlanContext,
    Planner,
    Update,
)
from swarmd.cluster.store import Event, View

KEY = "cluster"
# If a node goes down repeatedly, the wait doubles each time, up to this many times. The outages are
# forgotten when the node has been up for `STEADY_SECONDS`.
DOUBLINGS_MAX = 8
STEADY_SECONDS = 86_400.0
# Nodes that settle within this many seconds of each other share one rebalance.
TOGETHER_SECONDS = 30.0

_State = api.NodeStatus.State


class _Presence(Struct, frozen=True):
    """The uptime in seconds at which a node became available, and how often it has been down."""

    since: float | None = None
    outages: int = 0
    down: bool = False

    def settled_at(self, wait_seconds: float) -> float | None:
        if self.since is None:
            return None
        return self.since + wait_seconds * 2.0 ** min(max(self.outages - 1, 0), DOUBLINGS_MAX)


class _Memo(Struct, frozen=True):
    nodes: Mapping[str, _Presence] = field(default_factory=dict)
    handled: Mapping[str, float] = field(default_factory=dict)
    """By service id: nodes that had settled by this uptime have caused a rebalance already."""


class AutoRebalancer(Planner):
    """Asks the mover to rebalance a service over the nodes that have been there long enough."""

    name = "auto-rebalancer"
    owns = {"Extension", "Resource", "Resource.payload"}
    sees_tasks = False
    quiet_seconds = 0.0  # so that it sees a node that is away only briefly

    def __init__(self) -> None:
        self._labelled: set[str] = set()  # ids of services

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key."""
        services = view.all(api.Service)
        self._labelled = {s.id for s in services if REBALANCE_LABEL in s.spec.annotations.labels}
        return [KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the only key if a node has come or gone, or for a labelled service's changes."""
        obj, old = event.object, event.old
        if isinstance(obj, api.Service) and REBALANCE_LABEL in obj.spec.annotations.labels:
            self._labelled.add(obj.id)
            return [KEY]
        if isinstance(obj, api.Node):
            same = isinstance(old, api.Node) and _facts(old) == _facts(obj)
            return [KEY] if self._labelled and not same else []
        return [KEY] if REBALANCES.includes(obj) else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Start a rebalance of each labelled service for which a further node has settled."""
        services = [(id, wait) for id in sorted(self._labelled) if (wait := _wait(view, id))]
        self._labelled = {id for id, _ in services}
        if not services:
            return Plan()
        memo = context.memo if isinstance(context.memo, _Memo) else _Memo()
        uptime = context.uptime
        nodes = {
            node.id: _observed(memo.nodes.get(node.id, _Presence()), node, uptime)
            for node in view.all(api.Node)
        }
        handled = {id: at for id, at in memo.handled.items() if id in self._labelled}
        changes: list[Change] = []
        coming: list[float] = []
        for id, wait in services:
            times = {
                n: at
                for n, presence in nodes.items()
                if (at := presence.settled_at(wait)) is not None
            }
            settled = {node_id: at for node_id, at in times.items() if at <= uptime}
            coming += (at for at in times.values() if at > uptime)
            is_new = settled and (id not in handled or max(settled.values()) > handled[id])
            is_close = any(
                0 < at - uptime < min(wait / 2, TOGETHER_SECONDS) for at in times.values()
            )
            if is_new and not is_close and len(changes) < CHANGES_PER_PLAN_MAX:
                request = Rebalance(id, context.now, nodes=tuple(settled))
                if (change := _start(view, request, context)) is not None:
                    changes.append(change)
                    handled[id] = uptime
        if changes and (kind := REBALANCES.registration(view, context.new_id)):
            return Plan((Create(kind),), wake_at=context.now, memo=_Memo(nodes, memo.handled))
        wake_at = context.now + min(coming) - uptime if coming else None
        return Plan(tuple(changes), wake_at=wake_at, memo=_Memo(nodes, handled))


def _wait(view: View, service_id: str) -> float | None:
    service = view.get(api.Service, service_id)
    if service is None or not service.spec.HasField("replicated"):
        return None
    try:
        return moves.parse_auto_rebalance(service.spec.annotations.labels)
    except ValueError:
        return None


def _facts(node: api.Node) -> tuple[bool, bool]:
    """Return whether a node accepts new tasks, and whether it is down although it is active."""
    active = takes_tasks(node)
    return active and node.status.state == _State.READY, active and node.status.state == _State.DOWN


def _observed(before: _Presence, node: api.Node, uptime: float) -> _Presence:
    present, down = _facts(node)
    if present:
        return _Presence(uptime, before.outages) if before.since is None else before
    steady = before.since is not None and uptime - before.since > STEADY_SECONDS
    return _Presence(None, (0 if steady else before.outages) + (down and not before.down), down)


def _start(view: View, request: Rebalance, context: PlanContext) -> Change | None:
    """Return the change that starts a rebalance; None while the service has one running."""
    resource = REBALANCES.find(view, request.service_id)
    if resource is None:
        return Create(REBALANCES.new(context.new_id(), request.service_id, request))
    former = REBALANCES.value_of(resource)
    if former is not None and former.state is RebalanceState.RUNNING:
        return None
    return Update(REBALANCES.updated(resource, request))
