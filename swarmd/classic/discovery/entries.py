"""Addresses of engines: host:port, patterns of them, and the parts of a discovery URL. Pure."""

from __future__ import annotations

import re

from swarmd.base.errors import InvalidArgument
from swarmd.gocompat.hostport import join_host_port, split_address

# Maximum addresses that one range in a pattern may stand for. Above it the pattern is refused.
RANGE_ENTRIES_MAX = 65_536
_RANGE = re.compile(r"\[(.+):(.+)\]")
_NUMBER = re.compile(r"[+-]?[0-9]{1,18}\Z")


def is_address(address: str) -> bool:
    """Whether `address` is host:port with a port from 1 to 65535, as `swarm join` requires."""
    try:
        split_address(address, 1)
    except ValueError:
        return False
    return True


def _entry(address: str) -> str:
    try:
        return join_host_port(*split_address(address, 1))
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def generate(pattern: str) -> list[str]:
    """Expand a range: "10.0.0.[1:3]:2375" gives three addresses. Other text is returned as it is.

    Raises `InvalidArgument` above `RANGE_ENTRIES_MAX`.
    """
    found = _RANGE.search(pattern)
    if found is None or not (_NUMBER.match(found[1]) and _NUMBER.match(found[2])):
        return [pattern]
    low, high = int(found[1]), int(found[2])
    if high - low >= RANGE_ENTRIES_MAX:
        raise InvalidArgument(f"{pattern}: more than {RANGE_ENTRIES_MAX} addresses")
    head, tail = pattern[: found.start()], pattern[found.end() :]
    return [f"{head}{number}{tail}" for number in range(low, high + 1)]


def create_entries(addresses: list[str]) -> list[str]:
    """Check the addresses and return them as host:port. Empty ones are left out.

    Raises `InvalidArgument`.
    """
    return [_entry(address) for address in addresses if address]


def parse_file(text: str) -> list[str]:
    """Return the addresses in a discovery file: one pattern a line, comments begin with "#"."""
    found: list[str] = []
    for line in text.strip().split("\n"):
        found.extend(generate(line.partition("#")[0].strip()))
    return create_entries(found)


def parse_nodes(text: str) -> list[str]:
    """Return the addresses in a nodes:// URL: patterns with commas between.

    Raises `InvalidArgument`.
    """
    try:
        return [_entry(address) for pattern in text.split(",") for address in generate(pattern)]
    except InvalidArgument as error:
        raise InvalidArgument(
            f"{error.message}, please check you are using the correct discovery "
            "(missing token:// ?)"
        ) from error


def split_url(url: str) -> tuple[str, str]:
    """Split a discovery URL into scheme and rest. The scheme is "nodes" when there is none."""
    scheme, separator, rest = url.partition("://")
    return (scheme, rest) if separator else ("nodes", url)


def without_secret(url: str) -> str:
    """Return a discovery URL for logs, without the token, which is the cluster's only secret."""
    scheme, rest = split_url(url)
    if scheme != "token":
        return url
    return f"token://{rest[: rest.rfind('/') + 1]}..."
