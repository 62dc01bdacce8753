"""Checks a network spec: flags, name, driver, addresses.

See docs/reference/behaviour.md#errors-of-networks.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from swarmd import api
from swarmd.base.errors import InvalidArgument, PermissionDenied, Unimplemented
from swarmd.cluster.model.defaults import PREDEFINED_LABEL
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.networks import wants_ipv6
from swarmd.manager.controlapi.validate_names import check_dns_name

BUILT_IN_DRIVERS = frozenset(("bridge", "host", "ipvlan", "macvlan", "overlay"))
_Network = IPv4Network | IPv6Network
_Address = IPv4Address | IPv6Address


def check_network_spec(spec: api.NetworkSpec) -> None:
    """Check everything in a network spec that does not depend on other networks.

    Raises `InvalidArgument`; `PermissionDenied` for the label of predefined networks;
    `Unimplemented` for an ingress network with another driver than overlay.
    """
    if spec.attachable and spec.ingress:
        raise InvalidArgument("ingress network cannot be attachable")
    check_dns_name(spec.annotations)
    if PREDEFINED_LABEL in spec.annotations.labels:
        raise PermissionDenied(
            f"label {PREDEFINED_LABEL} is for internally created predefined networks "
            "and cannot be applied by users"
        )
    if spec.HasField("driver_config"):
        if spec.ingress and spec.driver_config.name != "overlay":
            raise Unimplemented("only overlay driver is currently supported for ingress network")
        _check_driver(spec.driver_config, BUILT_IN_DRIVERS)
    if spec.HasField("ipam"):
        _check_ipam(spec.ipam)
    if wants_ipv6(spec):
        raise InvalidArgument(
            "overlay networks have only IPv4 addresses: create the network without --ipv6 and "
            "without IPv6 subnets. Published ports still accept IPv6 clients"
        )


def _check_driver(driver: api.Driver, built_in: frozenset[str]) -> None:
    """Refuse a driver that is not in `built_in`: it would be a plugin, and managers run none."""
    if not driver.name:
        raise InvalidArgument("driver name: if driver is specified name is required")
    if driver.name not in built_in:
        raise InvalidArgument(f"error during lookup of plugin {driver.name}")


def _check_ipam(ipam: api.IPAMOptions) -> None:
    if ipam.HasField("driver"):
        built_in = frozenset((ipam.driver.name,) if ipam.driver.name.lower() == "default" else ())
        _check_driver(ipam.driver, built_in)
    for config in ipam.configs:
        _check_addresses(config)


def _check_addresses(config: api.IPAMConfig) -> None:
    subnet = _cidr(config.subnet)
    if subnet is None:
        raise InvalidArgument(f"ipam configuration: invalid subnet {config.subnet}")
    if config.range:
        part = _cidr(config.range)
        if part is None:
            raise InvalidArgument(f"ipam configuration: invalid range {config.range}")
        if part[0] not in subnet[1]:
            raise InvalidArgument(
                f"ipam configuration: subnet {config.subnet} does not contain range {config.range}"
            )
    if config.gateway:
        gateway = _ip(config.gateway)
        if gateway is None:
            raise InvalidArgument(f"ipam configuration: invalid gateway {config.gateway}")
        if gateway not in subnet[1]:
            raise InvalidArgument(
                f"ipam configuration: subnet {config.subnet} "
                f"does not contain gateway {config.gateway}"
            )


def check_hosts(spec: api.NetworkSpec, nodes: Iterable[api.Node]) -> None:
    """Refuse subnets of an overlay network that contain a node's own address.

    The containers of the network could not reach that node. Raises `InvalidArgument`.
    """
    if spec.driver_config.name not in ("", "overlay"):
        return
    subnets = [_cidr(config.subnet) for config in spec.ipam.configs]
    if not subnets:
        return
    for node in nodes:
        address = _ip(node.status.addr)
        for subnet in subnets:
            # 0.0.0.0/N asks for any subnet of this size.
            if subnet and address and not subnet[0].is_unspecified and address in subnet[1]:
                raise InvalidArgument(
                    f"ipam configuration: subnet {subnet[1]} contains {address}, the address of "
                    f"node {node_name(node)}"
                )


def _ip(text: str) -> _Address | None:
    """Return an IP address if Go would accept it (no zone, no octal numbers), else None."""
    if "%" in text:
        return None
    try:
        return ip_address(text)
    except ValueError:
        return None


def _cidr(text: str) -> tuple[_Address, _Network] | None:
    """Return (address, network) for `address/bits`, or None."""
    head, slash, bits = text.partition("/")
    address = _ip(head)
    if address is None or not slash or not re.fullmatch(r"\d{1,3}", bits, re.ASCII):
        return None
    try:
        return address, ip_network(text, strict=False)
    except ValueError:
        return None
