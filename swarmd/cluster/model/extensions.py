"""Reads dependencies and privileges from stored specs; see `swarmd.base.labels`.

A stock leader stores any label. A malformed one counts as absent here, and nodes reject the task of
a malformed privilege.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base import labels


def dependencies(spec: api.ServiceSpec) -> list[labels.Dependency]:
    """Return the services that the tasks of a service wait for."""
    try:
        return labels.dependencies_of(spec.annotations.labels)
    except ValueError:
        return []


def permissions(task: api.Task) -> tuple[str, ...]:
    """Return the privileges that a node must allow to run `task`."""
    own = task.spec.container.labels
    try:
        return tuple(labels.permissions_for(labels.privileges_of(own))) if own else ()
    except ValueError:
        return ()
