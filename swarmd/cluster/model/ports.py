"""Which published ports two services cannot both have. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api

_INGRESS = api.PortConfig.PublishMode.INGRESS
_HOST = api.PortConfig.PublishMode.HOST


def port_key(port: api.PortConfig) -> tuple[int, int]:
    """Return the protocol and the published port."""
    return int(port.protocol), port.published_port


def port_conflict(spec: api.ServiceSpec, others: Iterable[api.Service]) -> str:
    """Name a port of `spec` that one of the `others` uses, in stock words; "" if there is none.

    Two services may publish the same port in host mode: the scheduler puts them on different nodes.
    """
    ports = [port for port in spec.endpoint.ports if port.published_port]
    ingress = {port_key(port) for port in ports if port.publish_mode == _INGRESS}
    host = {port_key(port) for port in ports if port.publish_mode == _HOST}
    for service in others if ports else ():
        for port in (*service.spec.endpoint.ports, *service.endpoint.ports):
            key = port_key(port)
            if port.publish_mode == _HOST and key in ingress:
                how = "a host-published port"
            elif port.publish_mode == _INGRESS and (key in ingress or key in host):
                how = "an ingress port"
            else:
                continue
            name = service.spec.annotations.name
            return (
                f"port '{port.published_port}' is already in use by service '{name}' "
                f"({service.id}) as {how}"
            )
    return ""
