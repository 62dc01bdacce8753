"""A service's dependencies, privileges and stop delay: docker lacks them, and labels hold them."""

from __future__ import annotations

import csv
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from swarmctl.commands.lookup import swarmd_version
from swarmctl.options import Options
from swarmctl.paramtypes import Parsed
from swarmd.base import labels

Spec = dict[str, Any]
_LISTS = {"device": "devices", "security-opt": "security-opt"}
_SINGLE = ("gpus", "ipc", "pid", "privileged")
FLAGS = frozenset(
    {
        "stop-delay",
        *_SINGLE,
        *(name + end for name in (*_LISTS, "depends-on") for end in ("", "-add", "-rm")),
    }
)


def _device(text: str) -> str:
    return text if labels.is_cdi_device(text) else ":".join(labels.parse_device(text))


def _security_opt(text: str) -> str:
    name, _, path = text.partition("=")
    if name != "seccomp" or path in ("unconfined", "builtin"):
        return text
    try:
        return f"seccomp={Path(path).read_text()}"
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None


def _gpus(text: str) -> list[Spec]:
    """Parse the value of `docker run --gpus`. An empty one asks for none."""
    request: Spec = {"Capabilities": [["gpu"]]}
    for part in next(csv.reader([text])):
        name, _, value = part.partition("=") if "=" in part else ("count", "", part)
        if name == "count":
            request["Count"] = -1 if value == "all" else int(value)
        elif name == "device":
            request["DeviceIDs"] = value.split(",")
        elif name == "driver":
            request["Driver"] = value
        elif name == "capabilities":
            request["Capabilities"] = [[*value.split(","), "gpu"]]
        else:
            raise ValueError(f"unexpected key {name!r}: use count, device, driver or capabilities")
    if "DeviceIDs" not in request:
        request.setdefault("Count", 1)
    return [request] if text else []


def _mode(name: str) -> Parsed:
    def parse(text: str) -> str:
        if text not in ("", "private"):
            labels.check_privilege(name, text)
        return "" if text == "private" else text

    return Parsed("mode", parse)


def _stop_delay(text: str) -> str:
    labels.stop_delay_of({labels.STOP_DELAY_LABEL: text})
    return text


STOP_DELAY = Parsed("duration", _stop_delay)
DEPENDENCY = Parsed("service[:condition]", labels.parse_dependency)
DEVICE = Parsed("device", _device)
SECURITY_OPT = Parsed("option", _security_opt)
GPUS = Parsed("gpu-request", _gpus)
PID, IPC = _mode("pid"), _mode("ipc")


def set_privileges(task: Spec, privileges: Mapping[str, Any]) -> None:
    """Add `privileges` to a TaskTemplate, in the form of `labels.privileges_of`.

    An empty value removes one. Constraints are set so that Docker Engine leaders, too, choose only
    nodes that allow all that the task then has. Raises ValueError if it has an invalid label.
    """
    container = task["ContainerSpec"]
    replaced = {f"swarmd.{name}" for name in privileges}
    kept = {
        key: text for key, text in (container.get("Labels") or {}).items() if key not in replaced
    }
    container["Labels"] = kept | labels.privilege_labels(privileges)
    needed = labels.permissions_for(labels.privileges_of(container["Labels"]))
    placement = task.setdefault("Placement", {})
    obsolete = {labels.allow_constraint(name) for name in (*privileges, *needed)}
    others = [text for text in placement.pop("Constraints", None) or () if text not in obsolete]
    if constraints := [*others, *map(labels.allow_constraint, needed)]:
        placement["Constraints"] = constraints


def apply_flags(options: Options, spec: Spec) -> None:
    """Change a ServiceSpec by the `FLAGS` of `service create` or `update`. Raises ValueError."""

    def values(*flags: str) -> list[Any]:
        return [value for flag in flags if flag in options.changed for value in options[flag]]

    if added_or_removed := values("depends-on", "depends-on-add", "depends-on-rm"):
        gone = {entry.service for entry in added_or_removed}
        kept = [
            dependency
            for dependency in labels.dependencies_of(spec["Labels"])
            if dependency.service not in gone
        ]
        spec["Labels"].pop(labels.DEPENDS_ON_LABEL, None)
        spec["Labels"] |= labels.dependency_labels([*kept, *values("depends-on", "depends-on-add")])
    task = spec["TaskTemplate"]
    if "stop-delay" in options.changed:
        own = task["ContainerSpec"].get("Labels") or {}
        task["ContainerSpec"]["Labels"] = own | {labels.STOP_DELAY_LABEL: options["stop-delay"]}
    old = labels.privileges_of(task["ContainerSpec"].get("Labels") or {})
    new = {name: options[name] for name in _SINGLE if name in options.changed}
    for flag, name in _LISTS.items():
        if named := values(flag, f"{flag}-add", f"{flag}-rm"):
            # A device is known by its path on the host.
            end = 1 if flag == "device" else None
            dropped = [text.split(":/")[:end] for text in named]
            staying = [text for text in old.get(name, ()) if text.split(":/")[:end] not in dropped]
            new[name] = [*staying, *values(flag, f"{flag}-add")]
    if new:
        set_privileges(task, new)


def limitations(spec: Spec, nodes: Sequence[Spec]) -> Iterator[str]:
    """Yield a warning for each extension of a ServiceSpec that cannot take effect on `nodes`."""
    docker_nodes = [node for node in nodes if not swarmd_version(node)]
    if labels.DEPENDS_ON_LABEL in spec["Labels"] and any(
        "ManagerStatus" in node for node in docker_nodes
    ):
        yield "depends_on has no effect while a Docker Engine leads: only swarmd makes tasks wait"
    container = spec["TaskTemplate"]["ContainerSpec"]
    privileges = labels.privileges_of(container.get("Labels") or {})
    needed = labels.permissions_for(privileges)
    engines = (node.get("Description", {}).get("Engine", {}).get("Labels") or {} for node in nodes)
    if needed and all(labels.not_allowed(needed, engine_labels) for engine_labels in engines):
        yield (
            f"no node allows {', '.join(needed)}, so no task starts. Start swarmd on a node with "
            f"{labels.ALLOW_FLAG} {','.join(needed)}; Docker Engine nodes cannot run such tasks"
        )
    if labels.PORT_ADDRESSES_LABEL in (container.get("Labels") or {}) and docker_nodes:
        yield (
            "no task starts: only swarmd can publish a port on one address. Remove the address"
            if docker_nodes == nodes
            else "a port has an address, so Docker Engine nodes run no task and do not open it"
        )
    if labels.STOP_DELAY_LABEL in (container.get("Labels") or {}) and docker_nodes:
        yield "the stop delay has no effect on Docker Engine nodes: they wait 2 seconds at most"
    native = (container.get("Privileges") or {}).get("NoNewPrivileges")
    if "security-opt" in privileges and not needed and docker_nodes and not native:
        yield "security_opt no-new-privileges has no effect on Docker Engine nodes"
