"""Addresses as nodes write them: "10.0.0.1:2377", "[fe80::1]:2377", ":2377"."""

from __future__ import annotations

import contextlib
import ipaddress

from swarmd.base.errors import InvalidArgument
from swarmd.gocompat.hostport import join_host_port, split_address


def split(text: str) -> tuple[str, int]:
    """Split "host:port" into host and port; an empty host means all interfaces.

    Raises `InvalidArgument`.
    """
    try:
        return split_address(text)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def join(host: str, port: int) -> str:
    """Join host and port. An IPv4 address inside IPv6 is written as IPv4, as Go does."""
    with contextlib.suppress(ValueError):
        host = str(getattr(ipaddress.ip_address(host), "ipv4_mapped", None) or host)
    return join_host_port(host, port)


def host_of(text: str) -> str:
    """Return the host in "host:port", or "" when there is none."""
    try:
        return split(text)[0]
    except InvalidArgument:
        return ""


def of_socket(name: object) -> str:
    """Format a result of `getpeername` or `getsockname` as "ip:port"; "" if it is no IP address."""
    if not isinstance(name, tuple) or len(name) < 2:
        return ""
    # The system writes addresses in their shortest form, so there is no need to parse them.
    host = str(name[0])
    return join_host_port(host.removeprefix("::ffff:") if "." in host else host, int(name[1]))
