"""`secret rotate` and `config rotate`: a new version, the services updated, old versions removed.

Each step follows from what the swarm has stored, so the same command completes a rotation that was
interrupted or has failed. Versions are named and compared as by stacks: see `swarmctl.versions`.
"""

from __future__ import annotations

import copy
from base64 import b64encode
from collections.abc import Sequence

from swarmctl import versions
from swarmctl.client import Client
from swarmctl.commands.lookup import fetch_service, path_of
from swarmctl.commands.service import converging
from swarmctl.commands.service.schedule import is_scheduled
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import one_of
from swarmctl.options import Options, filter_query
from swarmctl.output import echo, warn
from swarmctl.versions import Json

UPDATE_ATTEMPTS = 5
# If all tasks already had the new version, the update never pauses, even if they keep failing.
FAILURES_MAX = 3


def rotate(client: Client, options: Options, kind: str, reference: str, data: bytes) -> None:
    """Make `data` the content of a secret or config. `reference` names it or one of its versions.

    Raises CliError, after all other services were updated, if some do not run with it.
    """
    stored = client.get(f"/{kind}s").json() or []
    family = _family(kind, reference, stored)
    newest = _newest(client, kind, family[-1], stored, data)
    old = [version for version in family if version["ID"] != newest["ID"]]
    errors: dict[str, str] = {}
    rolling = []
    for service in sorted(client.get("/services").json() or [], key=_name):
        try:
            if _update(client, options, kind, service, old, newest):
                rolling.append(_name(service))
        except CliError as error:
            errors[_name(service)] = error.message
    for name in () if options["detach"] else rolling:
        try:
            converging.wait(client, name, options["quiet"], failures_max=FAILURES_MAX)
        except CliError as error:
            errors[name] = error.message
    base = versions.base_name(newest)
    if stack := versions.stack_of(newest):
        warn(
            f"{kind} {base} belongs to the stack {stack}: put the new content into its source, "
            "too, or the next deploy brings the old content back"
        )
    if errors:
        lines = [f"service {name}: {text}" for name, text in errors.items()]
        advice = (
            f"The rotation of {base} is not complete, and its old versions are kept. Run it again, "
            "with the same or with other content, or use `swarmctl service rollback`."
        )
        raise CliError("\n".join([*lines, advice]))
    for old_version in versions.remove_unused(client, kind, old):
        echo(f"Keeping {kind} {_name(old_version)} while a service or its rollback needs it")


def _name(stored: Json) -> str:
    return str(stored["Spec"]["Name"])


def _family(kind: str, reference: str, stored: Sequence[Json]) -> list[Json]:
    found = [candidate for candidate in stored if candidate["ID"] == reference]
    if not (found := found or versions.named(kind, reference, stored)):
        hint = one_of(kind, reference, map(versions.base_name, stored))
        raise CliError(f"no such {kind}: {reference}; {hint}")
    return versions.family_of(found[-1], stored)


def _newest(client: Client, kind: str, last: Json, stored: Sequence[Json], data: bytes) -> Json:
    """Return the version that has `data`: `last`, or a new one with its labels and templating."""
    if driver := (last["Spec"].get("Driver") or {}).get("Name"):
        raise CliError(f"{kind} {_name(last)} comes from the driver {driver}: change it there")
    spec = last["Spec"] | {"Name": versions.base_name(last), "Data": b64encode(data).decode()}
    if versions.has_content(client, kind, last, spec):
        echo(f"{kind.title()} {_name(last)} has this content already")
        return last
    spec = versions.next_version(spec, stored)
    echo(f"Creating {kind} {spec['Name']}")
    return {"ID": client.post(f"/{kind}s/create", spec).json()["ID"], "Spec": spec}


def _update(
    client: Client, options: Options, kind: str, service: Json, old: Sequence[Json], newest: Json
) -> bool:
    """Make a service use the `newest` version, not `old` ones. Returns whether to wait for it."""
    attempts = 1
    while True:
        spec = copy.deepcopy(service["Spec"])
        for version in old:
            versions.point_to(kind, spec, _name(version), _name(newest), newest["ID"])
        if spec == service["Spec"]:
            state = _state_of_rotation(kind, service, old, newest)
            if state != "paused":
                return state == "updating"
            _require_recovery(client, service)
        if "JobStatus" in service and not is_scheduled(service) and not options["run-jobs"]:
            warn(
                f"job {_name(service)} keeps the old {kind}, since an update would run it: "
                "rotate again with --run-jobs if it should"
            )
            return False
        if attempts == 1:
            echo(f"Updating service {_name(service)}")
        query = {"version": str(service["Version"]["Index"]), "registryAuthFrom": "spec"}
        try:
            response = client.post(f"{path_of('service', service['ID'])}/update", spec, query)
        except ApiError as error:
            if "update out of sequence" not in error.message or attempts == UPDATE_ATTEMPTS:
                raise
            service, attempts = fetch_service(client, service["ID"]), attempts + 1
            continue
        for warning in (response.json() or {}).get("Warnings") or ():
            warn(warning)
        return True


def _require_recovery(client: Client, service: Json) -> None:
    """Raise CliError unless a paused update's new tasks run. Resuming it would stop more tasks."""
    query = filter_query([("service", service["ID"]), ("_up-to-date", "true")])
    tasks = client.get("/tasks", query).json() or []
    wanted = [task for task in tasks if task["DesiredState"] in ("ready", "running")]
    if any(task["Status"]["State"] != "running" for task in wanted):
        raise CliError(
            "its update is paused, and its new tasks still do not run: see "
            f"`swarmctl task why {_name(service)}`"
        )


def _state_of_rotation(kind: str, service: Json, old: Sequence[Json], newest: Json) -> str:
    """Return the state of a service's update if that leads from an `old` version to `newest`."""
    uses_newest = not versions.unused(kind, [newest], [{"Spec": service["Spec"]}])
    if uses_newest and len(versions.unused(kind, old, [service])) < len(old):
        return str((service.get("UpdateStatus") or {}).get("State", ""))
    return ""
