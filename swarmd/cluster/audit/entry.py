"""One entry of the audit log."""

from __future__ import annotations

from msgspec import Struct

OK, REFUSED = "ok", "refused"
TOKEN_ROTATION = "token-rotate"
LOG_BEGIN = "log-begin"  # the state of the swarm before this entry is not known
LOG_GAP = "log-gap"  # the manager may have missed changes before this entry


class Entry(Struct, frozen=True):
    """One entry of the audit log: what happened, when, and who asked for it, if known.

    No secrets.
    """

    time: float  # seconds since the epoch
    action: str  # "node-join", "token-rotate", ...
    node: str = ""  # id of the node it happened to
    detail: str = ""
    by: str = ""  # id of the node that asked
    address: str = ""  # IP address of the node that asked, or joins
    result: str = OK
