"""Split and join addresses as Go's package net does: `10.0.0.1:2377`, `[fe80::1]:2377`."""

from __future__ import annotations

import re

_PORT = re.compile(r"[0-9]{1,5}")


def split_host_port(address: str) -> tuple[str, str]:
    """Return the host without brackets, and the port. Raises ValueError with Go's text."""
    host, colon, port = address.rpartition(":")
    why = ""
    if not colon:
        why = "missing port in address"
    elif address.startswith("["):
        host, bracket, rest = address[1:].partition("]")
        if not bracket:
            why = "missing ']' in address"
        elif not rest.startswith(":"):
            why = "missing port in address"
        elif rest != f":{port}":
            why = "too many colons in address"
    elif ":" in host:
        why = "too many colons in address"
    for mark in "[]":
        if not why and mark in host + port:
            why = f"unexpected '{mark}' in address"
    if why:
        raise ValueError(f"address {address}: {why}" if address else why)
    return host, port


def split_address(address: str, port_min: int = 0) -> tuple[str, int]:
    """Return the host, and the port as a number from `port_min` to 65535. Raises ValueError."""
    host, port = split_host_port(address)
    if not _PORT.fullmatch(port) or not port_min <= int(port) <= 65535:
        raise ValueError(f"address {address}: invalid port")
    return host, int(port)


def join_host_port(host: str, port: str | int) -> str:
    """Return `host:port`, with brackets around an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
