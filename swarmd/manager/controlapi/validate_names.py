"""Checks names: of services and networks (a DNS label), of secrets and configs."""

from __future__ import annotations

import re

from swarmd import api
from swarmd.base.errors import InvalidArgument

_PAYLOAD_NAME = re.compile(r"[a-zA-Z0-9]+(?:[a-zA-Z0-9\-_.]*[a-zA-Z0-9])?")
DNS_NAME_LENGTH_MAX = 63
PAYLOAD_NAME_LENGTH_MAX = 64


def check_dns_name(annotations: api.Annotations) -> None:
    """Check the name of a service or network. The length is checked last, as in SwarmKit.

    Raises `InvalidArgument`.
    """
    name = annotations.name
    if not name:
        raise InvalidArgument("meta: name must be provided")
    if not _looks_like_dns(name):
        raise InvalidArgument("name must be valid as a DNS name component")
    if len(name) > DNS_NAME_LENGTH_MAX:
        raise InvalidArgument("name must be 63 characters or fewer")


def _looks_like_dns(name: str) -> bool:
    # Accepts the same names as `[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*`, which can take exponential
    # time.
    edges = re.fullmatch(r"[a-zA-Z0-9]", name[0]) and re.fullmatch(r"[a-zA-Z0-9]", name[-1])
    return bool(edges) and re.fullmatch(r"[a-zA-Z0-9_-]+", name) is not None


def check_payload_name(annotations: api.Annotations) -> None:
    """Check the name of a secret or config. Raises `InvalidArgument`."""
    name = annotations.name
    if not name:
        raise InvalidArgument("name must be provided")
    if len(name.encode()) > PAYLOAD_NAME_LENGTH_MAX or not _PAYLOAD_NAME.fullmatch(name):
        raise InvalidArgument(
            "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, "
            "and the start and end character must be [a-zA-Z0-9]"
        )
