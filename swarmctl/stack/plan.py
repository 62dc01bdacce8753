"""Compare a stack with what the swarm has stored, and list the steps between them. Pure.

The steps follow from the stored objects alone, so a deploy that was cut short is completed by the
next one.
"""

from __future__ import annotations

import copy
import graphlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from swarmctl import versions
from swarmctl.commands.service.extensions import limitations
from swarmctl.errors import CliError
from swarmctl.stack.checks import check_stack
from swarmctl.stack.compose import Json
from swarmctl.stack.convert import Stack
from swarmctl.stack.diff import differences
from swarmctl.stack.ports import clashes, published_ports
from swarmctl.versions import stack_of
from swarmd.base.labels import PROFILE_LABEL, RAW_SOCKETS, VERSION_OF_LABEL, dependencies_of


@dataclass
class Stored:
    """What the swarm has, as the REST API lists it: objects of all stacks and of none.

    `networks` has networks by name, `files` the secrets and the configs by kind. `unchanged`
    has the ids of those secrets and configs whose content is the wanted one. `resend` has, by name
    of a service, a reason to update it even if its spec is the same.
    """

    services: list[Json] = field(default_factory=list)
    nodes: list[Json] = field(default_factory=list)
    networks: dict[str, Json] = field(default_factory=dict)
    files: dict[str, list[Json]] = field(default_factory=lambda: {"secret": [], "config": []})
    unchanged: set[str] = field(default_factory=set)
    resend: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Step:
    """One write: `action` is create, update or remove; `kind` network, secret, config or service.

    `spec` is the body of the request. In it, the id of a secret or config that is still to be
    created is "". `old` is the stored object. `details` are lines for people, without secrets.
    Neighbouring steps with the same `batch`, other than 0, can be carried out side by side.
    """

    action: str
    kind: str
    name: str
    spec: Json = field(default_factory=dict)
    old: Json = field(default_factory=dict)
    details: Sequence[str] = ()
    batch: int = 0


def current_version(stack: str, name: str, stored: Iterable[Json]) -> Json | None:
    """Return the newest version of a secret or config; the stack's own, if it has one."""
    found = versions.versions_of(name, stored)
    found = [each for each in found if stack_of(each) == stack] or found
    return found[-1] if found else None


def plan(stack: Stack, stored: Stored, *, prune: bool = False) -> list[Step]:
    """Return the steps in their order. They are void if the stack's report has errors afterwards.

    `prune` removes the stack's services that the file does not have.
    """
    check_stack(stack)
    specs = copy.deepcopy(stack.services)
    names = {spec["Name"] for spec in specs.values()}
    left = [s for s in stored.services if stack_of(s) == stack.name and _name(s) not in names]
    steps = [Step("remove", "service", _name(each), old=each) for each in left if prune]
    if left and not prune:
        text = "no longer in the file, and kept: --prune removes such services"
        stack.report.warn(", ".join(sorted(map(_name, left))), text)
    staying = {_name(each): each for each in stored.services if not prune or each not in left}
    steps += _network_steps(stack, stored)
    current: set[str] = set()
    for kind in versions.KINDS:
        steps += _file_steps(stack, stored, kind, specs, current)
    for batch, key in _order(stack, staying):
        own = _service_steps(stack, stored, key, specs[key], staying.get(specs[key]["Name"]))
        steps += [step if step.action == "remove" else replace(step, batch=batch) for step in own]
        for text in limitations(specs[key], stored.nodes):
            stack.report.warn(f"services.{key}", text)
    for step in steps:
        if step.kind == "service" and step.action != "remove":
            previous = {"PreviousSpec": step.old["Spec"]} if step.old else {}
            staying[step.name] = {"Spec": step.spec, **previous}
    # After a paused update, tasks and a rollback still need the last good version.
    paused = any(_is_paused(each) for each in stored.services if stack_of(each) == stack.name)
    for kind in () if paused else versions.KINDS:
        old = _old_versions(stack.name, stored.files[kind], kind, steps, current)
        for each in versions.unused(kind, old, staying.values()):
            steps.append(Step("remove", kind, _name(each), old=each))
    return steps


def _name(stored: Json) -> str:
    return str(stored["Spec"]["Name"])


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
                "subnets. Published ports answer IPv6 clients all the same"
            )
            stack.report.refuse(path, text)
        elif old is None:
            yield Step("create", "network", name, wanted, details=_lines({}, wanted))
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
    for name in sorted(names | {name for each, name in stack.files if each == kind}):
        wanted = stack.files.get((kind, name))
        if wanted is None:
            old = _external(stack, kind, name, listed)
        else:
            old = current_version(stack.name, name, listed)
        if wanted is not None and (old is None or old["ID"] not in stored.unchanged):
            new = versions.next_version(wanted, listed)
            details = [f"its content differs from {_name(old)}"] if old else []
            yield Step("create", kind, new["Name"], new, details=details)
            chosen[name] = new["Name"], ""
        elif old is None:
            if not any(line.startswith(f"{kind}s.") for line in stack.report.errors):
                text = f"is declared as external, but could not be found: swarmctl {kind} create"
                stack.report.refuse(f"{kind} {name}", f"{text} {name} FILE")
            continue
        else:
            chosen[name] = _name(old), old["ID"]
            current.add(old["ID"])
            if wanted is not None and stack_of(old) == stack.name:
                yield from _relabel(kind, old, wanted["Labels"])
    for name in reversed(chosen):  # `a.v2` of the file first, before `a` comes to be called so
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
    if details := _lines({"Labels": before}, {"Labels": after}):
        yield Step("update", kind, _name(old), old["Spec"] | {"Labels": after}, old, details)


def _old_versions(
    stack: str, listed: list[Json], kind: str, steps: list[Step], current: set[str]
) -> Iterator[Json]:
    """Yield the stack's secrets or configs that have a successor, or get one by `steps`."""
    own = [each for each in listed if stack_of(each) == stack]
    created = [step for step in steps if (step.action, step.kind) == ("create", kind)]
    renewed = {versions.base_name({"Spec": step.spec}) for step in created}
    for name in sorted({versions.base_name(each) for each in own}):
        found = versions.versions_of(name, own)
        yield from (e for e in (found if name in renewed else found[:-1]) if e["ID"] not in current)


def _order(stack: Stack, staying: dict[str, Json]) -> list[tuple[int, str]]:
    """Return (batch, key) of the services, each after its dependencies and its ports' old holders.

    A job must have begun its new run before the services that wait for it get new tasks.
    """
    keys = {spec["Name"]: key for key, spec in stack.services.items()}
    held = {
        name: published_ports(each["Spec"])
        + published_ports(each["Spec"] | {"EndpointSpec": each.get("Endpoint")})
        for name, each in staying.items()
    }
    wanted = held | {name: published_ports(stack.services[key]) for name, key in keys.items()}
    graph: dict[str, list[str]] = {}
    for name, key in keys.items():
        try:
            graph[name] = [each.service for each in dependencies_of(stack.services[key]["Labels"])]
        except ValueError as error:
            stack.report.refuse(f"services.{key}", str(error))
            return []
        for other in wanted if wanted[name] else ():
            if other == name:
                continue
            if ports := clashes(wanted[name], wanted[other]):
                stack.report.refuse(f"services.{key}.ports", f"{other} publishes {ports[0]}, too")
            elif clashes(wanted[name], held.get(other, [])):
                graph[name].append(other)
    batches: dict[str, int] = {}
    try:
        for name in graphlib.TopologicalSorter(graph).static_order():
            batches[name] = 1 + max((batches[each] for each in graph.get(name, ())), default=0)
    except graphlib.CycleError as error:
        text = "each waits for the next, by depends_on or for a port that the next still publishes"
        stack.report.refuse(" -> ".join(reversed(error.args[1])), text)
        return []
    return sorted((batches[name], key) for name, key in keys.items())


def _lines(old: Json, new: Json) -> list[str]:
    return [str(each) for each in differences(old, new) if each.path != "Name"]


def _restricted(spec: Json, own_networks: set[str]) -> Json:
    """Return `spec` as a manager stores it for a deployer, so that a plan finds no difference.

    This only predicts `swarmd.cluster.access.profile.restrict`. The result is never sent.
    """
    spec = copy.deepcopy(spec)
    container = spec["TaskTemplate"]["ContainerSpec"]
    container.setdefault("Labels", {})[PROFILE_LABEL] = "restricted"
    if RAW_SOCKETS not in container.setdefault("CapabilityDrop", []):
        container["CapabilityDrop"].append(RAW_SOCKETS)
    for mount in container.get("Mounts", ()):
        if mount.get("Type") == "bind":
            options = mount.setdefault("BindOptions", {})
            if options.get("Propagation") in ("slave", "rslave"):
                del options["Propagation"]
            if mount.get("ReadOnly"):
                options.update(
                    NonRecursive=True, ReadOnlyNonRecursive=False, ReadOnlyForceRecursive=False
                )
    for network in spec["TaskTemplate"].get("Networks", ()):
        if network["Target"] not in {"host", *own_networks}:
            network.pop("Aliases", None)
            container.pop("Hostname", None)
    return spec


def _service_steps(
    stack: Stack, stored: Stored, key: str, spec: Json, old: Json | None
) -> Iterator[Step]:
    name = spec["Name"]
    if old is not None and stack_of(old) != stack.name:
        stack.report.refuse(f"services.{key}", f"a service {name} exists outside of this stack")
        return
    if old is not None and old["Spec"]["Mode"].keys() != spec["Mode"].keys():
        yield Step("remove", "service", name, old=old, details=["a service cannot change its mode"])
        old = None
    if spec["Mode"] == {"Replicated": {}}:  # the file states no scale
        spec["Mode"] = old["Spec"]["Mode"] if old else {"Replicated": {"Replicas": 1}}
    if old is None:
        yield Step("create", "service", name, spec, details=_lines({}, spec))
        return
    before, task = copy.deepcopy(old["Spec"]), old["Spec"]["TaskTemplate"]
    names = {network["Id"]: name for name, network in stored.networks.items()}
    for network in before["TaskTemplate"].get("Networks") or ():
        network["Target"] = names.get(network["Target"], network["Target"])
    spec["TaskTemplate"]["ForceUpdate"] = task.get("ForceUpdate", 0)
    is_restricted = PROFILE_LABEL in (task.get("ContainerSpec", {}).get("Labels") or {})
    own = {name for name, network in stored.networks.items() if stack_of(network) == stack.name}
    changed = differences(before, _restricted(spec, own) if is_restricted else spec)
    # Managers replace tasks for any difference, even in the order of a list.
    for part in ("TaskTemplate", "EndpointSpec"):
        if part in before and not any(each.path.startswith(part) for each in changed):
            spec[part] = old["Spec"][part]
    details = [str(each) for each in changed]
    if details or name in stored.resend:
        yield Step("update", "service", name, spec, old, details or [stored.resend[name]])
