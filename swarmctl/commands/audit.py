"""`swarmctl audit`: who did what, and who was refused. Docker has no such command."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.events import parse_since
from swarmctl.errors import CliError, only_swarmd
from swarmctl.humanize import printable
from swarmctl.options import format_option, pass_client
from swarmctl.output import echo, parse, printable_row, run, warn
from swarmd.gocompat.template import Struct, Template
from swarmd.gocompat.times import parse_time

POLL_SECONDS = 1.0
PAGE_ENTRIES_MAX = 1000  # the daemon's limit
SHOWN_IDS_MAX = 100_000  # entries that --follow remembers, so as not to print them again

Json = dict[str, Any]


@click.command(cls=Command)
@click.option("--follow", "-f", is_flag=True, help="Follow new entries.")
@format_option()
@click.option(
    "--object",
    default="",
    help="Only show entries about the object with this name or ID, or about a kind such as secret.",
)
@click.option(
    "--since", default="", help="Only show entries since a time (2026-11-21T16:00:00Z, 2h)."
)
@click.option(
    "--tail",
    "-n",
    default=str(PAGE_ENTRIES_MAX),
    help='Number of entries to show from the end, or "all".',
)
@click.option(
    "--until", default="", help="Only show entries until a time (2026-11-21T16:00:00Z, 2h)."
)
@click.option(
    "--user", default="", help="Only show requests made by this user (alice, uid=1000, cert:ci)."
)
@click.option("--verify", is_flag=True, help="Only check whether entries were changed or removed.")
@pass_client
def audit(
    client: Client, follow: bool, output_format: str, tail: str, verify: bool, **given: str
) -> None:
    """Show who changed what, who read tokens and keys, and who was refused, on all managers."""
    form, now = output_format, time.time()
    printer = _Printer(parse("{{json .}}" if form == "json" else form) if form else None)
    if tail != "all" and not (tail.isascii() and tail.isdigit()):
        raise CliError(f'invalid value for --tail: {tail}: give a number or "all"')
    if verify:
        _verify(_fetch(client, {"limit": "0", "verify": "true"}))
        return
    filters = {
        name: parse_since(value, now) if name in ("since", "until") else value
        for name, value in sorted(given.items())
        if value
    }
    if tail != "all" and int(tail) <= PAGE_ENTRIES_MAX:
        found = _fetch(client, {**filters, "limit": tail, "verify": "true"})
    else:
        found = _fetch_after(client, filters, "0", verify=True)
        if tail != "all":
            found["Truncated"] = len(found["Entries"]) > int(tail)
            found["Entries"] = found["Entries"][-int(tail) :]
    printer.print(found["Entries"])
    printer.warn(found)
    if found["Truncated"] and tail == str(PAGE_ENTRIES_MAX):
        warn(f"These are the newest {tail} entries: --tail all shows the older ones too.")
    if follow:
        _follow(client, filters, found["Cursor"], printer)


def _fetch(client: Client, query: Mapping[str, str]) -> Json:
    with only_swarmd("keep an audit log"):
        response: Json = client.get("/swarmd/audit", query).json()
    return response


def _fetch_after(
    client: Client, filters: Mapping[str, str], cursor: str, *, verify: bool = False
) -> Json:
    """Return all entries after `cursor` as one response, however many pages they take."""
    found = _fetch(client, {**filters, "after": cursor, **({"verify": "true"} if verify else {})})
    entries = found["Entries"]
    while found["Truncated"]:
        page = _fetch(client, {**filters, "after": found["Cursor"]})
        entries += page["Entries"]
        warnings = found["Warnings"] + page["Warnings"]
        found = {**page, "Problems": found["Problems"], "Warnings": warnings}
    return {**found, "Entries": _deduplicated(entries)}


def _deduplicated(entries: Iterable[Json]) -> list[Json]:
    """Sort entries by time. Of several copies from different managers, keep the fullest."""
    by_id: dict[str, Json] = {}
    for entry in entries:
        known = by_id.get(entry["ID"])
        if known is None or entry["User"] or (entry["By"] and not known["User"]):
            by_id[entry["ID"]] = entry
    return sorted(by_id.values(), key=lambda entry: parse_time(entry["Time"]) or 0)


def _follow(client: Client, filters: Mapping[str, str], cursor: str, printer: _Printer) -> None:
    held: list[Json] = []
    while True:
        time.sleep(POLL_SECONDS)
        found = _fetch_after(client, filters, cursor)
        cursor, waited = found["Cursor"], {entry["ID"] for entry in held}
        entries = _deduplicated([*held, *found["Entries"]])
        # A change is stored a moment before its request ends, and only the request names the user.
        held = [entry for entry in entries if not entry["User"] and entry["ID"] not in waited]
        printer.print(entry for entry in entries if entry["User"] or entry["ID"] in waited)
        printer.warn(found)


class _Printer:
    """Prints each entry once, and a warning once for as long as it lasts."""

    def __init__(self, template: Template | None) -> None:
        self._template = template
        self._shown: dict[str, None] = {}
        self._warnings: dict[str, None] = {}

    def print(self, entries: Iterable[Json]) -> None:
        """Print the entries that are new, by the template if there is one."""
        for entry in entries:
            if entry["ID"] in self._shown:
                continue
            self._shown[entry["ID"]] = None
            if self._template is not None:
                text = run(self._template, printable_row(Struct("swarm.AuditEntry", entry, entry)))
                echo(_escaped(text))
            else:
                echo(_line(entry))
        if len(self._shown) > 2 * SHOWN_IDS_MAX:
            self._shown = dict.fromkeys(list(self._shown)[-SHOWN_IDS_MAX:])

    def warn(self, found: Json) -> None:
        """Print the problems and warnings of a response."""
        changed = [f"the audit log was changed: {problem}" for problem in found["Problems"]]
        warnings = dict.fromkeys([*changed, *found["Warnings"]])
        for warning in warnings:
            if warning not in self._warnings:
                warn(f"WARNING: {printable(warning, keep='')}")
        self._warnings = warnings


def _verify(found: Json) -> None:
    """Print that the logs are complete and unchanged, or raise CliError with their problems.

    Also prints the hash of each log's last entry, which covers the whole log, and warns of gaps.
    """
    _Printer(None).warn({**found, "Problems": []})
    if found["Problems"]:
        problems = [printable(problem, keep="") for problem in found["Problems"]]
        raise CliError("\n".join(["The audit log was changed:", *problems]))
    logs = [log for log in found["Logs"] if log["Last"]]
    if not logs:
        echo("The audit log is empty.")
        return
    count = sum(log["Last"] - log["First"] + 1 for log in logs)
    echo(f"{count} entries, none changed or missing.")
    for log in logs:
        name = printable(f"{log['Source']}, {log['Log']} log", keep="")
        echo(f"{name}: entry {log['Last']} has the hash {log['Hash']}")
        for gap in log["Gaps"]:
            warn(f"WARNING: {name}: it may have missed changes before {gap}")


def _line(entry: Json) -> str:
    result = "" if entry["Result"] == "ok" else entry["Result"]
    name = _word(entry["ObjectName"]) or entry["ObjectID"]
    detail = entry["Detail"]
    if entry["User"] and "(" in detail:
        detail = ascii(detail)
    words = (entry["Time"], entry["Action"], result, name, detail)
    is_on_all_managers = entry["Change"] and not entry["User"]
    named = {
        "id": entry["ObjectID"] if entry["ObjectName"] else "",
        "status": str(entry["Status"] or "") if result else "",
        "user": entry["User"],
        "by": "" if entry["User"] else entry["By"],
        "address": entry["Address"],
        "on": "" if is_on_all_managers else entry["Source"],
    }
    pairs = [
        f"{key}={value if key in ('by', 'address') else _word(value)}"
        for key, value in named.items()
        if value
    ]
    line = " ".join(filter(None, words)) + (f" ({', '.join(pairs)})" if pairs else "")
    return _escaped(printable(line, keep=""))


def _escaped(text: str) -> str:
    """Escape invisible characters, such as right-to-left overrides, as JSON does."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or c in "\n\t" else json.dumps(c)[1:-1] for c in text)


def _word(text: str) -> str:
    """Quote a client's text if it could be mistaken for further fields of the line."""
    is_plain = text.isascii() and text.isprintable() and not any(mark in text for mark in " (),'")
    return text if is_plain else ascii(text)
