"""Which mounts of a spec are local volumes, and which of these bind a task to a node.

All functions here read only their arguments. `Bindings` caches their results for one view.
"""

from __future__ import annotations

import re
from contextlib import suppress

from swarmd import api
from swarmd.cluster.model import templating, volumes
from swarmd.cluster.model.jobs import job_size

_SLOT = re.compile(r"\{\{ *\.Task\.Slot *\}\}")
_PER_TASK_OR_NODE = re.compile(r"\.Node\b|\.Task\.(ID|Name)\b")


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


def scaled_out_volumes(service: api.Service) -> list[str]:
    """Return the names of the volumes that are not bound only because several replicas use them."""
    if not _may_be_bound(service) or concurrency(service.spec) <= 1:
        return []
    sources = [source for source in local_sources(service.spec.task) if not is_per_slot(source)]
    return _names(sources, service.id, service.spec.annotations, 0)


def mounted_volumes(task: api.Task) -> list[str]:
    """Return the names of a task's local volumes, bound or not. Its service need not exist."""
    return _names(local_sources(task.spec), task.service_id, task.service_annotations, task.slot)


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
