"""Whether a task was made from the service's current spec. Pure functions.

See docs/reference/behaviour.md#out-of-date-tasks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from swarmd import api
from swarmd.cluster.model import constraints


def is_up_to_date(service: api.Service, task: api.Task, node: api.Node | None) -> bool:
    """True when the task needs no update, because it agrees with the service's current spec.

    `node` is the task's node, None if it no longer exists.
    """
    versions = service.HasField("spec_version") and task.HasField("spec_version")
    if versions and service.spec_version.index == task.spec_version.index:
        return True
    wanted = api.TaskSpec()
    wanted.CopyFrom(service.spec.task)
    _forget_pull_options(wanted, task)
    if _only_placement_differs(wanted, task.spec) and _node_still_fits(service, node):
        return True
    if wanted != task.spec:
        return False
    if not task.HasField("endpoint"):
        return True
    present = service.spec.HasField("endpoint"), task.endpoint.HasField("spec")
    return present[0] == present[1] and service.spec.endpoint == task.endpoint.spec


def keep_placement(spec: api.ServiceSpec, former: api.ServiceSpec) -> None:
    """Add an empty placement to a spec if the former spec had a placement.

    An empty placement means the same as none. But a leader with engine 20.10 crashes when it
    compares tasks that have a placement with a service that has none.
    """
    if former.task.HasField("placement"):
        spec.task.placement.SetInParent()


def missing_dependencies(spec: api.ServiceSpec, get: Callable[[Any, str], object]) -> str:
    """Name the secrets, configs and networks of a former spec that were removed; "" if none was.

    `get` looks up an object by its type and id, like `View.get`.
    """
    container = spec.task.container
    needed = [
        *(
            (api.Secret, reference.secret_id, reference.secret_name)
            for reference in container.secrets
        ),
        *(
            (api.Config, reference.config_id, reference.config_name)
            for reference in container.configs
        ),
        *(
            (api.Network, attachment.target, attachment.target)
            for attachment in spec.task.networks or spec.networks
        ),
    ]
    names = {f"{kind.__name__.lower()} {name}": 0 for kind, id, name in needed if not get(kind, id)}
    return f"the previous spec uses what was removed: {', '.join(names)}" if names else ""


def _only_placement_differs(wanted: api.TaskSpec, spec: api.TaskSpec) -> bool:
    same_presence = wanted.HasField("placement") == spec.HasField("placement")
    if same_presence and wanted.placement == spec.placement:
        return False
    other = api.TaskSpec()
    other.CopyFrom(wanted)
    other.ClearField("placement")
    if spec.HasField("placement"):
        other.placement.CopyFrom(spec.placement)
    return other == spec


def _node_still_fits(service: api.Service, node: api.Node | None) -> bool:
    if node is None:
        return False
    return constraints.node_matches(constraints.readable(service.spec.task.placement), node)


def _forget_pull_options(wanted: api.TaskSpec, task: api.Task) -> None:
    """Copy the pull options of `task` to `wanted` if the task has already pulled its image.

    So changed registry credentials do not make such a task out of date.
    """
    state = api.TaskState
    pulled = state.READY <= task.status.state <= state.RUNNING
    both = wanted.HasField("container") and task.spec.HasField("container")
    if not (both and pulled and task.desired_state <= state.RUNNING):
        return
    wanted.container.ClearField("pull_options")
    if task.spec.container.HasField("pull_options"):
        wanted.container.pull_options.CopyFrom(task.spec.container.pull_options)
