"""`service inspect`: JSON, templates, and `--pretty` in docker's exact layout."""

from __future__ import annotations

import json
import time
from typing import Any

from swarmctl.client import Client
from swarmctl.commands.inspect import inspect_command
from swarmctl.commands.lookup import path_of, service_names
from swarmctl.commands.service import schedule
from swarmctl.commands.service.schemas import SCHEDULED_JOB, SERVICE
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import ago
from swarmctl.schemas import typed
from swarmd.gocompat.durations import show_duration
from swarmd.gocompat.jsontext import escape_html
from swarmd.gocompat.template import Struct
from swarmd.gocompat.units import size_text

Spec = dict[str, Any]


def _fetch(client: Client, reference: str) -> tuple[Struct, str]:
    try:
        response = client.get(path_of("service", reference), {"insertDefaults": "true"})
    except ApiError as error:
        if error.code != 404:
            raise
        raise CliError(f"Error: no such service: {reference}") from None
    raw = response.text()
    service = json.loads(raw)
    return typed(service, SCHEDULED_JOB if "Schedule" in service else SERVICE), escape_html(raw)


def _pretty(client: Client, service: Spec) -> str:
    networks = [_network(client, entry) for entry in _task(service).get("Networks") or []]
    return pretty_service(service, networks, time.time())


def _task(service: Spec) -> Spec:
    found: Spec = service["Spec"]["TaskTemplate"]
    return found


def _network(client: Client, entry: Spec) -> str:
    target = str(entry["Target"])
    try:
        found = client.get(path_of("network", target), {"scope": "swarm"}).json()
    except CliError:
        return target
    return str(found.get("Name", target)) if found.get("Id") == target else target


def pretty_service(service: Spec, networks: list[str], now: float) -> str:
    """Return one service as human-readable text. `networks` are the names of its networks."""
    spec, task = service["Spec"], _task(service)
    lines = ["", f"ID:\t\t{service['ID']}", f"Name:\t\t{spec.get('Name', '')}"]
    lines += _pairs("Labels:", spec.get("Labels"), " {}", "={}")
    lines += _mode(spec.get("Mode") or {})
    lines += schedule.pretty(service, now) or _status(service.get("UpdateStatus") or {}, now)
    lines += _placement(task.get("Placement") or {})
    lines += _config("Update", spec.get("UpdateConfig"))
    lines += _config("Rollback", spec.get("RollbackConfig"))
    container = task.get("ContainerSpec") or {}
    lines += [*_container(container), *_files(container), *_log_driver(task.get("LogDriver"))]
    lines += _resources(task.get("Resources"))
    if networks:
        lines.append(f"Networks: {' '.join(networks)} ")
    lines.append(f"Endpoint Mode:\t{(spec.get('EndpointSpec') or {}).get('Mode', '')}")
    lines += _ports((service.get("Endpoint") or {}).get("Ports") or [])
    return "\n".join([*lines, *_health(container.get("Healthcheck"))]) + "\n"


def _pairs(title: str, found: dict[str, str] | None, key: str, value: str) -> list[str]:
    """Return a map as lines below a title, sorted by key. Nothing if it is empty.

    `key` and `value` are format strings for the two parts of a line.
    """
    if not found:
        return []
    lines = [
        key.format(name) + (value.format(found[name]) if found[name] else "") for name in found
    ]
    return [title, *sorted(lines)]


def _mode(mode: Spec) -> list[str]:
    if "Global" in mode:
        return ["Service Mode:\tGlobal"]
    if "Replicated" not in mode:
        return ["Service Mode:"]
    replicas = mode["Replicated"].get("Replicas")
    return ["Service Mode:\tReplicated"] + ([] if replicas is None else [f" Replicas:\t{replicas}"])


def _status(status: Spec, now: float) -> list[str]:
    if not status.get("State"):
        return []
    lines = ["UpdateStatus:", f" State:\t\t{status['State']}"]
    if status.get("StartedAt"):
        lines.append(f" Started:\t{ago(status['StartedAt'], now)}")
    if status["State"] == "completed" and status.get("CompletedAt"):
        lines.append(f" Completed:\t{ago(status['CompletedAt'], now)}")
    return [*lines, f" Message:\t{status.get('Message', '')}"]


def _placement(placement: Spec) -> list[str]:
    lines = ["Placement:"]
    if placement.get("Constraints"):
        lines.append(f" Constraints:\t[{' '.join(placement['Constraints'])}]")
    spread = [entry["Spread"]["SpreadDescriptor"] for entry in placement.get("Preferences") or []]
    if spread:
        lines.append(f" Preferences:   [{' '.join(f'spread={name}' for name in spread)}]")
    if placement.get("MaxReplicas"):
        lines.append(f" Max Replicas Per Node:   {placement['MaxReplicas']}")
    return lines


def _config(name: str, config: Spec | None) -> list[str]:
    if config is None:
        return []
    lines = [f"{name}Config:", f" Parallelism:\t{config.get('Parallelism', 0)}"]
    if config.get("Delay"):
        lines.append(f" Delay:\t\t{show_duration(config['Delay'])}")
    lines.append(f" On failure:\t{config.get('FailureAction', '')}")
    if config.get("Monitor"):
        lines.append(f" Monitoring Period: {show_duration(config['Monitor'])}")
    lines.append(f" Max failure ratio: {config.get('MaxFailureRatio', 0)}")
    return [*lines, f" {name + ' order:':<18} {config.get('Order', '')}"]


def _container(container: Spec) -> list[str]:
    lines = ["ContainerSpec:", f" Image:\t\t{container.get('Image', '')}"]
    for title, field in (("Args", "Args"), ("Env", "Env")):
        if container.get(field):
            lines.append(f" {title}:\t\t{' '.join(container[field])} ")
    if container.get("Dir"):
        lines.append(f" Dir:\t\t{container['Dir']}")
    if container.get("Init") is not None:
        lines.append(f" Init:\t\t{str(container['Init']).lower()}")
    if container.get("User"):
        lines.append(f" User: {container['User']}")
    added, dropped = container.get("CapabilityAdd"), container.get("CapabilityDrop")
    lines += ["Capabilities:"] * bool(added or dropped)
    lines += [f" Add: {', '.join(added)}"] if added else []
    lines += [f" Drop: {', '.join(dropped)}"] if dropped else []
    lines += _pairs("SysCtls:", container.get("Sysctls"), " {}", ": {}")
    limits = {
        entry["Name"]: f"{entry.get('Soft', 0)}:{entry.get('Hard', 0)}"
        for entry in container.get("Ulimits") or []
    }
    return lines + _pairs("Ulimits:", limits, " {}", ": {}")


def _files(container: Spec) -> list[str]:
    lines = ["Mounts:"] * bool(container.get("Mounts"))
    for mount in container.get("Mounts") or []:
        lines += [
            f" Target:\t{mount.get('Target', '')}",
            f"  Source:\t{mount.get('Source', '')}",
            f"  ReadOnly:\t{str(mount.get('ReadOnly', False)).lower()}",
            f"  Type:\t\t{mount.get('Type', '')}",
        ]
    for title, name in (("Configs", "ConfigName"), ("Secrets", "SecretName")):
        lines += [f"{title}:"] * bool(container.get(title))
        for entry in container.get(title) or []:
            target = (entry.get("File") or {}).get("Name", "")
            lines += [f" Target:\t{target}", f"  Source:\t{entry.get(name, '')}"]
    return lines


def _log_driver(driver: Spec | None) -> list[str]:
    if driver is None:
        return []
    lines = ["Log Driver:"]
    if driver.get("Name"):
        lines.append(f" Name:\t\t{driver['Name']}")
    return [*lines, *_pairs(" LogOpts:", driver.get("Options"), "  {}", ":       {}"), ""]


def _resources(resources: Spec | None) -> list[str]:
    if resources is None:
        return []
    lines = ["Resources:"]
    for name in ("Reservations", "Limits"):
        section = resources.get(name) or {}
        cpus, memory = section.get("NanoCPUs", 0), section.get("MemoryBytes", 0)
        lines += [f" {name}:"] * bool(cpus or memory or section.get("Pids"))
        lines += [f"  CPU:\t\t{str(cpus / 1e9).removesuffix('.0')}"] if cpus else []
        lines += [f"  Memory:\t{size_text(memory)}"] if memory else []
    pids = (resources.get("Limits") or {}).get("Pids", 0)
    return lines + ([f"  PIDs:\t\t{pids}"] if pids else [])


def _ports(ports: list[Spec]) -> list[str]:
    lines = ["Ports:"] * bool(ports)
    for port in ports:
        lines += [
            f" PublishedPort = {port.get('PublishedPort', 0)}",
            f"  Protocol = {port.get('Protocol', '')}",
            f"  TargetPort = {port.get('TargetPort', 0)}",
            f"  PublishMode = {port.get('PublishMode', '')}",
        ]
    return [*lines[:-1], f"{lines[-1]} "] if lines else []


def _health(check: Spec | None) -> list[str]:
    if check is None:
        return []
    spans = {name: show_duration(check.get(name, 0)) for name in ("Interval", "Timeout")}
    lines = [
        " Healthcheck:",
        f"  Interval = {spans['Interval']}",
        f"  Retries = {check.get('Retries', 0)}",
        f"  StartPeriod =\t{show_duration(check.get('StartPeriod', 0))}",
        f"  Timeout =\t{spans['Timeout']}",
    ]
    tests = check.get("Test") or []
    lines += ["  Tests:"] * bool(tests) + [f"\t Test = {word}" for word in tests]
    return [*lines[:-1], f"{lines[-1]} "] if tests else lines


inspect = inspect_command("services", "SERVICE...", _fetch, _pretty, service_names)
