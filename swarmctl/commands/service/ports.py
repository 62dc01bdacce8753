"""Parse `--publish`: `8080:80/udp`, ranges, and `published=8080,target=80,mode=host`."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Any

from swarmctl.paramtypes import strings

_LONG = re.compile(r"\w+=\w+(,\w+=\w+)*")
PROTOCOLS = ("tcp", "udp", "sctp")
Port = dict[str, Any]


def parse(text: str) -> list[Port]:
    """Return the ports that a text publishes. Raises ValueError with docker's text."""
    return [_long(text)] if _LONG.search(text) else _short(text)


def _long(text: str) -> Port:
    found: Port = {"Protocol": "tcp", "TargetPort": 0, "PublishedPort": 0, "PublishMode": "ingress"}
    for field in strings(text):
        key, equals, value = field.lower().partition("=")
        if not equals or not key:
            raise ValueError(f"invalid field: {field}")
        if key == "protocol":
            if value not in PROTOCOLS:
                raise ValueError(f"invalid protocol value '{value}'")
            found["Protocol"] = value
        elif key == "mode":
            if value not in ("ingress", "host"):
                raise ValueError(
                    f"invalid publish mode value ({value}): must be either 'ingress' or 'host'"
                )
            found["PublishMode"] = value
        elif key in ("target", "published"):
            found[f"{key.title()}Port"] = _number(value, f"invalid {key} port ({value})")
        else:
            raise ValueError(f"invalid field key: {key}")
    if not found["TargetPort"]:
        raise ValueError("missing mandatory field 'target'")
    return _kept(found)


def _number(text: str, problem: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"{problem}: value must be an integer: invalid syntax")
    if int(text) > 65535:
        raise ValueError(f"{problem}: value must be an integer: value out of range")
    return int(text)


def _kept(port: Port) -> Port:
    return {key: value for key, value in port.items() if value}


def _short(text: str) -> list[Port]:
    """Parse `[published:]target[/protocol]`. Both ports may be ranges."""
    before, _, target = text.rpartition(":")
    address, _, published = before.rpartition(":")
    if address and not _is_address(address):
        raise ValueError(f"invalid IP address: {address.strip('[]')}")
    target, _, protocol = target.partition("/")
    protocol = protocol or "tcp"
    if not target:
        raise ValueError(f"no port specified: {text}<empty>")
    first, last = _range(target, f"invalid containerPort: {target}")
    start = end = 0
    if published:
        start, end = _range(published, f"invalid hostPort: {published}")
        if last != first and last - first != end - start:
            raise ValueError(
                f"invalid ranges specified for container and host Ports: {target} and {published}"
            )
    if protocol.lower() not in PROTOCOLS:
        raise ValueError(f"invalid proto: {protocol}")
    if address:
        raise ValueError("hostip is not supported")
    count = max(last - first, end - start) + 1
    return [
        _kept(
            {
                "Protocol": protocol.lower(),
                "TargetPort": first + (step if last != first else 0),
                "PublishedPort": start + step if published else 0,
                "PublishMode": "ingress",
            }
        )
        for step in range(count)
    ]


def _is_address(text: str) -> bool:
    try:
        return bool(ip_address(text.strip("[]"))) and "%" not in text
    except ValueError:
        return False


def _range(text: str, problem: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)(?:-(\d+))?", text, re.ASCII)
    first = int(found[1]) if found else 0
    last = int(found[2]) if found and found[2] else first
    if found is None or last < first or last > 65535:
        raise ValueError(problem)
    return first, last


def shown(ports: list[Port]) -> str:
    """Write ports of the routing mesh as lists show them: `*:8443-8444->443-444/tcp`."""
    mesh = [port for port in ports if port.get("PublishMode") == "ingress"]
    mesh.sort(key=lambda port: (port.get("Protocol", ""), port.get("PublishedPort", 0)))
    groups: list[list[tuple[int, int, str]]] = []
    for port in mesh:
        here = port.get("PublishedPort", 0), port.get("TargetPort", 0), port.get("Protocol", "")
        if not groups or not _follows(groups[-1], here):
            groups.append([])
        groups[-1].append(here)
    return ", ".join(
        f"*:{_span(group[0][0], group[-1][0])}->{_span(group[0][1], group[-1][1])}/{group[0][2]}"
        for group in groups
    )


def _follows(group: list[tuple[int, int, str]], port: tuple[int, int, str]) -> bool:
    """Whether `port` and the ports of `group` can be written as one range."""
    published, target, protocol = group[-1]
    # A range has either one target for all ports, or targets that rise with the ports.
    spread = target != group[0][1]
    return (
        port[2] == protocol
        and 0 <= port[0] - published <= 1
        and 0 <= port[1] - target <= 1
        and not (spread and port[1] <= target)
    )


def _span(first: int, last: int) -> str:
    return f"{first}-{last}" if last > first else str(first)
