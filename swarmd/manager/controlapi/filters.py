"""The filters of list requests. Pure.

An object must match every filter, and at least one value of each.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeAlias

from swarmd import api
from swarmd.cluster.model.names import runtime, task_name

# The filters that have at least names, prefixes of ids and names, and labels.
NameFilters: TypeAlias = (
    api.ListClustersRequest.Filters
    | api.ListConfigsRequest.Filters
    | api.ListNetworksRequest.Filters
    | api.ListResourcesRequest.Filters
    | api.ListSecretsRequest.Filters
    | api.ListServicesRequest.Filters
    | api.ListVolumesRequest.Filters
)


def one_of(value: str, wanted: Sequence[str]) -> bool:
    """True if `wanted` is empty or contains `value`."""
    return not wanted or value in wanted


def begins(value: str, prefixes: Sequence[str]) -> bool:
    """True if `prefixes` is empty or `value` starts with one of them."""
    return not prefixes or value.startswith(tuple(prefixes))


def labelled(labels: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """True if all wanted labels exist with the wanted value; an empty value accepts any."""
    return all(key in labels and value in ("", labels[key]) for key, value in wanted.items())


def matches(filters: NameFilters, id: str, annotations: api.Annotations) -> bool:
    """Whether an object passes the filters that clusters, services and networks share."""
    return (
        one_of(annotations.name, filters.names)
        and begins(annotations.name, filters.name_prefixes)
        and begins(id, filters.id_prefixes)
        and labelled(annotations.labels, filters.labels)
    )


def matches_any_name(filters: NameFilters, id: str, annotations: api.Annotations) -> bool:
    """Whether a secret, config or resource passes: one matching name, prefix or id prefix suffices.

    All labels must match, too. Names are compared in lower case, because SwarmKit managers use
    their name index for this.
    """
    wanted = (*filters.names, *filters.name_prefixes, *filters.id_prefixes)
    name = annotations.name.lower()
    named = (
        not wanted
        or any(name == other.lower() for other in filters.names)
        or any(name.startswith(other.lower()) for other in filters.name_prefixes)
        or any(id.startswith(other) for other in filters.id_prefixes)
    )
    return named and labelled(annotations.labels, filters.labels)


def matches_node(filters: api.ListNodesRequest.Filters, node: api.Node) -> bool:
    """Whether a node passes the filters; names mean its hostname.

    `labels` are those of the engine, `node_labels` those of the spec. A node that has never sent a
    description fails every filter on it, even an empty name prefix.
    """
    described = node.HasField("description")
    hostname = node.description.hostname
    if (filters.names or filters.name_prefixes) and not described:
        return False
    if filters.labels and not node.description.HasField("engine"):
        return False
    return (
        one_of(hostname, filters.names)
        and begins(hostname, filters.name_prefixes)
        and begins(node.id, filters.id_prefixes)
        and labelled(node.description.engine.labels, filters.labels)
        and labelled(node.spec.annotations.labels, filters.node_labels)
        and (not filters.roles or node.role in filters.roles)
        and (not filters.memberships or node.spec.membership in filters.memberships)
    )


def matches_service(filters: api.ListServicesRequest.Filters, service: api.Service) -> bool:
    """Whether a service passes the filters: those of `matches`, and the runtime."""
    return matches(filters, service.id, service.spec.annotations) and in_runtimes(
        service.spec.task, filters.runtimes
    )


def matching_tasks(
    filters: api.ListTasksRequest.Filters, tasks: Iterable[api.Task]
) -> list[api.Task]:
    """Return those `tasks` that pass all filters, except the filter `up_to_date`."""
    runtimes = unique(filters.runtimes)  # nearly every request has them, and a list is read faster
    # These are converted once: a request can have a thousand values, and there are many tasks.
    service_ids, node_ids = set(filters.service_ids), set(filters.node_ids)
    states, names = set(filters.desired_states), set(filters.names)
    name_prefixes, id_prefixes = tuple(filters.name_prefixes), tuple(filters.id_prefixes)
    given: list[tuple[object, Callable[[api.Task], bool]]] = [
        (runtimes, lambda task: in_runtimes(task.spec, runtimes)),
        (service_ids, lambda task: task.service_id in service_ids),
        (node_ids, lambda task: task.node_id in node_ids),
        (states, lambda task: task.desired_state in states),
        (names, lambda task: task_name(task) in names),
        (name_prefixes, lambda task: task_name(task).startswith(name_prefixes)),
        (id_prefixes, lambda task: task.id.startswith(id_prefixes)),
        (filters.labels, lambda task: labelled(task.service_annotations.labels, filters.labels)),
    ]
    for wanted, check in given:
        if wanted:
            tasks = filter(check, tasks)
    return list(tasks)


def in_runtimes(spec: api.TaskSpec, wanted: Sequence[str]) -> bool:
    """True if `wanted` is empty or contains the spec's runtime."""
    if not wanted:
        return True
    found = runtime(spec)
    return bool(found) and found in wanted


def matches_volume(filters: api.ListVolumesRequest.Filters, volume: api.Volume) -> bool:
    """Whether a volume passes the filters: those of `matches`, group and driver."""
    return (
        matches(filters, volume.id, volume.spec.annotations)
        and one_of(volume.spec.group, filters.groups)
        and volume.spec.HasField("driver")
        and one_of(volume.spec.driver.name, filters.drivers)
    )


def unique(values: Iterable[str]) -> list[str]:
    """Return the values in their order, without repetitions."""
    return list(dict.fromkeys(values))
