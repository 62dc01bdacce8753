"""Change a service's spec in place, by the flags of `service update`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from swarmctl.commands.service import spec
from swarmctl.commands.service.settings import SETTINGS
from swarmctl.commands.service.spec import Spec, omit_empty
from swarmctl.errors import CliError
from swarmctl.options import Options
from swarmctl.paramtypes import pairs

Resolve = Callable[[str], str]
_REPLACED = {"image": "Image", "args": "Args", "entrypoint": "Command"} | {
    setting.flag: setting.field for setting in SETTINGS
}
_LIMITS = {"limit-cpu": "NanoCPUs", "limit-memory": "MemoryBytes", "limit-pids": "Pids"}
_RESERVATIONS = {"reserve-cpu": "NanoCPUs", "reserve-memory": "MemoryBytes"}
_DNS = {"dns": "Nameservers", "dns-search": "Search", "dns-option": "Options"}


def put(target: Spec, field: str, value: Any) -> None:
    """Set a field. An empty value removes it, because the API's objects leave empty fields out."""
    if value:
        target[field] = value
    else:
        target.pop(field, None)


def change_service(options: Options, service: Spec, resolve: Resolve) -> None:
    """Change a service's spec by the flags. `resolve` returns the id of a network.

    `service` is the API's ServiceSpec; unknown fields are kept. Secrets and configs are left to the
    caller. Raises CliError if a flag does not fit the spec. Follows `docker service update`.
    """
    task = service["TaskTemplate"]
    container = task["ContainerSpec"]
    _labels(options, service, "label", "Labels")
    service.setdefault("Labels", {})
    _container(options, container)
    _task(options, task)
    if options.changed & {"network-add", "network-rm"}:
        _networks(options, service, resolve)
    _mode(options, service)
    for prefix, field in (("update", "UpdateConfig"), ("rollback", "RollbackConfig")):
        old = service.get(field)
        config = spec.changed(options, prefix, spec.UPDATE_FIELDS, spec.update_config, old)
        put(service, field, config)
    if options.changed & {"endpoint-mode", "publish-add", "publish-rm"}:
        endpoint = service.setdefault("EndpointSpec", {})
        if "endpoint-mode" in options.changed:
            endpoint["Mode"] = options["endpoint-mode"]
        if options.changed & {"publish-add", "publish-rm"}:
            put(endpoint, "Ports", ports(options, endpoint.get("Ports") or []))


def _container(options: Options, container: Spec) -> None:
    for flag, field in _REPLACED.items():
        if flag in options.changed:
            put(container, field, options[flag])
    if "init" in options.changed:
        container["Init"] = options["init"]
    if "stop-grace-period" in options.changed:
        container["StopGracePeriod"] = options["stop-grace-period"]
    _labels(options, container, "container-label", "Labels")
    _labels(options, container, "sysctl", "Sysctls")
    put(container, "Env", _environment(options, container.get("Env") or []))
    put(container, "Mounts", _mounts(options, container.get("Mounts") or []))
    limits = [
        limit
        for limit in container.get("Ulimits") or []
        if limit["Name"] not in pairs(options["ulimit-rm"])
    ]
    put(container, "Ulimits", spec.ulimits([*limits, *options["ulimit-add"]]))
    if options.changed & {"group-add", "group-rm"}:
        groups = [*(container.get("Groups") or []), *options["group-add"]]
        put(container, "Groups", sorted(name for name in groups if name not in options["group-rm"]))
    if any(f"{flag}-{end}" in options.changed for flag in _DNS for end in ("add", "rm")):
        container["DNSConfig"] = _dns(options, container.get("DNSConfig") or {})
    if options.changed & {"host-add", "host-rm"}:
        put(container, "Hosts", hosts(options, container.get("Hosts") or []))
    _health(options, container)
    if options.changed & {"cap-add", "cap-drop"}:
        _capabilities(options, container)


def _task(options: Options, task: Spec) -> None:
    for section, flags in (("Limits", _LIMITS), ("Reservations", _RESERVATIONS)):
        for flag, field in flags.items():
            if flag in options.changed:
                put(_resources(task, section), field, options[flag])
    if options.changed & {"generic-resource-add", "generic-resource-rm"}:
        reserved = _resources(task, "Reservations")
        put(reserved, "GenericResources", _generic(options, reserved.get("GenericResources") or []))
    policy = task.get("RestartPolicy")
    policy = spec.changed(options, "restart", spec.RESTART_FIELDS, spec.restart_policy, policy)
    put(task, "RestartPolicy", policy)
    if options.changed & {"constraint-add", "constraint-rm"}:
        placement = task.setdefault("Placement", {})
        wanted = [*(placement.get("Constraints") or []), *options["constraint-add"]]
        wanted = sorted(text for text in wanted if text not in options["constraint-rm"])
        put(placement, "Constraints", wanted)
    if options.changed & {"placement-pref-add", "placement-pref-rm"}:
        placement = task.setdefault("Placement", {})
        old = placement.get("Preferences") or []
        wanted = [
            preference for preference in old if preference not in options["placement-pref-rm"]
        ]
        put(placement, "Preferences", [*wanted, *options["placement-pref-add"]])
    if "replicas-max-per-node" in options.changed:
        placement = task.setdefault("Placement", {})
        put(placement, "MaxReplicas", options["replicas-max-per-node"])
    if options["log-driver"]:
        task["LogDriver"] = spec.log_driver(options)
    if options["force"]:
        task["ForceUpdate"] = task.get("ForceUpdate", 0) + 1


def _resources(task: Spec, section: str) -> Spec:
    resources = task.setdefault("Resources", {})
    resources.setdefault("Limits", {})
    resources.setdefault("Reservations", {})
    found: Spec = resources[section]
    return found


def _labels(options: Options, target: Spec, flag: str, field: str) -> None:
    """Change the map `field` of `target` by the flags `--<flag>-rm` (names) and `--<flag>-add`."""
    if not options.changed & {f"{flag}-add", f"{flag}-rm"}:
        return
    removed = options[f"{flag}-rm"] if flag != "sysctl" else pairs(options[f"{flag}-rm"])
    labels = {key: value for key, value in (target.get(field) or {}).items() if key not in removed}
    put(target, field, labels | pairs(options[f"{flag}-add"]))


def _name(entry: str) -> str:
    return entry.partition("=")[0]


def _environment(options: Options, old: list[str]) -> list[str]:
    """Return the environment variables `old` as changed by the flags.

    Old ones keep their place, new ones come last.
    """
    found = {_name(entry): entry for entry in old if _name(entry) not in options["env-rm"]}
    return list((found | {_name(entry): entry for entry in options["env-add"]}).values())


def _mounts(options: Options, old: list[Spec]) -> list[Spec]:
    if not options.changed & {"mount-add", "mount-rm"}:
        return old
    added = {mount["Target"]: mount for mount in options["mount-add"]}
    if len(added) < len(options["mount-add"]):
        raise CliError("duplicate mount target")
    every = {mount["Target"]: mount for mount in old} | added
    wanted = [mount for target, mount in every.items() if target not in options["mount-rm"]]
    return sorted(wanted, key=lambda mount: (mount.get("Source", ""), mount["Target"]))


def _dns(options: Options, old: Spec) -> Spec:
    found = {}
    for flag, field in _DNS.items():
        entries = {*(old.get(field) or []), *options[f"{flag}-add"]}
        found[field] = sorted(entries - set(options[f"{flag}-rm"]))
    return omit_empty(found)


def hosts(options: Options, old: Iterable[str]) -> list[str]:
    """Return a service's host entries (`ip name [alias ...]`) as changed by the flags.

    Names of `--host-rm` are removed from the `old` entries; those of `--host-add` come last.
    """
    removed = [entry.partition(":") for entry in options["host-rm"]]
    found = []
    for entry in old:
        address, *names = entry.split() or [""]
        names = [
            name
            for name in names
            if not any(gone == name and ip in ("", address) for gone, _, ip in removed)
        ]
        if names:
            found.append(" ".join([address, *names]))
    return list(dict.fromkeys([*found, *options["host-add"]]))


def _health(options: Options, container: Spec) -> None:
    flags = {f"health-{name}": field for name, field in spec.HEALTH_FIELDS.items()}
    used = [flag for flag in flags if flag in options.changed]
    if not used and not options.changed & {"health-cmd", "no-healthcheck"}:
        return
    if options["no-healthcheck"]:
        if used or "health-cmd" in options.changed:
            raise CliError("--no-healthcheck conflicts with --health-* options")
        container["Healthcheck"] = {"Test": ["NONE"]}
        return
    check = container.setdefault("Healthcheck", {})
    if (check.get("Test") or [""])[0] == "NONE":
        del check["Test"]
    for flag in used:
        put(check, flags[flag], options[flag])
    if "health-cmd" in options.changed:
        command = options["health-cmd"]
        put(check, "Test", ["CMD-SHELL", command] if command else [])


def _capabilities(options: Options, container: Spec) -> None:
    """Apply `--cap-add` and `--cap-drop`.

    If the service drops a capability, `--cap-add` only removes it from the drop list. Likewise,
    `--cap-drop` of an added capability only removes it from the add list.
    """
    lists = {
        field: {spec.capability(name) for name in container.get(field) or []}
        for field in ("CapabilityAdd", "CapabilityDrop")
    }
    added, dropped = lists.values()
    add = {spec.capability(name) for name in options["cap-add"]}
    drop = {spec.capability(name) for name in options["cap-drop"]}
    for asked, current in ((add, added), (drop, dropped)):
        if "RESET" in asked:
            current.clear()
            asked.remove("RESET")
    drop -= add
    dropped |= drop - added
    added -= drop
    added |= add - dropped
    dropped -= add
    for field, names in lists.items():
        put(container, field, ["ALL"] if "ALL" in names else sorted(names))


def _generic(options: Options, old: list[Spec]) -> list[Spec]:
    found = {entry["DiscreteResourceSpec"]["Kind"]: entry for entry in old}
    for entry in spec.generic_resources(options["generic-resource-add"]):
        found[entry["DiscreteResourceSpec"]["Kind"]] = entry
    for kind in options["generic-resource-rm"]:
        if kind not in found:
            raise CliError(f"could not find generic-resource `{kind}` to remove it")
        del found[kind]
    return list(found.values())


def _networks(options: Options, service: Spec, resolve: Resolve) -> None:
    task = service["TaskTemplate"]
    old = task.get("Networks") or service.get("Networks") or []
    service.pop("Networks", None)  # of older APIs; networks are in the task template now
    removed = {resolve(name) for name in options["network-rm"]}
    found = {entry["Target"]: entry for entry in old if entry["Target"] not in removed}
    for entry in options["network-add"]:
        id = resolve(entry["Target"])
        if id in found:
            raise CliError(f"service is already attached to network {entry['Target']}")
        found[id] = {**entry, "Target": id}
    put(task, "Networks", [found[id] for id in sorted(found)])


def _mode(options: Options, service: Spec) -> None:
    # docker takes this flag, and ignores it.
    if "max-concurrent" in options.changed and "ReplicatedJob" in service.get("Mode", {}):
        service["Mode"]["ReplicatedJob"]["MaxConcurrent"] = options["max-concurrent"]
    if "replicas" not in options.changed:
        return
    if "Replicated" not in service.get("Mode", {}):
        raise CliError("replicas can only be used with replicated mode")
    service["Mode"]["Replicated"] = {"Replicas": options["replicas"]}


def _port_key(port: Mapping[str, Any]) -> str:
    return (
        f"{port.get('PublishedPort', 0)}:{port.get('TargetPort', 0)}/{port.get('Protocol', '')}"
        f"/{port.get('PublishMode', '')}"
    )


def ports(options: Options, old: list[Spec]) -> list[Spec]:
    """Return the published ports: `old` without those of `--publish-rm`, plus `--publish-add`."""

    def target(port: Spec) -> tuple[Any, ...]:
        mode, protocol = port.get("PublishMode") or "ingress", port.get("Protocol") or "tcp"
        return port.get("TargetPort"), protocol, mode

    removed = {target(port) for port in options["publish-rm"]}
    known = {_port_key(port): port for port in old}
    found = [port for port in known.values() if target(port) not in removed]
    found += [port for port in options["publish-add"] if _port_key(port) not in known]
    return sorted(found, key=_port_key)
