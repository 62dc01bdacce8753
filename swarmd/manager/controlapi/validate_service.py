"""Checks a service spec, alone and together with other objects. Pure.

Order of the checks: annotations, task, mode, update, endpoint. Then, with a view of the store:
networks, port conflicts, presence of the ingress network, secrets and configs.

See docs/reference/behaviour.md#errors-of-services.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base import labels, limits
from swarmd.base.errors import FailedPrecondition, InvalidArgument, Unimplemented
from swarmd.cluster.model.extensions import dependencies
from swarmd.cluster.model.jobs import has_job_mode, job_size
from swarmd.cluster.model.moves import parse_auto_rebalance
from swarmd.cluster.model.networks import ingress_problem, is_ingress
from swarmd.cluster.model.ports import host_addresses, port_conflict, port_key, ports_problem
from swarmd.cluster.model.schedules import check_schedule
from swarmd.cluster.model.tasksocket import check_socket_label
from swarmd.cluster.store import View
from swarmd.gocompat.strconv import quote
from swarmd.manager.controlapi.durations import nanoseconds
from swarmd.manager.controlapi.interfaces import listed
from swarmd.manager.controlapi.validate_names import check_dns_name
from swarmd.manager.controlapi.validate_task import check_task_spec

_INT64_MAX = 2**63 - 1
_INGRESS = api.PortConfig.PublishMode.INGRESS
_Port = tuple[int, int]  # protocol, published port


def check_service_spec(spec: api.ServiceSpec) -> None:
    """Check everything in a spec that does not depend on other objects.

    Raises `InvalidArgument`.
    """
    check_dns_name(spec.annotations)
    if (size := spec.ByteSize()) > limits.SERVICE_SPEC_MAX_BYTES:
        raise InvalidArgument(
            f"the service's spec has {size} bytes, more than {limits.SERVICE_SPEC_MAX_BYTES}: "
            "put large data into configs"
        )
    check_task_spec(spec.task)
    _check_mode(spec)
    check_schedule(spec)
    if spec.HasField("update"):
        if has_job_mode(spec):
            raise InvalidArgument("Jobs may not have an update config")
        _check_update(spec.update)
    if spec.HasField("endpoint"):
        _check_endpoint(spec.endpoint, spec.task)
    check_socket_label(spec)
    try:
        labels.dependencies_of(spec.annotations.labels)
        labels.privileges_of(spec.task.container.labels)
        labels.check_stop_delay(spec.annotations.labels, spec.task.container.labels)
        _check_port_addresses(spec.task, spec.endpoint)
        parse_auto_rebalance(spec.annotations.labels)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def check_no_cycle(view: View, spec: api.ServiceSpec) -> None:
    """Refuse a service that would wait for itself, directly or through stored services.

    Raises `InvalidArgument`.
    """
    name = spec.annotations.name
    paths, seen = [([name], spec)], set()
    while paths:
        path, last = paths.pop()
        for dependency in dependencies(last):
            if dependency.service.lower() == name.lower():
                cycle = " -> ".join([*path, name])
                raise InvalidArgument(f"the dependencies would form a cycle: {cycle}")
            other = view.named(api.Service, dependency.service)
            if other is not None and other.id not in seen:
                seen.add(other.id)
                paths.append(([*path, other.spec.annotations.name], other.spec))


def _check_mode(spec: api.ServiceSpec) -> None:
    """Refuse a missing mode, and numbers of tasks that are too large.

    Negative numbers arrive here as huge ones.
    """
    mode = spec.WhichOneof("mode")
    if mode is None:
        raise InvalidArgument("Unrecognized service mode")
    if spec.replicated.replicas > _INT64_MAX:
        raise InvalidArgument("Number of replicas must be non-negative")
    size = job_size(spec)
    if size.concurrent > _INT64_MAX:
        raise InvalidArgument("Maximum concurrent jobs must not be negative")
    if size.total > _INT64_MAX:
        raise InvalidArgument("Total completed jobs must not be negative")
    wanted = max(spec.replicated.replicas, size.total)
    if wanted > limits.TASKS_PER_SERVICE_MAX:
        raise InvalidArgument(
            f"a service may have at most {limits.TASKS_PER_SERVICE_MAX:,} tasks, not {wanted:,}"
        )


def _check_update(update: api.UpdateConfig) -> None:
    if nanoseconds(update.delay) < 0:
        raise InvalidArgument("TaskSpec: update-delay cannot be negative")
    if nanoseconds(update.monitor) < 0:
        raise InvalidArgument("TaskSpec: update-monitor cannot be negative")
    if update.max_failure_ratio < 0 or update.max_failure_ratio > 1:
        raise InvalidArgument(
            "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1"
        )


def _check_port_addresses(task: api.TaskSpec, endpoint: api.EndpointSpec) -> None:
    if problem := ports_problem(endpoint.ports, task, endpoint):
        raise InvalidArgument(problem)
    constraint = labels.PORT_ADDRESSES_CONSTRAINT
    if (
        labels.bound_ports_of(task.container.labels)
        and constraint not in task.placement.constraints
    ):
        raise InvalidArgument(
            f"the label {labels.PORT_ADDRESSES_LABEL} needs the constraint {constraint}: a Docker "
            "Engine would publish the ports on all addresses"
        )


def _check_endpoint(endpoint: api.EndpointSpec, task: api.TaskSpec) -> None:
    taken: dict[_Port, list[list[str]]] = {}
    dnsrr = endpoint.mode == api.EndpointSpec.ResolutionMode.DNSRR
    for port in endpoint.ports:
        if dnsrr and port.publish_mode == _INGRESS:
            raise InvalidArgument(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
            )
        if port.published_port == 0:
            continue
        addresses, rivals = (
            host_addresses(port, task, endpoint),
            taken.setdefault(port_key(port), []),
        )
        if any(labels.share_an_address(addresses, rival) for rival in rivals):
            raise InvalidArgument("EndpointSpec: duplicate published ports provided")
        rivals.append(addresses)


def check_networks(view: View, spec: api.ServiceSpec) -> None:
    """Refuse a service that names the ingress network. Unknown networks are no error here.

    Raises `InvalidArgument`.
    """
    for attachment in spec.task.networks:
        network = view.get(api.Network, attachment.target)
        if network is not None and is_ingress(network):
            raise InvalidArgument(
                "Service cannot be explicitly attached to the ingress network "
                + quote(network.spec.annotations.name)
            )


def check_ports(view: View, spec: api.ServiceSpec, service_id: str = "") -> None:
    """Raise `InvalidArgument` for a port that a service other than `service_id` publishes."""
    services = view.all(api.Service) if spec.endpoint.ports else ()
    if conflict := port_conflict(spec, (other for other in services if other.id != service_id)):
        raise InvalidArgument(conflict)


def check_ingress_present(view: View, spec: api.ServiceSpec) -> None:
    """Refuse ports in ingress mode while there is no ingress network.

    Raises `FailedPrecondition`.
    """
    if problem := ingress_problem(spec, view.all(api.Network)):
        raise FailedPrecondition(problem)


def check_payloads_exist(view: View, spec: api.ServiceSpec) -> None:
    """Check that each secret and config in the spec exists, and has the name given there."""
    secrets = [
        reference.secret_name
        for reference in spec.task.container.secrets
        if _name(view.get(api.Secret, reference.secret_id)) != reference.secret_name
    ]
    _refuse_missing("secret", secrets)
    configs = [
        reference.config_name
        for reference in spec.task.container.configs
        if _name(view.get(api.Config, reference.config_id)) != reference.config_name
    ]
    _refuse_missing("config", configs)


def _name(payload: api.Secret | api.Config | None) -> str | None:
    return None if payload is None else payload.spec.annotations.name


def _refuse_missing(kind: str, names: list[str]) -> None:
    if names:
        word, joined = listed(names, kind)
        raise InvalidArgument(f"{word} not found: {joined}")


def check_networks_migrate(stored: api.ServiceSpec, wanted: api.ServiceSpec) -> None:
    """Refuse to change the deprecated `spec.networks`, unless `spec.task.networks` changes, too.

    Raises `Unimplemented`.
    """
    changed = list(wanted.networks) != list(stored.networks)
    if changed and list(wanted.task.networks) == list(stored.task.networks):
        raise Unimplemented("networks must be migrated to TaskSpec before being changed")


def check_same_service(stored: api.ServiceSpec, wanted: api.ServiceSpec) -> None:
    """Refuse an update that changes a service's mode or name. Raises `Unimplemented`."""
    if stored.WhichOneof("mode") != wanted.WhichOneof("mode"):
        raise Unimplemented("service mode change is not allowed")
    if stored.annotations.name != wanted.annotations.name:
        raise Unimplemented("renaming services is not supported")
