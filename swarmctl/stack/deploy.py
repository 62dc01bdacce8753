"""The calls of a deploy: read what the swarm has, and carry out the steps."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import groupby
from operator import attrgetter

from swarmctl import versions
from swarmctl.client import Client
from swarmctl.commands.lookup import path_of
from swarmctl.commands.service.references import pin_image
from swarmctl.commands.service.schedule import is_scheduled
from swarmctl.errors import ApiError, CliError
from swarmctl.options import filter_query
from swarmctl.output import echo, warn
from swarmctl.stack.compose import Json
from swarmctl.stack.context import PREDEFINED_NETWORKS
from swarmctl.stack.convert import Stack
from swarmctl.stack.logins import is_renewal, warn_of_lookups
from swarmctl.stack.plan import Stored, candidate_versions, used_networks
from swarmctl.stack.readiness import has_failed_permanently
from swarmctl.stack.revisions import Lock
from swarmctl.versions import stack_of
from swarmd.base.labels import IMAGE_LABEL, NAMESPACE_LABEL
from swarmd.stackplan.steps import Step

POLL_SECONDS = 0.3
UPDATE_ATTEMPTS = 5
CONNECTIONS_MAX = 8
_VERBS = {"create": "Creating", "update": "Updating", "remove": "Removing"}


def list_of(client: Client, kind: str, stack: str, *filters: tuple[str, str]) -> list[Json]:
    """Return a stack's services, tasks, networks, secrets or configs. `kind` is the singular."""
    query = filter_query([("label", f"{NAMESPACE_LABEL}={stack}"), *filters])
    return client.get(f"/{kind}s", query).json() or []


def read_stored(client: Client, stack: Stack, nodes: list[Json]) -> Stored:
    """Return what the swarm has of all that matters to `stack`. Writes nothing."""
    stored = Stored(client.get("/services").json() or [], nodes=nodes)
    listed = sorted(
        client.get("/networks").json() or [], key=lambda network: network["Scope"] == "swarm"
    )
    stored.networks = {network["Name"]: network for network in listed}
    for name in used_networks(stack).intersection(PREDEFINED_NETWORKS):
        # The list has the engine's own network of this name, and services use the swarm's.
        found = client.get(path_of("network", name), {"scope": "swarm"}).json()
        stored.networks[name] = found | {"Scope": "swarm"}
    stored.files = {kind: client.get(f"/{kind}s").json() or [] for kind in versions.KINDS}
    for (kind, name), spec in stack.files.items():
        for old in candidate_versions(stack.name, kind, name, stored):
            if versions.has_content(client, kind, old, spec):
                stored.unchanged.add(old["ID"])
                break
    own = [service for service in stored.services if stack_of(service) == stack.name]
    jobs = [("service", service["ID"]) for service in own if "JobStatus" in service]
    tasks = list_of(client, "task", stack.name, *jobs) if jobs else []
    for service in own:
        if (service.get("UpdateStatus") or {}).get("State") == "paused":
            stored.resend[service["Spec"]["Name"]] = "its paused update resumes"
        elif (
            "JobStatus" in service
            and not is_scheduled(service)
            and has_failed_permanently(service, tasks)
        ):
            stored.resend[service["Spec"]["Name"]] = "the job has failed, and runs again"
    return stored


def resolve_images(
    client: Client, stack: Stack, stored: Stored, when: str, headers: Mapping[str, dict[str, str]]
) -> None:
    """Give the stack's images their digests and platforms. `when` is always, changed or never.

    An image that is not looked up, or not found, stays as stored if its name is the same.
    """
    old_specs = {service["Spec"]["Name"]: service["Spec"] for service in stored.services}
    pinned: dict[str, Json | None] = {}
    errors: dict[str, str] = {}
    for spec in stack.services.values():
        task, old = spec["TaskTemplate"], old_specs.get(spec["Name"], {})
        image = task["ContainerSpec"]["Image"]
        same = (old.get("Labels") or {}).get(IMAGE_LABEL) == spec["Labels"][IMAGE_LABEL]
        found = None
        if when == "always" or (when == "changed" and not same):
            if image not in pinned:
                probe = {"ContainerSpec": {"Image": image}}
                try:
                    pin_image(client, probe, headers.get(spec["Name"], {}))
                    pinned[image] = probe
                except CliError as error:
                    pinned[image], errors[image] = None, error.message
            found = pinned[image]
        if found := found or (old["TaskTemplate"] if same else None):
            task["ContainerSpec"]["Image"] = found["ContainerSpec"]["Image"]
            if platforms := (found.get("Placement") or {}).get("Platforms"):
                task["Placement"].setdefault("Platforms", platforms)
    warn_of_lookups(errors, headers)


def apply(
    client: Client, steps: Sequence[Step], headers: Mapping[str, dict[str, str]], lock: Lock
) -> None:
    """Carry out the steps, and print each as docker does. Raises CliError if one fails."""
    for batch, group in groupby(steps, key=attrgetter("batch")):
        waiting = deque(group)
        # Each connection through ssh is a login of its own.
        count = (
            min(len(waiting), CONNECTIONS_MAX) if batch and client.endpoint.scheme != "ssh" else 1
        )
        work = partial(_apply_queued, waiting, steps, headers, lock)
        with ExitStack() as stack:
            others = [stack.enter_context(closing(client.clone())) for _ in range(count - 1)]
            pool = stack.enter_context(ThreadPoolExecutor())
            futures = [pool.submit(work, other) for other in others]
            work(client)
        for future in futures:
            future.result()


def _apply_queued(
    waiting: deque[Step],
    steps: Sequence[Step],
    headers: Mapping[str, dict[str, str]],
    lock: Lock,
    client: Client,
) -> None:
    """Carry out `waiting` steps until there are none. An error ends the other workers, too."""
    while True:
        try:
            step = waiting.popleft()
        except IndexError:
            return
        suffix = (
            f" (id: {step.old['ID']})" if (step.action, step.kind) == ("update", "service") else ""
        )
        verb = "Sending the registry login to" if is_renewal(step) else _VERBS[step.action]
        echo(f"{verb} {step.kind} {step.name}{suffix}")
        try:
            lock.keep(client)
            response = _write(
                client, step, headers.get(step.name) if step.kind == "service" else None
            )
        except BaseException as error:
            waiting.clear()
            if isinstance(error, ApiError):
                raise CliError(
                    f"failed to {step.action} {step.kind} {step.name}: {error}"
                ) from None
            raise
        if step.action == "create" and step.kind in versions.KINDS:
            for later in steps:
                if later.kind == "service" and later.spec:
                    versions.point_to(step.kind, later.spec, step.name, step.name, response["ID"])
        for warning in response.get("Warnings") or ():
            client.warned.add(warning)
            warn(warning)


def _write(client: Client, step: Step, headers: dict[str, str] | None) -> Json:
    if step.action == "create":
        return client.post(f"/{step.kind}s/create", step.spec, headers=headers).json() or {}
    path, old = path_of(step.kind, step.old["ID"]), step.old
    if step.action == "remove":
        try:
            client.delete(path)
        except ApiError as error:
            if error.code != 404:  # the leader removes old versions, too
                raise
        return {}
    attempts = 1
    while True:
        query = {"version": str(old["Version"]["Index"])}
        try:
            return client.post(f"{path}/update", step.spec, query, headers).json() or {}
        except ApiError as error:
            if "update out of sequence" not in error.message or attempts == UPDATE_ATTEMPTS:
                raise
            # Managers also write to a service. Only a changed spec is a conflict.
            old, attempts = client.get(path).json(), attempts + 1
            if old["Spec"] != step.old["Spec"]:
                raise
