"""Builds a deploy's revisions from the stack's state before and after the dry run. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.controllers.releases.outcomes import last_write
from swarmd.cluster.model import revisions as model
from swarmd.cluster.model.revisions import USABLE, Outcome, Revision, Specs, Use, stack_of
from swarmd.cluster.model.schedules import is_scheduled
from swarmd.cluster.orchestrator.updatestatus import PAUSED
from swarmd.cluster.store import View


class Recorder:
    """Records a stack's state in `view` before a deploy. `history` has its revisions in order.

    If the stack was deployed by Docker or changed by hand, `history` has no revision for that
    state. `adopted` then holds one, which is stored first so that the deploy can be rolled back.
    """

    def __init__(self, view: View, stack: str, history: Sequence[Revision], now: float) -> None:
        self._stack, self._now = stack, now
        self._number = history[-1].number + 1 if history else 1
        self._before = self._services(view)
        self._ids = {stored.id for kind in USABLE.values() for stored in view.all(kind)}
        self.adopted: list[Revision] = []
        live = model.recorded_specs(self._before.values(), stack, view.get)
        if not model.is_recorded(live, history):
            reason = self._problem(live, history)
            outcome = Outcome.FAILED if reason else Outcome.FOUND
            self.adopted = [replace(self._snapshot(view), outcome=outcome, reason=reason)]
            self._number += 1

    def revision(self, after: View) -> Revision:
        """Return the locked revision of a deploy that leads to `after`, without its user."""
        services = self._services(after)
        changed = dict.fromkeys(services.keys() - self._before.keys(), 0)
        for name, old in self._before.items():
            if name not in services or last_write(services[name]) != last_write(old):
                changed[name] = last_write(old) + 1
            elif services[name].job_status != old.job_status and not is_scheduled(old.spec):
                changed[name] = 0  # only its run is new
        snapshot = self._snapshot(after)
        return replace(
            snapshot, action="deploy", changed=dict(sorted(changed.items())), locked=True
        )

    def _problem(self, live: Specs, history: Sequence[Revision]) -> str:
        numbers = model.numbers_of(live, history)
        if model.is_mixed(numbers):
            return "its services were on different revisions"
        for revision in history:
            if revision.outcome is Outcome.FAILED and {revision.number} == set(numbers.values()):
                return f"its services were on the failed revision {revision.number}"
        paused = [name for name, old in self._before.items() if old.update_status.state in PAUSED]
        return f"{min(paused)}: its update was paused" if paused and history else ""

    def _services(self, view: View) -> dict[str, api.Service]:
        own = (service for service in view.all(api.Service) if stack_of(service) == self._stack)
        return {service.spec.annotations.name: service for service in own}

    def _snapshot(self, view: View) -> Revision:
        specs = model.recorded_specs(view.all(api.Service), self._stack, view.get)
        uses = []
        for kind, name in model.references(specs):
            found = view.named(USABLE[kind], name)
            if found is not None:  # the ids that a dry run gives to new objects mean nothing
                stored_id = found.id if found.id in self._ids else ""
                uses.append(Use(kind, name, stack_of(found), stored_id))
        packed = model.pack(specs)
        return Revision(self._stack, self._number, self._now, "", "adopt", packed, tuple(uses))
