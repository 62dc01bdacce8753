"""Convert tasks to the JSON of the REST API, and task templates in both directions."""

from __future__ import annotations

from typing import Any

from swarmd import api
from swarmd.base.timestamps import SECONDS_MAX
from swarmd.engineapi.convert.codecs import Codec, enum
from swarmd.engineapi.convert.common import Json, numbers, put, words
from swarmd.engineapi.convert.container import CONTAINER
from swarmd.engineapi.convert.endpoint import PORT
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.network import ATTACHED_NETWORK
from swarmd.engineapi.convert.parts import (
    ANNOTATIONS,
    CPU_AND_MEMORY,
    DRIVER,
    GENERIC_RESOURCE,
    META,
    PLATFORM,
    RESOURCES,
)
from swarmd.engineapi.convert.table import Field, Table
from swarmd.engineapi.errors import HTTPError, bad_request

_state_word = words(api.TaskState)
_VOLUMES_SINCE = (1, 42)


def _resources_json(spec: api.TaskSpec) -> Json | None:
    """The PID limit is under `Resources` in the JSON, but in the container spec in protobuf."""
    out = _REQUIREMENTS.show(spec.resources)
    if pids := spec.container.pidsLimit:
        return {"Limits": out.pop("Limits", {}) | {"Pids": pids}, **out}
    return out if spec.HasField("resources") else None


def _attachment_json(spec: api.TaskSpec) -> Json | None:
    return {"ContainerID": spec.attachment.container_id} if spec.HasField("attachment") else None


def _finish_spec(fields: Fields, spec: api.TaskSpec) -> None:
    """Refuse a template that is not for a container, and read the limit of processes."""
    runtime = fields.text("Runtime")
    if runtime == "plugin" and fields.maybe_child("PluginSpec") is not None:
        raise HTTPError(500, 'runtime type "plugin" only supported in experimental')
    if runtime not in ("", "container", "plugin"):
        raise bad_request("unsupported runtime")
    if not spec.HasField("container") or runtime == "plugin":
        raise bad_request("mismatched Runtime and *Spec fields")
    spec.container.pidsLimit = fields.child("Resources").child("Limits").number("Pids")


def _read_preferences(fields: Fields, name: str) -> list[api.PlacementPreference]:
    return [item for item in _PREFERENCE.read_all(fields, name) if item.HasField("spread")]


_REQUIREMENTS = Table(
    api.ResourceRequirements,
    Field("Limits", "limits", Table(api.Resources, *CPU_AND_MEMORY)),
    Field("Reservations", "reservations", RESOURCES),
    Field("SwapBytes", "swap_bytes", since=(1, 52)),
    Field("MemorySwappiness", "memory_swappiness", since=(1, 52)),
)
_CONDITION = enum(
    numbers(api.RestartPolicy.RestartCondition),
    "invalid RestartCondition: {quoted}",
    default=api.RestartPolicy.RestartCondition.ANY,
    exact=True,
    unknown=lambda number: "any",
)
_RESTART_POLICY = Table(
    api.RestartPolicy,
    Field("Condition", "condition", _CONDITION),
    Field("Delay", "delay"),
    Field("MaxAttempts", "max_attempts", always=True),
    Field("Window", "window"),
)
_SPREAD = Table(api.SpreadOver, Field("SpreadDescriptor", "spread_descriptor", always=True))
_PREFERENCE = Table(api.PlacementPreference, Field("Spread", "spread", _SPREAD), needs="spread")
_PLACEMENT = Table(
    api.Placement,
    Field("Constraints", "constraints"),
    Field("Preferences", "preferences", Codec(_PREFERENCE.show_all, _read_preferences)),
    Field("MaxReplicas", "max_replicas", since=(1, 40)),
    Field("Platforms", "platforms", PLATFORM),
)
NETWORK_CONFIG = Table(
    api.NetworkAttachmentConfig,
    Field("Target", "target"),
    Field("Aliases", "aliases"),
    Field("DriverOpts", "driver_attachment_opts"),
)
TASK_SPEC = Table(
    api.TaskSpec,
    Field("ContainerSpec", "container", CONTAINER),
    Field("NetworkAttachmentSpec", show=_attachment_json),
    Field("Resources", "resources", _REQUIREMENTS, show=_resources_json),
    Field("RestartPolicy", "restart", _RESTART_POLICY),
    Field("Placement", "placement", _PLACEMENT),
    Field("Networks", "networks", NETWORK_CONFIG),
    Field("LogDriver", "log_driver", DRIVER),
    Field("ForceUpdate", "force_update", always=True),
    # In a service's template, other runtimes are named, too.
    Field("Runtime", show=lambda spec: "attachment" if spec.HasField("attachment") else None),
    finish=_finish_spec,
)
_CONTAINER_STATUS = Table(
    api.ContainerStatus,
    Field("ContainerID", "container_id", always=True),
    Field("PID", "pid", always=True),
    Field("ExitCode", "exit_code", always=True),
)
_PORT_STATUS = Table(api.PortStatus, Field("Ports", "ports", PORT))
_STATUS = Table(
    api.TaskStatus,
    Field("Timestamp", "timestamp", always=True),
    Field("State", "state"),
    Field("Message", "message"),
    Field("Err", "err"),
    Field("ContainerStatus", "container", _CONTAINER_STATUS),
    Field("PortStatus", "port_status", _PORT_STATUS, always=True),
)
_VOLUME = Table(
    api.VolumeAttachment, Field("ID", "id"), Field("Source", "source"), Field("Target", "target")
)
# `Spec` and `NetworksAttachments` only get their place in the order here. `task_json` fills them.
_TASK = Table(
    api.Task,
    *META,
    *ANNOTATIONS,
    Field("Spec", show=lambda task: {}),
    Field("ServiceID", "service_id"),
    Field("Slot", "slot"),
    Field("NodeID", "node_id"),
    Field("Status", "status", _STATUS, always=True),
    Field("DesiredState", "desired_state"),
    Field("NetworksAttachments", show=lambda task: [] if task.networks else None),
    Field("GenericResources", "assigned_generic_resources", GENERIC_RESOURCE),
    Field("JobIteration", "job_iteration"),
)


def task_json(
    task: api.Task, version: tuple[int, int], shared: dict[Any, Json] | None = None
) -> Json:
    """Return a task as GET /tasks shows it.

    Most tasks have the same spec and networks as others. To convert those only once, pass the same
    dict as `shared`, empty at first, for all tasks of a list.
    """
    known = {} if shared is None else shared

    def show_once(table: Table[Any], message: api.TaskSpec | api.Network) -> Json:
        key = table, message.SerializeToString()
        return known.get(key) or known.setdefault(key, table.show(message))

    out = _TASK.show(task)
    out["Spec"] = show_once(TASK_SPEC, task.spec)
    for attachment in task.networks:
        shown = {"Network": show_once(ATTACHED_NETWORK, attachment.network)}
        put(shown, "Addresses", list(attachment.addresses))
        out["NetworksAttachments"].append(shown)
    if version >= _VOLUMES_SINCE:
        out["Volumes"] = _VOLUME.show_all(task.volumes)
    return out


def task_row(task: api.Task) -> tuple[object, ...]:
    """Return what the web UI shows of a task. `row` in its objects.ts reads this.

    Times are milliseconds since 1970. A worker can report a time that is no date; that becomes 0.
    """
    meta, status, spec = task.meta, task.status, task.spec
    since, created, reserved = status.timestamp, meta.created_at, spec.resources.reservations
    return (
        task.id,
        meta.version.index,
        task.service_id,
        task.node_id,
        task.slot,
        task.job_iteration.index,
        _state_word(status.state),
        _state_word(task.desired_state),
        since.seconds * 1000 + since.nanos // 1_000_000 if 0 <= since.seconds <= SECONDS_MAX else 0,
        created.seconds * 1000 + created.nanos // 1_000_000,
        status.err,
        status.container.exit_code,
        spec.container.image,
        reserved.nano_cpus,
        reserved.memory_bytes,
        [
            (attachment.network.id, address)
            for attachment in task.networks
            for address in attachment.addresses
        ],
    )
