"""The users of the API, below /swarmd. Only swarmd has these routes.

Users and their CA are stored with standard control API calls, so all of this also works while a
Docker Engine manager leads. The shapes are in docs/reference/users.md.
"""

from __future__ import annotations

from contextlib import suppress

from aiohttp import web
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import AlreadyExists, NotFound
from swarmd.cluster.access import authority
from swarmd.cluster.access.authority import AUTHORITY
from swarmd.cluster.access.users import USERS, User
from swarmd.cluster.ca.certificates import SigningCA
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.user import certificate_request, user_json, user_of
from swarmd.engineapi.errors import HTTPError, not_found
from swarmd.engineapi.routes import Table

_NO_LISTENER = "this daemon does not listen on TCP: start a manager with -H tcp://0.0.0.0:2376"


async def whoami(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the name and the rights of the client that asks."""
    client = call.principal
    return call.replies.json(
        {
            "Name": client.name,
            "Role": client.role.value,
            "Stacks": list(client.stacks),
            "Grants": list(client.grants),
        }
    )


async def create(context: Context, call: RestCall) -> web.StreamResponse:
    """Create a user, and sign its certificate for the key in the request's CSR.

    Raises `HTTPError` (409) if the name is taken.
    """
    fields = await call.fields("swarmd.User")
    user = user_of(fields.text("Name"), fields)
    call.subject = Subject("user", name=user.name)
    call.audit.detail = _rights(user)
    user, issued = await _issue(context, user, fields)
    users = context.control().resources(USERS)
    await users.register()
    try:
        stored = await users.create(user.name, user)
    except AlreadyExists:
        text = f"user {user.name} exists: `swarmctl user renew` gives it a new certificate"
        raise HTTPError(409, text) from None
    call.subject = Subject("user", stored.id, user.name)
    return call.replies.json({**user_json(stored, context.clock.now()), **issued}, status=201)


async def listing(context: Context, call: RestCall) -> web.StreamResponse:
    """Return all users by name, also expired ones."""
    found = sorted(await context.control().resources(USERS).list(), key=USERS.key_of)
    return call.replies.json([user_json(stored, context.clock.now()) for stored in found])


async def inspect(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one user."""
    return call.replies.json(user_json(await _find(context, call), context.clock.now()))


async def update(context: Context, call: RestCall) -> web.StreamResponse:
    """Replace a user's role, stacks and grants. Its certificate stays."""
    version, fields = call.object_version("user"), await call.fields("swarmd.User")
    stored = await _find(context, call)
    old = _readable(stored)
    user = replace(user_of(old.name, fields), fingerprint=old.fingerprint, expires=old.expires)
    call.audit.detail = _rights(user)
    stored = await _replace(context, call, stored.id, version, user)
    return call.replies.json(user_json(stored, context.clock.now()))


async def renew(context: Context, call: RestCall) -> web.StreamResponse:
    """Give a user a new certificate. The previous certificate is no longer accepted."""
    fields = await call.fields("swarmd.User")
    stored = await _find(context, call)
    user, issued = await _issue(context, _readable(stored), fields)
    stored = await _replace(context, call, stored.id, stored.meta.version.index, user)
    return call.replies.json({**user_json(stored, context.clock.now()), **issued})


async def revoke(context: Context, call: RestCall) -> web.StreamResponse:
    """Delete a user. When this responds, no manager accepts its certificate any more."""
    stored = await _find(context, call)
    context.sessions.discard(call.request.protocol)
    await _remove(context, stored)
    await context.sessions.wait_for_lease_expiry()
    return call.replies.empty(204)


async def reset(context: Context, call: RestCall) -> web.StreamResponse:
    """Delete all users and their CA, and return their names. The next user gets a new CA."""
    context.sessions.discard(call.request.protocol)
    found = await context.control().resources(USERS).list()
    for stored in (*found, *await context.control().resources(AUTHORITY).list()):
        await _remove(context, stored)
    await context.sessions.wait_for_lease_expiry()
    return call.replies.json({"Revoked": sorted(map(USERS.key_of, found))})


def _rights(user: User) -> str:
    return " ".join([user.role, *(f"stack:{stack}" for stack in user.stacks), *user.grants])


async def _issue(context: Context, user: User, fields: Fields) -> tuple[User, Json]:
    """Sign a certificate. Returns `user` with it, and what a client needs to connect."""
    key, ttl = certificate_request(fields)
    ca = await _authority(context)
    signed = authority.sign_user(ca, user.name, key, context.clock.now(), ttl, context.entropy)
    listeners = context.listeners
    roots = dict.fromkeys([ca.cert_pem, *(listener.server_roots for listener in listeners)])
    issued = {
        "Certificate": signed.pem.decode(),
        "CACertificate": b"".join(roots).decode(),
        "Hosts": [listener.url for listener in listeners],
        "Warnings": [] if listeners else [_NO_LISTENER],
    }
    return replace(user, fingerprint=signed.fingerprint, expires=signed.expires), issued


async def _authority(context: Context) -> SigningCA:
    """Return the users' CA. It is made when it is first needed."""
    authorities = context.control().resources(AUTHORITY)
    while not (found := await authorities.list()):
        made = authority.new_authority(context.clock.now(), context.entropy)
        await authorities.register()
        with suppress(AlreadyExists):  # another request was faster
            await authorities.create(AUTHORITY.name, made)
    return AUTHORITY.decode(found[0].payload)


async def _find(context: Context, call: RestCall) -> api.Resource:
    """Return the user with the name, or else the whole id, in the path. Raises a 404."""
    found = await context.control().resources(USERS).list()
    by_id = {resource.id: resource for resource in found}
    stored = (by_id | {USERS.key_of(resource): resource for resource in found}).get(call.ident)
    if stored is None:
        raise not_found(f"user {call.ident} not found")
    call.subject = Subject("user", stored.id, USERS.key_of(stored))
    return stored


def _readable(stored: api.Resource) -> User:
    user = USERS.value_of(stored)
    if user is None:
        name = USERS.key_of(stored)
        raise HTTPError(
            409, f"user {name} was stored by a later version: use a manager of that version"
        )
    return user


async def _replace(
    context: Context, call: RestCall, resource_id: str, version: int, user: User
) -> api.Resource:
    """Store `user`, and wait until no manager uses the previous record."""
    context.sessions.discard(call.request.protocol)
    users = context.control().resources(USERS)
    updated = await users.update(resource_id, api.Version(index=version), user)
    await context.sessions.wait_for_lease_expiry()
    return updated


async def _remove(context: Context, stored: api.Resource) -> None:
    with suppress(NotFound):
        await context.control().remove_resource(resource_id=stored.id)


ROUTES: Table = {
    ("GET", "/swarmd/whoami"): whoami,
    ("POST", "/swarmd/users"): create,
    ("GET", "/swarmd/users"): listing,
    ("GET", "/swarmd/users/{id}"): inspect,
    ("POST", "/swarmd/users/{id}/update"): update,
    ("POST", "/swarmd/users/{id}/renew"): renew,
    ("DELETE", "/swarmd/users/{id}"): revoke,
    ("DELETE", "/swarmd/user-ca"): reset,
}
