"""Removes old versions of secrets and configs when no service, revision or task needs them.

swarmctl creates the versions (see `swarmctl.versions`), and removes the old ones that its own
command has left unused. This loop does so after every other change, by any client.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import partial

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL, VERSION_OF_LABEL
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.revisions import REVISIONS, kept_ids
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Delete, Key, Plan, PlanContext, Planner
from swarmd.cluster.store import Event, View

# How long a version must be unused before it is deleted. `docker stack rm` lists a stack's secrets,
# removes its services, and then fails if one of the secrets is gone.
UNUSED_SECONDS = 15.0
ALL: Key = ""
_NUMBER = re.compile(r"\.v(\d{1,20})$", re.ASCII)

Payload = api.Secret | api.Config


class VersionReaper(Planner):
    """Plans all secrets and configs at once. Its memo has the uptime since which each is unused."""

    name = "version-reaper"
    owns = {"Secret", "Config"}
    sees_tasks = False
    quiet_seconds = 1.0

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the only key."""
        return [ALL]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the only key for a change of a service, secret, config or revision."""
        changed = event.object
        matters = isinstance(changed, api.Service | Payload) or REVISIONS.includes(changed)
        return [ALL] if matters else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Delete the old versions that have been unused for `UNUSED_SECONDS`."""
        old = [*_superseded(view.all(api.Secret)), *_superseded(view.all(api.Config))]
        if old:
            revisions = (revision for _, revision in REVISIONS.all(view))
            needed = _ids_in(_service_specs(view)) | kept_ids(revisions, view.named)
            old = [payload for payload in old if payload.id not in needed]
        if not old:
            return Plan()
        # After a paused update, tasks can be older than the previous spec.
        in_tasks = _ids_in(task.spec for task in view.all(api.Task) if not has_ended(task))
        before = context.memo if isinstance(context.memo, dict) else {}
        since = {e.id: before.get(e.id, context.uptime) for e in old if e.id not in in_tasks}
        left = {id: at + UNUSED_SECONDS - context.uptime for id, at in since.items()}
        due = [payload for payload in old if left.get(payload.id, UNUSED_SECONDS) <= 0]
        wait = min(
            (seconds_left for seconds_left in left.values() if seconds_left > 0),
            default=UNUSED_SECONDS,
        )
        return Plan(
            changes=tuple(
                Delete(
                    type(payload),
                    payload.id,
                    payload.meta.version.index,
                    partial(_is_unused, payload.id),
                )
                for payload in due[:CHANGES_PER_PLAN_MAX]
            ),
            wake_at=context.now + wait,
            memo=since,
            reason="old versions",
        )


def _superseded(stored: Iterable[Payload]) -> Iterator[Payload]:
    """Yield the secrets or configs that have a later version in the same stack.

    It must be later by its number and by its creation: a clock may have been wrong, and the first
    name can be given to a new object.
    """
    families: dict[tuple[str, str], list[Payload]] = defaultdict(list)
    for payload in stored:
        name, labels = payload.spec.annotations.name, payload.spec.annotations.labels
        families[labels.get(VERSION_OF_LABEL) or name, labels.get(NAMESPACE_LABEL, "")].append(
            payload
        )
    for family in families.values():
        newest = max(family, key=lambda payload: seconds(payload.meta.created_at))
        yield from (payload for payload in family if _number(payload) < _number(newest))


def _number(version: Payload) -> int:
    found = _NUMBER.search(version.spec.annotations.name)
    return int(found[1]) if found and VERSION_OF_LABEL in version.spec.annotations.labels else 1


def _service_specs(view: View) -> Iterator[api.TaskSpec]:
    for service in view.all(api.Service):
        yield from (service.spec.task, service.previous_spec.task)


def _ids_in(specs: Iterable[api.TaskSpec]) -> set[str]:
    found: set[str] = set()
    for spec in specs:
        found.update(reference.secret_id for reference in spec.container.secrets)
        found.update(reference.config_id for reference in spec.container.configs)
    return found


def _is_unused(id: str, view: View) -> bool:
    return not view.by(api.Service, "secret", id) and not view.by(api.Service, "config", id)
