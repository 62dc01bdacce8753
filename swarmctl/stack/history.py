"""Prints the revisions of a stack, and what differs between two."""

from __future__ import annotations

import time

from swarmctl.client import Client
from swarmctl.humanize import ago
from swarmctl.output import Listing, echo, warn
from swarmctl.stack.release import revision_lines
from swarmctl.stack.revisions import stack_path
from swarmd.gocompat.template import Struct
from swarmd.stackplan.diff import Json

_TITLES = {
    "Revision": "REVISION",
    "CreatedAt": "CREATED AT",
    "Created": "CREATED",
    "User": "USER",
    "Action": "ACTION",
    "Outcome": "OUTCOME",
    "Changed": "CHANGED",
    "Message": "MESSAGE",
    "Reason": "REASON",
}
_COLUMNS = ("Revision", "Created", "User", "Action", "Outcome", "Message", "Reason")
_LISTING = Listing(_TITLES, _COLUMNS, {})
_VERBS = {"create": "Added", "update": "Changed", "remove": "Removed"}


def print_revisions(history: Json, output_format: str) -> None:
    """Print the response to `GET /swarmd/stacks/STACK`, the oldest revision first."""
    now = time.time()
    _LISTING.print([_row(revision, now) for revision in history["Revisions"]], output_format, False)
    if history["Mixed"] or 0 in history["Services"].values():
        warn("\n  ".join(["The services are not all on one revision:", *revision_lines(history)]))
    if history["Unavailable"]:
        warn(f"warning: {history['Unavailable']}")


def _row(revision: Json, now: float) -> Struct:
    target = revision["RollbackTo"]
    fields = {
        name: revision[name] for name in ("CreatedAt", "User", "Outcome", "Message", "Reason")
    }
    fields |= {
        "Revision": str(revision["Number"]),
        "Created": ago(revision["CreatedAt"], now),
        "Action": f"rollback to {target}" if target else revision["Action"],
        "Changed": ", ".join(revision["Changed"]),
    }
    return Struct("*formatter.revisionContext", fields)


def print_changes(client: Client, stack: str, first: int, last: int) -> None:
    """Print what differs between two revisions. `first` 0 is the one before `last`."""
    changes = client.get(stack_path(stack, "/diff"), {"from": str(first), "to": str(last)}).json()
    if not changes["Services"]:
        echo(f"Revisions {changes['From']} and {changes['To']} have the same services")
    for service in changes["Services"]:
        title = f"{_VERBS[service['Action']]} service {service['Name']}"
        echo("\n    ".join([title, *service["Details"]]))
