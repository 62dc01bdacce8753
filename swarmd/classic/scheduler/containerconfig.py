"""What a client wants to run: the create request, with affinities and constraints taken out.

Conditions given as `-e constraint:...` and as labels are stored in the same labels, below
`com.docker.swarm.`. They return with the container, so they hold after a restart as well.
"""

from __future__ import annotations

import copy
import json
from typing import Any

from swarmd.base.errors import InvalidArgument

NAMESPACE = "com.docker.swarm"
# Prefix of an environment entry -> end of the label that keeps it.
_KINDS = {
    "affinity": "affinities",
    "constraint": "constraints",
    "reschedule": "reschedule-policies",
    "whitelist": "whitelists",
}
_POLICIES = ("off", "on-node-failure")
_OLD_FIELDS = {
    "Memory": "Memory",
    "MemorySwap": "MemorySwap",
    "CpuShares": "CpuShares",
    "Cpuset": "CpusetCpus",
}


class ContainerConfig:
    """A container's configuration as its engine gets it: the body of POST /containers/create."""

    def __init__(self, body: dict[str, Any]) -> None:
        """Take a copy of `body`. Raises `InvalidArgument` when its shape is wrong."""
        self.body = copy.deepcopy(body)
        for key in ("HostConfig", "NetworkingConfig", "Labels"):
            value = self.body.get(key)
            if value is not None and not isinstance(value, dict):
                raise InvalidArgument(f"{key} must be an object")
            self.body[key] = value or {}
        self._consolidate()
        self._read_environment()

    @property
    def labels(self) -> dict[str, str]:
        """The container's labels."""
        found: dict[str, str] = self.body["Labels"]
        return found

    @property
    def host(self) -> dict[str, Any]:
        """The request's HostConfig."""
        found: dict[str, Any] = self.body["HostConfig"]
        return found

    @property
    def image(self) -> str:
        """The name of the image that the container runs."""
        return str(self.body.get("Image") or "")

    @property
    def memory(self) -> int:
        """Memory that the container reserves, in bytes."""
        return _number(self.host.get("Memory"))

    @property
    def cpus(self) -> int:
        """CPUs that the container reserves: Swarm v1 reads --cpu-shares as a number of CPUs."""
        return _number(self.host.get("CpuShares"))

    @property
    def network_mode(self) -> str:
        """The HostConfig's NetworkMode."""
        return str(self.host.get("NetworkMode") or "")

    @property
    def swarm_id(self) -> str:
        """The id that stays the same when the container is created again on another node."""
        return self.labels.get(f"{NAMESPACE}.id", "")

    def set_swarm_id(self, id: str) -> None:
        """Set the id that the container keeps when it is created again on another node."""
        self.labels[f"{NAMESPACE}.id"] = id

    def expressions(self, kind: str) -> list[str]:
        """Return the expressions of one `kind`.

        Kinds are affinities, constraints, whitelists and reschedule-policies.
        """
        return _json_list(self.labels.get(f"{NAMESPACE}.{kind}", ""))

    def add(self, kind: str, expression: str) -> None:
        """Add an affinity, constraint or other expression; `kind` as for `expressions`."""
        self._set(kind, [*self.expressions(kind), expression])

    def remove(self, kind: str, expression: str) -> None:
        """Remove every expression of `kind` that equals `expression`."""
        self._set(kind, [item for item in self.expressions(kind) if item != expression])

    def has_node_constraint(self) -> bool:
        """Whether a constraint that must hold (not a soft one) names a node."""
        return any(
            item.startswith("node==") and not item.startswith("node==~")
            for item in self.expressions("constraints")
        )

    def reschedules(self) -> bool:
        """Whether the container is to be created on another node when its node fails."""
        return "on-node-failure" in self.expressions("reschedule-policies")

    def validate(self) -> None:
        """Raise `InvalidArgument` for a reschedule policy that does not exist."""
        policies = self.expressions("reschedule-policies")
        if len(policies) > 1:
            raise InvalidArgument("too many reschedule policies")
        if policies and policies[0] not in _POLICIES:
            raise InvalidArgument(f"invalid reschedule policy: {policies[0]}")

    def for_engine(self, cpus: int) -> dict[str, Any]:
        """Return the create request for an engine with `cpus` CPUs.

        There a CPU share is 1/1024 of all CPUs, so the number of CPUs is converted.
        """
        body = copy.deepcopy(self.body)
        if self.cpus and cpus:
            body["HostConfig"]["CpuShares"] = -(-self.cpus * 1024 // cpus)
        return body

    def copy(self) -> ContainerConfig:
        """Return a copy whose changes do not affect this one."""
        return ContainerConfig(self.body)

    def _set(self, kind: str, expressions: list[str]) -> None:
        self.labels[f"{NAMESPACE}.{kind}"] = json.dumps(expressions)

    def _consolidate(self) -> None:
        # Clients older than API 1.19 send these fields outside of HostConfig.
        for old, new in _OLD_FIELDS.items():
            value = self.body.pop(old, None)
            if value:
                self.host[new] = value

    def _read_environment(self) -> None:
        kept: list[str] = []
        found: dict[str, list[str]] = {}
        for entry in self.body.get("Env") or []:
            key, colon, value = str(entry).partition(":")
            if colon and key in _KINDS:
                found.setdefault(_KINDS[key], []).append(value)
            else:
                kept.append(entry)
        self.body["Env"] = kept
        for kind, values in found.items():
            self._set(kind, [*self.expressions(kind), *values])


def from_inspect(info: dict[str, Any], cpus: int) -> ContainerConfig:
    """Rebuild a container's configuration from its inspection by an engine with `cpus` CPUs."""
    config = dict(info.get("Config") or {})
    host = dict(info.get("HostConfig") or {})
    host["CpuShares"] = int(_number(host.get("CpuShares")) * cpus / 1024)
    networks = (info.get("NetworkSettings") or {}).get("Networks") or {}
    return ContainerConfig(
        {**config, "HostConfig": host, "NetworkingConfig": {"EndpointsConfig": networks}}
    )


def _json_list(text: str) -> list[str]:
    try:
        found = json.loads(text) if text else []
    except (ValueError, RecursionError):
        return []
    if not isinstance(found, list):
        return []
    return [item for item in found if isinstance(item, str)]


def _number(value: Any) -> int:
    return int(value) if isinstance(value, int | float) else 0
