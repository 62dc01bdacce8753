"""Settings of services that Docker's objects have no field for, and the labels that hold them.

SwarmKit managers keep labels unchanged. Dependencies are a label of the service, so that changing
them replaces no task. Privileges are labels of the container spec, so that each task carries its
own.
Clients and the daemon both use this module, which therefore imports nothing of the daemon.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Any, NamedTuple

NAMESPACE_LABEL = "com.docker.stack.namespace"  # docker's own: the name of an object's stack
IMAGE_LABEL = "com.docker.stack.image"  # docker's own: a service's image as its stack file has it
# With the value "false", a service's tasks see a node's address in place of the client's.
CLIENT_ADDRESS_LABEL = "swarmd.client-address"
# Of a network: the domains, separated by commas, in which standalone containers may have names.
CONTAINER_DOMAINS_LABEL = "swarmd.container-domains"
DEPENDS_ON_LABEL = "swarmd.depends-on"
DRAIN_LABEL = "swarmd.drain"  # of a node that is being drained: the deadline
REBALANCE_LABEL = "swarmd.rebalance"  # of a service: `auto`, or for how long a node must be back
SCHEDULE_LABEL = "swarmd.schedule"  # a cron expression; see `swarmd.base.schedule`
# A request sets this label to update a job without starting a run. The label is never stored.
SKIP_RUN_LABEL = "swarmd.skip-run"
JOB_SIZE_LABEL = "swarmd.job-size"  # see `swarmd.cluster.model.jobs.store_size`
# With the value "off" on a volume, a service or the swarm, tasks are not bound to local volumes.
VOLUME_BINDING_LABEL = "swarmd.volume-binding"
# Of a service: volumes that it does not mount, but that must be on the node of its own volumes.
VOLUME_GROUP_LABEL = "swarmd.volume-group"
# Of a service: the constraints, separated by commas, of the services that share its volumes.
VOLUME_CONSTRAINTS_LABEL = "swarmd.volume-constraints"
# In the same way, the host paths that those services mount.
VOLUME_PATHS_LABEL = "swarmd.volume-paths"
# The engine label in which a node reports its data, as JSON: see `cluster.model.copies.Report`.
REPORT_LABEL = "swarmd.copies"
# Sources of bind mounts that describe a host or lead to its daemons. They never hold a task's data.
HOST_FACILITY = re.compile(
    r"/|/(proc|sys|run|var/run)(/.*)?|/dev(/shm)?|/etc/(localtime|timezone|machine-id)|.*\.sock(et)?"
)
CONDITIONS = ("started", "healthy", "completed")
PRIVILEGES = ("devices", "gpus", "ipc", "pid", "privileged", "security-opt")
ALLOW_LABEL_PREFIX = "swarmd.allow."
"""With a name of `PRIVILEGES`: the engine label, with the value `true`, of nodes that allow it."""
ALLOW_FLAG = "--allow-privileges"
VERSION_OF_LABEL = "swarmd.version-of"  # of a secret or config: the name of its first version
SOCKET_LABEL = "swarmd.socket"
"""Of a service, with the value `viewer`: its tasks' Docker socket has a viewer's rights."""
LIMITED_SOCKET_LABEL = "swarmd.socket-limited"
"""With the value `true`: of such a service's containers, and of engines that can run them."""
LIMITED_SOCKET_CONSTRAINT = f"engine.labels.{LIMITED_SOCKET_LABEL}==true"
PORT_ADDRESSES_LABEL = "swarmd.port-addresses"
"""Of a container spec: see `bound_ports_of`. With the value `true`: of engines that obey it."""
PORT_ADDRESSES_CONSTRAINT = f"engine.labels.{PORT_ADDRESSES_LABEL}==true"
PROFILE_LABEL = "swarmd.profile"
"""Of a container spec, with the value `restricted`: see `swarmd.cluster.access.profile`."""
RAW_SOCKETS = "CAP_NET_RAW"  # the capability that this profile drops
STOP_DELAY_LABEL = "swarmd.stop-delay"
"""Of a container spec: see `stop_delay_of`."""
STOP_DELAY_SECONDS_MAX = 600
TOKENS_FOR_ADMINS = "only-admins-may-read-join-tokens"  # shown to non-admins
DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")

_DEPENDENCY = re.compile(rf"([\w-]+)(?::({'|'.join(CONDITIONS)}))?(:optional)?", re.ASCII)
_BOUND_PORT = re.compile(r"\[?([0-9a-fA-F:.]+)\]?:([0-9]{1,5}):([0-9]{1,5})/(tcp|udp|sctp)")
_DELAY = re.compile(r"(?:([0-9]{1,4})m)?(?:([0-9]{1,4})s)?")
_CDI_DEVICE = re.compile(r"[\w.-]+/[\w.-]+=[\w.:-]+", re.ASCII)
_DEVICE = re.compile(r"(/[^:]*)(?::(/[^:]*))?(?::([rwm]{1,3}))?")
_NO_NEW_PRIVILEGES = re.compile(r"no-new-privileges([:=]true)?")
_GPU_FIELDS = {
    "Driver": str,
    "Count": int,
    "DeviceIDs": list,
    "Capabilities": list,
    "Options": dict,
}


class Dependency(NamedTuple):
    """A service, by name, that must meet one of `CONDITIONS` before another one's tasks start.

    An `optional` one is not waited for if it does not exist or has failed.
    """

    service: str
    condition: str = "started"
    optional: bool = False

    def __str__(self) -> str:
        return f"{self.service}:{self.condition}{':optional' if self.optional else ''}"


def parse_dependency(text: str) -> Dependency:
    """Parse `SERVICE[:CONDITION][:optional]`. Raises ValueError."""
    found = _DEPENDENCY.fullmatch(text.strip())
    if found is None:
        raise ValueError(f"invalid dependency {text!r}: expected SERVICE[:{'|'.join(CONDITIONS)}]")
    return Dependency(found[1], found[2] or "started", bool(found[3]))


def dependencies_of(labels: Mapping[str, str]) -> list[Dependency]:
    """Return the dependencies in a service's labels. Raises ValueError."""
    text = labels.get(DEPENDS_ON_LABEL, "")
    return [parse_dependency(entry) for entry in text.split(",")] if text else []


def dependency_labels(dependencies: Iterable[Dependency]) -> dict[str, str]:
    """Return the service labels that store `dependencies`, or {} if there are none.

    The value of `DEPENDS_ON_LABEL` is a comma-separated list of `SERVICE[:CONDITION][:optional]`.
    """
    text = ",".join(sorted(map(str, dependencies)))
    return {DEPENDS_ON_LABEL: text} if text else {}


def stop_delay_of(labels: Mapping[str, str]) -> float | None:
    """Return the seconds between taking a task out of service and sending it the stop signal.

    `labels` are those of a container spec. Returns None if they set no delay. Raises ValueError.
    """
    if STOP_DELAY_LABEL not in labels:
        return None
    text = labels[STOP_DELAY_LABEL]
    if text and (found := _DELAY.fullmatch(text)):
        seconds = 60 * int(found[1] or 0) + int(found[2] or 0)
        if seconds <= STOP_DELAY_SECONDS_MAX:
            return seconds
    expected = f"expected 0s to {STOP_DELAY_SECONDS_MAX // 60}m, such as 20s or 1m30s"
    raise ValueError(f"invalid label {STOP_DELAY_LABEL}: {text!r}: {expected}")


def check_stop_delay(service: Mapping[str, str], container: Mapping[str, str]) -> None:
    """Raise ValueError if the labels of a service or its container spec have a wrong stop delay."""
    if STOP_DELAY_LABEL in service:
        raise ValueError(
            f"{STOP_DELAY_LABEL} is a label of the container: use --stop-delay, or in a compose "
            "file `labels` in place of `deploy.labels`"
        )
    stop_delay_of(container)


class BoundPort(NamedTuple):
    """A published port that is open on one address of a host. `published` 0 stands for any."""

    address: str
    published: int
    target: int
    protocol: str

    def __str__(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.published}:{self.target}/{self.protocol}"


def bound_ports_of(labels: Mapping[str, str]) -> list[BoundPort]:
    """Return the ports that the labels of a container spec limit to an address.

    The label lists `ADDRESS:PUBLISHED:TARGET/PROTOCOL`, with commas. Raises ValueError.
    """
    text, ports = labels.get(PORT_ADDRESSES_LABEL, ""), []
    for entry in text.split(",") if text else ():
        try:
            found = _BOUND_PORT.fullmatch(entry.strip())
            if found is None:
                raise ValueError("expected ADDRESS:PUBLISHED:TARGET/PROTOCOL")
            address = str(ip_address(found[1]))
        except ValueError as error:
            raise ValueError(f"invalid label {PORT_ADDRESSES_LABEL}: {entry!r}: {error}") from None
        ports.append(BoundPort(address, int(found[2]), int(found[3]), found[4]))
    return ports


def share_an_address(first: list[str], second: list[str]) -> bool:
    """Whether two ports on these addresses have one in common. An empty list stands for all."""
    return not (first and second) or any(
        ours == theirs or ((":" in ours) == (":" in theirs) and {ours, theirs} & {"0.0.0.0", "::"})
        for ours in first
        for theirs in second
    )


def privilege_labels(privileges: Mapping[str, Any]) -> dict[str, str]:
    """Return the container labels for `privileges`, which has the form of `privileges_of`.

    Each key is "swarmd.NAME". Values other than strings are stored as JSON; empty ones are omitted.
    """
    return {
        f"swarmd.{name}": value if isinstance(value, str) else json.dumps(value, sort_keys=True)
        for name, value in privileges.items()
        if value
    }


def privileges_of(labels: Mapping[str, str]) -> dict[str, Any]:
    """Return the privileges that the labels of a container spec ask for, by name.

    `devices` is a list of `HOST[:CONTAINER][:rwm]` or CDI names, `gpus` a list of the engine's
    DeviceRequest objects, `security-opt` a list of texts, `pid` and `ipc` are modes, `privileged`
    is True. Raises ValueError for a label that says anything else.
    """
    found = {}
    for name in PRIVILEGES:
        if text := labels.get(f"swarmd.{name}"):
            try:
                value = text if name in ("pid", "ipc") else json.loads(text)
                check_privilege(name, value)
            except (ValueError, RecursionError) as error:
                raise ValueError(f"invalid label swarmd.{name}: {error}") from None
            if value:
                found[name] = value
    return found


def check_privilege(name: str, value: Any) -> None:
    """Raise ValueError unless `value` is valid for the privilege `name`; see `privileges_of`."""
    if name == "privileged":
        valid, expected = isinstance(value, bool), "true or false"
    elif name == "pid":
        valid, expected = value == "host", "host"
    elif name == "ipc":
        valid, expected = value in ("host", "none", "shareable"), "host, none or shareable"
    elif name == "gpus":
        valid = isinstance(value, list) and all(map(_is_device_request, value))
        expected = "a list of device requests"
    else:
        valid = isinstance(value, list) and all(isinstance(item, str) for item in value)
        expected = "a list of strings"
    if not valid:
        raise ValueError(f"expected {expected}")
    for device in value if name == "devices" else ():
        if not is_cdi_device(device):
            parse_device(device)


def _is_device_request(value: Any) -> bool:
    return isinstance(value, dict) and all(
        type(field) is _GPU_FIELDS.get(name) for name, field in value.items()
    )


def is_cdi_device(text: str) -> bool:
    """Whether `text` is a name of the Container Device Interface, as `nvidia.com/gpu=all`."""
    return bool(_CDI_DEVICE.fullmatch(text))


def parse_device(text: str) -> tuple[str, str, str]:
    """Return the path on the host, the path in the container, and the permissions of a device.

    `text` is `HOST[:CONTAINER][:rwm]`, as for `docker run --device`. Raises ValueError.
    """
    found = _DEVICE.fullmatch(text)
    if found is None:
        raise ValueError(f"invalid device {text!r}: expected /HOST/PATH[:/CONTAINER/PATH][:rwm]")
    return found[1], found[2] or found[1], found[3] or "rwm"


def only_restricts(security_opt: str) -> bool:
    """Whether a security option only takes rights away, so that no node has to allow it."""
    return bool(_NO_NEW_PRIVILEGES.fullmatch(security_opt))


def permissions_for(privileges: Mapping[str, Any]) -> list[str]:
    """Return those of `PRIVILEGES` that a node must allow to run a task with `privileges`."""
    needed = {name for name, value in privileges.items() if value}
    if all(map(only_restricts, privileges.get("security-opt") or ())):
        needed.discard("security-opt")
    if any(request.get("Driver") == "cdi" for request in privileges.get("gpus") or ()):
        needed.add("devices")  # that driver hands out devices of any kind
    return sorted(needed)


def allow_constraint(name: str) -> str:
    """Return the constraint for nodes that allow a privilege. Docker Engine leaders obey it."""
    return f"engine.labels.{ALLOW_LABEL_PREFIX}{name}==true"


def not_allowed(permissions: Iterable[str], engine_labels: Mapping[str, str]) -> list[str]:
    """Return those of `permissions` that a node with these engine labels does not give."""
    return [name for name in permissions if engine_labels.get(ALLOW_LABEL_PREFIX + name) != "true"]
