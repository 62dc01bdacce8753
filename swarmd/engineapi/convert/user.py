"""Read requests about the API's users, and show users as JSON."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.base.timestamps import timestamp
from swarmd.cluster.access import authority, users
from swarmd.cluster.access.grants import is_grantable, parse_grant
from swarmd.cluster.access.users import USERS, User
from swarmd.cluster.ca.keys import PublicKey
from swarmd.engineapi.convert.common import Json, time_text
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.errors import bad_request
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import ZERO_TIME

TTL_DEFAULT_NANOSECONDS = 90 * 24 * 3600 * SECOND
TTL_MAX_NANOSECONDS = 3653 * 24 * 3600 * SECOND


def user_of(name: str, fields: Fields) -> User:
    """Return a user without a certificate, with the rights in `fields`. Raises a 400."""
    stacks = tuple(sorted(set(fields.strings("Stacks") or ())))
    try:
        grants = tuple(sorted(set(map(parse_grant, fields.strings("Grants") or ()))))
        users.check_name(name)
        role = users.parse_role(fields.text("Role"))
        users.check_rights(role, stacks, grants)
    except InvalidArgument as error:
        raise bad_request(error.message) from None
    return User(name, role, stacks, grants)


def certificate_request(fields: Fields) -> tuple[PublicKey, float]:
    """Return the key for a new certificate, and its lifetime in seconds. Raises a 400."""
    ttl = fields.maybe_number("TTL")
    ttl = TTL_DEFAULT_NANOSECONDS if ttl is None else ttl
    if not SECOND <= ttl <= TTL_MAX_NANOSECONDS:
        raise bad_request("a user's certificate must be valid for between one second and ten years")
    try:
        return authority.requested_key(fields.text("CSR").encode(errors="replace")), ttl / SECOND
    except InvalidArgument as error:
        raise bad_request(error.message) from None


def user_json(stored: api.Resource, now: float) -> Json:
    """Return one user as JSON. `now` is in seconds since the epoch.

    The keys are `ID`, `Version`, `CreatedAt`, `UpdatedAt`, `Name`, `Role`, `Stacks`, `Grants`,
    `State`, `ExpiresAt` and `Fingerprint`. `State` is "unreadable" if the record cannot be decoded.
    """
    user = USERS.value_of(stored)
    return {
        "ID": stored.id,
        "Version": {"Index": stored.meta.version.index},
        "CreatedAt": time_text(stored.meta.created_at),
        "UpdatedAt": time_text(stored.meta.updated_at),
        "Name": USERS.key_of(stored),
        "Role": user.role.value if user else "",
        "Stacks": list(user.stacks) if user else [],
        "Grants": list(filter(is_grantable, user.grants)) if user else [],
        "State": users.state(user, user.fingerprint, now) if user else "unreadable",
        "ExpiresAt": time_text(timestamp(user.expires)) if user else ZERO_TIME,
        "Fingerprint": user.fingerprint if user else "",
    }
