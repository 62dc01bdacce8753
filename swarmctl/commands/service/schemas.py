"""The fields of a service, as docker's templates see them."""

from __future__ import annotations

from typing import Any

from swarmctl.commands.service.settings import SETTINGS
from swarmctl.schemas import DRIVER, DURATION, MAYBE_DURATION, META, Shape
from swarmd.gocompat.times import ZERO_TIME


def _pointer(name: str, fields: dict[str, Any]) -> Shape:
    return Shape(name, fields, pointer=True)


_PORT = Shape(
    "swarm.PortConfig",
    {"Name": "", "Protocol": "", "TargetPort": 0, "PublishedPort": 0, "PublishMode": ""},
)
_FILE = {"Name": "", "UID": "", "GID": "", "Mode": 0}
_CONTAINER = _pointer(
    "swarm.ContainerSpec",
    {
        **{setting.field: setting.zero for setting in SETTINGS},
        "Image": "",
        **{name: [] for name in ("Command", "Args", "Env", "Groups", "Hosts")},
        **{name: [] for name in ("CapabilityAdd", "CapabilityDrop")},
        "OpenStdin": False,
        "Labels": {},
        "Sysctls": {},
        "Init": None,
        "StopGracePeriod": MAYBE_DURATION,
        "Privileges": _pointer("swarm.Privileges", {"NoNewPrivileges": False}),
        "Mounts": [
            Shape(
                "mount.Mount",
                {
                    **dict.fromkeys(("Type", "Source", "Target", "Consistency"), ""),
                    "ReadOnly": False,
                    "BindOptions": None,
                    "VolumeOptions": None,
                    "ImageOptions": None,
                    "TmpfsOptions": None,
                },
            )
        ],
        "Healthcheck": _pointer(
            "container.HealthConfig",
            {
                "Test": [],
                **dict.fromkeys(("Interval", "Timeout", "StartPeriod"), DURATION),
                "StartInterval": DURATION,
                "Retries": 0,
            },
        ),
        "DNSConfig": _pointer("swarm.DNSConfig", {"Nameservers": [], "Search": [], "Options": []}),
        "Secrets": [
            _pointer(
                "swarm.SecretReference",
                {
                    "File": _pointer("swarm.SecretReferenceFileTarget", _FILE),
                    "SecretID": "",
                    "SecretName": "",
                },
            )
        ],
        "Configs": [
            _pointer(
                "swarm.ConfigReference",
                {
                    "File": _pointer("swarm.ConfigReferenceFileTarget", _FILE),
                    "Runtime": None,
                    "ConfigID": "",
                    "ConfigName": "",
                },
            )
        ],
        "Ulimits": [_pointer("units.Ulimit", {"Name": "", "Hard": 0, "Soft": 0})],
    },
)
_SPREAD = _pointer("swarm.SpreadOver", {"SpreadDescriptor": ""})
_RESOURCES = {"NanoCPUs": 0, "MemoryBytes": 0}
_TASK = Shape(
    "swarm.TaskSpec",
    {
        "ContainerSpec": _CONTAINER,
        "PluginSpec": None,
        "NetworkAttachmentSpec": None,
        "Resources": _pointer(
            "swarm.ResourceRequirements",
            {
                "Limits": _pointer("swarm.Limit", {**_RESOURCES, "Pids": 0}),
                "Reservations": _pointer("swarm.Resources", {**_RESOURCES, "GenericResources": []}),
            },
        ),
        "RestartPolicy": _pointer(
            "swarm.RestartPolicy",
            {
                "Condition": "",
                "Delay": MAYBE_DURATION,
                "MaxAttempts": None,
                "Window": MAYBE_DURATION,
            },
        ),
        "Placement": _pointer(
            "swarm.Placement",
            {
                "Constraints": [],
                "Preferences": [Shape("swarm.PlacementPreference", {"Spread": _SPREAD})],
                "MaxReplicas": 0,
                "Platforms": [Shape("swarm.Platform", {"Architecture": "", "OS": ""})],
            },
        ),
        "Networks": [
            Shape("swarm.NetworkAttachmentConfig", {"Target": "", "Aliases": [], "DriverOpts": {}})
        ],
        "LogDriver": DRIVER,
        "ForceUpdate": 0,
        "Runtime": "",
    },
)
_CONFIG = _pointer(
    "swarm.UpdateConfig",
    {
        "Parallelism": 0,
        "Delay": DURATION,
        "FailureAction": "",
        "Monitor": DURATION,
        "MaxFailureRatio": 0,
        "Order": "",
    },
)
_SPEC = {
    "Name": "",
    "Labels": {},
    "TaskTemplate": _TASK,
    "Mode": Shape(
        "swarm.ServiceMode",
        {
            "Replicated": _pointer("swarm.ReplicatedService", {"Replicas": None}),
            "Global": _pointer("swarm.GlobalService", {}),
            "ReplicatedJob": _pointer(
                "swarm.ReplicatedJob", {"MaxConcurrent": None, "TotalCompletions": None}
            ),
            "GlobalJob": _pointer("swarm.GlobalJob", {}),
        },
    ),
    "UpdateConfig": _CONFIG,
    "RollbackConfig": _CONFIG,
    "Networks": [],
    "EndpointSpec": _pointer("swarm.EndpointSpec", {"Mode": "", "Ports": [_PORT]}),
}
SERVICE = Shape(
    "swarm.Service",
    {
        "ID": "",
        **META,
        "Spec": Shape("swarm.ServiceSpec", _SPEC),
        "PreviousSpec": _pointer("swarm.ServiceSpec", _SPEC),
        "Endpoint": Shape(
            "swarm.Endpoint",
            {
                "Spec": Shape("swarm.EndpointSpec", {"Mode": "", "Ports": [_PORT]}),
                "Ports": [_PORT],
                "VirtualIPs": [Shape("swarm.EndpointVirtualIP", {"NetworkID": "", "Addr": ""})],
            },
        ),
        "UpdateStatus": _pointer(
            "swarm.UpdateStatus",
            {"State": "", "StartedAt": ZERO_TIME, "CompletedAt": ZERO_TIME, "Message": ""},
        ),
        "ServiceStatus": _pointer(
            "swarm.ServiceStatus", {"RunningTasks": 0, "DesiredTasks": 0, "CompletedTasks": 0}
        ),
        "JobStatus": _pointer(
            "swarm.JobStatus",
            {
                "JobIteration": Shape("swarm.Version", {"Index": 0}),
                "LastExecution": ZERO_TIME,
            },
        ),
    },
)
_RUN = Shape(
    "swarmd.Run",
    {
        "Iteration": 0,
        "Trigger": "",
        **dict.fromkeys(("ScheduledAt", "StartedAt", "EndedAt"), ZERO_TIME),
        "Result": "",
        "Error": "",
    },
)
_SCHEDULE = Shape(
    "swarmd.Schedule",
    {
        **dict.fromkeys(("ServiceID", "Name", "Expression", "TimeZone", "Overlap", "Error"), ""),
        "CatchUpSeconds": 0,
        "NextRun": ZERO_TIME,
        "Runs": [_RUN],
        "LastSkipped": _pointer("swarmd.Skipped", {"At": ZERO_TIME, "Reason": ""}),
    },
)
SCHEDULED_JOB = SERVICE._replace(fields={**SERVICE.fields, "Schedule": _SCHEDULE})
