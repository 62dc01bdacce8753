"""The lines of the audit log. Each contains the hash of the line before, so changes are detected.

A line is `HASH JSON`: the SHA-256 of the JSON text, which contains the line's number and the hash
of the line before.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from hashlib import sha256
from itertools import accumulate
from typing import Any

from msgspec import Struct

from swarmd.cluster.audit.entry import LOG_BEGIN, LOG_GAP, TOKEN_ROTATION, Entry
from swarmd.gocompat.times import show_time

# Maximum problems reported for one log. Further ones are left out.
PROBLEMS_MAX = 20
# Maximum bytes that an entry's detail takes in the log; it may contain texts chosen by a node. The
# rest is cut off.
DETAIL_MAX = 500
NAME_MAX = 200  # the same for names and ids, which clients choose

_encode_json = json.JSONEncoder(separators=(",", ":")).encode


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
    shown = {
        "Number": before.number + 1,
        "Time": show_seconds(entry.time),
        "Action": entry.action,
        "Result": entry.result,
        "Node": entry.node,
        "Detail": _shortened(entry.detail, DETAIL_MAX),
        "By": entry.by,
        "Address": entry.address,
        "Previous": before.hash,
    }
    of_request = {
        "User": _shortened(entry.user, NAME_MAX),
        "Status": entry.status,
        "Kind": entry.kind,
        "ObjectID": _shortened(entry.object_id, NAME_MAX),
        "ObjectName": _shortened(entry.object_name, NAME_MAX),
        "Change": entry.change,
    }
    shown |= {name: value for name, value in of_request.items() if value}
    body = _encode_json(shown).encode()
    digest = sha256(body).hexdigest()
    return digest.encode() + b" " + body + b"\n", Tail(before.number + 1, digest)


def show_seconds(time: float) -> str:
    """Return seconds since the epoch as the log has them: RFC 3339 in UTC, with milliseconds."""
    millis = max(0, round(time * 1000))
    return show_time(millis // 1000, millis % 1000 * 1_000_000)


def _shortened(text: str, bytes_max: int) -> str:
    """Cut a text to `bytes_max` bytes of JSON, where one character may take twelve."""
    text = text[:bytes_max]
    if len(text) * 12 <= bytes_max or len(json.dumps(text)) - 2 <= bytes_max:
        return text
    sizes = accumulate(len(json.dumps(character)) - 2 for character in text)
    return text[: sum(size <= bytes_max for size in sizes)]


def decode(line: bytes) -> dict[str, Any] | None:
    """Return the fields of a line, including its hash; None if the line was changed.

    The result is the line's JSON object. It has at least "Number", "Previous" and "Hash".
    """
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


def problems(kept: StoredLog) -> list[str]:
    """Return a text for each problem of the log: lines changed, removed, added or moved."""
    return check(kept.first, kept.last, kept.lines)[0]


def check(first: int, last: Tail, lines: Iterable[bytes]) -> tuple[list[str], list[str]]:
    """Return the `problems` of a log that is read line by line, and the times of its `LOG_GAP`s."""
    gaps: list[str] = []
    found: list[str] = []
    expected, before = first, START.hash if first == 1 else None
    for line in lines:
        entry = decode(line)
        if entry is None:
            found.append(f"entry {expected} was changed")
            expected, before = expected + 1, None
            continue
        if entry.get("Action") == LOG_GAP:
            gaps.append(str(entry.get("Time")))
        number = entry["Number"]
        if number > expected:
            found.append(_missing(expected, number - 1))
        elif number < expected:
            found.append(f"entry {number} stands where entry {expected} was")
        elif before not in (None, entry["Previous"]):
            found.append(f"entry {number - 1} was replaced")
        expected, before = number + 1, entry["Hash"]
    if expected <= last.number:
        found.append(_missing(expected, last.number))
    elif expected > last.number + 1:
        found.append(f"entries after {last.number} were added")
    elif before not in (None, last.hash):
        found.append(f"entry {last.number} was replaced")
    return found[:PROBLEMS_MAX], gaps[-PROBLEMS_MAX:]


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
