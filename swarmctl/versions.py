"""Versions of secrets and configs, which a swarm cannot change once they are stored.

The first version has the plain name. Later ones are `NAME.v2`, `NAME.v3`, and name the first in a
label. Neither says anything about the content, so nobody can test guesses of a secret against them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from swarmctl.client import Client
from swarmctl.errors import ApiError, CliError
from swarmctl.output import warn
from swarmd.base.labels import VERSION_OF_LABEL
from swarmd.gocompat.times import parse_time
from swarmd.stackplan.steps import stack_of as stack_of

Json = dict[str, Any]
KINDS = ("secret", "config")
NAME_CHARS_MAX = 64
_NUMBER = re.compile(r"\.v(\d+)$")
_ENDED = ("complete", "shutdown", "failed", "rejected", "orphaned", "remove")


def base_name(stored: Json) -> str:
    """Return the name that all versions of a secret or config share."""
    spec = stored["Spec"]
    return str((spec.get("Labels") or {}).get(VERSION_OF_LABEL) or spec["Name"])


def versions_of(name: str, stored: Iterable[Json]) -> list[Json]:
    """Return the versions of `name` among the API's secrets or configs. The newest is the last."""
    return sorted((version for version in stored if base_name(version) == name), key=_created_at)


def _created_at(stored: Json) -> float:
    return parse_time(stored.get("CreatedAt", "")) or 0


def named(kind: str, name: str, stored: Sequence[Json]) -> list[Json]:
    """Return what `name` stands for, the newest last: its owner's versions, or one version.

    Any stack can label a secret as a version, or take a name that has become free. So the oldest
    version decides: if it has the plain name, its stack (or no stack) is the owner. Raises CliError
    if there is no such version, and several could be the owner.
    """
    found = [version for version in stored if name in (base_name(version), version["Spec"]["Name"])]
    found.sort(key=_created_at)
    owners = {stack_of(version) for version in found}
    if found and found[0]["Spec"]["Name"] == name:
        owners = {stack_of(found[0])}
    if len(owners) > 1:
        names = ", ".join(version["Spec"]["Name"] for version in found)
        raise CliError(f"{kind} {name}: has versions of several stacks. Name one: {names}")
    found = [version for version in found if stack_of(version) in owners]
    return versions_of(name, found) or found


def next_version(spec: Json, stored: Sequence[Json]) -> Json:
    """Return `spec` as a new version, with a name that none of the `stored` objects has."""
    name, taken = spec["Name"], {version["Spec"]["Name"] for version in stored}
    known = [version["Spec"]["Name"] for version in versions_of(name, stored)]
    if not known and name not in taken:
        return spec
    numbers = [int(found[1]) for known_name in known if (found := _NUMBER.search(known_name))]
    number = max(numbers, default=1) + 1
    while (new := f"{name[: NAME_CHARS_MAX - len(str(number)) - 2]}.v{number}") in taken:
        number += 1
    return spec | {"Name": new, "Labels": {**spec.get("Labels", {}), VERSION_OF_LABEL: name}}


def name_prefix(name: str) -> str:
    """Return the prefix that the names of all versions of `name` share.

    A long name is truncated to leave space for a suffix such as `.v2`.
    """
    return name[: NAME_CHARS_MAX - len(".v999999")]


def has_content(client: Client, kind: str, stored: Json, spec: Json) -> bool:
    """Whether a stored secret or config has the data, driver and templating of `spec`.

    Managers never return a secret's data. But they refuse an update with other data before they
    look at its version, so an update with the impossible version 0 compares and writes nothing.
    """
    old = stored["Spec"]
    if any((old.get(field) or {}) != spec.get(field, {}) for field in ("Driver", "Templating")):
        return False
    if kind == "config" or "Data" not in spec:
        return bool(old.get("Data") == spec.get("Data"))
    try:
        client.post(
            f"/secrets/{stored['ID']}/update", old | {"Data": spec["Data"]}, {"version": "0"}
        )
    except ApiError as error:
        if "only updates to Labels are allowed" in error.message:
            return False
        if "update out of sequence" not in error.message:
            raise
    return True


def references(kind: str, service_spec: Json) -> Iterator[Json]:
    """Yield a ServiceSpec's references to secrets or configs."""
    container = service_spec["TaskTemplate"].get("ContainerSpec") or {}
    yield from container.get(f"{kind.title()}s") or ()


def point_to(kind: str, service_spec: Json, name: str, version_name: str, version_id: str) -> None:
    """Make a ServiceSpec use another version where it uses `name`. The files keep their paths."""
    for reference in references(kind, service_spec):
        if reference[f"{kind.title()}Name"] == name:
            reference |= {f"{kind.title()}Name": version_name, f"{kind.title()}ID": version_id}
            if "Runtime" in reference:
                privileges = service_spec["TaskTemplate"]["ContainerSpec"]["Privileges"]
                privileges["CredentialSpec"] = {"Config": version_id}


def unused(kind: str, old_versions: Iterable[Json], services: Iterable[Json]) -> list[Json]:
    """Return those of `old_versions` that none of the API's `services` needs, even to roll back."""
    specs = [
        service[field]
        for service in services
        for field in ("Spec", "PreviousSpec")
        if field in service
    ]
    needed = {use[f"{kind.title()}Name"] for spec in specs for use in references(kind, spec)}
    return [version for version in old_versions if version["Spec"]["Name"] not in needed]


def family_of(version: Json, stored: Iterable[Json]) -> list[Json]:
    """Return the versions with the same name and owner as `version`. The newest is the last."""
    found = versions_of(base_name(version), stored)
    return [candidate for candidate in found if stack_of(candidate) == stack_of(version)]


def remove_unused(client: Client, kind: str, old_versions: Sequence[Json]) -> list[Json]:
    """Remove those of `old_versions` that no service, revision or task needs. Returns the rest."""
    gone = unused(kind, old_versions, client.get("/services").json() or []) if old_versions else []
    # After a paused update, tasks can be older than the previous spec.
    tasks = client.get("/tasks").json() or [] if gone else []
    live = [task for task in tasks if task["Status"]["State"] not in _ENDED]
    gone = unused(kind, gone, ({"Spec": {"TaskTemplate": task["Spec"]}} for task in live))
    kept = _kept_by_revisions(client) if gone else set()
    gone = [version for version in gone if version["ID"] not in kept]
    for candidate in gone:
        try:
            client.delete(f"/{kind}s/{candidate['ID']}")
        except ApiError as error:
            if error.code != 404:  # the leader removes them, too
                warn(f"failed to remove {kind} {candidate['Spec']['Name']}: {error.message}")
        else:
            warn(f"Removed {kind} {candidate['Spec']['Name']}, which no rollback needs any more")
    return [version for version in old_versions if version not in gone]


def _kept_by_revisions(client: Client) -> set[str]:
    try:
        return {id for stack in client.get("/swarmd/stacks").json() for id in stack["Keeps"]}
    except ApiError as error:
        if error.code not in (403, 404):  # as from a manager without revisions
            raise
        return set()


def remove_displaced(client: Client, service: Json) -> None:
    """Remove the old versions that `service` kept only for a rollback, now that it was updated.

    A swarmd leader would do so a little later. This is for the swarms that a Docker Engine manager
    leads.
    """
    for kind in KINDS if "PreviousSpec" in service else ():
        before, after = (
            {use[f"{kind.title()}Name"] for use in references(kind, service[field])}
            for field in ("PreviousSpec", "Spec")
        )
        if before - after and any(_NUMBER.search(name) for name in after):
            stored = client.get(f"/{kind}s").json() or []
            old = [version for version in stored if version["Spec"]["Name"] in before - after]
            remove_unused(client, kind, [e for e in old if e != family_of(e, stored)[-1]])
