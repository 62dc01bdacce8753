"""Plans the rollback of a stack, for swarmctl and the web UI alike. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from swarmd import api
from swarmd.base.labels import SKIP_RUN_LABEL
from swarmd.cluster.model import revisions as model
from swarmd.cluster.model.jobs import has_job_mode
from swarmd.cluster.model.revisions import Revision
from swarmd.cluster.model.schedules import is_scheduled, is_waiting_job
from swarmd.cluster.orchestrator.updatestatus import PAUSED
from swarmd.cluster.scheduler.dependencies import is_complete
from swarmd.cluster.store.view import View
from swarmd.engineapi.convert.service import service_json, spec_json
from swarmd.engineapi.errors import bad_request, not_found
from swarmd.engineapi.routes.dryrun import link_files
from swarmd.stackplan.report import Report
from swarmd.stackplan.steps import Step, StoredServices, service_steps


def numbered(stack: str, revisions: Sequence[Revision], number: int) -> Revision:
    """Return the revision with this number. Raises a 404 `HTTPError` that lists the valid ones."""
    for revision in revisions:
        if revision.number == number:
            return revision
    kept = ", ".join(str(revision.number) for revision in revisions) or "none"
    raise not_found(f"stack {stack} has no revision {number}: it has {kept}")


def choose_target(view: View, stack: str, revisions: Sequence[Revision], number: int) -> Revision:
    """Return the revision `number`, or for 0 the default one. Raises `HTTPError` (400, 404)."""
    live = model.recorded_specs(view.all(api.Service), stack, view.get)
    target = numbered(stack, revisions, number) if number else model.default_target(live, revisions)
    advice = f"`swarmctl stack history {stack}` lists the revisions"
    if target is None:
        raise not_found(f"stack {stack} has no earlier good revision to go back to: {advice}")
    if why := target.why_unrestorable(view.named):
        raise bad_request(f"cannot restore revision {target.number}, because {why}: {advice}")
    return target


def plan(view: View, target: Revision, report: Report, *, run_jobs: bool) -> list[Step]:
    """Return the steps that restore `target`. Unless `run_jobs`, they start no run of a job."""
    recorded = target.specs()
    specs = {name: spec_json(spec) for name, spec in recorded.items()}
    for spec in specs.values():
        link_files(spec, view.named)
    networks = {found.spec.annotations.name: {"Id": found.id} for found in view.all(api.Network)}
    stored = StoredServices([service_json(found) for found in view.all(api.Service)], networks)
    jobs = {
        name for name, spec in recorded.items() if has_job_mode(spec) and not is_scheduled(spec)
    }
    for name in recorded:
        service = view.named(api.Service, name)
        if service is not None and service.update_status.state in PAUSED:
            stored.resend[name] = "its paused update resumes"
        elif name in jobs and run_jobs:
            stored.resend[name] = "the job runs again"
        elif name in jobs and service is not None and not _is_finished(view, service):
            stored.resend[name] = "its last run has not completed, and ends"
    steps = service_steps(target.stack, specs, stored, report, prune=True)
    skipped = set() if run_jobs else jobs
    return [_without_run(step) if step.name in skipped and step.spec else step for step in steps]


def _is_finished(view: View, job: api.Service) -> bool:
    run = job.job_status.job_iteration.index
    tasks = [t for t in view.by(api.Task, "service", job.id) if t.job_iteration.index == run]
    return is_complete(job, tasks) or (is_waiting_job(job) and not tasks)


def _without_run(step: Step) -> Step:
    spec = step.spec | {"Labels": step.spec["Labels"] | {SKIP_RUN_LABEL: "true"}}
    details = [*step.details, "the job does not run again"]
    return Step(step.action, step.kind, step.name, spec, step.old, details, step.batch)
