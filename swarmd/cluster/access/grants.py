"""Grants: what an admin allows a deployer outside of its stacks, each as `KIND:NAME`."""

from __future__ import annotations

import re
from collections.abc import Collection

from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import DOCKER_SOCKETS

READ_ONLY_SUFFIX = ":ro"
PRIVILEGES = (
    *("apparmor", "credential-spec", "gpus", "ipc", "oom-score-adj", "pid", "privileged"),
    *("seccomp", "security-opt", "selinux"),
)
# What a deployer's stacks may take together, unless it has a grant such as `limit:tasks=500`.
LIMITS = {"tasks": 200, "addresses": 64, "networks": 50, "volumes": 200, "bytes": 64 << 20}
_NAME = (r"\w[\w.:/@=-]*", "NAME")
# By kind: the pattern of its names, and how to describe it to a user.
_KINDS = {
    "bind": (r"/[^:{}\n]*(:ro)?", "/PATH[:ro]"),
    "capability": (r"\w+", "NAME"),
    "config": _NAME,
    "device": (r"[\w/][^\s{}]*", "NAME"),
    "limit": (rf"({'|'.join(LIMITS)})=\d{{1,18}}", f"{'|'.join(LIMITS)}=NUMBER"),
    "log-driver": _NAME,
    "network": _NAME,
    "port": (r"\d{1,5}(-\d{1,5})?", "NUMBER[-NUMBER]"),
    "privilege": ("|".join(PRIVILEGES), "|".join(PRIVILEGES)),
    "secret": _NAME,
    "socket": ("viewer", "viewer"),
    "sysctl": _NAME,
    "volume": _NAME,
    "volume-driver": _NAME,
}
_NEVER_GRANTED = ("capability:NET_RAW", "network:bridge")  # the restricted profile rules them out


def parse_grant(text: str) -> str:
    """Return `KIND:NAME` in the form in which it is stored. Raises `InvalidArgument`."""
    kind, _, name = text.partition(":")
    if kind not in _KINDS:
        raise InvalidArgument(
            f"invalid grant {text!r}: expected KIND:NAME, where KIND is one of {', '.join(_KINDS)}"
        )
    pattern, expected = _KINDS[kind]
    if not re.fullmatch(pattern, name, re.ASCII) or (kind == "port" and not _ports(name)):
        raise InvalidArgument(f"invalid grant {text!r}: expected {kind}:{expected}")
    if kind == "bind":
        grant = bind_grant(name.removesuffix(READ_ONLY_SUFFIX), name.endswith(READ_ONLY_SUFFIX))
        if grant in (bind_grant(path, True) for path in DOCKER_SOCKETS):
            reason = "a socket that is mounted read-only takes all requests"
            raise InvalidArgument(f"invalid grant {text!r}: {reason}: expected socket:viewer")
        return grant
    grant = f"{kind}:{capability_name(name) if kind == 'capability' else name}"
    if not is_grantable(grant):
        raise InvalidArgument(f"invalid grant {text!r}: only an admin's service can have that")
    return grant


def is_grantable(right: str) -> bool:
    """Whether a grant can give `right`. Users may still have grants that no longer do."""
    return right.partition(":")[0] in _KINDS and right not in _NEVER_GRANTED


def limit_of(name: str, grants: Collection[str]) -> int:
    """Return the value of one of `LIMITS` for a deployer with `grants`."""
    values = (grant.partition("=")[2] for grant in grants if grant.startswith(f"limit:{name}="))
    return max(map(int, values), default=LIMITS[name])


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
    if not is_grantable(right):
        return False
    names = [grant.removeprefix(f"{kind}:") for grant in grants if grant.startswith(f"{kind}:")]
    if kind == "port":
        wanted = _ports(name)
        return any(wanted[0] in ports and wanted[-1] in ports for ports in map(_ports, names))
    return name in names or (kind == "bind" and name.removesuffix(READ_ONLY_SUFFIX) in names)


def _ports(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)
