"""`stats`: the CPU and memory that nodes and tasks use. Docker's shows only one host."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlencode

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import node_names, own_node, service_names
from swarmctl.errors import ApiError, CliError, only_swarmd
from swarmctl.humanize import natural_key, short_id
from swarmctl.options import Options, complete_from, list_format_option, pass_client, pass_options
from swarmctl.output import Listing, is_terminal, warn
from swarmd.gocompat.template import Struct
from swarmd.gocompat.units import size_text

INTERVAL_SECONDS = 2.0
_CLEAR_SCREEN = "\x1b[H\x1b[2J"
_UNKNOWN = "--"  # as in `docker stats`
_USE = {"CPUPerc": "CPU %", "MemUsage": "MEM USAGE / LIMIT", "MemPerc": "MEM %"}
_NUMBERS = {"NanoCPUs": "NANO CPUS", "MemoryBytes": "MEMORY BYTES"}
_TASK_COLUMNS = {"ID": "ID", "Name": "NAME", "Node": "NODE", **_USE, "PIDs": "PIDS"}
_NODE_COLUMNS = {"Hostname": "NODE", "Tasks": "TASKS", "CPUs": "CPUS USED / TOTAL", **_USE} | {
    "MemUsage": "MEM USAGE / TOTAL"
}
_TASKS = Listing(_TASK_COLUMNS | _NUMBERS, _TASK_COLUMNS, {})
_NODES = Listing(_NODE_COLUMNS | _NUMBERS | {"ID": "ID", "Error": "ERROR"}, _NODE_COLUMNS, {})

Json = dict[str, Any]


@click.command(cls=Command)
@list_format_option
@click.option("--no-stream", is_flag=True, help="Print one result and exit.")
@click.option("--no-trunc", is_flag=True, help="Do not truncate output.")
@click.option(
    "--node",
    multiple=True,
    shell_complete=complete_from(node_names),
    help="Only show this node and its tasks.",
)
@click.option("--nodes", is_flag=True, help="List only nodes; --format then applies to them.")
@click.argument(
    "services", nargs=-1, metavar="[SERVICE]...", shell_complete=complete_from(service_names)
)
@pass_options
@pass_client
def stats(client: Client, options: Options, services: Sequence[str]) -> None:
    """Show the CPU and memory that nodes and tasks use.

    For a task, 100% CPU is one processor, as in docker stats. For a node it is all its processors,
    and all that runs on the host counts. With --format, only tasks are listed.
    """
    query = [("service", name) for name in services]
    query += [("node", own_node(client, name)) for name in options["node"]]
    path = "/swarmd/stats" + (f"?{urlencode(query)}" if query else "")
    with only_swarmd("show the stats of a swarm"):
        found = client.get(path).json()
    while True:
        if not options["no-stream"] and is_terminal(sys.stdout):
            sys.stdout.write(_CLEAR_SCREEN)
        _print(found, options)
        if options["no-stream"]:
            return
        sys.stdout.flush()
        found = _next(client, path)


def _next(client: Client, path: str) -> Json:
    """Wait for the next result, and retry during a change of leader or a restart of the daemon."""
    said = ""
    while True:
        time.sleep(INTERVAL_SECONDS)
        try:
            found: Json = client.get(path).json()
            return found
        except CliError as error:
            if isinstance(error, ApiError) and error.code < 500:
                raise
            if error.message != said:
                warn(said := error.message)


def _print(found: Json, options: Options) -> None:
    nodes = {node["ID"]: node for node in found["Nodes"]}
    form, cut = options["format"], str if options["no-trunc"] else short_id
    if options["nodes"] or not form:
        ordered = sorted(nodes.values(), key=lambda node: natural_key(node["Hostname"]))
        _NODES.print((_node_row(node, found["Tasks"]) for node in ordered), form, False)
    if not options["nodes"]:
        sys.stdout.write("" if form else "\n")
        tasks = sorted(found["Tasks"], key=lambda task: natural_key(task["Name"]))
        rows = (_task_row(task, cut(task["ID"]), nodes[task["NodeID"]]) for task in tasks)
        _TASKS.print(rows, form, False)
    for node in nodes.values():
        if node["Error"]:
            warn(f"No stats: {node['Error']}")


def _node_row(node: Json, tasks: list[Json]) -> Struct:
    row = {"ID": node["ID"], "Hostname": node["Hostname"], "Error": node["Error"]}
    if node["Error"]:
        unknown = dict.fromkeys(("Tasks", "CPUs", *_USE), _UNKNOWN)
        return Struct("swarmctl.nodeStats", row | unknown | dict.fromkeys(_NUMBERS, 0))
    cpus, memory = node["Capacity"]["NanoCPUs"], node["Capacity"]["MemoryBytes"]
    row["Tasks"] = str(sum(task["NodeID"] == node["ID"] for task in tasks))
    row["CPUs"] = f"{node['NanoCPUs'] / 1e9:.2f} / {cpus / 1e9:g}"
    return Struct("swarmctl.nodeStats", row | _use(node, cpus, memory))


def _task_row(task: Json, id: str, node: Json) -> Struct:
    limit = task["Limits"]["MemoryBytes"] or node["Capacity"]["MemoryBytes"]
    row = {"ID": id, "Name": task["Name"], "Node": node["Hostname"], "PIDs": str(task["Pids"])}
    return Struct("swarmctl.taskStats", row | _use(task, 10**9, limit))


def _use(used: Json, nano_cpus: int, memory_bytes: int) -> Json:
    return {
        "CPUPerc": _percent(used["NanoCPUs"], nano_cpus),
        "MemUsage": f"{size_text(used['MemoryBytes'])} / {size_text(memory_bytes)}",
        "MemPerc": _percent(used["MemoryBytes"], memory_bytes),
        **{name: used[name] for name in _NUMBERS},
    }


def _percent(part: int, whole: int) -> str:
    return f"{100 * part / whole:.2f}%" if whole else _UNKNOWN
