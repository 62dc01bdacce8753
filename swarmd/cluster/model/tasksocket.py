"""The service label that limits the Docker socket in tasks to a viewer's rights. Pure.

A service's labels replace no task, and mean nothing to Docker Engines. So the REST API derives two
things from the label: one of the container, which replaces the tasks that have the other socket,
and a constraint, which keeps the tasks off nodes that would give them the engine's socket.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import LIMITED_SOCKET_CONSTRAINT, LIMITED_SOCKET_LABEL, SOCKET_LABEL


def apply_socket_label(spec: api.ServiceSpec, stored: api.ServiceSpec | None = None) -> None:
    """Add to `spec` what follows from its label, or remove that if only `stored` has the label."""
    container, placement = spec.task.container, spec.task.placement
    if SOCKET_LABEL in spec.annotations.labels and spec.task.HasField("container"):
        container.labels[LIMITED_SOCKET_LABEL] = "true"
        if LIMITED_SOCKET_CONSTRAINT not in placement.constraints:
            placement.constraints.append(LIMITED_SOCKET_CONSTRAINT)
    elif stored is not None and SOCKET_LABEL in stored.annotations.labels:
        if LIMITED_SOCKET_LABEL in container.labels:
            del container.labels[LIMITED_SOCKET_LABEL]
        if LIMITED_SOCKET_CONSTRAINT in placement.constraints:
            placement.constraints.remove(LIMITED_SOCKET_CONSTRAINT)


def check_socket_label(spec: api.ServiceSpec) -> None:
    """Raise `InvalidArgument` for an almost correct label, which would give tasks all rights."""
    own, container = spec.annotations.labels, spec.task.container.labels
    expected = f"expected {SOCKET_LABEL}=viewer on the service (deploy.labels in a stack file)"
    derived = {LIMITED_SOCKET_LABEL} if SOCKET_LABEL in own else set()
    for key in filter(_resembles_label, {*own} - {SOCKET_LABEL} | {*container} - derived):
        raise InvalidArgument(f"invalid label {key}: {expected}")
    if own.get(SOCKET_LABEL, "viewer") != "viewer":
        raise InvalidArgument(f"invalid label {SOCKET_LABEL}={own[SOCKET_LABEL]}: {expected}")
    if SOCKET_LABEL in own and not is_limited_everywhere(spec):
        raise InvalidArgument(f"the label {SOCKET_LABEL} must be set through a swarmd manager")


def _resembles_label(key: str) -> bool:
    return key.strip().lower().startswith("swarmd.soc")


def is_limited_everywhere(spec: api.ServiceSpec) -> bool:
    """Whether no node would give a task of `spec` more than the limited socket."""
    task = spec.task
    return (
        LIMITED_SOCKET_LABEL in task.container.labels
        and LIMITED_SOCKET_CONSTRAINT in task.placement.constraints
    )


def wants_limited_socket(task: api.Task) -> bool:
    """Whether a task asks for the limit in any way, even with a wrong value or in a wrong place.

    The API of a SwarmKit manager stores such labels unchecked.
    """
    keys = (*task.service_annotations.labels, *task.spec.container.labels)
    return any(map(_resembles_label, keys))
