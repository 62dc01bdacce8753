"""`swarmctl audit`: joins, refusals, rotations and removals. Docker has no such command."""

from __future__ import annotations

import time
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.errors import CliError, only_swarmd
from swarmctl.humanize import printable
from swarmctl.options import format_option, pass_client
from swarmctl.output import echo, parse, printable_row, run, warn
from swarmd.gocompat.template import Struct, Template

POLL_SECONDS = 1.0


@click.command(cls=Command)
@click.option("--follow", "-f", is_flag=True, help="Go on with new entries.")
@format_option()
@click.option("--verify", is_flag=True, help="Only check whether entries were changed or removed.")
@pass_client
def audit(client: Client, follow: bool, output_format: str, verify: bool) -> None:
    """Show who joined or was refused, and changes of roles, tokens, keys and settings."""
    form = output_format
    template = parse("{{json .}}" if form == "json" else form) if form else None
    found = _fetch(client, 0)
    if verify:
        _verify(found)
        return
    after = _print(found, template, 0)
    _warn(found["Problems"])
    while follow:
        time.sleep(POLL_SECONDS)
        after = _print(_fetch(client, after), template, after)


def _fetch(client: Client, after: int) -> dict[str, Any]:
    with only_swarmd("keep an audit log"):
        response: dict[str, Any] = client.get("/swarmd/audit", {"after": str(after)}).json()
    return response


def _verify(found: dict[str, Any]) -> None:
    """Print that the audit log is complete and unchanged, or raise CliError with its problems.

    Also prints the last entry's hash, which covers the whole log, and warns of gaps.
    """
    if found["Problems"]:
        raise CliError("The audit log was changed:\n" + "\n".join(found["Problems"]))
    entries = found["Entries"]
    if not entries:
        echo("The audit log is empty.")
        return
    echo(f"{len(entries)} entries since {entries[0]['Time']}, none changed or missing.")
    echo(f"Entry {entries[-1]['Number']} has the hash {entries[-1]['Hash']}")
    for entry in entries:
        if entry["Action"] == "log-gap":
            warn(
                f"WARNING: this manager may have missed changes before {entry['Time']} "
                f"(entry {entry['Number']}): ask another manager for them"
            )


def _warn(problems: list[str]) -> None:
    for problem in problems:
        warn(f"WARNING: the audit log was changed: {problem}")


def _print(found: dict[str, Any], template: Template | None, after: int) -> int:
    """Print the audit entries in `found`, by the `template` if there is one.

    Returns the number of the last entry; `after` if there are none.
    """
    for entry in found["Entries"]:
        if template is not None:
            echo(run(template, printable_row(Struct("swarm.AuditEntry", entry, entry))))
        else:
            echo(_line(entry))
        after = max(after, entry["Number"])
    return after


def _line(entry: dict[str, Any]) -> str:
    refused = "refused" if entry["Result"] != "ok" else ""
    words = (entry["Time"], entry["Action"], refused, entry["Node"], entry["Detail"])
    named = [f"{name.lower()}={entry[name]}" for name in ("By", "Address") if entry[name]]
    line = " ".join(filter(None, words)) + (f" ({', '.join(named)})" if named else "")
    return printable(line, keep="")
