"""Compares the events of a scenario with those recorded from a stock manager.

`tests/fixtures/orchestration/README.md` explains scenarios and traces. `alike` is always the result
of `classes`, and `raw` the record of one run.
"""

from __future__ import annotations

import json
import re
import statistics
from collections import Counter, defaultdict
from typing import Any

TASK = re.compile(r"^(.+)\.([^.#]+)#(\d+)$")
TOGETHER = 0.02  # seconds: events of one slot that are closer count as simultaneous
APART = 0.25  # seconds: events of different slots have an order only if further apart
GRACE = 3.0  # seconds: the time at which a dead node counts as noticed
STEADY = 0.75  # seconds: slots have the same fate in two runs if their times differ by less

OTHER_SLOTS = "slot numbers: the recorded fates fell to other slots"

Event = dict[str, Any]
Key = tuple[int, str, str, str, int]  # phase, subject, track, text, occurrence


def classes(scenario: dict[str, Any]) -> dict[str, str]:
    """Return for each node the nodes that can replace it, itself included, written "n1|n2".

    These have the same definition, and the scenario never names them. A node that it names has a
    class of its own.
    """
    spoken = json.dumps([scenario["steps"], scenario.get("behave", [])])
    groups: dict[str, list[str]] = defaultdict(list)
    for name, about in scenario["nodes"].items():
        own = re.search(rf"\b{name}\b", spoken)
        groups[name if own else json.dumps(about, sort_keys=True)].append(name)
    return {name: "|".join(group) for group in groups.values() for name in group}


def prepared(raw: dict[str, Any], alike: dict[str, str]) -> list[Event]:
    """Return the events of a run, without the parts that differ by chance.

    Times count from the start of the step. A node that the scheduler has chosen is replaced by its
    class (`alike`, from `classes`). How soon a dead node is noticed depends on its last heartbeat,
    so that time is replaced by GRACE.
    """
    events = []
    late: dict[int, float] = {}
    for event in raw["events"]:
        text = re.sub(r" on (\w+) '", lambda m: f" on {alike.get(m[1], m[1])} '", event["text"])
        text = re.sub(
            r"(termination of task [^.]+)\.[^#]+#", r"\1.?#", text
        )  # any slot may be the first
        phase = event["phase"]
        at = max(0.0, event["at"] - raw["steps"][phase]["begun"])
        if text.startswith("DOWN "):
            late.setdefault(phase, at - GRACE)
        events.append(event | {"at": round(at - late.get(phase, 0.0), 3), "text": text})
    return events


def slots_of(events: list[Event], service: str) -> dict[str, list[Event]]:
    """Return the events of a service's tasks, by slot."""
    slots: dict[str, list[Event]] = defaultdict(list)
    for event in events:
        if (found := TASK.match(event["subject"])) and found[1] == service:
            slots[found[2]].append(event)
    return slots


def timeline(events: list[Event]) -> list[tuple[Any, ...]]:
    """Return what happened to the tasks of a slot, in order, without slot number and times."""
    lines = [(int(e["subject"].split("#")[1]), e["track"], e["phase"], e["text"]) for e in events]
    return sorted(lines, key=lambda line: line[:2])


def by_fate(events: list[Event], service: str) -> list[str]:
    """Return the slots of a service, sorted by what happened to their tasks, then by time."""
    slots = slots_of(events, service)
    return sorted(
        slots, key=lambda slot: (timeline(slots[slot]), sum(e["at"] for e in slots[slot]))
    )


def renamed(event: Event, service: str, names: dict[str, str]) -> Event:
    """Return an event with other names for the slots of a service."""

    def rename(text: str) -> str:
        return re.sub(
            rf"\b{service}\.([^.#\s]+)#", lambda m: f"{service}.{names.get(m[1], m[1])}#", text
        )

    return event | {"subject": rename(event["subject"]), "text": rename(event["text"])}


def lettered(events: list[Event], service: str) -> list[Event]:
    """Name the slots of a service by letters instead of numbers, in the order of `by_fate`.

    After that, two runs that differ only in the numbers of the slots are equal.
    """
    names = {slot: letter(i) for i, slot in enumerate(by_fate(events, service))}
    return [renamed(event, service, names) for event in events]


def letter(number: int) -> str:
    """Return a, b, ... z, aa, ab, ..."""
    return chr(97 + number) if number < 26 else letter(number // 26 - 1) + letter(number % 26)


def keyed(events: list[Event]) -> dict[Key, float]:
    """Return the time of each event by its key.

    Equal events of one step are numbered in the key.
    """
    seen: Counter[tuple[int, str, str, str]] = Counter()
    found = {}
    for event in events:
        key = (event["phase"], event["subject"], event["track"], event["text"])
        seen[key] += 1
        found[(*key, seen[key])] = event["at"]
    return found


def place(key: Key) -> str:
    """Return the slot, service or node to which an event belongs."""
    return key[1].split("#")[0]


def cut(keys: list[Key], runs: list[dict[Key, float]], gap: float) -> list[list[Key]]:
    """Split sorted events into groups that are more than `gap` seconds apart in all `runs`."""
    groups, at = [], 0
    for i in range(1, len(keys) + 1):
        if i == len(keys) or all(
            min(run[k] for k in keys[i:]) - max(run[k] for k in keys[at:i]) > gap for run in runs
        ):
            groups.append(keys[at:i])
            at = i
    return groups


def line(keys: list[Key]) -> str:
    """Return simultaneous events of one slot as one line."""
    return " & ".join(f"{key[1]} {key[3]}" for key in keys)


def moments(keys: list[Key], runs: list[dict[Key, float]]) -> list[dict[str, Any]]:
    """Group the events of one step so that the order of the groups was the same in every run.

    `runs` has the time of each event in each run.
    """
    keys = sorted(keys, key=lambda k: statistics.median(run[k] for run in runs))
    found = []
    for group in cut(keys, runs, APART):
        lines = []
        for whose in sorted({place(key) for key in group}):
            lines += [
                line(part) for part in cut([k for k in group if place(k) == whose], runs, TOGETHER)
            ]
        times = [run[key] for run in runs for key in group]
        found.append({"at": [round(min(times), 2), round(max(times), 2)], "events": lines})
    return found


def spread(
    running: dict[str, dict[str, str]], alike: dict[str, str]
) -> dict[str, dict[str, list[int]]]:
    """Return service -> class of nodes -> how many of the service's tasks each node runs.

    `running` has the node of each slot by service. `alike` is the result of `classes`.
    """
    found: dict[str, dict[str, list[int]]] = {}
    for service, slots in running.items():
        count = Counter(slots.values())
        found[service] = {
            group: sorted((count[n] for n in group.split("|")), reverse=True)
            for group in sorted(set(alike.values()))
            if any(count[n] for n in group.split("|"))
        }
    return found


def placed(running: dict[str, dict[str, str]]) -> str:
    """Return one line that tells on which node each slot ran."""
    return "; ".join(
        f"{s}: " + " ".join(f"{k}={v}" for k, v in m.items()) for s, m in running.items()
    )


def after(raws: list[dict[str, Any]], number: int, alike: dict[str, str]) -> dict[str, Any]:
    """Return the state after step `number`, as far as it is the same in all runs.

    `raws` are the records of the runs; `alike` is the result of `classes`. In the result "varied"
    names what differs, and "seen" has every way in which the tasks were placed.
    """
    steps = [raw["steps"][number] for raw in raws]
    states = [state_after(step, alike) for step in steps]
    first, *others = states
    varied = [what for what in first if any(state[what] != first[what] for state in others)]
    found = {what: value for what, value in first.items() if what not in varied}
    if varied:
        found["varied"] = varied
    if found.get("quiet") is True:  # the usual case is not recorded
        del found["quiet"]
    return found | {"seen": sorted({placed(step["running"]) for step in steps})}


def state_after(step: dict[str, Any], alike: dict[str, str]) -> dict[str, Any]:
    """Return the state in which one run was after a step."""
    return {
        "answer": step["answer"],
        "quiet": step["quiet"],
        "running": spread(step["running"], alike),
        "counts": {name: list(count.values()) for name, count in step.get("counts", {}).items()},
    }


def rebuilt(trace: dict[str, Any]) -> list[Event]:
    """Return the events of a recorded trace.

    Each gets the middle of its recorded range of times.
    """
    events = []
    for number, step in enumerate(trace["steps"]):
        for moment in step["moments"]:
            for text in (part for line_ in moment["events"] for part in line_.split(" & ")):
                subject, said = text.split(" ", 1)
                track = said.split(" ")[0] if said.startswith("desired") else "status"
                track = "end" if said == "deleted" else track
                at = sum(moment["at"]) / 2
                events.append(
                    {"phase": number, "at": at, "subject": subject, "track": track, "text": said}
                )
    return events


def renumbered(events: list[Event], recorded: list[Event], service: str) -> list[Event]:
    """Rename the slots of a service, so that a run can be compared with a recorded one.

    Both runs' slots are sorted with `by_fate`; each slot gets the name of the recorded one at its
    place.
    """
    ours, theirs = by_fate(events, service), by_fate(recorded, service)
    names = dict(zip(ours, theirs, strict=False))
    return [renamed(event, service, names) for event in events]


def differences(
    scenario: dict[str, Any], trace: dict[str, Any], raw: dict[str, Any], slack: float
) -> list[str]:
    """Return the differences between a run and the recorded trace, one line each.

    Times may differ by `slack` seconds. If the run fits better after its slots were renamed (see
    `renumbered`), the remaining differences are returned, and the first line says so.
    """
    alike = classes(scenario)
    events = prepared(raw, alike)
    for service in trace["free_slots"]:
        events = lettered(events, service)
    found = event_differences(trace, raw, alike, events, slack)
    if not found:
        return []
    recorded = rebuilt(trace)
    services = {m[1] for e in recorded if (m := TASK.match(e["subject"]))} - set(
        trace["free_slots"]
    )
    for service in sorted(services):
        if all(slot.isdigit() for slot in slots_of(recorded, service)):
            events = renumbered(events, recorded, service)
    other = event_differences(trace, raw, alike, events, slack)
    return found if len(other) >= len(found) else [OTHER_SLOTS, *other]


def event_differences(
    trace: dict[str, Any],
    raw: dict[str, Any],
    alike: dict[str, str],
    events: list[Event],
    slack: float,
) -> list[str]:
    """Return how a run differs from the recorded `trace`, as lines of text.

    Compares the events, and the state after each step. `events` are those of `raw`, as `prepared`
    returns them, perhaps with renamed slots. Their times may differ by `slack` seconds.
    """
    run, found = keyed(events), []
    updating: set[str] = set()
    for number, step in enumerate(trace["steps"]):
        times: dict[str, list[float]] = defaultdict(list)
        for key, at in run.items():
            if key[0] == number:
                times[line([key])].append(at)
        ended = under_update(step, updating)
        wrong = step_differences(step, times, slack, updating)
        updating -= ended
        now = after([raw], number, alike)
        for what, value in step["after"].items():
            if what not in ("seen", "varied") and now.get(what) != value:
                wrong.append(f"afterwards {what}: {now.get(what)}, recorded {value}")
        if wrong:
            found += [f"step {number} {json.dumps(step['step'])}", *(f"  {text}" for text in wrong)]
    return found


def under_update(step: dict[str, Any], updating: set[str]) -> set[str]:
    """Add the services whose update begins in a step to `updating`.

    Returns the services whose update ends in that step.
    """
    ended: set[str] = set()
    for text in (text for moment in step["moments"] for text in moment["events"]):
        for service, state in re.findall(r"(\S+) update ([A-Z_]+)", text):
            begins = state in ("UPDATING", "ROLLBACK_STARTED")
            updating |= {service} if begins else set()
            ended = ended - {service} if begins else ended | {service}
    return ended


def step_differences(
    step: dict[str, Any], times: dict[str, list[float]], slack: float, updating: set[str]
) -> list[str]:
    """Return missing, additional, early, late and swapped events of one step.

    `times` has the times of each event in the run; they may differ by `slack` seconds from the
    recorded ones. For the services in `updating`, only the order within each slot is checked,
    because an update takes the slots in any order.
    """
    wrong, latest, last = [], -1.0, ""
    ends: dict[str, tuple[float, str]] = {}
    for moment in step["moments"]:
        low, high = moment["at"]
        reached, by = latest, last
        for text in moment["events"]:
            parts = text.split(" & ")
            got = [(times[part].pop(0), part) for part in parts if times.get(part)]
            wrong += [f"missing: {part}" for part in parts if part not in {p for _, p in got}]
            if not got:
                continue
            early, late = min(got), max(got)
            whose = parts[0].split(" ")[0].split("#")[0]
            free = "." in whose and whose.split(".")[0] in updating
            before = ends.get(whose, (-1.0, ""))
            before = before if free else max(before, (latest, last))
            if early[0] < before[0]:
                wrong.append(
                    f"order: {early[1]} (+{early[0]:.2f}) before {before[1]} (+{before[0]:.2f})"
                )
            if not free and (early[0] < low - slack or late[0] > high + slack):
                wrong.append(f"time: {late[1]} at +{late[0]:.2f}, recorded +{low} to +{high}")
            ends[whose] = late
            reached, by = (reached, by) if free else max((reached, by), late)
        latest, last = reached, by
    allowed = {text.split(" ", 1)[1] for text in step.get("varied", [])}
    additional = [(at, text) for text, left in times.items() if text not in allowed for at in left]
    # Simultaneous events of different objects have no order, so they are listed by object.
    additional.sort(key=lambda event: (event[0], event[1].split(" ")[0]))
    return wrong + [f"not recorded: {text} (+{at:.2f})" for at, text in additional]
