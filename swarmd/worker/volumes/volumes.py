"""Creates the named volumes of a task, and checks those that exist already."""

from __future__ import annotations

import posixpath

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL, VOLUME_BINDING_LABEL
from swarmd.transport.http.jsonclient import JsonClient
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.container import Json, volume_requests

_NOT_STORED_BY_PODMAN = ("quota", "timeout")
_OPPOSITES = {"ro": "rw", "soft": "hard", "async": "sync"}


async def create_volumes(calls: JsonClient, spec: api.ContainerSpec) -> None:
    """Create the volumes of `spec`. The engine returns an existing volume unchanged.

    Raises `TaskFailed` if an existing volume is not the one that the spec means, and `HTTPError`.
    """
    for request in volume_requests(spec):
        # A volume keeps its labels for ever, but this one must end when the spec drops it.
        labels = request["Labels"]
        request["Labels"] = {key: labels[key] for key in labels if key != VOLUME_BINDING_LABEL}
        found = await calls.post("/volumes/create", request) or {}
        _check_stack_volume(request, found)
        _check_options(request, found)


def _check_options(wanted: Json, found: Json) -> None:
    """Refuse a volume that has another driver or other options than those that the spec states.

    The error names no values, because options can contain passwords.
    """
    drivers = [(volume.get("Driver") or "").removesuffix(":latest") for volume in (wanted, found)]
    own, other = _comparable(wanted["DriverOpts"]), _comparable(found.get("Options") or {})
    if all(drivers) and drivers[0] != drivers[1]:
        difference = f"the driver {drivers[1]}, not {drivers[0]}"
    elif own and (other or drivers[1] == "local"):  # Plugins need not return their options.
        # Podman adds options of its own, so only these three count if the spec lacks them.
        keys = sorted(
            key for key in {*own, "type", "device", "o"} if own.get(key) != other.get(key)
        )
        difference = f"other options ({', '.join(keys)})" if keys else ""
    else:
        return
    if difference:
        raise TaskFailed(
            f"volume {wanted['Name']} on this node was created with {difference}, and the engine "
            "cannot change a volume: give the service the volume's settings, use another name, or "
            "remove the volume here"
        )


def _comparable(options: dict[str, str]) -> dict[str, str]:
    """Return options in a form that is equal for all spellings of the same mount."""
    # The order of the words in `o` matters only where a later one overrides an earlier one.
    words = {_setting_of(word): word for word in options.get("o", "").split(",") if word}
    kept = sorted(word for key, word in words.items() if key not in _NOT_STORED_BY_PODMAN)
    device = options.get("device", "")
    normal = {"o": ",".join(kept), "device": posixpath.normpath(device) if device else ""}
    return {key: value for key, value in (options | normal).items() if value}


def _setting_of(word: str) -> str:
    """Return what a word of the option `o` sets: the same for `exec` and `noexec`, for example."""
    return _OPPOSITES.get(word) or word.partition("=")[0].removeprefix("no")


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
