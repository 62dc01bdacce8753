"""On which addresses ports are published, and which ports two services cannot both have. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from swarmd import api
from swarmd.base.labels import PORT_ADDRESSES_LABEL, bound_ports_of, share_an_address

_INGRESS = api.PortConfig.PublishMode.INGRESS
_HOST = api.PortConfig.PublishMode.HOST


def port_key(port: api.PortConfig) -> tuple[int, int]:
    """Return the protocol and the published port."""
    return int(port.protocol), port.published_port


def host_addresses(port: api.PortConfig, task: api.TaskSpec, spec: api.EndpointSpec) -> list[str]:
    """Return the addresses to which the label in `task` limits a port; empty for all addresses.

    `spec` tells whether the port's number was chosen by the manager. A label that is malformed or
    does not fit the ports limits nothing here; see `ports_problem`.
    """
    with suppress(ValueError):
        if bound := bound_ports_of(task.container.labels):
            key = _label_key(port, spec)
            return [entry.address for entry in bound if entry[1:] == key]
    return []


def _label_key(port: api.PortConfig, spec: api.EndpointSpec) -> tuple[int, int, str]:
    is_named = any(
        port_key(named) == port_key(port) and named.target_port == port.target_port
        for named in spec.ports
    )
    return port.published_port if is_named else 0, port.target_port, _protocol(port)


def _protocol(port: api.PortConfig) -> str:
    return api.PortConfig.Protocol.Name(port.protocol).lower()


def ports_problem(
    ports: Sequence[api.PortConfig], task: api.TaskSpec, spec: api.EndpointSpec
) -> str:
    """Return why `ports` would be open wider than the label in `task` says; "" if they would not.

    `ports` are those of `spec`, before or after the manager has chosen their numbers.
    """
    try:
        bound = bound_ports_of(task.container.labels)
    except ValueError as error:
        return str(error)
    if not bound:
        return ""
    keys = {_label_key(port, spec) for port in ports}
    if stale := [entry for entry in bound if entry[1:] not in keys]:
        rest = ",".join(str(entry) for entry in bound if entry[1:] in keys)
        option = f"add {PORT_ADDRESSES_LABEL}={rest}" if rest else f"rm {PORT_ADDRESSES_LABEL}"
        return (
            f"the container label {PORT_ADDRESSES_LABEL} names {stale[0]}, but the service does "
            "not publish that port. A port that the label does not name is open on all addresses. "
            "To move the port, change the label in the same update with --container-label-add; "
            f"to remove the port, add --container-label-{option}"
        )
    # Between nodes the mesh carries the published number, but not the address that was asked.
    targets: dict[tuple[int, int], int] = {}
    for port in ports:
        if port.publish_mode == _INGRESS and port.published_port:
            first = targets.setdefault(port_key(port), port.target_port)
            if first != port.target_port:
                return (
                    f"port {port.published_port}/{_protocol(port)} leads to both {first} and "
                    f"{port.target_port}, which the routing mesh cannot keep apart: publish them "
                    "under different numbers, or in host mode"
                )
    return ""


def task_ports_problem(task: api.Task) -> str:
    """Return why a node must not open a task's ports; a Docker Engine stores the label unchecked.

    A task that is older than an update of the label has been given no ports, and may run.
    """
    ports = task.endpoint.ports
    return ports_problem(ports, task.spec, task.endpoint.spec) if ports else ""


def port_conflict(spec: api.ServiceSpec, others: Iterable[api.Service]) -> str:
    """Name a port of `spec` that one of the `others` uses, in SwarmKit's words; or return "".

    Two services may publish the same port in host mode: the scheduler puts them on different nodes.
    They may also publish it on different addresses.
    """
    wanted: dict[tuple[int, int], list[api.PortConfig]] = {}
    for port in spec.endpoint.ports:
        if port.published_port:
            wanted.setdefault(port_key(port), []).append(port)
    for service in others if wanted else ():
        for port in (*service.spec.endpoint.ports, *service.endpoint.ports):
            for own in wanted.get(port_key(port), ()):
                if _INGRESS in (own.publish_mode, port.publish_mode) and share_an_address(
                    host_addresses(own, spec.task, spec.endpoint),
                    host_addresses(port, service.spec.task, service.spec.endpoint),
                ):
                    is_host = port.publish_mode == _HOST
                    how = "a host-published port" if is_host else "an ingress port"
                    name = service.spec.annotations.name
                    return (
                        f"port '{port.published_port}' is already in use by service '{name}' "
                        f"({service.id}) as {how}"
                    )
    return ""
