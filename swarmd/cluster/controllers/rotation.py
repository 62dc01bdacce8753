"""Moves all nodes to a new root certificate, and cleans up the list of removed nodes.

`RootRotation`: during a rotation, nodes that report another issuer than the new root are told to
renew their certificates (state ROTATE), 30 of them every 3 s. When no such node is left, one update
of the cluster makes the new root the only one, with new join tokens. A node that is down delays the
end of the rotation until it returns or is removed.

`Blacklist`: removes the entries of certificates that have expired.

See docs/reference/protocol.md#root-rotation.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.ca import chains, root
from swarmd.cluster.ca.errors import CAError
from swarmd.cluster.controllers.removal import affects_removed_nodes
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Event, View, edit

NODES_PER_ROUND_MAX = 30
ROUND_SECONDS = 3.0
BLACKLIST_GRACE_SECONDS = 7 * 24 * 3600.0
_KEY = "root"
_BLACKLIST_KEY = "blacklist"
_State = api.IssuanceStatus.State
_ISSUANCE_IN_PROGRESS = (_State.RENEW, _State.PENDING, _State.ROTATE)


class Round(Struct, frozen=True):
    """What `RootRotation` remembers: when it last told nodes to renew their certificates."""

    at: float


def has_issuer(node: api.Node, wanted: chains.Issuer) -> bool:
    """True when the node reports a certificate signed by `wanted`."""
    info = node.description.tls_info
    return (info.cert_issuer_subject, info.cert_issuer_public_key) == (
        wanted.subject,
        wanted.public_key,
    )


class RootRotation(Planner):
    """Moves all nodes to a new root certificate, after an operator has started a rotation."""

    name = "root-rotation"
    owns = {"Cluster.root_ca", "Node.certificate"}
    sees_tasks = False

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key, which stands for the whole cluster."""
        return [_KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if nodes or the cluster changed during a rotation."""
        if not isinstance(event.object, (api.Node, api.Cluster)):
            return []
        cluster = view.cluster()
        if cluster is None or not cluster.root_ca.HasField("root_rotation"):
            return []
        return [_KEY]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Tell the next nodes to renew their certificates, or finish the rotation."""
        cluster = view.cluster()
        if cluster is None or not cluster.root_ca.HasField("root_rotation"):
            return Plan()
        try:
            wanted = root.wanted_issuer(cluster.root_ca)
            outside = [node for node in view.all(api.Node) if not has_issuer(node, wanted)]
            if not outside:
                return Plan(
                    changes=(Update(finished(cluster, context)),), reason="completed root rotation"
                )
        except CAError as error:
            return Plan(reason=f"invalid cluster root rotation object: {error}")
        return _next_round(outside, context)


def _next_round(outside: list[api.Node], context: PlanContext) -> Plan:
    waiting = [
        node for node in outside if node.certificate.status.state not in _ISSUANCE_IN_PROGRESS
    ]
    last = context.memo
    if not waiting:
        return Plan(memo=last)
    if isinstance(last, Round) and last.at <= context.now < last.at + ROUND_SECONDS:
        return Plan(wake_at=last.at + ROUND_SECONDS, memo=last)
    chosen = waiting[:NODES_PER_ROUND_MAX]
    return Plan(
        changes=tuple(Update(_marked_for_rotation(node)) for node in chosen),
        wake_at=context.now + ROUND_SECONDS if len(waiting) > len(chosen) else None,
        memo=Round(context.now),
        reason=f"{len(chosen)} of {len(outside)} nodes told to renew",
    )


def _marked_for_rotation(node: api.Node) -> api.Node:
    draft = edit(node)
    draft.certificate.status.state = _State.ROTATE
    return draft


def finished(cluster: api.Cluster, context: PlanContext) -> api.Cluster:
    """Return a copy of the cluster after the rotation: the new root, its digest, new join tokens.

    Raises `CAError` when the new root cannot be used.
    """
    rotation = cluster.root_ca.root_rotation
    new = root.load_root(
        rotation.ca_cert,
        context.now,
        signing_cert=rotation.ca_cert if rotation.ca_key else b"",
        signing_key=rotation.ca_key,
    )
    draft = edit(cluster)
    draft.root_ca.CopyFrom(root.new_root_object(new, context, cluster.fips))
    draft.root_ca.last_forced_rotation = cluster.root_ca.last_forced_rotation
    return draft


def expired_entries(cluster: api.Cluster, now: float) -> list[str]:
    """Return the ids of removed nodes whose certificates expired more than 7 days ago, sorted.

    Entries without an expiry time are not among them.
    """
    return sorted(
        node_id
        for node_id, entry in cluster.blacklisted_certificates.items()
        if entry.HasField("expiry") and seconds(entry.expiry) < now - BLACKLIST_GRACE_SECONDS
    )


def prune_blacklist(draft: api.Cluster, now: float) -> bool:
    """Remove expired entries from the list of removed nodes in `draft`. True if there were any."""
    gone = expired_entries(draft, now)
    for node_id in gone:
        del draft.blacklisted_certificates[node_id]
    return bool(gone)


class Blacklist(Planner):
    """Removes expired entries from the list of removed nodes, which would grow without limit.

    A SwarmKit manager does it only on the next cluster update or node removal; the result is the
    same.
    """

    name = "blacklist"
    owns = {"Cluster.blacklisted_certificates"}
    sees_tasks = False

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key, which stands for the whole list."""
        return [_BLACKLIST_KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if the list of removed nodes changed."""
        return [_BLACKLIST_KEY] if affects_removed_nodes(event) else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Remove expired entries, and plan again when the next one expires."""
        cluster = view.cluster()
        if cluster is None:
            return Plan()
        draft = edit(cluster)
        changed = prune_blacklist(draft, context.now)
        ends = [
            seconds(entry.expiry)
            for entry in draft.blacklisted_certificates.values()
            if entry.HasField("expiry")
        ]
        return Plan(
            changes=(Update(draft),) if changed else (),
            wake_at=min(ends) + BLACKLIST_GRACE_SECONDS + 1 if ends else None,
            reason="dropped removed nodes whose certificates have expired" if changed else "",
        )
