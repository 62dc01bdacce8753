"""What the parts of the conversion share: the project, facts of the swarm, names, the report."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarmctl.stack.compose import Json, Project
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.stackplan.report import Report

PREDEFINED_NETWORKS = ("bridge", "host")


@dataclass(frozen=True)
class Context:
    """One conversion. `api_version` is the one in use with the manager, as (major, minor)."""

    project: Project
    api_version: tuple[int, ...]
    has_docker_nodes: bool = False
    report: Report = field(default_factory=Report)

    def section(self, name: str) -> Json:
        """Return a top-level section of the model, such as `services`."""
        return {key: entry or {} for key, entry in (self.project.model.get(name) or {}).items()}

    def entry(self, section: str, key: str) -> Json:
        """Return one entry of a top-level section; empty if there is none."""
        return (self.project.model.get(section) or {}).get(key) or {}

    def service_name(self, key: str) -> str:
        """Return the name in the swarm of a service of the file. Such names have no dots."""
        return f"{self.project.name}_{key.replace('.', '-')}"

    def object_name(self, section: str, key: str) -> str:
        """Return the name in the swarm of a network, volume, secret or config of the file."""
        entry = self.entry(section, key)
        name: str = entry.get("name") or key
        made_up = name == f"{self.project.model['name']}_{key}" and not entry.get("external")
        if made_up and section == "networks":
            return self.service_name(key)  # the name of a swarm's network has no dots either
        return f"{self.project.name}_{key}" if made_up else name

    def labels(self, own: Json | None) -> dict[str, str]:
        """Return `own` labels and the one that names the stack."""
        return {**(own or {}), NAMESPACE_LABEL: self.project.name}

    def supports(self, path: str, minor: int) -> bool:
        """Whether the API version is at least 1.`minor`. If not, warn about the key `path`."""
        if self.api_version >= (1, minor):
            return True
        used = ".".join(map(str, self.api_version))
        self.report.warn(path, f"ignored: it needs API version 1.{minor}, and {used} is in use")
        return False
