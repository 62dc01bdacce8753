"""Lists removed nodes, whose certificates are no longer accepted, and removes absent workers.

A worker is removed without an operator if its join token allows only a limited absence.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from cryptography import x509

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster.ca import certificates
from swarmd.cluster.jointokens import absence_allowed
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Delete,
    Key,
    Plan,
    PlanContext,
    Planner,
    Update,
)
from swarmd.cluster.store import Action, Event, View, edit

_KEY = "nodes"


def with_removed(cluster: api.Cluster, nodes: Iterable[api.Node], now: float) -> api.Cluster:
    """Return a copy of the cluster object that lists `nodes` as removed.

    The entries expire with the certificates, or later.
    """
    draft = edit(cluster)
    # The newest certificate need not be the one that lasts longest: lifetimes can be shortened.
    life = max(certificates.expiry_seconds(cluster), certificates.DEFAULT_EXPIRY)
    for node in nodes:
        end = max(_certificate_end(node.certificate.certificate), now + life)
        draft.blacklisted_certificates[node.id].expiry.CopyFrom(timestamp(end))
    return draft


def affects_removed_nodes(event: Event) -> bool:
    """True if an event can have changed the cluster's list of removed nodes."""
    new, old = event.object, event.old
    if not isinstance(new, api.Cluster):
        return False
    if event.action is Action.UPDATE and isinstance(old, api.Cluster):
        return old.blacklisted_certificates != new.blacklisted_certificates
    return True


def _certificate_end(pem: bytes) -> float:
    """Return when the first certificate in `pem` expires, in seconds since the epoch.

    0 if it cannot be read.
    """
    try:
        return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()
    except ValueError:
        return 0.0


class AbsentNodes(Planner):
    """Removes workers that are away for longer than their join token allows.

    All nodes are planned together, under one key, since all removals change the cluster object.
    `Plan.memo` says since when each node is away; a new leader starts to count at zero. A node is
    first listed as removed, so that it cannot return, and then deleted.
    """

    name = "absent-nodes"
    owns = {"Node", "Cluster.blacklisted_certificates"}
    sees_tasks = False

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key. It stands for all nodes, which are planned together."""
        return [_KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if the event can matter.

        That is a change of the list of removed nodes, or of an absent node whose join token limits
        its absence.
        """
        if isinstance(event.object, api.Cluster):
            return [_KEY] if affects_removed_nodes(event) else []
        for node in (event.object, event.old):
            if isinstance(node, api.Node) and absence_allowed(node) is not None:
                return [_KEY]
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Remove the nodes that were away for longer than their join tokens allow."""
        cluster = view.cluster()
        if cluster is None:
            return Plan()
        before = context.memo if isinstance(context.memo, Mapping) else {}
        away: dict[str, float] = {}
        ends: list[float] = []
        due: list[api.Node] = []
        deletions: list[Change] = []
        for node in view.all(api.Node):
            seconds = absence_allowed(node)
            if seconds is None:
                continue
            if node.id in cluster.blacklisted_certificates:
                deletions.append(Delete(api.Node, node.id, node.meta.version.index))
                continue
            away[node.id] = since = before.get(node.id, context.uptime)
            left = since + seconds - context.uptime
            if left <= 0:
                due.append(node)
            else:
                ends.append(context.now + left)
        changes = deletions[:CHANGES_PER_PLAN_MAX]
        if due and not changes:
            changes = [Update(with_removed(cluster, due[:CHANGES_PER_PLAN_MAX], context.now))]
        return Plan(
            changes=tuple(changes),
            wake_at=min(ends, default=None),
            memo=away or None,
            reason=f"{len(due) + len(deletions)} nodes were away for too long" if changes else "",
        )
