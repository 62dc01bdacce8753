"""Finds the join token that a new node presents, and applies the token's limits and settings."""

from __future__ import annotations

import logging

from msgspec import Struct

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.cluster import jointokens
from swarmd.cluster.ca import tokens
from swarmd.cluster.ca.errors import InvalidJoinToken
from swarmd.cluster.jointokens import JOIN_TOKENS, Grant
from swarmd.cluster.store import Transaction, View
from swarmd.transport.rpc.address import host_of

log = logging.getLogger(__name__)

WRONG_TOKEN = "A valid join token is necessary to join this cluster"
PERMANENT_DENIED = (
    "the permanent join tokens of this swarm are turned off, "
    "'swarmctl token create' on a manager makes one that expires"
)
_AVAILABILITIES = {
    "pause": api.NodeSpec.Availability.PAUSE,
    "drain": api.NodeSpec.Availability.DRAIN,
}


# Reasons of rejections, in the metrics and the audit log; others are the states of a token.
WRONG, NONE, DENIED = "wrong token", "no token", "permanent tokens denied"
OTHER_NETWORK, OTHER_HOST = "other network", "other host name"


class JoinRefused(InvalidArgument):
    """A node may not join. The text is shown to the node's operator.

    `token`: id of the join token, if known.
    """

    def __init__(self, text: str = WRONG_TOKEN, reason: str = WRONG, token: str = "") -> None:
        super().__init__(text)
        self.reason = reason
        self.token = token


class PresentedToken(Struct, frozen=True):
    """A valid join token that a node has sent. `limited`: its limits, as stored, if it has any."""

    role: api.NodeRole
    limited: tuple[api.Resource, Grant] | None = None

    def admit(self, tx: Transaction, node: api.Node, remote_addr: str) -> None:
        """Check the token's limits, apply its labels and availability to `node`, count one use.

        `node` is about to be created. Raises `JoinRefused`.
        """
        if self.limited is None:
            _judge_permanent(tx, node)
            return
        resource, grant = self.limited
        if why := jointokens.rejection(grant, tx.now, host_of(remote_addr)):
            state = jointokens.state(grant, tx.now)
            reason = OTHER_NETWORK if state == jointokens.VALID else state
            raise JoinRefused(why, reason, resource.id)
        node.spec.annotations.labels.update(jointokens.labels_of(resource.id, grant))
        if grant.availability in _AVAILABILITIES:
            node.spec.availability = _AVAILABILITIES[grant.availability]
        tx.update(JOIN_TOKENS.updated(resource, grant.spent()))


def presented_token(view: View, text: str) -> PresentedToken:
    """Find the join token with this text. Raises `JoinRefused` if it does not exist."""
    if not text:
        raise JoinRefused(reason=NONE)  # usually a removed node that requests a new certificate
    cluster = view.cluster()
    known = cluster.root_ca.join_tokens if cluster is not None else api.JoinTokens()
    if tokens.same(known.manager, text):
        return PresentedToken(api.NodeRole.MANAGER)
    if tokens.same(known.worker, text):
        return PresentedToken(api.NodeRole.WORKER)
    try:
        secret = tokens.parse_token(text).secret
    except InvalidJoinToken:
        raise JoinRefused from None
    resource = JOIN_TOKENS.find(view, jointokens.resource_name(secret))
    if resource is not None and JOIN_TOKENS.includes(resource):
        grant = JOIN_TOKENS.decode(resource.payload)
        root = tokens.root_hash(cluster.root_ca.ca_cert) if cluster is not None else ""
        if grant.is_for(secret) and grant.root_hash in ("", root):
            return PresentedToken(grant.node_role, (resource, grant))
    raise JoinRefused


def _judge_permanent(tx: Transaction, node: api.Node) -> None:
    cluster = tx.cluster()
    rule = jointokens.permanent_tokens(cluster) if cluster is not None else jointokens.ALLOW
    if rule == jointokens.DENY:
        raise JoinRefused(PERMANENT_DENIED, DENIED)
    if rule == jointokens.WARN:
        log.warning("node %s joins with a permanent join token", node.id)
