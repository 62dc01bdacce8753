"""Creates the named volumes of a task, and checks those that exist already."""

from __future__ import annotations

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.http.jsonclient import JsonClient
from swarmd.worker.executor.base import TaskFailed
from swarmd.worker.executor.container import Json, volume_requests


async def create_volumes(calls: JsonClient, spec: api.ContainerSpec) -> None:
    """Create the volumes of `spec`. The engine returns an existing volume unchanged.

    Raises `TaskFailed` if an existing volume is not the one that a stack means, and `HTTPError`.
    """
    for request in volume_requests(spec):
        _check_stack_volume(request, await calls.post("/volumes/create", request) or {})


def _check_stack_volume(wanted: Json, found: Json) -> None:
    """Refuse a volume that a stack declares, if the one of that name would give the task more.

    The engine keeps a volume as it was first made, which managers do not know. It can be `c` of the
    stack `a_b` in place of `b_c` of `a`, or bind a host path for an admin's service.
    """
    name = wanted["Name"]
    own, other = ((volume.get("Labels") or {}).get(NAMESPACE_LABEL) for volume in (wanted, found))
    device = (found.get("Options") or {}).get("device")
    if own and other and device and not wanted["DriverOpts"]:
        raise TaskFailed(
            f"volume {name} on this node was made for the device {device}, but the service asks "
            "for a plain one: give it the same options, declare it as external, or remove it here"
        )
    if own and other and own != other and all(name.startswith(f"{s}_") for s in (own, other)):
        raise TaskFailed(
            f"volume {name} on this node belongs to the stack {other}, not to {own}: choose "
            "another name, or declare it as external"
        )
