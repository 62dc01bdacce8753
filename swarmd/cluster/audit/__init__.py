"""The audit logs: their entries, the check that none was changed, and the search in them."""

from swarmd.cluster.audit.chain import (
    START,
    StoredLog,
    Tail,
    decode,
    encode,
    problems,
    unchanged_since,
)
from swarmd.cluster.audit.entry import (
    FAILED,
    INTERRUPTED,
    LOG_BEGIN,
    LOG_GAP,
    OK,
    REFUSAL_LOG,
    REFUSED,
    REQUEST_LOG,
    SWARM_LOG,
    Entry,
    Record,
)

__all__ = [
    "FAILED",
    "INTERRUPTED",
    "LOG_BEGIN",
    "LOG_GAP",
    "OK",
    "REFUSAL_LOG",
    "REFUSED",
    "REQUEST_LOG",
    "START",
    "SWARM_LOG",
    "Entry",
    "Record",
    "StoredLog",
    "Tail",
    "decode",
    "encode",
    "problems",
    "unchanged_since",
]
