"""Compare the wanted specs of a stack's services with the stored ones. Start at `service_steps`.

The steps follow from the stored objects alone, so a deploy or rollback that was cut short is
completed by the next one.
"""

from __future__ import annotations

import copy
import graphlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from swarmd.base.labels import NAMESPACE_LABEL, dependencies_of
from swarmd.stackplan.diff import Json, differences
from swarmd.stackplan.ports import clashes, published_ports
from swarmd.stackplan.report import Report


@dataclass
class StoredServices:
    """The services of all stacks and of none, as the REST API lists them.

    `networks` has the networks by name. `resend` has, by name of a service, a reason to update it
    even if its spec is the same. `predicted` has, by name of a service, its wanted spec as the
    manager would store it, where that differs from what is sent.
    """

    services: list[Json] = field(default_factory=list)
    networks: dict[str, Json] = field(default_factory=dict)
    resend: dict[str, str] = field(default_factory=dict)
    predicted: dict[str, Json] = field(default_factory=dict)


@dataclass(frozen=True)
class Step:
    """One write: `action` is create, update or remove; `kind` network, secret, config or service.

    `spec` is the body of the request. In it, the id of a secret or config that is still to be
    created is "". `old` is the stored object. `details` are lines for people, without secrets.
    Neighbouring steps with the same `batch`, other than 0, can be carried out concurrently.
    """

    action: str
    kind: str
    name: str
    spec: Json = field(default_factory=dict)
    old: Json = field(default_factory=dict)
    details: Sequence[str] = ()
    batch: int = 0

    def to_json(self) -> Json:
        """Return the step as the REST API has it: each field under its capitalized name."""
        return {name.title(): value for name, value in vars(self).items()}

    @classmethod
    def from_json(cls, shown: Json) -> Step:
        """Return the step for a result of `to_json`."""
        return cls(**{name: shown[name.title()] for name in cls.__dataclass_fields__})


def stack_of(stored: Json) -> str:
    """Return the name of the stack that an object of the API belongs to, or ""."""
    return str((stored.get("Spec", stored).get("Labels") or {}).get(NAMESPACE_LABEL, ""))


def name_of(stored: Json) -> str:
    """Return the name of a service, secret or config of the API."""
    return str(stored["Spec"]["Name"])


def change_lines(old: Json, new: Json) -> list[str]:
    """Return one line per difference between two specs. `old` is empty for a new object."""
    return [str(change) for change in differences(old, new) if change.path != "Name"]


def service_steps(
    stack: str, specs: Mapping[str, Json], stored: StoredServices, report: Report, *, prune: bool
) -> list[Step]:
    """Return the steps that give the stack the services `specs`, which name networks by name.

    The keys of `specs` name the services in `report`. `prune` first removes the stack's other
    services. The steps are void if the report has errors afterwards.
    """
    names = {spec["Name"] for spec in specs.values()}
    staying = {name_of(service): service for service in stored.services}
    left = [name for name, old in staying.items() if stack_of(old) == stack and name not in names]
    steps = [Step("remove", "service", name, old=staying.pop(name)) for name in left if prune]
    if left and not prune:
        text = "no longer in the file, and kept: --prune removes such services"
        report.warn(", ".join(sorted(left)), text)
    for batch, key in _order(specs, staying, report):
        spec = copy.deepcopy(specs[key])
        old = staying.get(spec["Name"])
        if old is not None and stack_of(old) != stack:
            text = f"a service {spec['Name']} exists outside of this stack"
            report.refuse(f"services.{key}", text)
            continue
        own = _steps_of_service(stored, spec, old)
        steps += [step if step.action == "remove" else replace(step, batch=batch) for step in own]
    return steps


def _order(
    specs: Mapping[str, Json], staying: Mapping[str, Json], report: Report
) -> list[tuple[int, str]]:
    """Return (batch, key) of the services, each after its dependencies and its ports' old holders.

    A job must have begun its new run before the services that wait for it get new tasks.
    """
    keys = {spec["Name"]: key for key, spec in specs.items()}
    held = {
        name: published_ports(service["Spec"])
        + published_ports(service["Spec"] | {"EndpointSpec": service.get("Endpoint")})
        for name, service in staying.items()
    }
    wanted = held | {name: published_ports(specs[key]) for name, key in keys.items()}
    graph: dict[str, list[str]] = {}
    for name, key in keys.items():
        try:
            graph[name] = [needed.service for needed in dependencies_of(specs[key]["Labels"])]
        except ValueError as error:
            report.refuse(f"services.{key}", str(error))
            return []
        for other in wanted if wanted[name] else ():
            if other == name:
                continue
            if ports := clashes(wanted[name], wanted[other]):
                report.refuse(f"services.{key}.ports", f"{other} publishes {ports[0]}, too")
            elif clashes(wanted[name], held.get(other, [])):
                graph[name].append(other)
    batches: dict[str, int] = {}
    try:
        for name in graphlib.TopologicalSorter(graph).static_order():
            batches[name] = 1 + max((batches[before] for before in graph.get(name, ())), default=0)
    except graphlib.CycleError as error:
        text = "each waits for the next, by depends_on or for a port that the next still publishes"
        report.refuse(" -> ".join(reversed(error.args[1])), text)
        return []
    return sorted((batches[name], key) for name, key in keys.items())


def _steps_of_service(stored: StoredServices, spec: Json, old: Json | None) -> Iterator[Step]:
    name = spec["Name"]
    if old is not None and old["Spec"]["Mode"].keys() != spec["Mode"].keys():
        yield Step("remove", "service", name, old=old, details=["a service cannot change its mode"])
        old = None
    if spec["Mode"] == {"Replicated": {}}:  # the file states no scale
        spec["Mode"] = old["Spec"]["Mode"] if old else {"Replicated": {"Replicas": 1}}
    if old is None:
        yield Step("create", "service", name, spec, details=change_lines({}, spec))
        return
    before = copy.deepcopy(old["Spec"])
    names = {network["Id"]: name for name, network in stored.networks.items()}
    for network in before["TaskTemplate"].get("Networks") or ():
        network["Target"] = names.get(network["Target"], network["Target"])
    spec["TaskTemplate"]["ForceUpdate"] = before["TaskTemplate"].get("ForceUpdate", 0)
    after = stored.predicted.get(name, spec)
    changed = [c for c in differences(before, after) if c.path != "TaskTemplate.ForceUpdate"]
    # Managers replace tasks for any difference, even in the order of a list.
    for part in ("TaskTemplate", "EndpointSpec"):
        if part in before and not any(change.path.startswith(part) for change in changed):
            spec[part] = old["Spec"][part]
    details = [str(change) for change in changed]
    if details or name in stored.resend:
        yield Step("update", "service", name, spec, old, details or [stored.resend[name]])
