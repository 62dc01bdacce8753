"""Convert services to the JSON of the REST API, and their specs in both directions."""

from __future__ import annotations

from copy import deepcopy

from google.protobuf.duration_pb2 import Duration

from swarmd import api
from swarmd.base.labels import JOB_SIZE_LABEL
from swarmd.base.timestamps import duration
from swarmd.cluster.model.jobs import job_size
from swarmd.engineapi.convert.codecs import PLAIN_DURATION, Codec, enum
from swarmd.engineapi.convert.common import Json, numbers, sorted_map, time_text, words
from swarmd.engineapi.convert.endpoint import ENDPOINT, ENDPOINT_SPEC
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.parts import (
    META,
)
from swarmd.engineapi.convert.table import Field, Table
from swarmd.engineapi.convert.task import NETWORK_CONFIG, TASK_SPEC
from swarmd.engineapi.errors import bad_request

_MODES = (
    ("Replicated", "replicated"),
    ("Global", "global"),
    ("ReplicatedJob", "replicated_job"),
    ("GlobalJob", "global_job"),
)
_JOBS_SINCE = (1, 41)
_TASK_NETWORKS_ONLY_SINCE = (1, 44)
_update_word = words(api.UpdateStatus.UpdateState)


def mode_word(spec: api.ServiceSpec) -> str:
    """Return the service's mode as the `mode` filter spells it, such as "replicated-job"."""
    return (spec.WhichOneof("mode") or "").replace("_", "-")


def _labels_json(spec: api.ServiceSpec) -> Json:
    labels = sorted_map(spec.annotations.labels)
    if spec.HasField("replicated_job"):
        labels.pop(JOB_SIZE_LABEL, None)  # it is shown in the mode
    return labels


def _template_json(spec: api.ServiceSpec) -> Json:
    template = spec.task
    if spec.networks and not template.networks:
        # Services created by very old clients have their networks outside of the task template.
        template = deepcopy(template)
        template.networks.extend(spec.networks)
    out = TASK_SPEC.show(template)
    if template.HasField("container"):
        out["Runtime"] = "container"
    elif template.HasField("generic"):
        out["Runtime"] = template.generic.kind
    return out


def _mode_json(spec: api.ServiceSpec) -> Json:
    if spec.HasField("replicated"):
        return {"Replicated": {"Replicas": spec.replicated.replicas}}
    if spec.HasField("replicated_job"):
        size = job_size(spec)
        return {"ReplicatedJob": {"MaxConcurrent": size.concurrent, "TotalCompletions": size.total}}
    return {name: {} for name, field in _MODES if spec.HasField(field)}


def _read_monitor(fields: Fields, name: str) -> Duration | None:
    """A period of 0 is stored as unset, which means the default."""
    return duration(nanos) if (nanos := fields.number(name)) else None


_FAILURE_ACTION = enum(
    numbers(api.UpdateConfig.FailureAction),
    "unrecognized update failure action {text}",
    exact=True,
    unknown=lambda number: None,
)
_ORDER = enum(
    numbers(api.UpdateConfig.UpdateOrder),
    "unrecognized update order {text}",
    exact=True,
    unknown=lambda number: "",
)
_UPDATE_CONFIG = Table(
    api.UpdateConfig,
    Field("Parallelism", "parallelism", always=True),
    Field("Delay", "delay", PLAIN_DURATION),
    Field("FailureAction", "failure_action", _FAILURE_ACTION),
    Field("Monitor", "monitor", Codec(PLAIN_DURATION.show, _read_monitor)),
    Field("MaxFailureRatio", "max_failure_ratio", always=True),
    Field("Order", "order", _ORDER),
)
_SPEC = Table(
    api.ServiceSpec,
    Field("Name", "annotations.name"),
    Field("Labels", "annotations.labels", show=_labels_json),
    Field("TaskTemplate", "task", TASK_SPEC, always=True, show=_template_json),
    Field("Mode", show=_mode_json),  # read by `_fill_mode`, which needs the API version
    Field("UpdateConfig", "update", _UPDATE_CONFIG),
    Field("RollbackConfig", "rollback", _UPDATE_CONFIG),
    Field("EndpointSpec", "endpoint", ENDPOINT_SPEC),
)
_TIME_IF_SET = Codec(lambda stamp: time_text(stamp) if stamp.seconds else None)
_UPDATE_STATUS = Table(
    api.UpdateStatus,
    Field("State", "state", Codec(lambda state: _update_word(state) if state else None)),
    Field("StartedAt", "started_at", _TIME_IF_SET),
    Field("CompletedAt", "completed_at", _TIME_IF_SET),
    Field("Message", "message"),
)
_JOB_STATUS = Table(
    api.JobStatus,
    Field("JobIteration", "job_iteration", always=True),
    Field("LastExecution", "last_execution", always=True),
)
_SERVICE = Table(
    api.Service,
    *META,
    Field("Spec", "spec", _SPEC, always=True),
    Field("PreviousSpec", "previous_spec", _SPEC),
    Field("Endpoint", "endpoint", ENDPOINT, always=True),
    Field("UpdateStatus", "update_status", _UPDATE_STATUS),
    Field("JobStatus", "job_status", _JOB_STATUS),
)
_TASK_COUNTS = Table(
    api.ListServiceStatusesResponse.ServiceStatus,
    Field("RunningTasks", "running_tasks", always=True),
    Field("DesiredTasks", "desired_tasks", always=True),
    Field("CompletedTasks", "completed_tasks", always=True),
)

service_json, spec_json, status_json = _SERVICE.show, _SPEC.show, _TASK_COUNTS.show


def service_spec(fields: Fields, version: tuple[int, int], spare_name: str) -> api.ServiceSpec:
    """Return the service spec of a request with API `version`. Raises `HTTPError`.

    A service without a name gets `spare_name`.
    """
    spec = _SPEC.read(fields)
    spec.annotations.name = spec.annotations.name or spare_name
    if version < _TASK_NETWORKS_ONLY_SINCE and not spec.task.networks:
        spec.task.networks.extend(NETWORK_CONFIG.read_all(fields, "Networks"))
    _fill_mode(fields.child("Mode"), spec, version)
    _drop_newer(spec.task, version)
    resources = spec.task.resources
    if resources.HasField("swap_bytes") and not resources.limits.memory_bytes:
        raise bad_request("memory swap provided, but no memory-limit was set")
    return spec


def _fill_mode(fields: Fields, spec: api.ServiceSpec, version: tuple[int, int]) -> None:
    given = {name: fields.maybe_child(name) for name, _ in _MODES}
    if version < _JOBS_SINCE:
        given["ReplicatedJob"] = given["GlobalJob"] = None
    if sum(mode is not None for mode in given.values()) > 1:
        raise bad_request("must specify only one service mode")
    job, replicated = given["ReplicatedJob"], given["Replicated"]
    if given["Global"] is not None:
        getattr(spec, "global").SetInParent()
    elif given["GlobalJob"] is not None:
        spec.global_job.SetInParent()
    elif job is not None:
        at_once = job.maybe_number("MaxConcurrent", "uint64")
        spec.replicated_job.max_concurrent = 1 if at_once is None else at_once
        total = job.maybe_number("TotalCompletions", "uint64")
        wanted = spec.replicated_job.max_concurrent if total is None else total
        spec.replicated_job.total_completions = wanted
    else:
        count = replicated.maybe_number("Replicas", "uint64") if replicated is not None else None
        spec.replicated.SetInParent()
        spec.replicated.replicas = 1 if count is None else count


def _drop_newer(task: api.TaskSpec, version: tuple[int, int]) -> None:
    """Remove what is newer than this API version (moby swarm/helpers.go).

    Most such fields have `since` in their table. The others are here.
    """
    TASK_SPEC.drop_newer(task, version)
    container = task.container
    if version < (1, 46):
        for mount in container.mounts:
            if mount.HasField("tmpfs_options"):
                mount.tmpfs_options.options = "null"
    if version < (1, 41):
        container.pidsLimit = 0
    if version < (1, 40):
        if container.privileges.credential_spec.HasField("config"):
            container.privileges.credential_spec.ClearField("config")
        if any(config.HasField("runtime") for config in container.configs):
            raise bad_request("invalid Config: either File or Runtime should be set")
