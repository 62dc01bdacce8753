"""Writes the outcomes of revisions, ends the locks of dead clients, and removes old revisions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.controllers.releases import outcomes
from swarmd.cluster.model.revisions import (
    REVISIONS,
    USABLE,
    Outcome,
    Revision,
    revisions_of,
    stack_of,
    surplus,
)
from swarmd.cluster.planning import Change, Delete, Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Event, View

# A lock expires if its client does not renew it within this time.
LOCK_SECONDS = 15.0
# A stack that has no services, but still has other objects, keeps its revisions for this time.
EMPTY_SECONDS = 600.0
# How often the tasks of an open revision are looked at: while it deploys, and after a failure.
DEPLOYING_CHECK_SECONDS, FAILED_CHECK_SECONDS = 0.5, 5.0


class RevisionKeeper(Planner):
    """Maintains the revisions of each stack. The key is the stack's name.

    The memo holds the uptime at which each timeout began, so a new leader restarts the timeouts.
    """

    name = "revisions"
    owns = {"Resource", "Resource.payload"}
    sees_tasks = False

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the stacks that have revisions."""
        return sorted({revision.stack for _, revision in REVISIONS.all(view)})

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the stack of a revision, service, network, secret or config."""
        changed = event.object
        if isinstance(changed, api.Resource) and REVISIONS.includes(changed):
            return [revision.stack for _, revision in REVISIONS.readable([changed])]
        if isinstance(changed, api.Service | api.Network | api.Secret | api.Config):
            return [stack] if (stack := stack_of(changed)) else []
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Bring the revisions of the stack `key` up to date."""
        stored = revisions_of(view, key)
        if not stored:
            return Plan()
        resource, newest = stored[-1]
        memo: dict[object, float] = context.memo if isinstance(context.memo, dict) else {}
        if newest.locked or not _has(view, api.Service, key):
            # Each renewal of the lock, and each change of the outcome, is a new version.
            wait = resource.id, resource.meta.version.index
            memo = {wait: memo.get(wait, context.uptime)}
            left = memo[wait] + _timeout_seconds(view, newest) - context.uptime
            if left > 0 and (newest.locked or newest.outcome is not Outcome.DEPLOYING):
                return Plan(wake_at=context.now + left, memo=memo)
            if left <= 0 and not newest.locked:
                return Plan(changes=tuple(_deletion(item) for item, _ in stored), reason="no stack")
        newest = outcomes.judged(view, replace(newest, locked=False), context.now)
        wanted = [*(outcomes.closed(revision) for _, revision in stored[:-1]), newest]
        dropped = {revision.number for revision in surplus(wanted)}
        changes: list[Change] = []
        for (item, revision), after in zip(stored, wanted, strict=True):
            if revision.number in dropped:
                changes.append(_deletion(item))
            elif after != revision:
                changes.append(Update(REVISIONS.updated(item, after)))
        is_deploying = newest.outcome is Outcome.DEPLOYING
        pause = DEPLOYING_CHECK_SECONDS if is_deploying else FAILED_CHECK_SECONDS
        wake_at = context.now + pause if outcomes.is_open(newest) else None
        return Plan(changes=tuple(changes), wake_at=wake_at)


def _timeout_seconds(view: View, newest: Revision) -> float:
    """Return the seconds until a lock ends, or until a stack without services counts as removed.

    `docker stack rm` leaves nothing of a stack. A deploy that was cut short may have removed the
    old services without creating the new ones.
    """
    if newest.locked:
        return LOCK_SECONDS
    is_left = any(_has(view, kind, newest.stack) for kind in USABLE.values())
    is_cut_short = newest.outcome in (Outcome.DEPLOYING, Outcome.INTERRUPTED)
    return EMPTY_SECONDS if is_left or is_cut_short or newest.action == "adopt" else 0.0


def _has(view: View, kind: Any, stack: str) -> bool:
    return any(stack_of(stored) == stack for stored in view.all(kind))


def _deletion(resource: api.Resource) -> Delete:
    return Delete(api.Resource, resource.id, resource.meta.version.index)
