"""The Docker Engine on this host, if there is one: its socket, and its description for managers."""

from __future__ import annotations

import logging
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from swarmd import api
from swarmd.base.labels import ALLOW_LABEL_PREFIX
from swarmd.engineapi import texts
from swarmd.engineapi.engine import EngineClient
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.routes.swarm import engine_in_swarm

log = logging.getLogger(__name__)

USUAL_SOCKET = "/var/run/docker.sock"
# The engine has one list of plugins per type; managers expect one list of (type, name).
_TYPES = ("Log", "Network", "Volume", "Authorization")
# The network drivers that the executor supports. Schedulers, including Docker Engine's, place a
# task only on nodes with the drivers of its networks. `NodeNetwork` adds overlay where it works.
NETWORKS = ("bridge", "host", "null")
_OPTIONAL_NETWORKS = ("ipvlan", "macvlan")  # only if the engine lists them
# Maximum bytes of the engine's labels that are sent to managers; further labels are left out.
LABELS_BYTES_MAX = 64 << 10
# Maximum bytes of the engine's whole description. Beyond it, the node is described without an
# engine: a manager refuses a node whose description is larger than 256 KiB.
ENGINE_BYTES_MAX = 192 << 10


def find_engine(choice: str) -> str | None:
    """Return the path of the engine's socket, or None if there is no engine.

    `choice` is the value of the option `--engine`.
    """
    if choice == "none":
        return None
    if choice != "auto":
        return choice.removeprefix("unix://")
    try:
        found = stat.S_ISSOCK(os.stat(USUAL_SOCKET).st_mode)
    except OSError:
        return None
    return USUAL_SOCKET if found else None


class DockerEngine:
    """Describes the engine of this node to managers. Implements `worker.agent.LocalEngine`."""

    def __init__(
        self, find: Callable[[], str | None], allowed_privileges: Iterable[str] = ()
    ) -> None:
        """`find` returns the path of the engine's socket, or None while there is no engine."""
        self._find = find
        self._allow_labels = {ALLOW_LABEL_PREFIX + name: "true" for name in allowed_privileges}
        self._error = ""
        self._in_swarm = False
        self.overlay_obstacle = ""
        """Why the engine cannot have overlay networks, as of the last `describe`; or ""."""

    async def describe(self) -> api.NodeDescription | None:
        """Return the engine's part of the node's description; None while no engine responds.

        Only for a node that is in a swarm: it warns, once, if the engine is in a swarm too.
        """
        path = self._find()
        if path is None:
            return None
        try:
            info = await EngineClient(path).get_object("/info")
            found = description_of(info)
            found.engine.labels.update(self._allow_labels)
            self.overlay_obstacle = _overlay_obstacle(info)
        except HTTPError as error:
            failure = error.message
        except (LookupError, TypeError, AttributeError, ValueError) as error:
            failure = f"/info of {path} is unusable: {error!r:.200}"
        else:
            self._error = ""
            was_in_swarm, self._in_swarm = self._in_swarm, engine_in_swarm(info)
            if self._in_swarm and not was_in_swarm:
                log.warning("%s", texts.ENGINE_IN_SWARM)
            return found
        level = logging.DEBUG if failure == self._error else logging.WARNING
        log.log(level, "the engine is not used: %s", failure)
        self._error = failure
        return None


def _overlay_obstacle(info: dict[str, Any]) -> str:
    if engine_in_swarm(info):  # it has the ports of gossip and VXLAN
        return "need an engine that is in no swarm of its own"
    if "name=rootless" in (info.get("SecurityOptions") or ()):
        return "need an engine that runs as root"
    return ""


def description_of(info: dict[str, Any]) -> api.NodeDescription:
    """Convert the engine's response to GET /info to a node description.

    For a malformed response it raises `LookupError`, `TypeError`, `AttributeError` or `ValueError`.
    """
    description = api.NodeDescription()
    found = description.engine
    found.engine_version = str(info.get("ServerVersion", ""))
    capacity = LABELS_BYTES_MAX
    for label in info.get("Labels") or []:
        name, _, value = str(label).partition("=")
        capacity -= len(str(label).encode())
        if capacity >= 0 and not name.lower().startswith(ALLOW_LABEL_PREFIX):  # those are swarmd's
            found.labels[name] = value
    plugins = info.get("Plugins") or {}
    for kind in _TYPES:
        names = plugins.get(kind) or []
        if kind == "Network":
            names = sorted([*NETWORKS, *(name for name in _OPTIONAL_NETWORKS if name in names)])
        if "k8s-file" in names:  # Podman's, which accepts Docker's usual name for it, too
            names = [*names, "json-file"]
        for name in names:
            found.plugins.add(type=kind, name=str(name))
    description.resources.generic.extend(_generic(info.get("GenericResources") or []))
    if (size := description.ByteSize()) > ENGINE_BYTES_MAX:
        raise ValueError(f"{size} bytes are more than {ENGINE_BYTES_MAX}")
    return description


def _generic(resources: Iterable[Any]) -> Iterator[api.GenericResource]:
    """Yield the generic resources that the operator configured at the engine."""
    for resource in resources:
        if named := resource.get("NamedResourceSpec"):
            spec = api.NamedGenericResource(kind=named["Kind"], value=named["Value"])
            yield api.GenericResource(named_resource_spec=spec)
        elif counted := resource.get("DiscreteResourceSpec"):
            amount = api.DiscreteGenericResource(kind=counted["Kind"], value=counted["Value"])
            yield api.GenericResource(discrete_resource_spec=amount)
