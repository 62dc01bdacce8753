"""The table of tasks that `node ps`, `service ps` and `task ls` print, with names for ids."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import click

from swarmctl import images
from swarmctl.client import Client
from swarmctl.commands.lookup import node_path, path_of
from swarmctl.errors import CliError
from swarmctl.humanize import ago, capitalised, ellipsis, natural_key, short_id
from swarmctl.options import Options, combine, filter_option, list_format_option
from swarmctl.output import Listing
from swarmd.gocompat.template import Struct

Task = dict[str, Any]
MAX_ERROR_COLUMNS = 30

_TITLES = {
    "ID": "ID",
    "Name": "NAME",
    "Image": "IMAGE",
    "Node": "NODE",
    "DesiredState": "DESIRED STATE",
    "CurrentState": "CURRENT STATE",
    "Error": "ERROR",
    "Ports": "PORTS",
}
_LISTING = Listing(
    _TITLES,
    _TITLES,
    {title.lower().replace(" ", "_"): name for name, title in _TITLES.items()},
)


class Names:
    """Names of services and nodes by id. Each is looked up once; the id is used if that fails."""

    def __init__(self, client: Client, resolve: bool) -> None:
        self._client = client
        self._resolve = resolve
        self._known: dict[str, str] = {}

    def service(self, id: str) -> str:
        """Return a service's name."""
        return self._find(id, self._fetch_service)

    def node(self, id: str) -> str:
        """Return a node's name, or its hostname if it has no name."""
        return self._find(id, self._fetch_node)

    def _find(self, id: str, fetch: Callable[[str], str]) -> str:
        if not self._resolve or not id:
            return id
        if id not in self._known:
            try:
                self._known[id] = fetch(id) or id
            except CliError:
                self._known[id] = id
        return self._known[id]

    def _fetch_service(self, id: str) -> str:
        query = {"insertDefaults": "false"}
        return str(self._client.get(path_of("service", id), query).json()["Spec"].get("Name", ""))

    def _fetch_node(self, id: str) -> str:
        node = self._client.get(node_path(id)).json()
        return str(node["Spec"].get("Name") or node["Description"].get("Hostname", ""))


def print_tasks(client: Client, options: Options, tasks: list[Task], *, short: bool) -> None:
    """Print a list of tasks in the format that the user chose. `short` cuts ids and errors."""
    names = Names(client, not options["no-resolve"])
    form = options["format"]
    rows = _rows(tasks, names, short, not form or form[:5] == "table")
    _LISTING.print(rows, form, options["quiet"])


def _rows(tasks: list[Task], names: Names, short: bool, table: bool) -> list[Struct]:
    named = [(task_name(task, names), task) for task in tasks]
    # Names in natural order; tasks with the same name from newest to oldest.
    named.sort(key=lambda entry: entry[1].get("CreatedAt", ""), reverse=True)
    named.sort(key=lambda entry: natural_key(entry[0]))
    rows, before = [], ""
    now = time.time()
    for name, task in named:
        shown = rf" \_ {name}" if table and name == before else name
        rows.append(_row(task, shown, names.node(task.get("NodeID", "")), short, now))
        before = name
    return rows


def task_name(task: Task, names: Names) -> str:
    """Return `web.1`, or `web.NODE_ID` for a task of a global service."""
    service = names.service(task.get("ServiceID", ""))
    return f"{service}.{task.get('Slot') or task.get('NodeID', '')}"


def _row(task: Task, name: str, node: str, short: bool, now: float) -> Struct:
    status = task.get("Status", {})
    error = status.get("Err", "")
    error = ellipsis(error, MAX_ERROR_COLUMNS) if short else error
    image = task.get("Spec", {}).get("ContainerSpec", {}).get("Image", "")
    ports = (status.get("PortStatus") or {}).get("Ports") or []
    return Struct(
        "*task.taskContext",
        {
            "ID": short_id(task["ID"]) if short else task["ID"],
            "Name": name,
            "Image": images.shown(image) if short else image,
            "Node": node,
            "DesiredState": capitalised(task.get("DesiredState", "")),
            "CurrentState": f"{capitalised(status.get('State', ''))} "
            + ago(status.get("Timestamp", ""), now).lower(),
            "Error": f'"{error}"' if error else "",
            "Ports": ",".join(
                f"*:{port.get('PublishedPort', 0)}->{port.get('TargetPort', 0)}"
                f"/{port.get('Protocol', '')}"
                for port in ports
            ),
        },
    )


task_table_options = combine(
    filter_option(),
    list_format_option,
    click.option("--no-resolve", is_flag=True, help="Do not map IDs to Names."),
    click.option("--no-trunc", is_flag=True, help="Do not truncate output."),
    click.option("--quiet", "-q", is_flag=True, help="Only display task IDs."),
)
