"""Gives a container the devices and privileges that its task asks for and this node allows. Pure.

Only the labels of the task's spec count, never those of an image or of a container.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from swarmd import api
from swarmd.base import labels
from swarmd.cluster.access import profile
from swarmd.cluster.model.networks import is_ingress
from swarmd.worker.engine.base import TaskFailed

_UNMASKED = "systempaths=unconfined"  # docker's CLI handles this option; engines refuse it


def check_profile(task: api.Task) -> None:
    """Raise `TaskFailed` if a task has the label of the restricted profile, but would get more.

    The API of a Docker Engine manager stores such a spec unchecked.
    """
    if labels.PROFILE_LABEL not in task.spec.container.labels:
        return
    spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
    del spec.task.networks[:]  # the container gets the allocated networks, not those of the spec
    for attachment in task.networks:
        if not is_ingress(attachment.network):
            spec.task.networks.add(target=attachment.network.id, aliases=attachment.aliases)
    if why := profile.violation(spec, {a.network.id: a.network for a in task.networks}):
        raise TaskFailed(
            f"the task has the restricted profile, but {why}: update the service through a swarmd "
            f"manager, or as an admin with --container-label-rm {labels.PROFILE_LABEL}"
        )


def granted(task: api.Task, allowed: Collection[str]) -> dict[str, Any]:
    """Return the privileges of `task`, as `labels.privileges_of` does.

    Raises `TaskFailed` if one is malformed or not among the `allowed`, whatever a manager thinks.
    """
    try:
        privileges = labels.privileges_of(task.spec.container.labels)
    except ValueError as error:
        raise TaskFailed(str(error)) from None
    if missing := [name for name in labels.permissions_for(privileges) if name not in allowed]:
        advice = f"start swarmd with {labels.ALLOW_FLAG} {','.join(missing)}"
        raise TaskFailed(f"{', '.join(missing)} not allowed on this node ({advice})")
    return privileges


def add_privileges(host_config: dict[str, Any], privileges: dict[str, Any]) -> None:
    """Add the result of `granted` to the HostConfig of a request that creates a container."""
    for name, field in (("privileged", "Privileged"), ("pid", "PidMode"), ("ipc", "IpcMode")):
        if name in privileges:
            host_config[field] = privileges[name]
    requests = list(privileges.get("gpus", ()))
    for device in privileges.get("devices", ()):
        if labels.is_cdi_device(device):
            requests.append({"Driver": "cdi", "DeviceIDs": [device]})
        else:
            fields = ("PathOnHost", "PathInContainer", "CgroupPermissions")
            mapping = dict(zip(fields, labels.parse_device(device), strict=True))
            host_config.setdefault("Devices", []).append(mapping)
    if requests:
        host_config["DeviceRequests"] = requests
    for text in privileges.get("security-opt", ()):
        option = text if "=" in text else text.replace(":", "=", 1)  # the colon is deprecated
        if option == _UNMASKED:
            host_config["MaskedPaths"], host_config["ReadonlyPaths"] = [], []
        elif option not in host_config["SecurityOpt"]:
            host_config["SecurityOpt"].append(option)
