"""How much of what all stacks share a deployer's stacks take. Pure.

See docs/reference/roles.md#limits.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from itertools import filterfalse, islice
from typing import Any

from swarmd import api
from swarmd.cluster.access.profile import Networks, attachments, stack_of
from swarmd.cluster.model.jobs import job_size
from swarmd.cluster.model.networks import needs_ingress
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.store.view import View

# Counting the volumes of one service stops here, so that a refusal costs little.
VOLUME_NAMES_MAX = 10_000
_VOLUME_LENGTH_MAX = 256  # a longer name is never bound
_FIELD = re.compile(r"\{\{ *\.(\w+\.\w+) *\}\}")
_SLOT = "\0"  # one character that stands for the slot, and that no volume's name has


def usage(spec: Any, view: View, networks: Networks) -> Counter[str]:
    """Return what a service, network, secret or config takes, by the names in `grants.LIMITS`."""
    if isinstance(spec, api.NetworkSpec):
        return Counter(networks=1)
    if not isinstance(spec, api.ServiceSpec):
        return Counter(bytes=spec.ByteSize())
    tasks, stack = _task_count(spec, view), stack_of(spec.annotations)
    found = (
        networks.get(use.target) or view.get(api.Network, use.target) for use in attachments(spec)
    )
    shared = needs_ingress(spec) + sum(_is_shared(network, stack) for network in found)
    # The service has a virtual IP in each network, and each task has its own copy of the files.
    size = _file_bytes(spec.task, view)
    return Counter(tasks=tasks, addresses=(tasks + 1) * shared, bytes=tasks * size)


def volume_names(spec: api.ServiceSpec, view: View) -> set[str]:
    """Return the names of a service's volumes in all slots, up to `VOLUME_NAMES_MAX` of them.

    A name that differs by task or node keeps its template, and so counts once: it is never bound.
    If there are more, placeholders fill the result up to that number.
    """
    name = spec.annotations.name
    stored = view.named(api.Service, name)
    values = {"Service.Name": name, "Service.ID": stored.id if stored else name, "Task.Slot": _SLOT}
    sources = {
        _FIELD.sub(lambda found: values.get(found[1], found[0]), mount.source)
        for mount in spec.task.container.mounts
        if mount.type == api.Mount.Type.VOLUME and mount.source
    }
    slots = range(1, min(_task_count(spec, view), VOLUME_NAMES_MAX) + 1)
    names = (
        source[:_VOLUME_LENGTH_MAX].replace(_SLOT, str(slot))
        for source in sorted(sources)
        for slot in (slots if _SLOT in source else slots[:1])
    )
    counted = set(islice(names, VOLUME_NAMES_MAX))
    if next(names, None) is not None:  # equal names must not hide those that were not counted
        counted.update([f"{name}/{number}" for number in range(len(counted), VOLUME_NAMES_MAX)])
    return counted


def _task_count(spec: api.ServiceSpec, view: View) -> int:
    is_global = spec.WhichOneof("mode") in ("global", "global_job")
    tasks = len(list(view.all(api.Node))) if is_global else spec.replicated.replicas
    return max(1, tasks, *job_size(spec))


def _usage_of_tasks(tasks: Iterable[api.Task], view: View) -> Counter[str]:
    """Return what `tasks` take. Each version of a service's spec is examined only once."""
    alike = defaultdict(list)
    for task in tasks:
        alike[task.service_id, task.spec_version.index, len(task.networks)].append(task)
    total: Counter[str] = Counter()
    for group in alike.values():
        task, count = group[0], len(group)
        stack = stack_of(task.service_annotations)
        ids = {use.target for use in task.spec.networks}
        ids.update(use.network.id for use in task.networks)  # with the ingress network
        shared = sum(_is_shared(view.get(api.Network, id), stack) for id in ids)
        size = _file_bytes(task.spec, view)
        total.update(tasks=count, addresses=count * shared, bytes=count * size)
    return total


def usage_of_stopping(view: View, stacks: Collection[str]) -> Counter[str]:
    """Return what the stopping tasks of `stacks` take, including those of removed services.

    Tasks on a node that is down do not count, because that node cannot report their end.
    """
    tasks = (
        task
        for stack in stacks
        for task in view.by(api.Task, "stopping", stack)
        if (node := view.get(api.Node, task.node_id)) is not None
        and node.status.state != api.NodeStatus.State.DOWN
    )
    return _usage_of_tasks(tasks, view)


def _is_shared(network: api.Network | None, stack: str) -> bool:
    if network is None or network.spec.annotations.name == "host":
        return False
    return stack_of(network.spec.annotations) != stack


def _file_bytes(spec: api.TaskSpec, view: View) -> int:
    files = [
        *(view.get(api.Secret, use.secret_id) for use in spec.container.secrets),
        *(view.get(api.Config, use.config_id) for use in spec.container.configs),
    ]
    return sum(len(file.spec.data) for file in files if file)


def usage_beside(spec: Any, view: View, stacks: Collection[str]) -> Counter[str]:
    """Return what the objects in `stacks` take, except the one that `spec` would replace."""
    total: Counter[str] = Counter()
    kinds: tuple[Any, ...] = (api.Service, api.Network, api.Secret, api.Config)
    for stored in (stored for kind in kinds for stored in view.all(kind)):
        annotations = stored.spec.annotations
        is_replaced = type(stored.spec) is type(spec) and annotations.name == spec.annotations.name
        if stack_of(annotations) in stacks and not is_replaced:
            taken = usage(stored.spec, view, {})
            if isinstance(stored, api.Service):
                # After a paused update, live tasks have older specs.
                wanted = filter(is_wanted, view.by(api.Task, "service", stored.id))
                taken |= _usage_of_tasks(filterfalse(has_ended, wanted), view)
                if stored.update_status.state == api.UpdateStatus.UpdateState.UPDATING:
                    taken |= usage(stored.previous_spec, view, {})  # it may be rolled back
            total += taken
    return total
