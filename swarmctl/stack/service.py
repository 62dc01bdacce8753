"""Convert one service of the compose model to the API's ServiceSpec.

For keys that `docker stack deploy` knows, the result is what that command sends. Networks, secrets
and configs are still named as in the file: `plan` finds their ids and versions.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from swarmctl import images
from swarmctl.commands.service.extensions import set_privileges
from swarmctl.commands.service.settings import SETTINGS
from swarmctl.commands.service.spec import capabilities, omit_empty
from swarmctl.stack.compose import Json, seccomp_path
from swarmctl.stack.context import PREDEFINED_NETWORKS, Context
from swarmctl.stack.mounts import file_mode, mounts
from swarmd.base import labels
from swarmd.base.labels import IMAGE_LABEL
from swarmd.gocompat.durations import parse_duration
from swarmd.gocompat.template import Struct, Template, TemplateError

_COPIED = {"Groups": "group_add", "OpenStdin": "stdin_open", "Sysctls": "sysctls"}
_DNS = {"Nameservers": "dns", "Search": "dns_search", "Options": "dns_opt"}
_HEALTH_TIMES = {"Interval": "interval", "Timeout": "timeout", "StartPeriod": "start_period"}
_RESTART = {"no": "none", "always": "any", "unless-stopped": "any", "on-failure": "on-failure"}
_COMPLETED = "service_completed_successfully"
_CONDITIONS = {"service_started": "started", "service_healthy": "healthy", _COMPLETED: "completed"}
_CPU_PERIOD_MICROSECONDS = 100_000
_NO_NAMESPACE = "tasks are placed one by one, and cannot share a namespace with another container"
_TEMPLATE_SAMPLE = Struct(
    "Context",
    {
        "Service": Struct("Service", {"ID": "id", "Name": "name", "Labels": {}}),
        "Node": Struct(
            "Node",
            {
                "ID": "id",
                "Hostname": "host",
                "Platform": Struct("Platform", {"Architecture": "amd64", "OS": "linux"}),
            },
        ),
        "Task": Struct("Task", {"ID": "id", "Name": "name", "Slot": "1"}),
    },
)


def isolated_network(context: Context, key: str) -> str:
    """Return the name of the internal network that stands for `network_mode: none`."""
    return f"{context.service_name(key)}_none"


class ServiceConverter:
    """Converts the service `key`. What cannot be converted goes into the context's report."""

    def __init__(self, context: Context, key: str) -> None:
        self._context, self._key = context, key
        self._service = context.entry("services", key)
        self._deploy: Json = self._service.get("deploy") or {}
        self._awaited = any(
            (other.get("depends_on") or {}).get(key, {}).get("condition") == _COMPLETED
            for other in context.section("services").values()
        )

    def spec(self) -> Json:
        """Return the ServiceSpec. Raises ValueError for a malformed number or duration."""
        own = {**self._deploy.get("labels", {}), IMAGE_LABEL: self._service.get("image", "")}
        task = {
            "ContainerSpec": self._container(),
            "Resources": self._resources(),
            "Placement": self._placement(),
        } | omit_empty(
            {
                "RestartPolicy": self._restart_policy(),
                "Networks": self._networks(),
                "LogDriver": self._log_driver(),
            }
        )
        set_privileges(task, self._privileges(task["ContainerSpec"]))
        if labels.SOCKET_LABEL in own:  # as the daemon does, so that a plan finds no difference
            task["ContainerSpec"]["Labels"][labels.LIMITED_SOCKET_LABEL] = "true"
            task["Placement"].setdefault("Constraints", []).append(labels.LIMITED_SOCKET_CONSTRAINT)
        ports, bound = self._ports()
        if bound:  # the constraint keeps the tasks off nodes that would open the ports everywhere
            task["ContainerSpec"]["Labels"][labels.PORT_ADDRESSES_LABEL] = ",".join(map(str, bound))
            task["Placement"].setdefault("Constraints", []).append(labels.PORT_ADDRESSES_CONSTRAINT)
        mode = self._mode()
        spec = {
            "Name": self._context.service_name(self._key),
            "Labels": self._context.labels(own | labels.dependency_labels(self._dependencies())),
            "TaskTemplate": task,
            "Mode": mode,
            "EndpointSpec": omit_empty(
                {"Mode": self._deploy.get("endpoint_mode", "vip").lower(), "Ports": ports}
            ),
        }
        for field, name in (
            ("UpdateConfig", "update_config"),
            ("RollbackConfig", "rollback_config"),
        ):
            if name in self._deploy and mode.keys() & {"ReplicatedJob", "GlobalJob"}:
                self._warn(f"deploy.{name}", "ignored: a job is not updated, but run again")
            elif name in self._deploy:
                spec[field] = _update_config(self._deploy[name])
        return spec

    def _path(self, name: str) -> str:
        return f"services.{self._key}.{name}"

    def _warn(self, name: str, text: str) -> None:
        self._context.report.warn(self._path(name), text)

    def _refuse(self, name: str, text: str) -> None:
        self._context.report.refuse(self._path(name), text)

    def _supported(self, name: str, minor: int) -> bool:
        return name in self._service and self._context.supports(self._path(name), minor)

    def _container(self) -> Json:
        service = self._service
        added, dropped = capabilities(service.get("cap_add", ()), service.get("cap_drop", ()))
        entrypoint, command = service.get("entrypoint"), service.get("command")
        if entrypoint == []:  # a spec cannot hold an empty list, which drops the image's entrypoint
            entrypoint, command = command or [""], None
        hosts = (re.split("[=:]", entry, maxsplit=1) for entry in service.get("extra_hosts", ()))
        container = omit_empty(
            {
                "Image": self._image(),
                "Labels": self._context.labels(service.get("labels")),
                "Command": entrypoint,
                "Args": command,
                "Env": sorted(self._environment()),
                **{field: service.get(name) for field, name in _COPIED.items()},
                "Mounts": mounts(self._context, self._key),
                "Healthcheck": self._healthcheck(),
                "Hosts": [f"{address.strip('[]')} {name}" for name, address in hosts],
                "DNSConfig": omit_empty({field: service.get(name) for field, name in _DNS.items()}),
                "Secrets": self._files("secret"),
                "Configs": self._files("config"),
                "CapabilityAdd": added,
                "CapabilityDrop": dropped,
                "Ulimits": [
                    _ulimit(*entry) for entry in sorted(service.get("ulimits", {}).items())
                ],
                **{
                    setting.field: service.get(setting.key)
                    for setting in SETTINGS
                    if setting.since is None or self._supported(setting.key, setting.since[1])
                },
            }
        )
        if "init" in service:
            container["Init"] = service["init"]
        if "stop_grace_period" in service:
            container["StopGracePeriod"] = parse_duration(service["stop_grace_period"])
        credentials = {name.title(): v for name, v in service.get("credential_spec", {}).items()}
        if "Config" in credentials:
            name = credentials["Config"] = self._context.object_name(
                "configs", credentials["Config"]
            )
            container.setdefault("Configs", []).append({"ConfigName": name, "Runtime": {}})
        return container | {"Privileges": omit_empty({"CredentialSpec": credentials})}

    def _image(self) -> str:
        image = self._service.get("image", "")
        steps = "`docker compose build --push`"
        if "build" in self._service and not image:
            self._refuse(
                "build",
                "a swarm does not build images. Add `image:` with a name in a registry that the "
                f"nodes can reach, and run {steps} before you deploy",
            )
        elif "build" in self._service:
            self._warn("build", f"ignored: the nodes pull {image}, which {steps} makes")
        return images.tagged(image)

    def _environment(self) -> Iterator[str]:
        for name, value in self._service.get("environment", {}).items():
            if value is None:
                yield name
            elif _is_foreign_template(value):
                self._warn(f"environment.{name}", "is not a swarm template, and is left unchanged")
                yield f"{name}=" + value.replace("{{", '{{"{{"}}')
            else:
                yield f"{name}={value}"

    def _healthcheck(self) -> Json:
        check = self._service.get("healthcheck") or {}
        if check.get("disable"):
            return {"Test": ["NONE"]}
        times = dict(_HEALTH_TIMES)
        path = self._path("healthcheck.start_interval")
        if "start_interval" in check and self._context.supports(path, 44):
            times["StartInterval"] = "start_interval"
        found = {field: parse_duration(check.get(name, "0")) for field, name in times.items()}
        return omit_empty({"Test": check.get("test"), **found, "Retries": check.get("retries")})

    def _files(self, kind: str) -> list[Json]:
        found = []
        for entry in self._service.get(f"{kind}s", ()):
            source = entry["source"]
            default = f"/run/secrets/{source}" if kind == "secret" else f"/{source}"
            target = entry.get("target", default)
            file = {
                "Name": source if target == default else target,
                "UID": entry.get("uid", "0"),
                "GID": entry.get("gid", "0"),
                "Mode": file_mode(entry.get("mode", 0o444)),
            }
            name = self._context.object_name(f"{kind}s", source)
            found.append({"File": file, f"{kind.title()}Name": name})
        return sorted(found, key=lambda reference: str(reference[f"{kind.title()}Name"]))

    def _resources(self) -> Json:
        service, resources = self._service, self._deploy.get("resources") or {}
        limits, reserved = resources.get("limits") or {}, resources.get("reservations") or {}
        quota = max(service.get("cpu_quota", 0), 0)
        share = Decimal(quota) / (service.get("cpu_period") or _CPU_PERIOD_MICROSECONDS)
        memory = max(int(limits.get("memory") or service.get("mem_limit") or 0), 0)
        limit = {
            "NanoCPUs": _nano(limits.get("cpus") or service.get("cpus") or share),
            "MemoryBytes": memory,
            "Pids": max(limits.get("pids") or service.get("pids_limit") or 0, 0),
        }
        generic = (
            resource["discrete_resource_spec"] for resource in reserved.get("generic_resources", ())
        )
        reservation = {
            "NanoCPUs": _nano(reserved.get("cpus", 0)),
            "MemoryBytes": int(reserved.get("memory") or service.get("mem_reservation") or 0),
            "GenericResources": [
                {
                    "DiscreteResourceSpec": {
                        "Kind": resource.get("kind"),
                        "Value": resource.get("value"),
                    }
                }
                for resource in generic
            ],
        }
        found = omit_empty({"Limits": omit_empty(limit), "Reservations": omit_empty(reservation)})
        if "memswap_limit" in service and not memory:
            self._warn("memswap_limit", "ignored: it needs a memory limit")
        elif self._supported("memswap_limit", 52):
            total = int(service["memswap_limit"])
            found["SwapBytes"] = -1 if total < 0 else max(total - memory, 0)
        if self._supported("mem_swappiness", 52):
            found["MemorySwappiness"] = int(service["mem_swappiness"])
        return found

    def _placement(self) -> Json:
        placement = self._deploy.get("placement") or {}
        system, architecture, *_ = f"{self._service.get('platform', '')}/".split("/")
        # Nodes report armv7l or armv6l where images say arm, so that architecture is left open.
        platform = {"Architecture": architecture != "arm" and architecture, "OS": system}
        return omit_empty(
            {
                "Constraints": list(placement.get("constraints", ())),
                "Preferences": [
                    {"Spread": {"SpreadDescriptor": preference.get("spread", "")}}
                    for preference in placement.get("preferences", ())
                ],
                "MaxReplicas": placement.get("max_replicas_per_node"),
                "Platforms": [omit_empty(platform)] if system else [],
            }
        )

    def _restart_policy(self) -> Json:
        policy, restart = self._deploy.get("restart_policy"), self._service.get("restart")
        if policy is not None:
            times = {name.title(): policy[name] for name in ("delay", "window") if name in policy}
            condition = policy.get("condition", "any")
            return {
                "Condition": _RESTART.get(condition, condition),
                "MaxAttempts": policy.get("max_attempts", 0),
                **{field: parse_duration(text) for field, text in times.items()},
            }
        if not restart:
            return {"Condition": "none"} if self._awaited else {}
        name, _, attempts = restart.partition(":")
        if name not in _RESTART:
            self._refuse("restart", f"expected one of {', '.join(_RESTART)}")
        return {"Condition": _RESTART.get(name, "any"), "MaxAttempts": int(attempts or 0)}

    def _log_driver(self) -> Json:
        logging = self._service.get("logging") or {}
        return omit_empty({"Name": logging.get("driver"), "Options": logging.get("options")})

    def _mode(self) -> Json:
        mode = self._deploy.get("mode", "replicated")
        replicas = self._deploy.get("replicas", self._service.get("scale"))
        scheduled = labels.SCHEDULE_LABEL in self._deploy.get("labels", {})
        if labels.SCHEDULE_LABEL in (self._service.get("labels") or {}) and not scheduled:
            text = "belongs below `deploy.labels`: here it would only label the containers"
            self._refuse(f"labels.{labels.SCHEDULE_LABEL}", text)
        implied = self._awaited or (scheduled and "mode" not in self._deploy)
        if implied and not mode.endswith("-job"):
            mode += "-job"
        if mode in ("global", "global-job"):
            if replicas is not None:
                self._refuse("deploy.replicas", "only for the modes replicated and replicated-job")
            return {"Global" if mode == "global" else "GlobalJob": {}}
        count = 1 if replicas is None else replicas
        if mode == "replicated-job":
            return {"ReplicatedJob": {"MaxConcurrent": count, "TotalCompletions": count}}
        if mode != "replicated":
            self._refuse("deploy.mode", "expected replicated, global, replicated-job or global-job")
        return {"Replicated": {} if replicas is None else {"Replicas": count}}

    def _dependencies(self) -> Iterator[labels.Dependency]:
        implied = (*self._service.get("links", ()), *self._service.get("volumes_from", ()))
        for key, entry in self._service.get("depends_on", {}).items():
            if not self._context.entry("services", key):
                continue  # not required, and in a profile that is off
            if entry.get("restart") and all(text.split(":")[0] != key for text in implied):
                self._warn(f"depends_on.{key}.restart", "ignored: a dependency stops no task")
            condition = _CONDITIONS[entry.get("condition", "service_started")]
            name = self._context.service_name(key)
            yield labels.Dependency(name, condition, not entry.get("required", True))

    def _networks(self) -> list[Json]:
        mode = self._service.get("network_mode", "")
        if mode == "none":
            return [{"Target": isolated_network(self._context, self._key)}]
        if mode.startswith(("service:", "container:")):
            self._refuse("network_mode", f"{_NO_NAMESPACE}. Use a network that both are in")
            return []
        if mode:
            return [{"Target": "bridge" if mode == "default" else mode}]
        found = []
        for key, entry in (self._service.get("networks") or {"default": None}).items():
            name, own = self._context.object_name("networks", key), entry or {}
            aliases = list(own.get("aliases", ()))
            if name not in PREDEFINED_NETWORKS:
                aliases += [self._key, *(a for a in self._more_aliases() if a not in aliases)]
            found.append(
                omit_empty(
                    {"Target": name, "Aliases": aliases, "DriverOpts": own.get("driver_opts")}
                )
            )
        return sorted(found, key=lambda network: str(network["Target"]))

    def _more_aliases(self) -> list[str]:
        """Return `container_name`, and the names that the `links` of others give this service."""
        services = self._context.project.model["services"].values()
        links = (link.partition(":") for other in services for link in other.get("links", ()))
        names = {alias for target, _, alias in links if target == self._key}
        return sorted((names | {self._service.get("container_name", "")}) - {"", self._key})

    def _ports(self) -> tuple[list[Json], list[labels.BoundPort]]:
        """Return the ports of the EndpointSpec, and those of them that are limited to addresses."""
        entries = self._service.get("ports", ())
        if entries and self._service.get("network_mode") in ("host", "none"):
            self._warn("ports", f"ignored with network_mode {self._service['network_mode']}")
            return [], []
        addresses: dict[tuple[str, str, int, int, str], set[str]] = {}
        for entry in entries:
            text = (entry.get("host_ip") or "").strip("[]")
            first, _, last = str(entry.get("published") or 0).partition("-")
            for published in range(int(first), int(last or first) + 1):
                protocol, mode = entry.get("protocol", "tcp").lower(), entry.get("mode", "ingress")
                key = (entry.get("name", ""), protocol, entry.get("target", 0), published, mode)
                addresses.setdefault(key, set()).add(text and str(ipaddress.ip_address(text)))
        fields = ("Name", "Protocol", "TargetPort", "PublishedPort", "PublishMode")
        ports = [omit_empty(dict(zip(fields, key, strict=True))) for key in addresses]
        bound = {
            labels.BoundPort(address, published, target, protocol)
            for (_, protocol, target, published, _), named in addresses.items()
            if "" not in named and not named >= {"0.0.0.0", "::"}
            for address in named
        }
        if self._context.has_docker_nodes and {port.address for port in bound} == {"0.0.0.0"}:
            # Files often use this address to mean all addresses. It must not restrict the nodes of
            # a service.
            self._warn("ports", "0.0.0.0 includes IPv6, because this swarm has Docker Engine nodes")
            bound = set()
        return sorted(ports, key=lambda port: int(port.get("PublishedPort", 0))), sorted(bound)

    def _privileges(self, container: Json) -> Json:
        service = self._service
        reserved = (self._deploy.get("resources") or {}).get("reservations") or {}
        found = {
            "devices": [_device(entry) for entry in service.get("devices", ())],
            "gpus": [
                _gpus(request)
                for request in (*service.get("gpus", ()), *reserved.get("devices", ()))
            ],
            "privileged": service.get("privileged"),
            "security-opt": [self._security_opt(text) for text in service.get("security_opt", ())],
            "pid": service.get("pid"),
            "ipc": service.get("ipc") != "private" and service.get("ipc"),
        }
        for name, value in omit_empty(found).items():
            try:
                labels.check_privilege(name, value)
            except ValueError as error:
                shared = name in ("pid", "ipc") and ":" in value
                self._refuse(name.replace("-", "_"), _NO_NAMESPACE if shared else str(error))
                del found[name]
        restricted = any(map(labels.only_restricts, service.get("security_opt", ())))
        if restricted and self._context.api_version >= (1, 44):  # Docker Engine supports it, too
            container["Privileges"]["NoNewPrivileges"] = True
        return omit_empty(found)

    def _security_opt(self, text: str) -> str:
        path = seccomp_path(text)
        profile = self._context.project.contents.get(("seccomp", path), "")
        if isinstance(profile, bytes):
            return f"seccomp={profile.decode()}"
        if path:
            self._refuse("security_opt", profile)
        return text


def _nano(cpus: Any) -> int:
    return int(Decimal(str(cpus)) * 10**9)


def _ulimit(name: str, limit: int | Json) -> Json:
    both = limit if isinstance(limit, dict) else {"soft": limit, "hard": limit}
    return {"Name": name, "Hard": both.get("hard", 0), "Soft": both.get("soft", 0)}


def _update_config(config: Json) -> Json:
    return {
        "Parallelism": config.get("parallelism", 1),
        "Delay": parse_duration(config.get("delay", "0")),
        "FailureAction": config.get("failure_action", "pause"),
        "Monitor": parse_duration(config.get("monitor", "0")),
        "MaxFailureRatio": config.get("max_failure_ratio", 0),
        "Order": config.get("order", "stop-first"),
    }


def _device(entry: str | Json) -> str:
    if isinstance(entry, str):  # Compose before 2.29
        return entry
    source: str = entry["source"]
    if labels.is_cdi_device(source):
        return source
    return f"{source}:{entry.get('target') or source}:{entry.get('permissions') or 'rwm'}"


def _gpus(entry: Json) -> Json:
    ids = entry.get("device_ids")
    return omit_empty(
        {
            "Driver": entry.get("driver"),
            "Count": entry.get("count", 0 if ids else -1),
            "DeviceIDs": ids,
            "Capabilities": [entry.get("capabilities") or ["gpu"]],
            "Options": entry.get("options"),
        }
    )


def _is_foreign_template(text: str) -> bool:
    """Whether `text` has `{{` that is meant for the application. A manager would refuse it."""
    if "{{" not in text:
        return False
    try:
        Template("", text, {"join": lambda *_: ""}).run(_TEMPLATE_SAMPLE)
    except TemplateError:
        return True
    return False
