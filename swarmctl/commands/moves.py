"""`node drain` and `service rebalance`. Docker has neither.

Both only ask the managers and watch, so the work goes on if the command is interrupted.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Iterable, Sequence
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import node_names, node_path, own_node, path_of, service_names
from swarmctl.commands.volumedata import move_volumes_off
from swarmctl.errors import ApiError, CliError, only_swarmd, raise_all
from swarmctl.humanize import printable
from swarmctl.options import complete_from, filter_query, pass_client
from swarmctl.output import echo, warn
from swarmctl.paramtypes import DURATION
from swarmctl.polling import poll
from swarmctl.progress import ProgressLines
from swarmctl.tabwriter import align
from swarmd.base.labels import DRAIN_LABEL
from swarmd.gocompat.durations import SECOND

Json = dict[str, Any]
_ON_NODE = ("assigned", "accepted", "preparing", "ready", "starting", "running")


class _Progress:
    """Shows each line and warning only when it is new."""

    def __init__(self, *, quiet: bool) -> None:
        self._lines = ProgressLines(sys.stdout, quiet=quiet)
        self._shown: dict[str, str] = {}
        self._warned: set[str] = set()

    def line(self, name: str, text: str) -> None:
        if self._shown.get(name) != text:
            self._shown[name] = text
            self._lines.line(name, text)

    def warn(self, warnings: Iterable[str]) -> None:
        for text in warnings:
            if text not in self._warned:
                self._warned.add(text)
                warn(f"WARNING: {text}")


class _DrainWatch:
    """Follows the drain of one node."""

    def __init__(self, client: Client, node_id: str, name: str, progress: _Progress) -> None:
        self.unfinished: list[Json] = []
        """The tasks that had not moved when the drain was last seen before its timeout."""
        self.timed_out = False
        self._client, self._node_id, self._name, self._progress = client, node_id, name, progress
        self._seen: dict[str, str] = {}  # by task name, its last state
        self._deadline = math.inf  # by `time.monotonic`; any client may change it

    def is_done(self) -> bool:
        """Show the progress, and return whether the node is empty. Raises if it was cancelled."""
        # The order matters: if the node still has its drain label, the list has the drain's
        # deadline.
        asked_at, listed = time.monotonic(), self._client.get("/swarmd/drains").json()
        node = self._client.get(node_path(self._node_id)).json()
        labelled = DRAIN_LABEL in (node["Spec"].get("Labels") or {})
        if not labelled and node["Spec"]["Availability"] != "drain":
            now = node["Spec"]["Availability"]
            raise CliError(f"the drain of node {self._name} was cancelled: it is now {now}")
        self._progress.warn(listed["Warnings"])
        drain = next(
            (drain for drain in listed["Drains"] if drain["NodeID"] == self._node_id), None
        )
        if drain is not None:
            self._show(drain["Tasks"])
        if not labelled:
            # Only global services are left. The timeout may have expired between two polls.
            self.timed_out |= time.monotonic() >= self._deadline
            self._deadline = math.inf
        elif drain is not None:
            self.timed_out, left = drain["TimedOut"], drain["TimeLeft"]
            self._deadline = math.inf if left is None else asked_at + left / SECOND
            if not self.timed_out:
                steps = ("waiting", "moving", "blocked")
                self.unfinished = [task for task in drain["Tasks"] if task["State"] in steps]
        # The list is from the manager's own copy of the state, which may be behind the leader's.
        if labelled or drain is not None or self._has_tasks(node):
            return False
        self._show([])
        return True

    def _has_tasks(self, node: Json) -> bool:
        if node["Status"]["State"] == "down":
            return False
        tasks = self._client.get("/tasks", filter_query((), node=self._node_id)).json()
        return any(task.get("ServiceID") and task["Status"]["State"] in _ON_NODE for task in tasks)

    def _show(self, tasks: Sequence[Json]) -> None:
        for name in self._seen.keys() - {task["Name"] for task in tasks}:
            self._progress.line(name, "done")
            del self._seen[name]
        for task in tasks:
            self._seen[task["Name"]] = task["State"]
            self._progress.line(task["Name"], _step_text(task))
        self._progress.line(self._name, f"{_count(len(tasks), 'task')} left")


def _step_text(task: Json) -> str:
    if task["State"] == "waiting":
        return "waiting"  # its reason changes with each move of another task
    state = "waiting" if task["State"] == "last" else task["State"]
    return ": ".join(filter(None, (state, task["Reason"])))


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


@click.command(cls=Command)
@click.option(
    "--detach", "-d", is_flag=True, help="Exit immediately instead of waiting for the drain."
)
@click.option(
    "--leave-waiting",
    is_flag=True,
    help="Stop tasks whose volumes are on the node; they wait until it is active again.",
)
@click.option(
    "--move-volumes",
    is_flag=True,
    help="First move the volumes that bind services to the node; their tasks stop meanwhile.",
)
@click.option("--quiet", "-q", is_flag=True, help="Suppress progress output.")
@click.option(
    "--timeout",
    type=DURATION,
    help="After this time, stop the tasks that could not be moved (default 1h; 0 for never).",
)
@click.argument("reference", metavar="NODE", shell_complete=complete_from(node_names))
@pass_client
def drain(
    client: Client,
    reference: str,
    timeout: int | None,
    detach: bool,
    leave_waiting: bool,
    move_volumes: bool,
    quiet: bool,
) -> None:
    """Move all tasks off a node, a few at a time, and wait until it is empty.

    Making the node active again cancels the drain.
    """
    if move_volumes and leave_waiting:
        raise CliError("--move-volumes cannot be combined with --leave-waiting")
    if move_volumes:
        move_volumes_off(client, reference, quiet=quiet)
    path = f"/swarmd{node_path(own_node(client, reference))}/drain"
    request = {"Timeout": timeout} | ({"LeaveWaiting": True} if leave_waiting else {})
    with only_swarmd("drain a node step by step"):
        reply = client.post(path, request).json()
    progress = _Progress(quiet=quiet)
    progress.warn(reply["Warnings"])
    if detach:
        echo(reference)
        return
    watch = _DrainWatch(client, reply["NodeID"], reference, progress)
    poll(
        watch.is_done,
        f"The drain continues. `swarmctl node drain {reference}` shows its progress, and "
        f"`swarmctl node update --availability active {reference}` cancels it.",
    )
    if watch.unfinished and watch.timed_out:
        lines = (f"  {task['Name']}: {task['Reason']}" for task in watch.unfinished)
        head = f"node {reference} is drained, but at the timeout these tasks had not been replaced:"
        raise CliError("\n".join((head, *map(printable, lines))))
    echo(f"Node {reference} is drained.")


@click.command(cls=Command)
@click.option("--cancel", is_flag=True, help="Stop a rebalance that is under way.")
@click.option(
    "--detach", "-d", is_flag=True, help="Exit immediately instead of waiting for the rebalance."
)
@click.option("--dry-run", is_flag=True, help="Only show which tasks would move.")
@click.option(
    "--force",
    is_flag=True,
    help="Also move tasks with local volumes (their data stays behind) or without restarts.",
)
@click.option("--quiet", "-q", is_flag=True, help="Suppress progress output.")
@click.argument(
    "references", nargs=-1, metavar="[SERVICE]...", shell_complete=complete_from(service_names)
)
@pass_client
def rebalance(
    client: Client,
    references: Sequence[str],
    cancel: bool,
    detach: bool,
    dry_run: bool,
    force: bool,
    quiet: bool,
) -> None:
    """Spread the tasks of services over the nodes again, with as few moves as possible.

    Without names, all replicated services are rebalanced.
    """
    if cancel and (dry_run or force):
        raise CliError("--cancel cannot be combined with --dry-run or --force")
    with only_swarmd("rebalance services"):
        if cancel:
            _cancel(client, references)
            return
        body = {"Services": list(references), "Force": force, "DryRun": dry_run}
        reply = client.post("/swarmd/rebalances", body).json()
    services = sorted(reply["Services"], key=lambda service: service["Name"])
    skipped = [
        f"{service['Name']} stays: {service['Skipped']}"
        for service in services
        if service["Skipped"]
    ]
    progress = _Progress(quiet=quiet)
    progress.warn([*reply["Warnings"], *skipped])
    moves = [move for service in services for move in service["Moves"]]
    if moves and (dry_run or not quiet):
        rows = [("TASK", "FROM", "TO"), *((m["Name"], m["From"], m["To"]) for m in moves)]
        cells = ([printable(cell, keep="") for cell in row] for row in rows)
        sys.stdout.write(align("".join("\t".join(row) + "\n" for row in cells)))
    if not moves:
        echo("Nothing to move." if skipped else "Nothing to move: the tasks are spread evenly.")
    elif dry_run:
        echo(f"{_count(len(moves), 'task')} would move.")
    elif not detach:
        _follow(
            client,
            {service["ID"]: service["Name"] for service in services if service["Moves"]},
            progress,
        )


def _follow(client: Client, names: dict[str, str], progress: _Progress) -> None:
    """Wait for the rebalances of the services `names` (by id). Raises unless all complete."""
    latest: dict[str, Json] = {}

    def is_done() -> bool:
        listed = client.get("/swarmd/rebalances").json()
        progress.warn(listed["Warnings"])
        latest.clear()
        latest.update((e["ServiceID"], e) for e in listed["Rebalances"] if e["ServiceID"] in names)
        for id, rebalance in latest.items():
            counted = f"{rebalance['Moved']} of {rebalance['Moved'] + rebalance['Left']} moved"
            if rebalance["Moved"] + rebalance["Left"]:
                progress.line(names[id], "; ".join(filter(None, (counted, rebalance["Message"]))))
        return all(rebalance["State"] != "running" for rebalance in latest.values())

    poll(is_done, "The rebalance continues. `swarmctl service rebalance --cancel` stops it.")
    errors = []
    for id, name in names.items():
        if id not in latest:
            errors.append(CliError(f"the rebalance of {name} was cancelled"))
        elif latest[id]["State"] == "failed":
            reason = printable(latest[id]["Message"], keep="")
            errors.append(CliError(f"the rebalance of {name} has stopped: {reason}"))
    raise_all(errors)
    echo(f"{_count(sum(rebalance['Moved'] for rebalance in latest.values()), 'task')} moved.")


def _cancel(client: Client, references: Sequence[str]) -> None:
    if not references:
        listed = client.get("/swarmd/rebalances").json()["Rebalances"]
        references = [entry["ServiceID"] for entry in listed if entry["State"] == "running"]
    errors = []
    for reference in references:
        try:
            client.delete(f"/swarmd{path_of('service', reference)}/rebalance")
            echo(reference)
        except ApiError as error:
            errors.append(CliError(error.message))
    raise_all(errors)
