"""Find what a manager would refuse, so that a deploy does not stop half way."""

from __future__ import annotations

import base64
import ipaddress
import re
from collections import Counter
from collections.abc import Iterator

from swarmctl.commands.service import schedule
from swarmctl.stack.compose import Json
from swarmctl.stack.convert import Stack
from swarmctl.versions import KINDS, references
from swarmd.base import images
from swarmd.base.labels import check_stop_delay
from swarmd.stackplan.ports import duplicates, published_ports, with_several_targets

_NAME = re.compile(r"[a-zA-Z0-9]([\w-]{0,61}[a-zA-Z0-9])?", re.ASCII)
_FILE_NAME = re.compile(r"[a-zA-Z0-9]([\w.-]{0,62}[a-zA-Z0-9])?", re.ASCII)
_NAME_RULE = "letters, digits, - and _, at most 63, with a letter or digit at both ends"
_CONSTRAINT = re.compile(
    r"\s*[a-z_][a-z0-9_.-]+\s*[=!]=\s*[a-z0-9:_.*()?+\[\]\\^$|/-][a-z0-9:_\s.*()?+\[\]\\^$|/-]*",
    re.IGNORECASE,
)
_DATA_BYTES_MAX = {"secret": 500 * 1024, "config": 1000 * 1024}
_MEMORY_BYTES_MIN = 4 << 20
_NANO_CPUS_MIN = 10**6
_PORT_MAX = 65535


def check_stack(stack: Stack) -> None:
    """Add to the stack's report what no manager accepts, whatever it has stored."""
    report = stack.report
    for key, spec in stack.services.items():
        for name, text in (
            *_service_errors(spec),
            *_label_errors(spec),
            *_task_errors(spec["TaskTemplate"]),
        ):
            report.refuse(f"services.{key}{name and '.'}{name}", text)
    for name, count in Counter(spec["Name"] for spec in stack.services.values()).items():
        if count > 1:
            report.refuse("services", f"{count} services would have the name {name}")
    for name, network in stack.networks.items():
        if not _NAME.fullmatch(name):
            text = f"a name consists of {_NAME_RULE}. Give the network another one with `name:`"
            report.refuse(f"network {name}", text)
        for pool in network.get("IPAM", {}).get("Config", ()):
            if not _is_pool(pool):
                report.refuse(f"network {name}", f"invalid subnet, range or gateway in {pool}")
    for (kind, name), spec in stack.files.items():
        if not _FILE_NAME.fullmatch(name):
            report.refuse(f"{kind} {name}", f"a name consists of {_NAME_RULE}")
        if len(base64.b64decode(spec.get("Data", ""))) >= _DATA_BYTES_MAX[kind]:
            report.refuse(f"{kind} {name}", f"must be smaller than {_DATA_BYTES_MAX[kind]} bytes")


def _is_pool(pool: Json) -> bool:
    try:
        subnet = ipaddress.ip_network(pool.get("Subnet", ""), strict=False)
        inner = [
            ipaddress.ip_interface(pool[field]) for field in ("Gateway", "IPRange") if field in pool
        ]
    except ValueError:
        return False
    return all(part.ip in subnet for part in inner)


def _shared_number_errors(spec: Json) -> Iterator[tuple[str, str]]:
    published = published_ports(spec)
    twice = duplicates(published)
    yield from (("ports", f"{name} is published twice") for name in twice)
    for name in with_several_targets(published):
        if name not in twice:
            text = f"{name} leads to several container ports, which the mesh cannot keep apart"
            yield "ports", f"{text}: publish them under different numbers, or with `mode: host`"


def _service_errors(spec: Json) -> Iterator[tuple[str, str]]:
    if not _NAME.fullmatch(spec["Name"]):
        yield "", f"{spec['Name']} is not a valid service name: use {_NAME_RULE}"
    mode, ports = spec["EndpointSpec"].get("Mode"), spec["EndpointSpec"].get("Ports", ())
    if mode not in (None, "vip", "dnsrr"):
        yield "deploy.endpoint_mode", "expected vip or dnsrr"
    if mode == "dnsrr" and any(port["PublishMode"] == "ingress" for port in ports):
        yield "ports", "with endpoint_mode dnsrr, ports need `mode: host`"
    for port in ports:
        if port["PublishMode"] not in ("ingress", "host"):
            yield "ports.mode", "expected ingress or host"
        if (
            not 0 < port.get("TargetPort", 0) <= _PORT_MAX
            or port.get("PublishedPort", 0) > _PORT_MAX
        ):
            yield "ports", f"a port is a number from 1 to {_PORT_MAX}"
    yield from _shared_number_errors(spec)
    actions = ("pause", "continue", "rollback")
    for field, name in (("UpdateConfig", "update_config"), ("RollbackConfig", "rollback_config")):
        if config := spec.get(field):
            if config["FailureAction"] not in actions:
                yield f"deploy.{name}.failure_action", f"expected one of {', '.join(actions)}"
            if (
                min(config["Delay"], config["Monitor"]) < 0
                or not 0 <= config["MaxFailureRatio"] <= 1
            ):
                yield f"deploy.{name}", "times cannot be negative, and the ratio is from 0 to 1"
    for kind in KINDS:
        targets = Counter(use["File"]["Name"] for use in references(kind, spec) if "File" in use)
        yield from ((f"{kind}s", f"two have the target {t}") for t, n in targets.items() if n > 1)


def _label_errors(spec: Json) -> Iterator[tuple[str, str]]:
    try:
        schedule.check(spec)
    except ValueError as error:
        yield "deploy.labels", str(error)
    try:
        check_stop_delay(spec["Labels"], spec["TaskTemplate"]["ContainerSpec"].get("Labels", {}))
    except ValueError as error:
        yield "labels", str(error)


def _task_errors(task: Json) -> Iterator[tuple[str, str]]:
    yield from _container_errors(task["ContainerSpec"])
    for text in task["Placement"].get("Constraints", ()):
        if not _CONSTRAINT.fullmatch(text):
            yield "deploy.placement.constraints", f"{text!r} is not KEY==VALUE or KEY!=VALUE"
    policy = task.get("RestartPolicy", {})
    if policy.get("Condition", "any") not in ("none", "on-failure", "any"):
        yield "deploy.restart_policy.condition", "expected none, on-failure or any"
    if min(policy.get("Delay", 0), policy.get("Window", 0)) < 0:
        yield "deploy.restart_policy", "times cannot be negative"
    for section in ("Limits", "Reservations"):
        resources, path = task["Resources"].get(section, {}), f"deploy.resources.{section.lower()}"
        if resources.get("MemoryBytes", _MEMORY_BYTES_MIN) < _MEMORY_BYTES_MIN:
            yield f"{path}.memory", "must be at least 4 MiB"
        if resources.get("NanoCPUs", _NANO_CPUS_MIN) < _NANO_CPUS_MIN:
            yield f"{path}.cpus", "must be at least 0.001"


def _container_errors(container: Json) -> Iterator[tuple[str, str]]:
    if "Image" in container and images.parse(container["Image"]) is None:
        yield "image", f"{container['Image']!r} is not a valid reference"
    for target, count in Counter(mount["Target"] for mount in container.get("Mounts", ())).items():
        if count > 1:
            yield "volumes", f"two mounts have the target {target}"
        if not re.match(r"/|[a-zA-Z]:|\\|\{\{", target):
            yield "volumes", f"the target {target} is not an absolute path"
    check = container.get("Healthcheck", {})
    if any(check.get(field, 10**6) < 10**6 for field in ("Interval", "Timeout", "StartPeriod")):
        yield "healthcheck", "times must be at least 1ms"
