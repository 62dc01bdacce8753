"""Grants: what an admin allows a deployer outside of its stacks, each as `KIND:NAME`."""

from __future__ import annotations

import re
from collections.abc import Collection
from ipaddress import ip_network

from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import DOCKER_SOCKETS

READ_ONLY_SUFFIX = ":ro"
PRIVILEGES = (
    *("apparmor", "credential-spec", "gpus", "ipc", "oom-score-adj", "pid", "privileged"),
    *("seccomp", "security-opt", "selinux"),
)
_NAME = (r"\w[\w.:/@=-]*", "NAME")
# By kind: the pattern of its names, and how to describe it to a user.
_KINDS = {
    "alias": _NAME,
    "bind": (r"/[^:{}\n]*(:ro)?", "/PATH[:ro]"),
    "capability": (r"\w+", "NAME"),
    "config": _NAME,
    "device": (r"[\w/][^\s{}]*", "NAME"),
    "label": _NAME,
    "log-driver": _NAME,
    "network": _NAME,
    "network-driver": _NAME,
    "network-option": _NAME,
    "port": (r"\d{1,5}(-\d{1,5})?", "NUMBER[-NUMBER]"),
    "privilege": ("|".join(PRIVILEGES), "|".join(PRIVILEGES)),
    "secret": _NAME,
    "service": _NAME,
    "socket": ("viewer", "viewer"),
    "subnet": (r"[\da-fA-F.:]+/\d+", "ADDRESS/BITS"),
    "sysctl": _NAME,
    "ulimit": _NAME,
    "volume": _NAME,
    "volume-driver": _NAME,
}


def parse_grant(text: str) -> str:
    """Return `KIND:NAME` in the form in which it is stored. Raises `InvalidArgument`."""
    kind, _, name = text.partition(":")
    if kind not in _KINDS:
        raise InvalidArgument(
            f"invalid grant {text!r}: expected KIND:NAME, where KIND is one of {', '.join(_KINDS)}"
        )
    pattern, expected = _KINDS[kind]
    try:
        if not re.fullmatch(pattern, name, re.ASCII):
            raise ValueError(name)
        if kind == "subnet":
            name = str(ip_network(name))
        if kind == "port" and not _ports(name):
            raise ValueError(name)
    except ValueError:
        raise InvalidArgument(f"invalid grant {text!r}: expected {kind}:{expected}") from None
    if kind == "bind":
        grant = bind_grant(name.removesuffix(READ_ONLY_SUFFIX), name.endswith(READ_ONLY_SUFFIX))
        if grant in (bind_grant(path, True) for path in DOCKER_SOCKETS):
            reason = "a socket that is mounted read-only takes all requests"
            raise InvalidArgument(f"invalid grant {text!r}: {reason}: expected socket:viewer")
        return grant
    return f"{kind}:{capability_name(name) if kind == 'capability' else name}"


def bind_grant(path: str, read_only: bool) -> str:
    """Return the grant for a bind of `path`.

    It covers nothing below `path`: a task could put a symbolic link there, and then bind that.
    """
    return f"bind:{path.rstrip('/') or path[:1]}{READ_ONLY_SUFFIX if read_only else ''}"


def capability_name(text: str) -> str:
    """Return `NET_ADMIN` for `cap_net_admin` and the other spellings that engines accept."""
    return text.upper().removeprefix("CAP_")


def is_granted(right: str, grants: Collection[str]) -> bool:
    """Whether one of `grants`, as `parse_grant` returns them, gives `right`, which is one too."""
    kind, _, name = right.partition(":")
    if kind not in _KINDS:
        return False
    if right in grants:
        return True
    names = [grant.removeprefix(f"{kind}:") for grant in grants if grant.startswith(f"{kind}:")]
    try:
        if kind == "port":
            return any(int(name) in _ports(each) for each in names)
        if kind == "subnet":
            wanted = ip_network(name, strict=False)
            pools = map(ip_network, names)
            return any(wanted[0] in pool and wanted[-1] in pool for pool in pools)
    except ValueError:
        return False
    return kind == "bind" and name.removesuffix(READ_ONLY_SUFFIX) in names


def _ports(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)
