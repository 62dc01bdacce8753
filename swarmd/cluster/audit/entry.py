"""One entry of an audit log, as it is written (`Entry`) and as it is read (`Record`)."""

from __future__ import annotations

from msgspec import Struct, field

OK, REFUSED, FAILED = "ok", "refused", "failed"
INTERRUPTED = "interrupted"  # the request ended without a response; it may have had its effect
TOKEN_ROTATION = "token-rotate"
LOG_BEGIN = "log-begin"  # the state of the swarm before this entry is not known
LOG_GAP = "log-gap"  # entries before this one may be missing

# The logs of a node. Each is a chain of its own with its own limit of size, so that the entries of
# one cannot displace those of another.
SWARM_LOG = "swarm"  # changes of the store, and refused joins; only on managers
REQUEST_LOG = "requests"  # REST requests that had, or may have had, an effect
REFUSAL_LOG = "refusals"  # REST requests that had no effect


class Entry(Struct, frozen=True):
    """What happened, when, and who asked for it, if known. No secrets."""

    time: float  # seconds since the epoch
    action: str  # "node-join", "service-update", ...
    node: str = ""  # id of the node it happened to
    detail: str = ""
    by: str = ""  # id of the node that asked
    address: str = ""  # IP address of the node or client that asked
    result: str = OK
    # Only for REST requests:
    user: str = ""
    status: int = 0  # of the HTTP response; 0 without one
    kind: str = ""
    object_id: str = ""
    object_name: str = ""
    change: str = ""  # names the entries of `SWARM_LOG` that the request caused: see `search`


class Record(Struct, frozen=True, rename="pascal"):
    """A line of a log, with the field names of the REST API. See `Entry` for their meanings."""

    number: int
    time: str  # RFC 3339
    action: str
    result: str
    id: str = field(default="", name="ID")  # the same whichever manager is asked
    status: int = 0
    user: str = ""
    address: str = ""
    kind: str = ""
    object_id: str = field(default="", name="ObjectID")
    object_name: str = ""
    node: str = ""
    detail: str = ""
    by: str = ""
    change: str = ""
    source: str = ""  # host name of the node whose log has the line
    log: str = ""
    previous: str = ""
    hash: str = ""
