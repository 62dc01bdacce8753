"""Read requests for join tokens with limits, and show such tokens without their secret."""

from __future__ import annotations

from ipaddress import ip_network

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster import jointokens
from swarmd.cluster.ca.tokens import JoinToken
from swarmd.cluster.jointokens import Grant
from swarmd.engineapi.convert.common import Json, sorted_map, time_text
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.errors import bad_request
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import ZERO_TIME

TTL_DEFAULT = 3600 * SECOND
# Maximum lifetime of a token in nanoseconds. A longer one is refused. `TTL` 0 means no expiry.
TTL_MAX = 10 * 365 * 24 * 3600 * SECOND
AVAILABILITIES = ("", "active", "pause", "drain")


def grant_of(fields: Fields, token: JoinToken, now: float) -> Grant:
    """Read a request for a join token: its limits, and the settings for nodes that join with it.

    Raises a 400 `HTTPError`.
    """
    role = fields.text("Role") or jointokens.WORKER
    ttl, uses = fields.maybe_number("TTL"), fields.maybe_number("Uses", "uint32")
    ttl = TTL_DEFAULT if ttl is None else ttl
    ephemeral = fields.number("Ephemeral")
    hostname, availability = fields.text("Hostname"), fields.text("Availability").lower()
    if role not in (jointokens.WORKER, jointokens.MANAGER):
        raise bad_request(f'invalid Role: "{role}", only worker and manager exist')
    if not 0 <= ttl <= TTL_MAX or 0 < ttl < SECOND:
        raise bad_request("a join token must be valid for between one second and ten years")
    if availability not in AVAILABILITIES:
        raise bad_request(f'invalid Availability: "{availability}"')
    if ephemeral < 0 or 0 < ephemeral < SECOND:
        raise bad_request("an ephemeral node may be away for one second or longer")
    if role == jointokens.MANAGER:
        _check_manager(ttl, hostname, ephemeral)
    return Grant(
        secret_hash=jointokens.secret_hash(token.secret),
        root_hash=token.digest,
        role=role,
        expires=now + ttl / SECOND if ttl else 0.0,
        uses=1 if uses is None else uses,
        networks=tuple(_network(text) for text in fields.strings("Networks") or ()),
        hostname=hostname,
        labels=fields.mapping("Labels"),
        availability=availability,
        ephemeral_seconds=ephemeral // SECOND,
        description=fields.text("Description"),
    )


def _check_manager(ttl: int, hostname: str, ephemeral: int) -> None:
    if not ttl:
        raise bad_request("a join token for managers has to expire")
    if hostname:
        raise bad_request(
            "the host name can be limited for workers only: a manager takes part in the swarm "
            "before it tells its name"
        )
    if ephemeral:
        raise bad_request("only workers can be ephemeral")


def _network(text: str) -> str:
    try:
        return str(ip_network(text))
    except ValueError as error:
        raise bad_request(f"invalid network: {error}") from None


def token_json(resource: api.Resource, root_hash: str, now: float) -> Json:
    """Return one token as JSON.

    `root_hash` is the digest of the swarm's current root certificates.
    """
    grant = jointokens.JOIN_TOKENS.decode(resource.payload)
    state = jointokens.state(grant, now)
    if state == jointokens.VALID and grant.root_hash != root_hash:
        state = "old root"
    return {
        "ID": resource.id,
        "CreatedAt": time_text(resource.meta.created_at),
        "ExpiresAt": time_text(timestamp(grant.expires)) if grant.expires else ZERO_TIME,
        "State": state,
        "Role": grant.role,
        "Uses": grant.uses,
        "Used": grant.used,
        "Networks": list(grant.networks),
        "Hostname": grant.hostname,
        "Labels": sorted_map(grant.labels),
        "Availability": grant.availability,
        "Ephemeral": grant.ephemeral_seconds * SECOND,
        "Description": grant.description,
    }
