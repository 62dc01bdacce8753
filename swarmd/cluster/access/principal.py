"""The client of a REST request: its name and its rights."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class Role(StrEnum):
    """What a client may do: read, also change its own stacks, or everything."""

    VIEWER = "viewer"
    DEPLOYER = "deployer"
    ADMIN = "admin"


class Principal(Struct, frozen=True):
    """An authenticated client."""

    name: str
    """A user's name; `uid=1000` on the unix socket; `cert:CN` for a client of `--tlscacert`;
    `task` or `task:SERVICE` on the socket in a task. Users' names contain neither `=` nor `:`."""
    role: Role
    stacks: tuple[str, ...] = ()
    """The stacks that a deployer may change."""
    grants: tuple[str, ...] = ()
    """What a deployer may use outside of its stacks, each as `KIND:NAME`."""
    address: str = ""
    """The client's IP address; empty on a unix socket."""
