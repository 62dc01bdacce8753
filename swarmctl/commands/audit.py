"""`swarmctl audit`: joins, refusals, rotations and removals. Docker has no such command."""

from __future__ import annotations

import time
from typing import Any

from swarmctl.command import Call, Command
from swarmctl.errors import CliError, only_swarmd
from swarmctl.flags import Flag
from swarmctl.human import printable
from swarmctl.kinds import BOOL
from swarmctl.options import INSPECT_FORMAT_HELP, formatted
from swarmctl.output import parse, printable_row, run
from swarmd.base.go.template import Struct, Template

POLL_SECONDS = 1.0


def _audit(call: Call) -> None:
    form = call.given["format"]
    template = parse("{{json .}}" if form == "json" else form) if form else None
    found = _ask(call, 0)
    if call.given["verify"]:
        _verify(call, found)
        return
    try:
        after = _print(call, found, template, 0)
        _warn(call, found["Problems"])
        while call.given["follow"]:
            time.sleep(POLL_SECONDS)
            after = _print(call, _ask(call, after), template, after)
    except KeyboardInterrupt:
        raise CliError(status=130) from None


def _ask(call: Call, after: int) -> dict[str, Any]:
    with only_swarmd("keep an audit log"):
        answer: dict[str, Any] = call.client.get("/swarmd/audit", {"after": str(after)}).json()
    return answer


def _verify(call: Call, found: dict[str, Any]) -> None:
    """Print that the audit log is complete and unchanged, or raise CliError with its problems.

    Also prints the last entry's hash, which covers the whole log, and warns of gaps.
    """
    if found["Problems"]:
        raise CliError("The audit log was changed:\n" + "\n".join(found["Problems"]))
    entries = found["Entries"]
    if not entries:
        call.say("The audit log is empty.")
        return
    call.say(f"{len(entries)} entries since {entries[0]['Time']}, none changed or missing.")
    call.say(f"Entry {entries[-1]['Number']} has the hash {entries[-1]['Hash']}")
    call.out.flush()
    for entry in entries:
        if entry["Action"] == "log-gap":
            call.warn(
                f"WARNING: this manager may have missed changes before {entry['Time']} "
                f"(entry {entry['Number']}): ask another manager for them"
            )


def _warn(call: Call, problems: list[str]) -> None:
    call.out.flush()
    for problem in problems:
        call.warn(f"WARNING: the audit log was changed: {problem}")


def _print(call: Call, found: dict[str, Any], template: Template | None, after: int) -> int:
    """Print the audit entries in `found`, by the `template` if there is one.

    Returns the number of the last entry; `after` if there are none.
    """
    for entry in found["Entries"]:
        if template is not None:
            call.say(run(template, printable_row(Struct("swarm.AuditEntry", entry, entry))))
        else:
            call.say(_line(entry))
        after = max(after, entry["Number"])
    call.out.flush()
    return after


def _line(entry: dict[str, Any]) -> str:
    refused = "refused" if entry["Result"] != "ok" else ""
    words = (entry["Time"], entry["Action"], refused, entry["Node"], entry["Detail"])
    named = [f"{name.lower()}={entry[name]}" for name in ("By", "Address") if entry[name]]
    line = " ".join(filter(None, words)) + (f" ({', '.join(named)})" if named else "")
    return printable(line, keep="")


AUDIT = Command(
    "audit",
    "[OPTIONS]",
    "Show who joined or was refused, and changes of roles, tokens, keys and settings",
    _audit,
    flags=(
        Flag("follow", BOOL, "Go on with new entries", short="f", value=False),
        formatted(INSPECT_FORMAT_HELP),
        Flag("verify", BOOL, "Only check whether entries were changed or removed", value=False),
    ),
)
