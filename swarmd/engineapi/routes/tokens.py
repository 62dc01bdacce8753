"""Join tokens that expire, below /swarmd/tokens. Only swarmd has these routes.

The tokens are stored with standard control API calls, so they can also be managed while a Docker
Engine is the leader. But that leader refuses nodes that join with such a token, and `Warnings` in
the responses say so.
"""

from __future__ import annotations

from aiohttp import web

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster import audit, jointokens
from swarmd.cluster.audit import search
from swarmd.cluster.ca.tokens import join_token, parse_token, root_hash
from swarmd.cluster.jointokens import JOIN_TOKENS
from swarmd.engineapi import texts
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.jointoken import grant_of, token_json
from swarmd.engineapi.errors import HTTPError, not_found
from swarmd.engineapi.lookups import RESOURCE, find
from swarmd.engineapi.routes import Table


async def create(context: Context, call: RestCall) -> web.StreamResponse:
    """Create a join token with limits.

    Only this response contains the token itself, because only a hash of its secret is stored.
    """
    fields = await call.fields("swarmd.JoinToken")
    cluster = await context.cluster()
    text = join_token(cluster.root_ca.ca_cert, context.entropy, cluster.fips)
    token, now = parse_token(text), context.clock.now()
    grant = grant_of(fields, token, now)
    tokens = context.control().resources(JOIN_TOKENS)
    await tokens.register()
    stored = await tokens.create(jointokens.resource_name(token.secret), grant)
    call.subject = Subject("token", stored.id)
    call.audit.change = search.created(stored.id)
    shown = token_json(stored, grant.root_hash, now)
    return call.replies.json(
        {**shown, "Token": text, "Warnings": await _warnings(context)}, status=201
    )


async def listing(context: Context, call: RestCall) -> web.StreamResponse:
    """Return all join tokens with limits, also expired and used ones."""
    root = root_hash((await context.cluster()).root_ca.ca_cert)
    stored = await context.control().resources(JOIN_TOKENS).list()
    now = context.clock.now()
    shown = [token_json(resource, root, now) for resource in stored]
    return call.replies.json(
        {
            "Tokens": shown,
            "PermanentSince": await _permanent_since(context),
            "Warnings": await _warnings(context),
        }
    )


async def _permanent_since(context: Context) -> dict[str, str]:
    """Return the time since which each permanent join token is known to be unchanged, by role.

    The result is empty if that is unknown.
    """

    def last_changes(kept: audit.StoredLog) -> dict[str, str]:
        roles = (jointokens.MANAGER, jointokens.WORKER)
        since = {role: audit.unchanged_since(kept, role) for role in roles}
        return {role: time for role, time in since.items() if time}

    try:
        return await context.backend.audit(last_changes)
    except SwarmError:
        return {}


async def inspect(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one join token with limits."""
    root = root_hash((await context.cluster()).root_ca.ca_cert)
    resource = await _find(context, call.ident)
    return call.replies.json(token_json(resource, root, context.clock.now()))


async def revoke(context: Context, call: RestCall) -> web.StreamResponse:
    """Delete a join token with limits. Nodes that joined with it stay in the swarm."""
    resource = await _find(context, call.ident)
    call.subject = Subject("token", resource.id)
    await context.control().remove_resource(resource_id=resource.id)
    call.audit.change = search.removed(resource.id)
    return call.replies.empty(204)


async def revoke_all(context: Context) -> None:
    """Rotate both permanent join tokens, and delete all tokens with limits."""
    cluster = await context.cluster()
    control = context.control()
    await control.update_cluster(
        cluster_id=cluster.id,
        cluster_version=cluster.meta.version,
        spec=cluster.spec,
        rotation=api.KeyRotation(worker_join_token=True, manager_join_token=True),
    )
    for token in await control.resources(JOIN_TOKENS).list():
        await control.remove_resource(resource_id=token.id)


async def _find(context: Context, text: str) -> api.Resource:
    resource = None
    try:
        resource = await find(context.control(), RESOURCE, text)
    except HTTPError as error:
        if error.status != 404:
            raise
    if resource is None or not JOIN_TOKENS.includes(resource):
        raise not_found(f"join token {text} not found")
    return resource


async def _warnings(context: Context) -> list[str]:
    leader = await context.backend.leader_without(JOIN_TOKENS.name)
    return [texts.STOCK_LEADER.format(leader)] if leader else []


ROUTES: Table = {
    ("POST", "/swarmd/tokens"): create,
    ("GET", "/swarmd/tokens"): listing,
    ("GET", "/swarmd/tokens/{id}"): inspect,
    ("DELETE", "/swarmd/tokens/{id}"): revoke,
}
