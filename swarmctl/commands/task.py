"""Tasks: ls, why, exec.

Docker has none of them. The first two also work with Docker Engine, but `why` then explains less.
"""

from __future__ import annotations

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.task_exec import task_exec
from swarmctl.commands.task_table import print_tasks, task_table_options
from swarmctl.commands.task_why import why
from swarmctl.options import Options, filter_query, pass_client, pass_options


@click.group(cls=Group)
def task() -> None:
    """List tasks, explain why they wait or failed, and run commands in them."""


@task.command(aliases=["list"])
@task_table_options
@pass_options
@pass_client
def ls(client: Client, options: Options) -> None:
    """List the tasks of all services."""
    tasks = client.get("/tasks", filter_query(options["filter"])).json() or []
    print_tasks(client, options, tasks, short=not options["no-trunc"] and not options["quiet"])


task.add_command(task_exec)
task.add_command(why)
