"""Checks the templates in a container spec by expanding them with invented values.

See docs/reference/behaviour.md#templates.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.cluster.model.templating import MANAGER_STEPS_MAX, ExpandError, expand_container


def expand_for_validation(spec: api.TaskSpec) -> api.ContainerSpec:
    """Expand the templates with invented values. Raises InvalidArgument if one is wrong."""
    node = api.NodeDescription(
        hostname="nodeHostname", platform=api.Platform(os="os", architecture="architecture")
    )
    task = api.Task(
        service_id="serviceid",
        slot=1,
        node_id="nodeid",
        annotations=api.Annotations(name="taskname"),
        service_annotations=api.Annotations(name="servicename"),
    )
    try:
        return expand_container(node, task, spec.container, MANAGER_STEPS_MAX)
    except ExpandError as error:
        raise InvalidArgument(str(error)) from None
