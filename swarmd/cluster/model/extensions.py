"""Reads dependencies, privileges and stop delays from specs; see `swarmd.base.labels`.

A Docker Engine leader stores any label. A malformed one counts as absent here, and nodes reject the
task of a malformed privilege.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base import labels
from swarmd.base.timestamps import seconds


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


def stop_delay(task: api.Task) -> float | None:
    """Return the seconds for which `task` runs on after it is told to stop; None if not set."""
    try:
        return labels.stop_delay_of(task.spec.container.labels)
    except ValueError:
        return None


def seconds_to_stop(task: api.Task) -> float:
    """Return the time that a task's spec gives it to stop: its stop delay and its grace period."""
    return (stop_delay(task) or 0.0) + seconds(task.spec.container.stop_grace_period)
