"""Which mounts of a spec are local volumes or host paths, and which of these bind a task.

All functions here read only their arguments. `Bindings` caches their results for one view.
"""

from __future__ import annotations

import posixpath
import re
from contextlib import suppress
from typing import NamedTuple

from swarmd import api
from swarmd.base import labels
from swarmd.cluster.model import templating, volumes
from swarmd.cluster.model.jobs import job_size
from swarmd.cluster.model.resources import HostPort
from swarmd.cluster.scheduler.nodes import host_ports

# Nodes are told of the volumes and paths of this many slots of a service.
SLOTS_MAX = 256
PATH_LENGTH_MAX = 1024

_SLOT = re.compile(r"\{\{ *\.Task\.Slot *\}\}")
_SERVICE_NAME = re.compile(r"\{\{ *\.Service\.Name *\}\}")
_PER_TASK_OR_NODE = re.compile(r"\.Node\b|\.Task\.(ID|Name)\b")


class HostPath(NamedTuple):
    """A path that a task mounts from its host. With `creates`, the engine creates a missing one."""

    path: str
    writes: bool = False
    creates: bool = False
    is_per_slot: bool = False
    is_device: bool = False
    """True if it is mounted through a volume with the option `o: bind`."""


def local_sources(spec: api.TaskSpec) -> list[str]:
    """Return the names, with their templates, of the local volumes that outlast a task."""
    sources = []
    for mount in spec.container.mounts:
        options, driver = mount.volume_options, mount.volume_options.driver_config
        if (
            mount.type == api.Mount.Type.VOLUME
            and mount.source
            and volumes.is_local(driver.name, driver.options)
            and not volumes.is_binding_off(options.labels)
            and not _PER_TASK_OR_NODE.search(mount.source)
        ):
            sources.append(mount.source)
    return sources


def is_per_slot(source: str) -> bool:
    """True if the name of a volume is a template that gives each replica its own."""
    return ".Task.Slot" in source


def concurrency(spec: api.ServiceSpec) -> int:
    """Return how many tasks a replicated service or job runs at once."""
    return spec.replicated.replicas if spec.HasField("replicated") else min(job_size(spec))


def is_single(service: api.Service) -> bool:
    """True if a service runs at most one task at a time."""
    return _may_be_bound(service) and concurrency(service.spec) <= 1


def fits_one_node(service: api.Service) -> bool:
    """False if a host port or a limit per node keeps the replicas of a service apart."""
    limit = service.spec.task.placement.max_replicas
    is_spread = published_host_ports(service) or 0 < limit < concurrency(service.spec)
    return is_single(service) or not is_spread


def published_host_ports(service: api.Service) -> set[HostPort]:
    """Return the ports that each task of a service takes on its node."""
    if not (ports := service.spec.endpoint.ports):
        return set()
    endpoint = api.Endpoint(spec=service.spec.endpoint, ports=ports)
    return set(host_ports(api.Task(spec=service.spec.task, endpoint=endpoint)))


def slots_of(service: api.Service) -> range:
    """Return slots of a service that together have all its sources."""
    has_slots = any(is_per_slot(mount.source) for mount in service.spec.task.container.mounts)
    count = concurrency(service.spec) if has_slots and _may_be_bound(service) else 1
    return range(1, min(max(count, 1), SLOTS_MAX) + 1)


def host_paths(service: api.Service, spec: api.TaskSpec, slot: int) -> list[HostPath]:
    """Return the host paths on which the placement of a task depends. A global task has none."""
    if not _may_be_bound(service):
        return []
    found = {path: HostPath(path, is_device=True) for path in devices(spec).values()}
    for mount in sorted(spec.container.mounts, key=lambda mount: not mount.readonly):
        if mount.type == api.Mount.Type.BIND:
            path = posixpath.normpath(_SLOT.sub(str(slot), mount.source) if slot else mount.source)
            path = _SERVICE_NAME.sub(service.spec.annotations.name, path)
            creates = mount.bind_options.createmountpoint
            found[path] = HostPath(path, not mount.readonly, creates, is_per_slot(mount.source))
    return [mount for path, mount in found.items() if _can_be_reported(path)]


def devices(spec: api.TaskSpec) -> dict[str, str]:
    """Return, by name, the host directories of the volumes with the option `o: bind`."""
    drivers = ((m.source, m.volume_options.driver_config) for m in spec.container.mounts)
    local = ((name, d.options) for name, d in drivers if d.options and d.name in ("", "local"))
    return {name: path for name, options in local if (path := volumes.bound_device(options))}


def writes(service: api.Service, source: str) -> bool:
    """False if a service mounts a volume or a host path only for reading."""
    own = [m for m in service.spec.task.container.mounts if posixpath.normpath(m.source) == source]
    return not own or not all(mount.readonly for mount in own)


def external(service: api.Service, spec: api.TaskSpec) -> list[str]:
    """Return the volumes that the file of a service's stack declares as `external`.

    Docker's API has no field for that. Both `docker stack deploy` and swarmctl give such a volume
    options without labels, while they label every other volume with its stack.
    """
    own = service.spec.annotations.labels
    if labels.NAMESPACE_LABEL not in own or volumes.is_binding_off(own):
        return []
    return [
        mount.source
        for mount in spec.container.mounts
        if mount.type == api.Mount.Type.VOLUME
        and mount.HasField("volume_options")
        and not (mount.volume_options.labels or mount.volume_options.driver_config.ByteSize())
        and volumes.VOLUME_NAME.fullmatch(mount.source)
    ]


def announced_sources(service: api.Service) -> list[str]:
    """Return the volumes and host paths of the services with which `stack deploy` groups this one.

    One of the service's own sources among them is shared with another service.
    """
    own = service.spec.annotations.labels
    names = own.get(labels.VOLUME_GROUP_LABEL, "").split(",")
    paths = own.get(labels.VOLUME_PATHS_LABEL, "").split(",")
    return [*filter(volumes.VOLUME_NAME.fullmatch, names), *filter(_can_be_reported, paths)]


def service_volumes(service: api.Service) -> set[str]:
    """Return the names of the local volumes of all slots of a service, bound or not."""
    sources, annotations = local_sources(service.spec.task), service.spec.annotations
    return {n for slot in slots_of(service) for n in _names(sources, service.id, annotations, slot)}


def bound_volumes(service: api.Service, spec: api.TaskSpec, slot: int) -> list[str]:
    """Return the names of the volumes to which a task with `spec` in `slot` of `service` is bound.

    For slot 0, names that depend on the slot are left out, because templates then use the node's id
    in place of the slot.
    """
    if not _may_be_bound(service):
        return []
    sources = [
        source
        for source in local_sources(spec)
        if (slot > 0 if is_per_slot(source) else concurrency(service.spec) <= 1)
    ]
    return _names(sources, service.id, service.spec.annotations, slot)


def scaled_out_volumes(service: api.Service, spec: api.TaskSpec) -> list[str]:
    """Return the names of the volumes that several replicas of a service mount at once."""
    if not _may_be_bound(service) or concurrency(service.spec) <= 1:
        return []
    sources = [source for source in local_sources(spec) if not is_per_slot(source)]
    return _names(sources, service.id, service.spec.annotations, 0)


def mounted_volumes(task: api.Task) -> list[str]:
    """Return the names of a task's local volumes, bound or not. Its service need not exist."""
    return _names(local_sources(task.spec), task.service_id, task.service_annotations, task.slot)


def _can_be_reported(path: str) -> bool:
    is_plain = "{{" not in path and path.isprintable() and len(path) <= PATH_LENGTH_MAX
    return volumes.is_path(path) and is_plain and not labels.HOST_FACILITY.fullmatch(path)


def _may_be_bound(service: api.Service) -> bool:
    is_replicated = service.spec.WhichOneof("mode") in ("replicated", "replicated_job")
    return is_replicated and not volumes.is_binding_off(service.spec.annotations.labels)


def _names(sources: list[str], service_id: str, service: api.Annotations, slot: int) -> list[str]:
    """Return the valid names of volumes that `sources` give, with their templates expanded."""
    names, expand = set(), None
    for source in sources:
        name = _SLOT.sub(str(slot), source)  # This is much faster than a template.
        if "{{" in name:
            if expand is None:  # All sources share its budget.
                task = api.Task(service_id=service_id, service_annotations=service, slot=slot)
                values = templating.context(api.NodeDescription(), task)
                expand = templating.expander(values, steps=templating.MANAGER_STEPS_MAX)
            with suppress(templating.ExpandError):  # The node will reject the task.
                name = expand(source)
        names.add(name)
    return sorted(filter(volumes.VOLUME_NAME.fullmatch, names))
