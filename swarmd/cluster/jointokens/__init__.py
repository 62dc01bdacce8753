"""Join tokens with limits: which nodes a token admits, and the limits that its nodes keep."""

from swarmd.cluster.jointokens.grant import (
    JOIN_TOKENS,
    MANAGER,
    VALID,
    WORKER,
    Grant,
    rejection,
    resource_name,
    secret_hash,
    state,
)
from swarmd.cluster.jointokens.nodes import absence_allowed, labels_of, name_rejection
from swarmd.cluster.jointokens.permanent import ALLOW, DENY, WARN, permanent_tokens

__all__ = [
    "ALLOW",
    "DENY",
    "JOIN_TOKENS",
    "MANAGER",
    "VALID",
    "WARN",
    "WORKER",
    "Grant",
    "absence_allowed",
    "labels_of",
    "name_rejection",
    "permanent_tokens",
    "rejection",
    "resource_name",
    "secret_hash",
    "state",
]
