"""Planners (control loops of a manager) whose plans are checked before they are committed."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from swarmd.base.errors import InvariantViolation
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner, check_ownership
from swarmd.cluster.store import Event, View


class Watched(Planner):
    """Wraps a planner, and checks that its plans write only the fields that it owns.

    With a strict store, the manager's `Reconciler` makes this check itself.
    """

    def __init__(self, planner: Planner) -> None:
        self._planner = planner
        self.name = planner.name
        self.owns = planner.owns
        self.sees_tasks = planner.sees_tasks
        self.quiet_seconds = planner.quiet_seconds
        self.burst_seconds = planner.burst_seconds

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the wrapped planner's response: all keys that may need a plan."""
        return self._planner.all_keys(view)

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the wrapped planner's response: the keys to plan again because of an event."""
        return self._planner.keys_for(event, view)

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Return the wrapped planner's plan for `key`, after checking which fields it changes."""
        plan = self._planner.plan(view, key, context)
        check_ownership(self, plan, view)
        return plan


class Twice(Watched):
    """Wraps a planner, lets it make every plan twice, and checks that both are equal."""

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Return the plan, after comparing it with a second one made with the same ids."""
        ids: list[str] = []

        def new_id() -> str:
            ids.append(context.new_id())
            return ids[-1]

        first = self._planner.plan(view, key, replace(context, new_id=new_id))
        again = replace(context, new_id=partial(next, iter(ids)))
        if first != self._planner.plan(view, key, again):
            raise InvariantViolation(f"{self.name} made two plans for {key}")
        return first
