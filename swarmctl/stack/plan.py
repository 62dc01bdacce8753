"""Compare a stack with what the swarm has stored, and list the steps between them. Pure.

The steps follow from the stored objects alone, so a deploy that was cut short is completed by the
next one.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from dataclasses import dataclass, field

from swarmctl import versions
from swarmctl.commands.service.extensions import limitations
from swarmctl.errors import CliError
from swarmctl.stack.checks import check_stack
from swarmctl.stack.compose import Json
from swarmctl.stack.convert import Stack
from swarmd.base.labels import VERSION_OF_LABEL
from swarmd.stackplan.steps import (
    Step,
    StoredServices,
    change_lines,
    name_of,
    service_steps,
    stack_of,
)


@dataclass
class Stored(StoredServices):
    """What the swarm has, as the REST API lists it: objects of all stacks and of none.

    `files` has the secrets and the configs by kind. `unchanged` has the ids of those whose content
    is the wanted one.
    """

    nodes: list[Json] = field(default_factory=list)
    files: dict[str, list[Json]] = field(default_factory=lambda: {"secret": [], "config": []})
    unchanged: set[str] = field(default_factory=set)


def candidate_versions(stack: str, kind: str, name: str, stored: Stored) -> list[Json]:
    """Return the versions of a secret or config that a deploy may find unchanged, the best first.

    They are the newest one, and before it those that the stack's services use, which are older
    after a rollback. Versions of others count only if the stack has none.
    """
    found = versions.versions_of(name, stored.files[kind])
    found = [version for version in found if stack_of(version) == stack] or found
    specs = (service["Spec"] for service in stored.services if stack_of(service) == stack)
    uses = {use[f"{kind.title()}ID"] for spec in specs for use in versions.references(kind, spec)}
    in_use = [version for version in reversed(found) if version["ID"] in uses]
    return in_use + [version for version in found[-1:] if version not in in_use]


def plan(stack: Stack, stored: Stored, *, prune: bool = False) -> list[Step]:
    """Return the steps in order. They are invalid if planning adds errors to the stack's report.

    `prune` removes the stack's services that the file does not have.
    """
    check_stack(stack)
    specs = copy.deepcopy(stack.services)
    steps = list(_network_steps(stack, stored))
    current: set[str] = set()
    for kind in versions.KINDS:
        steps += _file_steps(stack, stored, kind, specs, current)
    steps += service_steps(stack.name, specs, stored, stack.report, prune=prune)
    names = {spec["Name"] for spec in specs.values()}
    steps.sort(key=lambda step: step.kind != "service" or step.name in names)  # pruning is first
    for key, spec in specs.items():
        for text in limitations(spec, stored.nodes):
            stack.report.warn(f"services.{key}", text)
    staying = {name_of(service): service for service in stored.services}
    for step in (step for step in steps if step.kind == "service"):
        staying.pop(step.name, None)
        if step.action != "remove":
            previous = {"PreviousSpec": step.old["Spec"]} if step.old else {}
            staying[step.name] = {"Spec": step.spec, **previous}
    # After a paused update, tasks and a rollback still need the last good version.
    paused = any(
        _is_paused(service) for service in stored.services if stack_of(service) == stack.name
    )
    for kind in () if paused else versions.KINDS:
        old = _old_versions(stack.name, stored.files[kind], kind, steps, current)
        for version in versions.unused(kind, old, staying.values()):
            steps.append(Step("remove", kind, name_of(version), old=version))
    return steps


def _is_paused(service: Json) -> bool:
    return (service.get("UpdateStatus") or {}).get("State") in ("paused", "rollback_paused")


def _network_steps(stack: Stack, stored: Stored) -> Iterator[Step]:
    for name in sorted(used_networks(stack)):
        old, wanted = stored.networks.get(name), stack.networks.get(name)
        path = f"network {name}"
        if old is not None and old["Scope"] != "swarm":
            text = f'exists, but is not in the right scope: "{old["Scope"]}" instead of "swarm"'
            stack.report.refuse(path, f"{text}. Remove it, or choose another name")
        elif wanted is None:
            if old is None:
                advice = f"swarmctl network create --driver overlay {name}"
                stack.report.refuse(
                    path, f"is declared as external, but could not be found: {advice}"
                )
        elif old is None and _is_ipv6_overlay(wanted):
            text = (
                "overlay networks have only IPv4 addresses: remove `enable_ipv6` and the IPv6 "
                "subnets. Published ports still accept IPv6 clients"
            )
            stack.report.refuse(path, text)
        elif old is None:
            yield Step("create", "network", name, wanted, details=change_lines({}, wanted))
        elif changed := _network_changes(old, wanted):
            text = f"keeps its {', '.join(changed)}: a network changes only by being removed first"
            stack.report.warn(path, text)


def used_networks(stack: Stack) -> set[str]:
    """Return the names of the networks that the stack's services are in."""
    tasks = (spec["TaskTemplate"] for spec in stack.services.values())
    return {network["Target"] for task in tasks for network in task.get("Networks", ())}


def _subnets(network: Json) -> set[str]:
    return {pool.get("Subnet", "") for pool in (network.get("IPAM") or {}).get("Config") or ()}


def _is_ipv6_overlay(network: Json) -> bool:
    has_subnet = any(":" in subnet for subnet in _subnets(network))
    return network["Driver"] == "overlay" and ("EnableIPv6" in network or has_subnet)


def _network_changes(old: Json, wanted: Json) -> list[str]:
    same = {
        "driver": old.get("Driver") in ("", wanted["Driver"]),  # "" until it is allocated
        "setting `internal`": bool(old.get("Internal")) == ("Internal" in wanted),
        "setting `attachable`": bool(old.get("Attachable")) == ("Attachable" in wanted),
        "setting `enable_ipv6`": bool(old.get("EnableIPv6")) == ("EnableIPv6" in wanted),
        "driver_opts": wanted.get("Options", {}).items() <= (old.get("Options") or {}).items(),
        "subnets": _subnets(wanted) <= _subnets(old),
        "labels": stack_of(old) != stack_of(wanted) or old["Labels"] == wanted["Labels"],
    }
    return [name for name, equal in same.items() if not equal]


def _file_steps(
    stack: Stack, stored: Stored, kind: str, specs: dict[str, Json], current: set[str]
) -> Iterator[Step]:
    """Yield the steps for secrets or configs, and make `specs` use the right versions.

    The ids of stored versions that stay current are added to `current`.
    """
    listed, chosen = stored.files[kind], {}
    uses = (use for spec in specs.values() for use in versions.references(kind, spec))
    names = {use[f"{kind.title()}Name"] for use in uses}
    for name in sorted(names | {name for file_kind, name in stack.files if file_kind == kind}):
        wanted = stack.files.get((kind, name))
        if wanted is None:
            old = _external(stack, kind, name, listed)
        else:
            found = candidate_versions(stack.name, kind, name, stored)
            same = [version for version in found if version["ID"] in stored.unchanged]
            old = next(iter(same or found), None)
        if wanted is not None and (old is None or old["ID"] not in stored.unchanged):
            new = versions.next_version(wanted, listed)
            details = [f"its content differs from {name_of(old)}"] if old else []
            yield Step("create", kind, new["Name"], new, details=details)
            chosen[name] = new["Name"], ""
        elif old is None:
            if not any(line.startswith(f"{kind}s.") for line in stack.report.errors):
                text = f"is declared as external, but could not be found: swarmctl {kind} create"
                stack.report.refuse(f"{kind} {name}", f"{text} {name} FILE")
            continue
        else:
            chosen[name] = name_of(old), old["ID"]
            current.add(old["ID"])
            if wanted is not None and stack_of(old) == stack.name:
                yield from _relabel(kind, old, wanted["Labels"])
    for name in reversed(chosen):  # handle the file's own `a.v2` before `a` is renamed to `a.v2`
        for spec in specs.values():
            versions.point_to(kind, spec, name, *chosen[name])


def _external(stack: Stack, kind: str, name: str, listed: list[Json]) -> Json | None:
    """Return the newest version made by the name's owner: other stacks may have their own."""
    try:
        found = versions.named(kind, name, listed)
    except CliError as error:
        stack.report.refuse(*error.message.split(": ", 1))
        found = versions.versions_of(name, listed)
    return found[-1] if found else None


def _relabel(kind: str, old: Json, labels: Json) -> Iterator[Step]:
    before = old["Spec"]["Labels"]
    after = labels | {key: before[key] for key in before if key == VERSION_OF_LABEL}
    if details := change_lines({"Labels": before}, {"Labels": after}):
        yield Step("update", kind, name_of(old), old["Spec"] | {"Labels": after}, old, details)


def _old_versions(
    stack: str, listed: list[Json], kind: str, steps: list[Step], current: set[str]
) -> Iterator[Json]:
    """Yield the stack's secrets or configs that have a successor, or get one by `steps`."""
    own = [candidate for candidate in listed if stack_of(candidate) == stack]
    created = [step for step in steps if (step.action, step.kind) == ("create", kind)]
    renewed = {versions.base_name({"Spec": step.spec}) for step in created}
    for name in sorted({versions.base_name(version) for version in own}):
        found = versions.versions_of(name, own)
        yield from (e for e in (found if name in renewed else found[:-1]) if e["ID"] not in current)
