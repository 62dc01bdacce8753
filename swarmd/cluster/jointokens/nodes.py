"""Limits that a node keeps from its join token after it has joined, as labels of its spec.

Labels are replicated, survive Docker Engine leaders, and operators see and change them.
"""

from __future__ import annotations

import re
from fnmatch import fnmatchcase

from swarmd import api
from swarmd.cluster.jointokens.grant import Grant

TOKEN_LABEL = "swarmd.join-token"  # the token's id
HOSTNAME_LABEL = "swarmd.hostname"  # a pattern, checked when the node first registers
EPHEMERAL_LABEL = "swarmd.ephemeral"  # how long the node may be away: 600s, 10m, 2h
# Minimum seconds that a new node has to register before it is removed. An external CA may be slow.
# The reason why a host name was refused is shown for as long.
REGISTRATION_SECONDS = 300
# Maximum characters of a refused host name that are shown. Longer names are not valid host names.
HOSTNAME_MAX = 253

_SECONDS = {"s": 1, "m": 60, "h": 3600}
_DURATION = re.compile(r"(\d{1,9})([smh])", re.ASCII)


def labels_of(token_id: str, grant: Grant) -> dict[str, str]:
    """Return the labels for the spec of a node that joins with this token.

    These are the token's own labels and `TOKEN_LABEL` with its id. If the token sets them,
    `HOSTNAME_LABEL` and `EPHEMERAL_LABEL` (a duration such as "300s") are added.
    """
    labels = {**grant.labels, TOKEN_LABEL: token_id}
    if grant.hostname:
        labels[HOSTNAME_LABEL] = grant.hostname
    if grant.ephemeral_seconds:
        labels[EPHEMERAL_LABEL] = f"{grant.ephemeral_seconds}s"
    return labels


def name_rejection(node: api.Node, description: api.NodeDescription | None) -> str:
    """Return why a node may not register under its host name; "" if it may.

    A join token can limit the host names of its nodes. Only the first registration is checked:
    later the host may be renamed. `description` is what the node says about itself, with its host
    name.
    """
    pattern = node.spec.annotations.labels.get(HOSTNAME_LABEL, "")
    if not pattern or node.HasField("description"):
        return ""
    hostname = description.hostname if description is not None else ""
    if fnmatchcase(hostname.lower(), pattern.lower()):
        return ""
    shown = hostname[:HOSTNAME_MAX]
    return f'join token is not valid for the host name "{shown}", only for {pattern}'


def absence_allowed(node: api.Node) -> int | None:
    """Return after how many seconds without a connection a node is removed from the swarm.

    None for a node that is connected, for managers, and for nodes without such a limit.
    """
    labels = node.spec.annotations.labels
    if not (EPHEMERAL_LABEL in labels or HOSTNAME_LABEL in labels):
        return None  # the common case, which must be fast
    if api.NodeRole.MANAGER in (node.role, node.spec.desired_role):
        return None
    found = _DURATION.fullmatch(labels.get(EPHEMERAL_LABEL, ""))
    seconds = int(found[1]) * _SECONDS[found[2]] if found else None
    if not node.HasField("description"):
        return max(REGISTRATION_SECONDS, seconds or 0)
    return seconds if node.status.state == api.NodeStatus.State.DOWN else None
