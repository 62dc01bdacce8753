"""The users of the REST API, and how they are stored.

Each is a `Resource` whose payload is the `User` as JSON. See docs/decisions/0081-users.md.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec
from msgspec import Struct

from swarmd.base.errors import InvalidArgument
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.model.resourcekind import ResourceKind

VALID, EXPIRED, REVOKED, REPLACED = "valid", "expired", "revoked", "replaced"
# Maximum number of one user's stacks, and of its grants.
RIGHTS_MAX = 256
# Lower case, because the store compares names without case. A common name has at most 64 letters.
_NAME = re.compile(r"[a-z0-9][a-z0-9_.@-]{0,63}")
_STACK = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_NAME_OF_TASKS = "task"


class User(Struct, frozen=True, forbid_unknown_fields=True):
    """One user. An unknown field may be a limit of a later version, so it cannot be ignored."""

    name: str
    role: Role
    stacks: tuple[str, ...] = ()
    grants: tuple[str, ...] = ()
    fingerprint: str = ""
    """SHA-256, in hexadecimal, of the only certificate that identifies this user."""
    expires: float = 0.0
    """The end of that certificate, in seconds since the epoch."""

    def principal(self, address: str) -> Principal:
        """Return this user as the client of a request from the IP address `address`."""
        return Principal(self.name, self.role, self.stacks, self.grants, address)


USERS = ResourceKind(
    "swarmd.user", "type.swarmd/user", msgspec.json.Decoder(User).decode, prefix="swarmd.user."
)
"""The users by name."""


def state(user: User | None, fingerprint: str, now: float) -> str:
    """Return `VALID` if the certificate with `fingerprint` identifies `user`, else the reason.

    `user` is what is stored under the certificate's name, or None.
    """
    if user is None:
        return REVOKED
    if user.fingerprint != fingerprint:
        return REPLACED
    return VALID if now < user.expires else EXPIRED


def check_name(name: str) -> None:
    """Raise `InvalidArgument` if no user can have this name."""
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"invalid user name {name[:80]!r}: use up to 64 lower-case letters, digits and "
            "_ . @ -, and begin with a letter or digit"
        )
    if name == _NAME_OF_TASKS:
        raise InvalidArgument(f"the name {name} is reserved for the socket in tasks")


def parse_role(text: str) -> Role:
    """Return the role with this name. Raises `InvalidArgument`."""
    try:
        return Role(text)
    except ValueError:
        raise InvalidArgument(f"invalid role {text!r}: use viewer, deployer or admin") from None


def check_rights(role: Role, stacks: Sequence[str], grants: Sequence[str]) -> None:
    """Raise `InvalidArgument` unless a client with `role` can have these stacks and grants."""
    if role is not Role.DEPLOYER and (stacks or grants):
        raise InvalidArgument(
            f"only a deployer has stacks and grants: the role {role} holds for the whole swarm"
        )
    if max(len(stacks), len(grants)) > RIGHTS_MAX:
        raise InvalidArgument(f"a deployer can have at most {RIGHTS_MAX} stacks and as many grants")
    limits = [grant.partition("=")[0] for grant in grants if grant.startswith("limit:")]
    if len(set(limits)) < len(limits):
        raise InvalidArgument("a limit can have only one value: remove the grant with the old one")
    for stack in stacks:
        if not _STACK.fullmatch(stack):
            raise InvalidArgument(
                f"invalid stack name {stack[:80]!r}: give each stack by its whole name"
            )
