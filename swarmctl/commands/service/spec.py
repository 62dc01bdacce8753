"""Build a new service's spec from the flags of `service create`."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from swarmctl.commands.service.settings import SETTINGS
from swarmctl.errors import CliError
from swarmctl.options import Options
from swarmctl.paramtypes import pairs
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.gocompat.durations import SECOND

Spec = dict[str, Any]
_MODES = ("replicated", "global", "replicated-job", "global-job")
_ALL, _RESET = "ALL", "RESET"
UPDATE_FIELDS = {
    "parallelism": "Parallelism",
    "delay": "Delay",
    "monitor": "Monitor",
    "failure-action": "FailureAction",
    "max-failure-ratio": "MaxFailureRatio",
    "order": "Order",
}
RESTART_FIELDS = {
    "condition": "Condition",
    "delay": "Delay",
    "max-attempts": "MaxAttempts",
    "window": "Window",
}
HEALTH_FIELDS = {
    "interval": "Interval",
    "timeout": "Timeout",
    "retries": "Retries",
    "start-period": "StartPeriod",
    "start-interval": "StartInterval",
}


def omit_empty(fields: Mapping[str, Any]) -> Spec:
    """Return the fields without empty values, which the API's objects leave out."""
    return {name: value for name, value in fields.items() if value}


def update_config() -> Spec:
    """Return the default settings for updates and rollbacks.

    The result is the API's UpdateConfig, with durations in nanoseconds.
    """
    return {
        "Parallelism": 1,
        "FailureAction": "pause",
        "Monitor": 5 * SECOND,
        "MaxFailureRatio": 0,
        "Order": "stop-first",
    }


def restart_policy() -> Spec:
    """Return the default restart policy.

    The result is the API's RestartPolicy, with durations in nanoseconds.
    """
    return {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0}


def changed(
    options: Options,
    prefix: str,
    fields: Mapping[str, str],
    start: Callable[[], Spec],
    old: Any = None,
) -> Spec | None:
    """Return the settings `old` as changed by the flags `--<prefix>-*`.

    If there are none yet, the flags change the defaults from `start`. Without such flags, `old` is
    returned.
    """
    used = {
        field: options[f"{prefix}-{name}"]
        for name, field in fields.items()
        if f"{prefix}-{name}" in options.changed
    }
    return {**(old or start()), **used} if used else old


def mode(options: Options) -> Spec:
    """Return the service's mode: replicated, global, or a job, as the flags say.

    For example `{"Replicated": {"Replicas": 3}}`. Raises CliError if a flag does not fit the mode.
    """
    scheduled = options["schedule"] or SCHEDULE_LABEL in pairs(options["label"])
    name = options["mode"] or ("replicated-job" if scheduled else "replicated")
    replicas = options["replicas"]
    concurrent = options["max-concurrent"]
    if name not in _MODES:
        raise CliError(f"Unknown mode: {name}, only replicated and global supported")
    everywhere = name in ("global", "global-job")
    if everywhere and replicas is not None:
        raise CliError("replicas can only be used with replicated or replicated-job mode")
    if everywhere and options["replicas-max-per-node"]:
        raise CliError(
            "replicas-max-per-node can only be used with replicated or replicated-job mode"
        )
    if name != "replicated-job" and concurrent is not None:
        raise CliError("max-concurrent can only be used with replicated-job mode")
    if everywhere:
        return {"Global" if name == "global" else "GlobalJob": {}}
    if name == "replicated":
        return {"Replicated": {} if replicas is None else {"Replicas": replicas}}
    job = {"MaxConcurrent": replicas if concurrent is None else concurrent}
    job["TotalCompletions"] = replicas
    return {"ReplicatedJob": {key: value for key, value in job.items() if value is not None}}


def environment(options: Options) -> list[str]:
    """Return the environment variables from --env-file and --env.

    A later one replaces an earlier one. Entries are `NAME=value` or `NAME`. Raises CliError if a
    file is unreadable or invalid.
    """
    found: dict[str, str] = {}
    files = [line for path in options["env-file"] for line in _env_file(path)]
    for entry in (*files, *options["env"]):
        name = entry.partition("=")[0]
        if found.get(name) != entry:
            found.pop(name, None)
            found[name] = entry
    return list(found.values())


def _env_file(path: str) -> Iterable[str]:
    try:
        with open(path, encoding="utf-8-sig") as file:
            lines = [line.rstrip("\r\n").lstrip() for line in file]
    except OSError as error:
        raise CliError(f"open {path}: {(error.strerror or str(error)).lower()}") from None
    except UnicodeDecodeError:
        raise CliError(f"invalid env file ({path}): invalid utf8 bytes") from None
    for line in lines:
        name, equals, _ = line.partition("=")
        if not line or line.startswith("#"):
            continue
        if not name:
            raise CliError(f"invalid env file ({path}): no variable name on line '{line}'")
        if " " in name or "\t" in name:
            raise CliError(f"invalid env file ({path}): variable '{name}' contains whitespaces")
        if equals:
            yield line
        elif name in os.environ:
            yield f"{name}={os.environ[name]}"


def health(options: Options) -> Spec | None:
    """Return the health check from the flags, or None.

    The result is the API's HealthConfig, with durations in nanoseconds. Raises CliError if
    --no-healthcheck is combined with a --health flag.
    """
    checks = {field: options[f"health-{name}"] for name, field in HEALTH_FIELDS.items()}
    command = options["health-cmd"]
    asked = bool(command or checks["Retries"]) or any(
        value is not None for field, value in checks.items() if field != "Retries"
    )
    if options["no-healthcheck"]:
        if asked:
            raise CliError("--no-healthcheck conflicts with --health-* options")
        return {"Test": ["NONE"]}
    if not asked:
        return None
    return omit_empty({"Test": ["CMD-SHELL", command] if command else [], **checks})


def capability(name: str) -> str:
    """Return the full name of a capability: `CAP_NET_ADMIN` for `net_admin`."""
    name = name.strip().upper()
    return name if name in (_ALL, _RESET) or name.startswith("CAP_") else f"CAP_{name}"


def capabilities(add: Iterable[str], drop: Iterable[str]) -> tuple[list[str], list[str]]:
    """Return the capabilities to add and to drop, sorted.

    One that is in both lists is only added. ALL replaces the other entries of its list.
    """
    added, dropped = {capability(name) for name in add}, {capability(name) for name in drop}
    added = {_ALL} if _ALL in added else added
    dropped = {_ALL} if _ALL in dropped else dropped
    return sorted(added - {_RESET}), sorted(dropped - added - {_RESET})


def generic_resources(entries: Iterable[str]) -> list[Spec]:
    """Return the reservations for entries like `gpu=2`.

    Each is `{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}`. Raises CliError unless each
    kind occurs once, with a whole number that is not negative.
    """
    found: dict[str, int] = {}
    problem = "invalid generic resource specification: could not parse GenericResource: "
    for entry in entries:
        kind, _, text = entry.partition("=")
        kind, text = kind.strip(), text.strip()
        if "=" in text:
            raise CliError(f"{problem}incorrect term {entry}, missing '=' or malformed expression")
        number = text.removeprefix("-").removeprefix("+")
        if not (number.isascii() and number.isdigit()) or kind in found:
            raise CliError(
                f"invalid generic-resource request `{kind}={text}`, Named Generic Resources is "
                "not supported for service create or update"
            )
        if int(text) < 0:
            raise CliError(f"{problem}cannot ask for negative resource {kind}")
        found[kind] = int(text)
    return [
        {"DiscreteResourceSpec": omit_empty({"Kind": kind, "Value": value})}
        for kind, value in found.items()
    ]


def log_driver(options: Options) -> Spec | None:
    """Return the log driver from the flags, or None."""
    if not options["log-driver"]:
        return None
    return omit_empty({"Name": options["log-driver"], "Options": pairs(options["log-opt"])})


def ulimits(entries: Iterable[Spec]) -> list[Spec]:
    """Return the limits sorted by name. If a name is repeated, its last limit counts."""
    found = {entry["Name"]: entry for entry in entries}
    return [found[name] for name in sorted(found)]


def _container(options: Options, args: list[str]) -> Spec:
    added, dropped = capabilities(options["cap-add"], options["cap-drop"])
    dns = {"Nameservers": "dns", "Search": "dns-search", "Options": "dns-option"}
    container = omit_empty(
        {
            "Image": args[0],
            "Labels": pairs(options["container-label"]),
            "Command": options["entrypoint"],
            "Args": args[1:],
            "Env": environment(options),
            "Groups": options["group"],
            "Mounts": options["mount"],
            "Healthcheck": health(options),
            "Hosts": options["host"],
            "Sysctls": pairs(options["sysctl"]),
            "CapabilityAdd": added,
            "CapabilityDrop": dropped,
            "Ulimits": ulimits(options["ulimit"]),
            **{setting.field: options[setting.flag] for setting in SETTINGS},
        }
    )
    if options["stop-grace-period"] is not None:
        container["StopGracePeriod"] = options["stop-grace-period"]
    if options["credential-spec"]:
        container["Privileges"] = {"CredentialSpec": options["credential-spec"]}
    container["DNSConfig"] = omit_empty({field: options[flag] for field, flag in dns.items()})
    return {**container, "Init": options["init"]}


def _resources(options: Options) -> Spec:
    limits = {"NanoCPUs": "limit-cpu", "MemoryBytes": "limit-memory", "Pids": "limit-pids"}
    reserved = {
        "NanoCPUs": options["reserve-cpu"],
        "MemoryBytes": options["reserve-memory"],
        "GenericResources": generic_resources(options["generic-resource"]),
    }
    return {
        "Limits": omit_empty({field: options[flag] for field, flag in limits.items()}),
        "Reservations": omit_empty(reserved),
    }


def _task(options: Options, args: list[str], networks: list[Spec]) -> Spec:
    placement = {
        "Constraints": options["constraint"],
        "Preferences": options["placement-pref"],
        "MaxReplicas": options["replicas-max-per-node"],
    }
    optional = {
        "RestartPolicy": changed(options, "restart", RESTART_FIELDS, restart_policy),
        "Networks": networks,
        "LogDriver": log_driver(options),
    }
    return omit_empty(optional) | {
        "ContainerSpec": _container(options, args),
        "Resources": _resources(options),
        "Placement": omit_empty(placement),
        "ForceUpdate": 0,
    }


def new_service(options: Options, args: list[str], resolve: Callable[[str], str]) -> Spec:
    """Return the spec of a service that runs `args`. `resolve` returns the id of a network.

    `args` are the image and its command. The result is the API's ServiceSpec as `docker service
    create` sends it, still without secrets and configs. Raises CliError for flags that contradict
    each other.
    """
    service_mode = mode(options)
    configs = {
        "UpdateConfig": changed(options, "update", UPDATE_FIELDS, update_config),
        "RollbackConfig": changed(options, "rollback", UPDATE_FIELDS, update_config),
    }
    if any(configs.values()) and not service_mode.keys() & {"Replicated", "Global"}:
        raise CliError("update and rollback configuration is not supported for jobs")
    networks = [{**network, "Target": resolve(network["Target"])} for network in options["network"]]
    networks.sort(key=lambda network: str(network["Target"]))
    return omit_empty({"Name": options["name"], **configs}) | {
        "Labels": pairs(options["label"]),
        "TaskTemplate": _task(options, args, networks),
        "Mode": service_mode,
        "EndpointSpec": omit_empty(
            {"Mode": (options["endpoint-mode"] or "vip").lower(), "Ports": options["publish"]}
        ),
    }
