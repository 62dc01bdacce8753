"""`swarmctl recover --dry-run`: what a manager without quorum knows, and what recovery does."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.errors import CliError, only_swarmd
from swarmctl.options import pass_client
from swarmctl.output import echo
from swarmctl.tabwriter import align

Found = Mapping[str, Any]

_WAY = "swarmctl init --force-new-cluster"


@click.command(cls=Command)
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@pass_client
def recover(client: Client, dry_run: bool) -> None:
    """Show the state of a swarm that has lost its quorum, and how to recover it."""
    if not dry_run:
        raise CliError(
            "this command changes nothing by itself: preview the recovery with --dry-run, then "
            "use\n"
            f"`{_WAY}` on the manager that you want to keep"
        )
    with only_swarmd("preview a recovery"):
        found = client.get("/swarmd/backup/recovery").json()
    for line in (*_known(found), "", *_outcome(found), "", "Nothing was changed."):
        echo(line)


def _known(found: Found) -> Iterator[str]:
    yield f"Swarm {found['ClusterID']} as this manager ({found['NodeID']}) knows it:"
    yield ""
    rows = ["NODE ID\tHOSTNAME\tADDRESS\tSTATUS"]
    for manager in found["Managers"]:
        status = "reachable" if manager["Reachable"] else "unreachable"
        notes = [
            word for word, key in (("this node", "Self"), ("leader", "Leader")) if manager[key]
        ]
        status = ", ".join([status, *notes])
        rows.append(f"{manager['NodeID']}\t{manager['Hostname']}\t{manager['Addr']}\t{status}")
    yield align("\n".join(rows))
    yield ""
    lost = "" if _has_quorum(found) else ": the quorum is lost"
    total = len(found["Managers"])
    yield f"Quorum: {found['Reachable']} of {total} reachable, {found['Quorum']} needed{lost}"
    yield (
        f"Log:    term {found['RaftTerm']}, committed up to entry {found['CommitIndex']}, "
        f"last entry {found['LastIndex']}"
    )


def _has_quorum(found: Found) -> bool:
    return int(found["Reachable"]) >= int(found["Quorum"])


def _outcome(found: Found) -> Iterator[str]:
    if _has_quorum(found):
        yield "The managers can elect a leader: there is nothing to recover."
        return
    if found.get("Removed"):
        yield "Another manager says that this node was removed: the swarm continues without it."
        yield f"`{_WAY}` here would split the swarm in two."
        yield "Run `swarmctl leave --force` here; then the node can join again."
        return
    yield "First try to bring one of the unreachable managers back: then nothing is lost."
    yield f"If that cannot be done, `{_WAY}` on this node would"
    yield "- keep the swarm's id, certificate authority, join tokens, nodes and all other objects,"
    yield f"  as of entry {found['CommitIndex']}"
    if found["Dropped"]:
        yield f"- drop {found['Dropped']} entries after it that were not committed"
    for manager in found["Managers"]:
        if not manager["Self"]:
            name = manager["Hostname"] or manager["NodeID"]
            yield f"- remove {name} ({manager['Addr']}) from the managers"
    yield "A removed swarmd manager that starts again rejoins by itself and counts for the quorum."
    yield "To keep it out, run `swarmctl node rm --force NODE` here before it starts again."
