"""The revisions of stacks, below /swarmd/stacks. Docker Engine does not have these paths.

A client never sends a revision. It sends steps, and the manager records what they would store with
that client's rights. The shapes of requests and responses are in docs/design/releases.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from aiohttp import web
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import AlreadyExists, InvalidArgument, NotFound
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.cluster.access.policy import Need
from swarmd.cluster.access.principal import Role
from swarmd.cluster.controllers.releases import outcomes, recording
from swarmd.cluster.model import revisions as model
from swarmd.cluster.model.revisions import REVISIONS, Revision
from swarmd.cluster.store.view import View
from swarmd.engineapi.authorization import Forbidden
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields, fields_of
from swarmd.engineapi.convert.revision import changes_json, revision_json, stack_json
from swarmd.engineapi.convert.service import spec_json
from swarmd.engineapi.errors import HTTPError, bad_request, not_found, unavailable
from swarmd.engineapi.jsonbody import decode_json, has_more_values
from swarmd.engineapi.lookups import RESOURCE, SERVICE
from swarmd.engineapi.routes import Table, rollback
from swarmd.engineapi.routes.dryrun import DryRun, catch_up
from swarmd.stackplan.report import Report
from swarmd.stackplan.steps import Step

MESSAGE_CHARACTERS_MAX = 500
# A revision must fit into one Raft entry, and all those of a stack into one gRPC message.
REVISION_BYTES_MAX = 512 << 10
# Size limits for non-admins: of a revision, of its unpacked specs, and of the request.
DEPLOYER_REVISION_BYTES_MAX, DEPLOYER_SPECS_BYTES_MAX = 128 << 10, 2 << 20
DEPLOYER_STEPS_MAX, DEPLOYER_VALUES_MAX = 500, 50_000

Stored = list[tuple[api.Resource, Revision]]


async def list_stacks(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the summary of each stack that has revisions, from this manager's own state."""
    context.control()  # raises the usual error on a node that is not a manager
    return call.replies.json(context.backend.read(_summaries))


def _summaries(view: View) -> list[Json]:
    by_stack: dict[str, list[Revision]] = defaultdict(list)
    for _, revision in model.in_order(view.by(api.Resource, "kind", REVISIONS.name)):
        by_stack[revision.stack].append(revision)
    services = view.all(api.Service)
    return [
        stack_json(name, model.recorded_specs(services, name, view.get), revisions, view.named)
        for name, revisions in sorted(by_stack.items())
    ]


async def get_stack(context: Context, call: RestCall) -> web.StreamResponse:
    """Return a stack's summary and revisions. A stack that does not exist has none."""
    stack = call.ident
    revisions = [revision for _, revision in await _stored(context, stack)]
    services = await SERVICE.list(context.control(), {"labels": {NAMESPACE_LABEL: stack}})
    why = await _why_unavailable(context)

    def show(view: View) -> Json:
        live = model.recorded_specs(services, stack, view.get)
        listed = [revision_json(revision, view.named) for revision in revisions]
        summary = stack_json(stack, live, revisions, view.named)
        return summary | {"Unavailable": why, "Revisions": listed}

    return call.replies.json(context.backend.read(show))


async def diff_stack(context: Context, call: RestCall) -> web.StreamResponse:
    """Return what differs between the revisions `from` and `to`. Raises `HTTPError` (400, 404).

    By default `to` is the newest, and `from` the one before `to`.
    """
    stack = call.ident
    revisions = [revision for _, revision in await _stored(context, stack)]
    if not revisions:
        raise not_found(f"stack {stack} has no revisions")
    try:
        first, last = (int(call.query.get(name) or 0) for name in ("from", "to"))
    except ValueError:
        raise bad_request("from and to must be revision numbers") from None
    after = rollback.numbered(stack, revisions, last or revisions[-1].number)
    first = first or max((r.number for r in revisions if r.number < after.number), default=0)
    before = rollback.numbered(stack, revisions, first).specs() if first else {}
    changes = changes_json(before, after.specs())
    return call.replies.json({"From": first, "To": after.number, "Services": changes})


async def deploy_stack(context: Context, call: RestCall) -> web.StreamResponse:
    """Check the steps of a deploy, and begin a revision for them. The client then carries them out.

    Raises `HTTPError`: 400 or 403 with all errors, 409 if another deploy has come between, 413 for
    a stack that is too large for a revision.
    """
    context, fields = _own_stack(context, call), await _large_fields(call)
    steps = [_step(step) for step in fields.children("Steps")]
    if call.principal.role is not Role.ADMIN and len(steps) > DEPLOYER_STEPS_MAX:
        raise HTTPError(413, f"only admins may record more than {DEPLOYER_STEPS_MAX} steps")
    is_recorded = not await _why_unavailable(context)
    stored = await _unlocked(context, call, fields) if is_recorded else None
    await catch_up(context)
    return call.replies.json(await _begin(context, call, fields, stored, steps, Report()))


async def roll_back_stack(context: Context, call: RestCall) -> web.StreamResponse:
    """Plan and check a rollback, and begin its revision. The client then carries out the steps.

    Raises `HTTPError` as `deploy_stack` does; 404 for no such revision, 503 under a Docker Engine.
    """
    context, fields = _own_stack(context, call), await call.fields("swarmd.StackRollback")
    if why := await _why_unavailable(context):
        raise unavailable(why)
    stored = await _unlocked(context, call, fields)
    await catch_up(context)
    report, number = Report(), fields.number("Revision")

    def plan(view: View) -> tuple[Revision, list[Step]]:
        revisions = [revision for _, revision in _settled(view, stored, context.clock.now())]
        target = rollback.choose_target(view, call.ident, revisions, number)
        return target, rollback.plan(view, target, report, run_jobs=fields.flag("RunJobs"))

    target, steps = context.backend.read(plan)
    out = await _begin(context, call, fields, stored, steps, report, target.number)
    shown = [step.to_json() for step in steps]
    return call.replies.json(out | {"RollbackTo": target.number, "Steps": shown})


async def lock_stack(context: Context, call: RestCall) -> web.StreamResponse:
    """Renew the lock of the client's revision, or with `Release` end it.

    Raises a 409 `HTTPError` if a lock that is to be renewed has ended.
    """
    context, fields = _own_stack(context, call), await call.fields("swarmd.StackLock")
    call.audit.skipped = True
    number, release = fields.number("Revision"), fields.flag("Release")
    resources = context.control().resources(REVISIONS)
    key = f"{model.key_prefix(call.ident)}{number}"
    for resource, revision in REVISIONS.readable(await resources.list(key)):
        if revision.locked and revision.user == call.principal.name:
            with suppress(InvalidArgument):  # the leader has just ended it
                wanted = replace(revision, locked=not release)
                await resources.update(resource.id, resource.meta.version, wanted)
                return call.replies.empty(204)
    if release:
        return call.replies.empty(204)
    raise HTTPError(409, f"revision {number} no longer holds the lock of the stack {call.ident}")


async def remove_revisions(context: Context, call: RestCall) -> web.StreamResponse:
    """Remove all revisions of a stack, and nothing else of it."""
    context = _own_stack(context, call)
    stored = await _stored(context, call.ident)
    call.audit.skipped = not stored
    for resource, _ in stored:
        with suppress(NotFound):  # the leader removes them, too
            await context.control().remove_resource(resource_id=resource.id)
    return call.replies.empty(204)


def _own_stack(context: Context, call: RestCall) -> Context:
    """Return a context that may write revisions. Raises `Forbidden` for another's stack."""
    context.control()  # raises the usual error on a node that is not a manager
    stack = call.ident
    call.subject = Subject("stack", name=stack)
    if call.principal.role is not Role.ADMIN and stack not in call.principal.stacks:
        raise Forbidden(call, [Need(f"stack:{stack}", f"it changes the stack {stack}")])
    return replace(context, restrict=None)


async def _large_fields(call: RestCall) -> Fields:
    try:
        body = await call.body()
    except HTTPError:
        raise HTTPError(413, "its changes are too large for one request") from None
    value = decode_json(body, strict=True)
    if call.principal.role is not Role.ADMIN and has_more_values(value, DEPLOYER_VALUES_MAX):
        raise HTTPError(413, f"only admins may record more than {DEPLOYER_VALUES_MAX} JSON values")
    return fields_of(value, "swarmd.StackDeploy")


def _step(fields: Fields) -> Step:
    fields.child("Spec")  # refuses all but an object
    spec = cast(Json, fields.get("Spec") or {})
    return Step(fields.text("Action"), fields.text("Kind"), fields.text("Name"), spec)


async def _why_unavailable(context: Context) -> str:
    if leader := await context.backend.leader_without(REVISIONS.name):
        return (
            f"revisions need a swarmd leader that supports them, and the leader, node {leader}, "
            "does not"
        )
    return ""


async def _stored(context: Context, stack: str) -> Stored:
    prefix = REVISIONS.resource_name(model.key_prefix(stack))
    filters = {"kind": REVISIONS.name, "name_prefixes": [prefix]}
    return model.in_order(await RESOURCE.list(context.control(), filters))


async def _unlocked(context: Context, call: RestCall, fields: Fields) -> Stored:
    """Return the stack's revisions. Raises a 409 if one is being written, or is after `After`."""
    stored = await _stored(context, call.ident)
    if stored and not fields.flag("DryRun"):
        newest, seen = stored[-1][1], fields.maybe_number("After")
        if newest.locked or seen not in (None, newest.number):
            raise _busy(call.ident)
    return stored


def _busy(stack: str) -> HTTPError:
    return HTTPError(409, f"another deploy of the stack {stack} has begun: try again")


def _settled(view: View, stored: Stored, now: float) -> Stored:
    """Return the revisions in the final form that they get if a new revision begins now."""
    if not stored or stored[-1][1].locked:
        return stored
    resource, newest = stored[-1]
    return [*stored[:-1], (resource, outcomes.closed(outcomes.judged(view, newest, now)))]


async def _begin(
    context: Context,
    call: RestCall,
    fields: Fields,
    stored: Stored | None,
    steps: Sequence[Step],
    report: Report,
    rollback_to: int = 0,
) -> Json:
    """Try the steps, and record them unless `stored` is None. Returns the response."""
    stack, message, now = call.ident, fields.text("Message"), context.clock.now()
    if len(message) > MESSAGE_CHARACTERS_MAX:
        raise bad_request(f"the message must be {MESSAGE_CHARACTERS_MAX} characters or fewer")
    trial = DryRun(context, call, stack)
    settled = context.backend.read(lambda view: _settled(view, stored or [], now))
    history = [revision for _, revision in settled]
    recorder = context.backend.read(lambda view: recording.Recorder(view, stack, history, now))
    await trial.run(steps)
    errors = report.errors + trial.errors
    specs = model.recorded_specs(trial.view.all(api.Service), stack, trial.view.get)
    out: Json = {"Revision": 0, "Errors": errors, "Warnings": report.warnings + trial.warnings}
    out["Specs"] = {name: spec_json(spec) for name, spec in specs.items()}
    if errors and not fields.flag("DryRun"):
        if stored is not None:  # the writes of a deploy that has begun meanwhile cause errors, too
            await _unlocked(context, call, fields)
        error = Forbidden(call, trial.needs) if trial.needs else bad_request("")
        error.message = "\n".join(["permission denied:"] * bool(trial.needs) + errors)
        raise error
    revision = replace(
        recorder.revision(trial.view),
        user=call.principal.name,
        action="rollback" if rollback_to else "deploy",
        message=message,
        rollback_to=rollback_to,
    )
    has_effect = revision.changed or any(step.kind != "service" for step in steps)
    if fields.flag("DryRun") or stored is None or not has_effect:
        call.audit.skipped = True
        return out
    new = [*recorder.adopted, revision]
    _check_sizes(call, new, sum(spec.ByteSize() for spec in specs.values()))
    await _record(context, stored, settled, new)
    back = f", back to {rollback_to}" if rollback_to else ""
    call.audit.detail = f"revision {revision.number}{back}"
    return out | {"Revision": revision.number}


def _check_sizes(call: RestCall, revisions: Sequence[Revision], specs_bytes: int) -> None:
    is_admin = call.principal.role is Role.ADMIN
    limit = REVISION_BYTES_MAX if is_admin else DEPLOYER_REVISION_BYTES_MAX
    size = max(len(REVISIONS.to_bytes(revision)) for revision in revisions)
    if not is_admin and specs_bytes > DEPLOYER_SPECS_BYTES_MAX:
        size, limit = specs_bytes, DEPLOYER_SPECS_BYTES_MAX
    if size > limit:
        advice = "put large data into configs, or split the stack"
        raise HTTPError(413, f"its specs take {size} bytes, and the limit is {limit}: {advice}")


async def _record(context: Context, stored: Stored, settled: Stored, new: list[Revision]) -> None:
    """Close the last revision, and create the `new` ones. Only one deploy can create a number."""
    resources = context.control().resources(REVISIONS)
    if not stored:
        await resources.register()
    elif settled[-1] != stored[-1]:
        resource, closed = settled[-1]
        with suppress(InvalidArgument, NotFound):  # the leader was quicker
            await resources.update(resource.id, resource.meta.version, closed)
    for revision in new:
        try:
            await resources.create(revision.key, revision)
        except AlreadyExists:
            raise _busy(revision.stack) from None


ROUTES: Table = {
    ("GET", "/swarmd/stacks"): list_stacks,
    ("GET", "/swarmd/stacks/{id}"): get_stack,
    ("GET", "/swarmd/stacks/{id}/diff"): diff_stack,
    ("POST", "/swarmd/stacks/{id}/deploy"): deploy_stack,
    ("POST", "/swarmd/stacks/{id}/rollback"): roll_back_stack,
    ("POST", "/swarmd/stacks/{id}/lock"): lock_stack,
    ("DELETE", "/swarmd/stacks/{id}/revisions"): remove_revisions,
}
