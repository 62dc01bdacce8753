"""A deploy or a rollback, from its check to its outcome.

`prepare_deploy` and `prepare_rollback` return a `Release`, and `execute` is the same for both.
"""

from __future__ import annotations

import copy
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from swarmctl.client import Client
from swarmctl.commands.service.references import AUTH_HEADER
from swarmctl.credentials import for_image
from swarmctl.errors import ApiError, CliError, ConnectError
from swarmctl.output import echo, warn
from swarmctl.stack import deploy, logins, revisions, waiting
from swarmctl.stack.convert import Stack
from swarmctl.stack.plan import Stored, plan
from swarmd.base.labels import PROFILE_LABEL
from swarmd.stackplan.diff import Json
from swarmd.stackplan.report import Report
from swarmd.stackplan.steps import Step

# How often a plan is made again because another deploy began before it.
ATTEMPTS_MAX = 10
_FROM_DAEMON = "Error response from daemon: "


@dataclass(frozen=True)
class Settings:
    """The flags of `stack deploy` and `stack rollback`. `timeout_seconds` 0 is no limit."""

    atomic: bool = False
    detach: bool = False
    dry_run: bool = False
    message: str = ""
    prune: bool = False
    quiet: bool = False
    resolve_image: str = "never"
    run_jobs: bool = False
    timeout_seconds: float = 0.0
    with_registry_auth: bool = False


@dataclass
class Release:
    """Steps that have passed all checks.

    `headers` has the registry logins by name of a service. `number` is the revision that holds the
    lock for the steps; 0 if none was begun. `history` is the stack's, as read before.
    """

    stack: Stack
    steps: list[Step]
    headers: dict[str, dict[str, str]] = field(default_factory=dict)
    history: Json | None = None
    number: int = 0
    rollback_to: int = 0


def prepare_deploy(client: Client, stack: Stack, nodes: list[Json], settings: Settings) -> Release:
    """Plan and check the deploy of a compose file, and begin its revision. Raises CliError."""

    def attempt(history: Json | None) -> Release:
        wanted = copy.deepcopy(stack)
        why = revisions.NEEDS_SWARMD if history is None else history["Unavailable"]
        if why and settings.atomic:
            raise CliError(f"--atomic cannot be used: {why}\nNothing was deployed.")
        if why and (history is not None or settings.message):
            warn(f"warning: no revision is recorded: {why}")
        stored = deploy.read_stored(client, wanted, nodes)
        headers = logins.registry_headers(wanted, stored) if settings.with_registry_auth else {}
        if not wanted.report.errors:
            deploy.resolve_images(client, wanted, stored, settings.resolve_image, headers)
        steps = plan(wanted, stored, prune=settings.prune)
        if (
            history is not None
            and not wanted.report.errors
            and _predict(client, wanted, steps, stored)
        ):
            steps = plan(wanted, stored, prune=settings.prune)
        _raise_errors(wanted.report)
        if not why:  # the leader removes old versions when no revision needs them
            steps = [step for step in steps if not _removes_version(step)]
        release = Release(wanted, steps, headers, None if why else history)
        if history is not None and steps:
            release.number = _begin_deploy(client, release, history["Revision"], settings)
        return release

    return _attempt_when_unlocked(client, stack.name, settings, attempt)


def _removes_version(step: Step) -> bool:
    return step.action == "remove" and step.kind != "service"


def _predict(client: Client, stack: Stack, steps: list[Step], stored: Stored) -> bool:
    """Ask how the manager would store the services that have the restricted profile now.

    Without that, each of them would differ from its file. Returns whether there are any.
    """
    trial, names = copy.deepcopy([step for step in steps if not _removes_version(step)]), []
    for step in (step for step in trial if (step.action, step.kind) == ("update", "service")):
        labels = step.old["Spec"]["TaskTemplate"].get("ContainerSpec", {}).get("Labels") or {}
        if PROFILE_LABEL in labels:  # with the label, an admin's spec gets the profile too
            container = step.spec["TaskTemplate"]["ContainerSpec"]
            container.setdefault("Labels", {})[PROFILE_LABEL] = labels[PROFILE_LABEL]
            names.append(step.name)
    try:
        specs = revisions.submit(client, stack.name, trial, DryRun=True)["Specs"] if names else {}
    except ApiError as error:
        if error.code not in (403, 413):  # the real check says so
            raise
        return False
    stored.predicted = {name: specs[name] for name in names if name in specs}
    return bool(stored.predicted)


def _begin_deploy(client: Client, release: Release, after: int, settings: Settings) -> int:
    steps = [step for step in release.steps if not _removes_version(step)]
    request = {"After": after, "DryRun": settings.dry_run, "Message": settings.message}
    try:
        response = revisions.submit(client, release.stack.name, steps, **request)
    except ApiError as error:
        text = error.message.removeprefix(_FROM_DAEMON)
        if error.code == 413 and not settings.atomic:
            warn(f"warning: no revision is recorded for the stack {release.stack.name}: {text}")
        elif error.code == 403 and settings.dry_run:
            warn(f"warning: the manager has not checked the changes: {text}")
        elif error.code in (400, 403, 413):
            raise CliError(f"{text}\nNothing was deployed.") from None
        else:
            raise
        return 0
    _raise_errors(Report(response["Warnings"] if settings.dry_run else [], response["Errors"]))
    return int(response["Revision"])


def prepare_rollback(
    client: Client, name: str, target: int, settings: Settings, after: int | None = None
) -> Release:
    """Let the manager plan and check a rollback, and begin its revision. Raises CliError.

    `target` 0 is the last good revision. With `after`, that revision must still be the newest.
    """

    def attempt(history: Json | None) -> Release:
        if history is None:
            raise CliError(f"cannot run `stack rollback`: {revisions.NEEDS_SWARMD}")
        if after not in (None, history["Revision"]):
            raise CliError(f"revision {history['Revision']} has begun meanwhile, and stays")
        request = {"Revision": target, "After": history["Revision"], "RunJobs": settings.run_jobs}
        request |= {"DryRun": settings.dry_run, "Message": settings.message}
        try:
            response = client.post(revisions.stack_path(name, "/rollback"), request).json()
        except ApiError as error:
            if error.code not in (400, 403, 404, 413):
                raise
            text = error.message.removeprefix(_FROM_DAEMON)
            raise CliError(f"{text}\nNothing was rolled back.") from None
        report = Report(response["Warnings"] if settings.dry_run else [], response["Errors"])
        steps = [Step.from_json(step) for step in response["Steps"]]
        headers = _logins(steps, report, send=settings.with_registry_auth)
        _raise_errors(report, "Nothing was rolled back.")
        stack = Stack(name, report, response["Specs"])
        return Release(stack, steps, headers, history, response["Revision"], response["RollbackTo"])

    return _attempt_when_unlocked(client, name, settings, attempt)


def _logins(steps: list[Step], report: Report, *, send: bool) -> dict[str, dict[str, str]]:
    """Revisions have no logins. A service that still exists keeps its own."""
    created = [step.name for step in steps if step.action == "create"]
    if created and not send:
        text = "created without a registry login: --with-registry-auth sends yours"
        report.warn(", ".join(created), text)
    tasks = {step.name: step.spec["TaskTemplate"] for step in steps if step.spec and send}
    images = {name: task.get("ContainerSpec", {}).get("Image") for name, task in tasks.items()}
    return {name: {AUTH_HEADER: for_image(image)} for name, image in images.items() if image}


def _attempt_when_unlocked(
    client: Client, name: str, settings: Settings, attempt: Callable[[Json | None], Release]
) -> Release:
    """Call `attempt` with the history once the stack is unlocked. Retry if another deploy wins."""
    read = revisions.read_history if settings.dry_run else revisions.wait_until_unlocked
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return attempt(read(client, name))
        except ApiError as error:
            if error.code != 409:
                raise
    return attempt(read(client, name))


def _raise_errors(report: Report, ending: str = "Nothing was deployed.") -> None:
    for line in report.warnings:
        warn(f"warning: {line}")
    if report.errors:
        raise CliError("\n".join([*report.errors, ending]))


def execute(client: Client, release: Release, settings: Settings) -> None:
    """Write the steps and wait for the services, or only print the steps. Raises CliError."""
    _announce(release, settings)
    if settings.dry_run:
        for step in release.steps:
            echo("\n    ".join([f"Would {step.action} {step.kind} {step.name}", *step.details]))
        return
    name = release.stack.name
    if errors := _write_and_wait(client, release, settings):
        if settings.atomic and _is_undoable(release):
            warn("\n".join(errors))
            raise CliError(_undo(client, release, settings))
        raise CliError("\n".join([*errors, *_rollback_hint(client, release)]))
    if release.number and settings.detach:
        echo(f"Revision {release.number} has begun: see `swarmctl stack history {name}`")
    elif release.number:
        history = revisions.wait_for_outcome(client, name, release.number)
        echo(f"Revision {release.number} of the stack {name} is deployed")
        if history and history["Revision"] > release.number:
            warn(f"warning: revision {history['Revision']} has begun meanwhile")


def _announce(release: Release, settings: Settings) -> None:
    name, target = release.stack.name, release.rollback_to
    if target and release.steps:
        verb = "Would roll" if settings.dry_run else "Rolling"
        echo(f"{verb} back the stack {name} to revision {target}. Data in volumes is not touched")
    elif target:
        echo(f"Stack {name} already has the services of revision {target}")
    elif not release.steps:
        echo(f"Stack {name} is up to date")


def _write_and_wait(client: Client, release: Release, settings: Settings) -> list[str]:
    """Return why the release has failed, in lines; none if it has not."""
    lock = revisions.Lock(release.stack.name, release.number)
    try:
        deploy.apply(client, release.steps, release.headers, lock)
    except CliError as error:
        if not release.number:
            raise
        advice = [] if settings.atomic else ["Run the command again to complete it."]
        return [error.message, *advice]
    finally:
        lock.release(client)
    if settings.detach:
        return []
    updates = (step for step in release.steps if not logins.is_renewal(step))
    changed = {step.name for step in updates if step.kind == "service"}
    try:
        outcome = waiting.wait(
            client,
            release.stack,
            changed,
            quiet=settings.quiet,
            timeout_seconds=settings.timeout_seconds,
        )
    except (ApiError, ConnectError) as error:
        unknown = "All changes are written, but their outcome is not known"
        kept = ", and the stack was NOT rolled back" if settings.atomic else ""
        raise CliError(f"{error.message}\n{unknown}{kept}. Run the command again.") from None
    return outcome.failure_lines()


def _is_undoable(release: Release) -> bool:
    """A deploy without changes is rolled back only if it repeats an unsuccessful one."""
    before = (release.history or {}).get("Outcome", "")
    return bool(release.number) or before not in ("", "succeeded", "found")


def _undo(client: Client, release: Release, settings: Settings) -> str:
    """Roll the stack back after a failed deploy, and return the command's final message."""
    name, number = release.stack.name, release.number or (release.history or {})["Revision"]
    back = Settings(
        message=f"--atomic: revision {number} has failed",
        quiet=settings.quiet,
        timeout_seconds=settings.timeout_seconds,
        with_registry_auth=settings.with_registry_auth,
    )
    try:
        rollback = prepare_rollback(client, name, 0, back, after=number)
    except CliError as error:
        return f"{error.message}\nThe deploy has failed, and the stack {name} was NOT rolled back."
    try:
        execute(client, rollback, back)
    except CliError as error:
        return f"{error.message}\nThe deploy has failed, and so has the rollback of {name}."
    return (
        f"The deploy has failed, and the stack {name} is back at revision {rollback.rollback_to}."
    )


def _rollback_hint(client: Client, release: Release) -> list[str]:
    """Return lines that say which services are on which revision, and how to go back."""
    name = release.stack.name
    lines = [f"The stack stays deployed: see `swarmctl stack ps {name}` and `stack logs`."]
    try:
        history = release.history and revisions.read_history(client, name)
    except (ApiError, ConnectError):
        history = None
    if not history or not history["Revisions"]:
        return lines
    lines += [f"  {line}" for line in revision_lines(history)]
    if history["RollbackTo"] and not release.rollback_to:
        lines.append(f"To go back: swarmctl stack rollback {name} {history['RollbackTo']}")
    return lines


def revision_lines(history: Json) -> list[str]:
    """Return a line like "on revision 2: shop_db, shop_web" for each group of services."""
    groups: dict[int, list[str]] = defaultdict(list)
    for service, number in history["Services"].items():
        groups[number].append(service)
    return [
        f"{f'on revision {number}' if number else 'changed by hand'}: {', '.join(groups[number])}"
        for number in sorted(groups, reverse=True)
    ]
