"""How much of what all stacks share a deployer's stacks take. Pure.

See docs/reference/roles.md#limits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import Any

from swarmd import api
from swarmd.cluster.access.profile import Networks, attachments, stack_of
from swarmd.cluster.model.jobs import job_size
from swarmd.cluster.model.networks import needs_ingress
from swarmd.cluster.store.view import View


def usage(spec: Any, view: View, networks: Networks) -> Counter[str]:
    """Return what a service, network, secret or config takes, by the names in `grants.LIMITS`."""
    if isinstance(spec, api.NetworkSpec):
        return Counter(networks=1)
    if not isinstance(spec, api.ServiceSpec):
        return Counter(bytes=spec.ByteSize())
    is_global = spec.WhichOneof("mode") in ("global", "global_job")
    tasks = len(list(view.all(api.Node))) if is_global else spec.replicated.replicas
    tasks, shared = max(1, tasks, *job_size(spec)), int(needs_ingress(spec))
    for attachment in attachments(spec):
        network = networks.get(attachment.target) or view.get(api.Network, attachment.target)
        if network and network.spec.annotations.name != "host":
            shared += stack_of(network.spec.annotations) != stack_of(spec.annotations)
    files = [
        *(view.get(api.Secret, use.secret_id) for use in spec.task.container.secrets),
        *(view.get(api.Config, use.config_id) for use in spec.task.container.configs),
    ]
    size = sum(len(file.spec.data) for file in files if file)
    # The service has a virtual IP in each network, and each task has its own copy of the files.
    return Counter(tasks=tasks, addresses=(tasks + 1) * shared, bytes=tasks * size)


def usage_beside(spec: Any, view: View, stacks: Collection[str]) -> Counter[str]:
    """Return what the objects in `stacks` take, except the one that `spec` would replace."""
    total: Counter[str] = Counter()
    kinds: tuple[Any, ...] = (api.Service, api.Network, api.Secret, api.Config)
    for stored in (stored for kind in kinds for stored in view.all(kind)):
        annotations = stored.spec.annotations
        is_replaced = type(stored.spec) is type(spec) and annotations.name == spec.annotations.name
        if stack_of(annotations) in stacks and not is_replaced:
            taken = usage(stored.spec, view, {})
            is_service = isinstance(stored, api.Service)
            if is_service and stored.update_status.state == api.UpdateStatus.UpdateState.UPDATING:
                taken |= usage(stored.previous_spec, view, {})  # the update may be rolled back
            total += taken
    return total
