"""Tells whether the two permanent join tokens of a swarm may be used.

A label of the cluster's spec says so. SwarmKit managers keep it, also after `docker swarm update`.
"""

from __future__ import annotations

from swarmd import api

PERMANENT_LABEL = "swarmd.permanent-tokens"
ALLOW, WARN, DENY = "allow", "warn", "deny"


def permanent_tokens(cluster: api.Cluster) -> str:
    """Return whether the permanent join tokens may be used: `ALLOW`, `WARN` or `DENY`.

    The cluster's label `PERMANENT_LABEL` decides. Without it they may be used; an unknown value
    means `DENY`.
    """
    rule = cluster.spec.annotations.labels.get(PERMANENT_LABEL, ALLOW)
    return rule if rule in (ALLOW, WARN) else DENY
