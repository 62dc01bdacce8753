"""Tasks: ls, why.

Docker has neither. Both also work with stock engines, but `why` then explains less.
"""

from __future__ import annotations

import sys
import time
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.lookup import path_of
from swarmctl.commands.task_table import Names, print_tasks, task_table_options
from swarmctl.errors import ApiError
from swarmctl.humanize import ago, natural_key, printable
from swarmctl.options import Options, complete_from, filter_query, pass_client, pass_options
from swarmctl.output import echo
from swarmctl.tabwriter import align

Task = dict[str, Any]


@click.group(cls=Group)
def task() -> None:
    """List tasks, and explain why they wait."""


@task.command(aliases=["list"])
@task_table_options
@pass_options
@pass_client
def ls(client: Client, options: Options) -> None:
    """List the tasks of all services."""
    tasks = client.get("/tasks", filter_query(options["filter"])).json() or []
    print_tasks(client, options, tasks, short=not options["no-trunc"] and not options["quiet"])


def _task_ids(client: Client) -> list[str]:
    return sorted(task["ID"] for task in client.get("/tasks").json())


@task.command()
@click.argument("reference", metavar="TASK", shell_complete=complete_from(_task_ids))
@pass_client
def why(client: Client, reference: str) -> None:
    """Explain why a task waits or failed."""
    path = path_of("task", reference)
    try:
        task: Task = client.get(f"{path}/why").json()
    except ApiError as error:
        if "page not found" not in error.message:
            raise
        task = client.get(path).json()  # a stock engine, which has no `why`
    for title, text in _summary(task, Names(client, resolve=True)):
        if text:
            echo(f"{title + ':':<9}{text}")
    nodes = sorted(task.get("Nodes") or [], key=lambda node: natural_key(node["Hostname"]))
    if nodes:
        rows = [(node["Hostname"], node["Reason"] or "fits") for node in nodes]
        lines = ["\t".join(printable(text, keep="") for text in row) for row in rows]
        sys.stdout.write("\n" + align("\n".join(["NODE\tREASON", *lines])) + "\n")


def _summary(task: Task, names: Names) -> list[tuple[str, str]]:
    status = task.get("Status", {})
    service, node = names.service(task.get("ServiceID", "")), task.get("NodeID", "")
    since = ago(status.get("Timestamp", ""), time.time()).lower()
    return [
        ("ID", task["ID"]),
        ("Name", f"{service}.{task.get('Slot') or node}"),
        ("Node", names.node(node)),
        ("State", f"{status.get('State', '')} ({since})"),
        ("Message", status.get("Message", "")),
        ("Error", status.get("Err", "")),
    ]
