"""On which addresses ports are published, and which ports two services cannot both have. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from swarmd import api
from swarmd.base.labels import bound_ports_of, share_an_address

_INGRESS = api.PortConfig.PublishMode.INGRESS
_HOST = api.PortConfig.PublishMode.HOST


def port_key(port: api.PortConfig) -> tuple[int, int]:
    """Return the protocol and the published port."""
    return int(port.protocol), port.published_port


def host_addresses(port: api.PortConfig, task: api.TaskSpec, spec: api.EndpointSpec) -> list[str]:
    """Return the addresses to which the label in `task` limits a port; empty for all addresses.

    `spec` tells whether the port's number was chosen by the manager. A malformed label counts as
    absent here, and nodes reject its task.
    """
    with suppress(ValueError):
        if bound := bound_ports_of(task.container.labels):
            is_named = any(port_key(named) == port_key(port) for named in spec.ports)
            protocol = api.PortConfig.Protocol.Name(port.protocol).lower()
            key = (port.published_port if is_named else 0, port.target_port, protocol)
            return [entry.address for entry in bound if entry[1:] == key]
    return []


def port_conflict(spec: api.ServiceSpec, others: Iterable[api.Service]) -> str:
    """Name a port of `spec` that one of the `others` uses, in stock words; "" if there is none.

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
