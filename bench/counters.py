"""Writers whose writes can all be checked afterwards: lost, doubled, or stored once.

A counter is a config whose labels count its writes. Several writers may share it, each through its
own manager. A writer reads the counter, adds one to the count, stores its own number in its label,
and replaces the version that it read. If two writers replace the same version, the store must
refuse the second. So every count belongs to exactly one accepted write. A lost write shows as a
count that was used twice or is beyond the end; a write that was applied but not accepted shows as a
count without a writer.
"""

from __future__ import annotations

import base64
import http.client
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from tests.harness.lab.rest import ApiError, Rest

Outcome = Literal["accepted", "refused", "unknown"]

REQUEST_SECONDS = 5.0  # time limit; then the result is unknown, and the writer reconnects
PAUSE_SECONDS = 0.05  # between two writes of a writer: managers share our two cores
AFTER_ERROR_SECONDS = 0.05
OUTRUN = "update out of sequence"  # the only rejection that means: not applied (but see `audit`)
REQUEST_ERRORS = (OSError, http.client.HTTPException, ApiError)


@dataclass(frozen=True, slots=True)
class Attempt:
    """One write: the values to store, the manager, begin and end (monotonic seconds), result."""

    counter: str
    count: int
    writer: str
    number: int
    via: str
    begun: float
    ended: float
    outcome: Outcome
    text: str = ""


class Journal:
    """All attempts of all writers, in the order in which they ended."""

    def __init__(self) -> None:
        self._attempts: list[Attempt] = []
        self._changed = threading.Condition()

    def note(self, attempt: Attempt) -> None:
        """Add one attempt. May be called from any thread."""
        with self._changed:
            self._attempts.append(attempt)
            if attempt.outcome == "accepted":
                self._changed.notify_all()

    def all(self) -> list[Attempt]:
        """Return the attempts so far."""
        with self._changed:
            return list(self._attempts)

    def accepted_after(self, moment: float, via: Iterable[str], timeout: float) -> Attempt:
        """Wait for the first accepted write that began after `moment` at a manager in `via`.

        Raises TimeoutError.
        """
        wanted, seen = set(via), self._length_at(moment)
        end = time.perf_counter() + timeout
        with self._changed:
            while True:
                for attempt in self._attempts[seen:]:
                    fits = attempt.outcome == "accepted" and attempt.begun >= moment
                    if fits and attempt.via in wanted:
                        return attempt
                seen = len(self._attempts)
                if not self._changed.wait(end - time.perf_counter()):
                    raise TimeoutError(f"no write through {sorted(wanted)} within {timeout} s")

    def _length_at(self, moment: float) -> int:
        """Return how many attempts had ended at `moment`."""
        with self._changed:
            count = len(self._attempts)
            while count and self._attempts[count - 1].ended >= moment:
                count -= 1
            return count


@dataclass(frozen=True, slots=True)
class WriteCounter:
    """Name and id of a counter's config."""

    name: str
    id: str


def create_counter(rest: Rest, name: str) -> WriteCounter:
    """Create an empty counter."""
    made = rest.call("POST", "/configs/create", _spec(name, {"count": "0"}))
    return WriteCounter(name, made["ID"])


def read_counter(rest: Rest, counter: WriteCounter) -> tuple[int, dict[str, str]]:
    """Return the counter's version and labels."""
    found = rest.call("GET", f"/configs/{counter.id}")
    return int(found["Version"]["Index"]), dict(found["Spec"]["Labels"])


def _spec(name: str, labels: Mapping[str, str]) -> dict[str, Any]:
    data = base64.b64encode(name.encode()).decode()
    return {"Name": name, "Labels": dict(labels), "Data": data}


class Writer:
    """One client of one manager, which writes to one counter."""

    def __init__(
        self,
        name: str,
        via: str,
        socket: Callable[[], Path],
        counter: WriteCounter,
        pause_seconds: float = PAUSE_SECONDS,
    ) -> None:
        self.name = name
        self._pause_seconds = pause_seconds
        self._via = via
        self._socket = socket
        self._counter = counter
        self._number = 0

    def run(self, journal: Journal, may_write: threading.Event, over: threading.Event) -> None:
        """Write while `may_write` is set, until `over` is set. Runs as a thread."""
        while not over.is_set():
            if not may_write.wait(0.1):
                continue
            try:
                with Rest(self._socket(), REQUEST_SECONDS) as rest:
                    while may_write.is_set() and not over.is_set():
                        self._write(rest, journal)
                        time.sleep(self._pause_seconds)
            except REQUEST_ERRORS:
                time.sleep(AFTER_ERROR_SECONDS)

    def _write(self, rest: Rest, journal: Journal) -> None:
        """Make one write.

        If the result is unknown, store that in the journal and raise the error.
        """
        begun = time.perf_counter()
        version, labels = read_counter(rest, self._counter)
        count = int(labels["count"]) + 1
        self._number += 1
        labels |= {"count": str(count), self.name: str(self._number)}
        path = f"/configs/{self._counter.id}/update?version={version}"
        failure: Exception | None = None
        outcome: Outcome = "accepted"
        try:
            rest.call("POST", path, _spec(self._counter.name, labels))
        except REQUEST_ERRORS as error:
            outcome = "refused" if OUTRUN in str(error) else "unknown"
            failure = error
        journal.note(
            Attempt(
                self._counter.name,
                count,
                self.name,
                self._number,
                self._via,
                begun,
                time.perf_counter(),
                outcome,
                str(failure or ""),
            )
        )
        if outcome == "unknown" and failure is not None:
            raise failure


Window = tuple[float, float]


def audit(
    attempts: Iterable[Attempt],
    ends: Mapping[str, Mapping[str, str]],
    outages: Iterable[Window] = (),
) -> list[str]:
    """Return what is wrong, one line each. `ends` has the labels of each counter after all writing.

    `outages` are the periods from a leader's death to the first write under the next one. A write
    during an outage may be refused although it was applied: a manager that lost its leader repeats
    the request at the next one, as a stock follower does, and the write is already stored there.
    """
    windows = list(outages)
    by_counter: dict[str, list[Attempt]] = {name: [] for name in ends}
    for attempt in attempts:
        by_counter[attempt.counter].append(attempt)
    return [
        fault
        for name in ends
        for fault in _audit_one(name, by_counter[name], dict(ends[name]), windows)
    ]


def asked_twice(attempt: Attempt, outages: Iterable[Window]) -> bool:
    """Whether a refused write may have been applied, because it was repeated in an outage."""
    return attempt.outcome == "refused" and any(
        attempt.begun <= end and attempt.ended >= begin for begin, end in outages
    )


def _audit_one(
    name: str, attempts: list[Attempt], end: dict[str, str], outages: list[Window]
) -> list[str]:
    last = int(end.pop("count"))
    accepted: dict[int, Attempt] = {}
    maybe: list[Attempt] = []
    faults = []
    for attempt in attempts:
        who = f"{name}: write {attempt.number} of {attempt.writer} (count {attempt.count})"
        if attempt.outcome == "unknown" or asked_twice(attempt, outages):
            maybe.append(attempt)
        elif attempt.outcome == "accepted":
            if attempt.count in accepted:
                twin = accepted[attempt.count].writer
                faults.append(f"{who} was accepted like one of {twin}: one of the two is lost")
            if attempt.count > last:
                faults.append(f"{who} was accepted and is lost: the counter ends at {last}")
            accepted[attempt.count] = attempt
    possible = {attempt.count for attempt in maybe}
    faults += [
        f"{name}: count {count} is nobody's: a write was applied twice, or though it was refused"
        for count in range(1, last + 1)
        if count not in accepted and count not in possible
    ]
    return faults + _audit_writers(name, accepted, maybe, end)


def _audit_writers(
    name: str, accepted: Mapping[int, Attempt], maybe: list[Attempt], end: Mapping[str, str]
) -> list[str]:
    """Check that each writer's number in the counter is the one of its last accepted write.

    A later write with an unknown result may be stored too.
    """
    last: dict[str, int] = {}
    for attempt in accepted.values():
        last[attempt.writer] = max(last.get(attempt.writer, 0), attempt.number)
    possible = {(attempt.writer, attempt.number) for attempt in maybe}
    faults = []
    for writer in sorted({*last, *end}):
        there, due = int(end.get(writer, 0)), last.get(writer, 0)
        if there != due and (there < due or (writer, there) not in possible):
            faults.append(f"{name}: last write of {writer} is {due}, but {there} is there")
    return faults
