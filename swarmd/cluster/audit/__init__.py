"""The audit log: its entries for changes of the swarm, and the check that none was changed."""

from swarmd.cluster.audit.chain import (
    START,
    StoredLog,
    Tail,
    decode,
    encode,
    entries_after,
    problems,
    unchanged_since,
)
from swarmd.cluster.audit.entry import LOG_BEGIN, LOG_GAP, OK, REFUSED, Entry

__all__ = [
    "LOG_BEGIN",
    "LOG_GAP",
    "OK",
    "REFUSED",
    "START",
    "Entry",
    "StoredLog",
    "Tail",
    "decode",
    "encode",
    "entries_after",
    "problems",
    "unchanged_since",
]
