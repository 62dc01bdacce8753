"""`task why`: explains why tasks wait or have failed. Docker has no such command."""

from __future__ import annotations

import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import fetch_service, path_of
from swarmctl.commands.service.task_failure import last_lines
from swarmctl.commands.task_table import Names, Task, task_name
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import ago, natural_key, printable
from swarmctl.options import complete_from, filter_query, pass_client
from swarmctl.output import echo
from swarmctl.tabwriter import align
from swarmd.gocompat.units import size_text

# How many of a service's tasks are explained in full, and how many are listed as similar.
SHOWN_MAX = 5
_FAILED = ("failed", "rejected", "orphaned")
_FINE = ("running", "complete")
_STATE_WORDS = {"ready": "waiting to start"}
# As swarmd's workers and Docker Engine write them into a task's error.
_OUT_OF_MEMORY, _UNHEALTHY = ": out of memory", "unhealthy container"
_EXIT_CODES = {126: "the command cannot be run", 127: "the command was not found"}


def task_references(client: Client) -> list[str]:
    """Return the names of services and of their slots, for completion."""
    services = {
        service["ID"]: service["Spec"]["Name"] for service in client.get("/services").json()
    }
    slots = {
        f"{services[task['ServiceID']]}.{task['Slot']}"
        for task in client.get("/tasks").json()
        if task.get("Slot") and task.get("ServiceID") in services
    }
    return sorted({*services.values(), *slots}, key=natural_key)


@click.command(cls=Command)
@click.argument("reference", metavar="SERVICE|TASK", shell_complete=complete_from(task_references))
@pass_client
def why(client: Client, reference: str) -> None:
    """Explain why tasks wait or failed.

    Specify a service (web), a task's name (web.1; web.NODE for a global service) or a task's ID.
    """
    names = Names(client, resolve=True)
    name, _, place = reference.partition(".")
    try:
        service = fetch_service(client, name)
    except ApiError as error:
        if error.code != 404:
            raise
        _explain(client, names, reference)
        return
    tasks = client.get("/tasks", filter_query((), service=service["ID"])).json() or []
    slots = _slots(tasks, names)
    if not place:
        _explain_service(client, names, service, slots)
        return
    for number, task in enumerate(_named(slots, names, reference)):
        if number:
            echo("\nBefore that:\n")
        _explain(client, names, task["ID"])


def _slots(tasks: list[Task], names: Names) -> list[list[Task]]:
    """Group tasks by their name, in natural order. In each group the newest is first."""
    slots: dict[str, list[Task]] = {}
    for task in sorted(tasks, key=_created, reverse=True):
        slots.setdefault(task_name(task, names), []).append(task)
    return [slots[name] for name in sorted(slots, key=natural_key)]


def _created(task: Task) -> str:
    # Without its "Z", a time sorts correctly although trailing zeros are left out.
    return str(task.get("CreatedAt", "")).removesuffix("Z")


def _named(slots: list[list[Task]], names: Names, reference: str) -> list[Task]:
    """Return the task that `web.1`, `web.NODE` or `web.1.ID` names, and a failure before it."""
    place = reference.partition(".")[2]
    for slot in slots:
        node = slot[0].get("NodeID", "")
        own = [str(slot[0]["Slot"])] if slot[0].get("Slot") else [node, names.node(node)]
        if place in own:
            return [slot[0], *_last_failure(slot)]
        for task in slot:
            if f"{own[0]}.{task['ID']}".startswith(place) and place.startswith(f"{own[0]}."):
                return [task]
    raise CliError(f"task {reference} not found")


def _state(task: Task) -> str:
    return str(task.get("Status", {}).get("State", ""))


def _last_failure(slot: list[Task]) -> list[Task]:
    """Return the task that the newest one replaces, if that one failed and the newest did not."""
    return [] if _state(slot[0]) in _FAILED else [t for t in slot[1:2] if _state(t) in _FAILED]


def _explain_service(
    client: Client, names: Names, service: dict[str, Any], slots: list[list[Task]]
) -> None:
    """Print how many tasks run, then one task for each different problem."""
    ended = ("shutdown", "remove")
    slots = [
        slot
        for slot in slots
        if slot[0].get("DesiredState") not in ended or _state(slot[0]) in (*_FAILED, "complete")
    ]
    name = service["Spec"].get("Name", "")
    states = Counter(_STATE_WORDS.get(_state(slot[0]), _state(slot[0])) for slot in slots)
    counts = ", ".join(f"{count} {state}" for state, count in sorted(states.items()))
    echo(f"Tasks of {name}: {counts or _why_none(service)}")
    update = service.get("UpdateStatus") or {}
    if update.get("State") not in (None, "completed"):
        echo(printable(f"Update: {update.get('Message') or update['State']}", keep=""))
    problems: dict[tuple[str, str], list[Task]] = {}
    for slot in slots:
        # A new task without an error of its own is only waiting for its restart.
        failure, has_error = _last_failure(slot), slot[0].get("Status", {}).get("Err")
        is_shown = _state(slot[0]) not in _FINE and (has_error or not failure)
        for task in [*(slot[:1] if is_shown else []), *failure]:
            problems.setdefault((_state(task), task["Status"].get("Err", "")), []).append(task)
    for first, *others in list(problems.values())[:SHOWN_MAX]:
        echo("")
        _explain(client, names, first["ID"], [task_name(task, names) for task in others])
    if len(problems) > SHOWN_MAX:
        echo(f"\nThere are more: swarmctl service ps --no-trunc {name}")


def _why_none(service: dict[str, Any]) -> str:
    if any(mode.startswith("Global") for mode in service["Spec"].get("Mode", {})):
        return (
            "none. No node is ready and active, has a container engine and meets the constraints."
        )
    return "none"


def _explain(client: Client, names: Names, task_id: str, alike: list[str] | None = None) -> None:
    """Print one task. `alike` names other tasks with the same state and error."""
    path = path_of("task", task_id)
    try:
        task: Task = client.get(f"{path}/why").json()
    except ApiError as error:
        if "page not found" not in error.message:
            raise
        task = client.get(path).json()  # a Docker Engine, which has no `why`
    for title, text in _summary(task, names, alike or []):
        if text:
            echo(f"{title + ':':<9}{printable(text, keep='')}")
    nodes = sorted(task.get("Nodes") or [], key=lambda node: natural_key(node["Hostname"]))
    if nodes:
        rows = [(node["Hostname"], node["Reason"] or "fits") for node in nodes]
        lines = ["\t".join(printable(text, keep="") for text in row) for row in rows]
        sys.stdout.write("\n" + align("\n".join(["NODE\tREASON", *lines])) + "\n")
    if _state(task) == "failed" and (task["Status"].get("ContainerStatus") or {}).get(
        "ContainerID"
    ):
        echo("\n" + last_lines(client, task))


def _summary(task: Task, names: Names, alike: list[str]) -> Iterator[tuple[str, str]]:
    status = task.get("Status", {})
    since = ago(status.get("Timestamp", ""), time.time()).lower()
    error, unhealthy, output = status.get("Err", "").partition(_UNHEALTHY)
    more = f" and {len(alike) - SHOWN_MAX} more" if len(alike) > SHOWN_MAX else ""
    yield "ID", task["ID"]
    yield "Name", task_name(task, names)
    yield "Also", ", ".join(alike[:SHOWN_MAX]) + more
    yield "Node", names.node(task.get("NodeID", ""))
    yield "State", f"{_state(task)} ({since})"
    if _state(task) not in _FAILED:  # a failed task's message is only its last step
        yield "Message", status.get("Message", "")
    yield "Error", error + unhealthy
    if unhealthy:
        yield "Cause", "its health check failed, so it was stopped"
        yield "Check", output.removeprefix(": ")
    elif _state(task) == "failed":
        yield "Cause", _cause(task)


def _cause(task: Task) -> str:
    """Say in words why a container ended; "" if its error says all that is known."""
    status = task["Status"]
    code = (status.get("ContainerStatus") or {}).get("ExitCode", 0)
    limits = (task.get("Spec", {}).get("Resources") or {}).get("Limits") or {}
    limit = size_text(limits["MemoryBytes"], " ") if limits.get("MemoryBytes") else ""
    if _OUT_OF_MEMORY in status.get("Err", ""):
        reached = f"its limit of {limit} (--limit-memory)" if limit else "all that the node has"
        return f"it was killed because it needed more memory than {reached}"
    if code - 128 in set(signal.Signals):
        perhaps = f", perhaps at its memory limit of {limit}" if limit and code == 137 else ""
        return f"exit code {code}: it was ended by {signal.Signals(code - 128).name}{perhaps}"
    if code in _EXIT_CODES:
        return f"exit code {code}: usually, {_EXIT_CODES[code]}"
    return f"its command ended with exit code {code}" if code > 0 else ""
