"""The lines of the audit log. Each contains the hash of the line before, so changes are detected.

A line is `HASH JSON`: the SHA-256 of the JSON text, which contains the line's number and the hash
of the line before.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from hashlib import sha256
from itertools import accumulate
from typing import Any

from msgspec import Struct

from swarmd.cluster.audit.entry import LOG_BEGIN, TOKEN_ROTATION, Entry
from swarmd.gocompat.times import show_time

# Maximum problems reported for one log. Further ones are left out.
PROBLEMS_MAX = 20
# Maximum bytes that an entry's detail takes in the log; it may contain texts chosen by a node. The
# rest is cut off.
DETAIL_MAX = 500


class Tail(Struct, frozen=True):
    """The last line of an audit log: its number and its hash."""

    number: int
    hash: str


START = Tail(0, "0" * 64)


class StoredLog(Struct, frozen=True):
    """The lines of an audit log as found on disk, and what its last line should be."""

    first: int  # number of the first line not yet deleted because of its age
    last: Tail
    lines: Sequence[bytes]


def encode(before: Tail, entry: Entry) -> tuple[bytes, Tail]:
    """Return `entry` as the line that follows the line `before`, and its number and hash."""
    millis = max(0, round(entry.time * 1000))
    shown = {
        "Number": before.number + 1,
        "Time": show_time(millis // 1000, millis % 1000 * 1_000_000),
        "Action": entry.action,
        "Result": entry.result,
        "Node": entry.node,
        "Detail": _shortened(entry.detail),
        "By": entry.by,
        "Address": entry.address,
        "Previous": before.hash,
    }
    body = json.dumps(shown, separators=(",", ":")).encode()
    digest = sha256(body).hexdigest()
    return digest.encode() + b" " + body + b"\n", Tail(before.number + 1, digest)


def _shortened(detail: str) -> str:
    """Cut a text to `DETAIL_MAX` bytes of JSON, where one character may take twelve."""
    detail = detail[:DETAIL_MAX]
    sizes = accumulate(len(json.dumps(character)) - 2 for character in detail)
    return detail[: sum(size <= DETAIL_MAX for size in sizes)]


def decode(line: bytes) -> dict[str, Any] | None:
    """Return the fields of a line, including its hash; None if the line was changed."""
    digest, _, body = line.rstrip(b"\n").partition(b" ")
    if sha256(body).hexdigest().encode() != digest:
        return None
    try:
        found = json.loads(body)
        number, previous = found["Number"], found["Previous"]
    except (ValueError, TypeError, KeyError, RecursionError):
        return None
    if type(number) is not int or not isinstance(previous, str):
        return None
    return {**found, "Hash": digest.decode()}


def entries_after(kept: StoredLog, number: int) -> list[dict[str, Any]]:
    """Return the entries with a higher number than `number`, without lines that were changed."""
    found = []
    for line in reversed(kept.lines):
        entry = decode(line)
        if entry is not None and entry["Number"] <= number:
            break
        if entry is not None:
            found.append(entry)
    return found[::-1]


def problems(kept: StoredLog) -> list[str]:
    """Return a text for each problem of the log: lines changed, removed, added or moved."""
    found: list[str] = []
    expected, before = kept.first, START.hash if kept.first == 1 else None
    for line in kept.lines:
        entry = decode(line)
        if entry is None:
            found.append(f"entry {expected} was changed")
            expected, before = expected + 1, None
            continue
        number = entry["Number"]
        if number > expected:
            found.append(_missing(expected, number - 1))
        elif number < expected:
            found.append(f"entry {number} stands where entry {expected} was")
        elif before not in (None, entry["Previous"]):
            found.append(f"entry {number - 1} was replaced")
        expected, before = number + 1, entry["Hash"]
    if expected <= kept.last.number:
        found.append(_missing(expected, kept.last.number))
    elif expected > kept.last.number + 1:
        found.append(f"entries after {kept.last.number} were added")
    elif before not in (None, kept.last.hash):
        found.append(f"entry {kept.last.number} was replaced")
    return found[:PROBLEMS_MAX]


def _missing(first: int, last: int) -> str:
    if first == last:
        return f"entry {first} is missing"
    return f"entries {first} to {last} are missing"


def unchanged_since(kept: StoredLog, role: str) -> str:
    """Return a time since which the permanent join token for `role` has not changed.

    It is the time of the last rotation in the log, or of its last beginning; "" if unknown.
    """
    for line in reversed(kept.lines):
        may_fit = TOKEN_ROTATION.encode() in line or LOG_BEGIN.encode() in line
        if not may_fit or (entry := decode(line)) is None:
            continue
        action = entry.get("Action")
        if action == LOG_BEGIN or (action, entry.get("Detail")) == (TOKEN_ROTATION, role):
            return str(entry["Time"])
    first = decode(kept.lines[0]) if kept.lines else None
    return str(first["Time"]) if first else ""
