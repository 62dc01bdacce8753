"""The lists of services and their tasks: ls, ps."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

import click

from swarmctl import images
from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import node_path, own_node, service_names
from swarmctl.commands.service.ports import shown
from swarmctl.commands.task_table import print_tasks, task_table_options
from swarmctl.errors import CliError
from swarmctl.humanize import natural_key, short_id
from swarmctl.options import (
    Filters,
    Options,
    complete_from,
    filter_option,
    filter_query,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing
from swarmd.gocompat.template import Struct

Service = dict[str, Any]
MODES = {
    "Global": "global",
    "Replicated": "replicated",
    "ReplicatedJob": "replicated job",
    "GlobalJob": "global job",
}
_COLUMNS = ("ID", "Name", "Mode", "Replicas", "Image", "Ports")
_RUN_TITLES = {"Schedule": "SCHEDULE", "NextRun": "NEXT RUN", "LastRun": "LAST RUN"}
_TITLES = {name: name.upper() for name in _COLUMNS} | _RUN_TITLES
_RAW = {name.lower(): name for name in _COLUMNS}
_LISTING = Listing(_TITLES, _COLUMNS, _RAW)
_LISTING_WITH_RUNS = Listing(_TITLES, (*_COLUMNS, "NextRun", "LastRun"), _RAW)


@click.command(cls=Command, aliases=["list"])
@filter_option()
@list_format_option
@click.option("--quiet", "-q", is_flag=True, help="Only display IDs.")
@pass_client
def ls(client: Client, filters: Filters, output_format: str, quiet: bool) -> None:
    """List services."""
    print_services(list_services(client, filters, quiet), output_format, quiet)


def list_services(client: Client, filters: Filters, quiet: bool) -> list[Service]:
    """Return the services that match; unless `quiet`, with the numbers of their tasks."""
    query = dict(filter_query(filters) or {})
    if not quiet:
        query["status"] = "true"
    services = client.get("/services", query).json() or []
    if not quiet:
        _count_tasks(client, services)
    return sorted(services, key=lambda service: natural_key(service["Spec"].get("Name", "")))


def print_services(services: Sequence[Service], output_format: str, quiet: bool) -> None:
    """Print services as `service ls` does. Runs are shown only if there is a scheduled job."""
    scheduled = any("Schedule" in service for service in services)
    with_runs = scheduled or any(f".{field}" in output_format for field in _RUN_TITLES)
    rows = [_row(service, with_runs) for service in services]
    (_LISTING_WITH_RUNS if scheduled else _LISTING).print(rows, output_format, quiet)


def _count_tasks(client: Client, services: Sequence[Service]) -> None:
    """Add to each service the number of its tasks, which daemons before API 1.41 do not send."""
    plain = [service for service in services if not service.get("ServiceStatus")]
    if not plain:
        return
    tasks = client.get("/tasks", filter_query([("service", s["ID"]) for s in plain])).json()
    nodes = client.get("/nodes").json() if tasks else []
    up = {node["ID"] for node in nodes if node.get("Status", {}).get("State") != "down"}
    for service in plain:
        own = [task for task in tasks or [] if task.get("ServiceID") == service["ID"]]
        running = sum(
            task.get("NodeID") in up and task["Status"].get("State") == "running" for task in own
        )
        wanted = sum(task.get("DesiredState") != "shutdown" for task in own)
        replicas = (service["Spec"]["Mode"].get("Replicated") or {}).get("Replicas", 0)
        service["ServiceStatus"] = {
            "RunningTasks": running,
            "DesiredTasks": wanted if tasks else replicas,
        }


def _replicas(service: Service, mode: str) -> str:
    status = service.get("ServiceStatus") or {}
    wanted, done = status.get("DesiredTasks", 0), status.get("CompletedTasks", 0)
    text = f"{status.get('RunningTasks', 0)}/{wanted}"
    spec = service["Spec"]
    if mode == "ReplicatedJob":
        return f"{text} ({done}/{spec['Mode'][mode].get('TotalCompletions', 0)} completed)"
    if mode == "GlobalJob":
        return f"{text} ({done}/{wanted + done} completed)"
    most = (spec["TaskTemplate"].get("Placement") or {}).get("MaxReplicas", 0)
    return f"{text} (max {most} per node)" if most and mode == "Replicated" else text


def _run_cells(service: Service) -> dict[str, str]:
    if service.get("Schedule") is None:
        return dict.fromkeys(_RUN_TITLES, "")
    from swarmctl.commands.service import schedule  # its imports would delay every list

    return schedule.cells(service["Schedule"], time.time())


def _row(service: Service, with_runs: bool) -> Struct:
    spec = service["Spec"]
    mode = next((name for name in MODES if name in spec.get("Mode", {})), "")
    image = (spec["TaskTemplate"].get("ContainerSpec") or {}).get("Image", "")
    return Struct(
        "*service.serviceContext",
        {
            "ID": short_id(service["ID"]),
            "Name": spec.get("Name", ""),
            "Mode": MODES.get(mode, ""),
            "Replicas": _replicas(service, mode),
            "Image": images.shown(image),
            "Ports": shown(service.get("Endpoint", {}).get("Ports") or []),
            **(_run_cells(service) if with_runs else {}),
        },
    )


@click.command(cls=Command)
@task_table_options
@click.argument(
    "references",
    nargs=-1,
    required=True,
    metavar="SERVICE...",
    shell_complete=complete_from(service_names),
)
@pass_options
@pass_client
def ps(client: Client, options: Options, references: Sequence[str]) -> None:
    """List the tasks of one or more services."""
    ids, missing = _find(client, references)
    if not ids:
        raise CliError("\n".join(missing))
    entries = [
        (key, _node_id(client, value) if key == "node" else value)
        for key, value in filter(None, options["filter"])
    ]
    query = filter_query([*entries, *(("service", id) for id in ids)])
    short = not options["no-trunc"] and not options["quiet"]
    print_tasks(client, options, client.get("/tasks", query).json() or [], short=short)
    if missing:
        raise CliError("\n".join(missing))


def _node_id(client: Client, reference: str) -> str:
    if reference == "self":
        return own_node(client, reference)
    return str(client.get(node_path(reference)).json()["ID"])


def _find(client: Client, references: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the ids of the services in `references`, and an error text for each missing one.

    References are ids, names or id prefixes.
    """
    by_id, by_name = (
        client.get("/services", filter_query([(key, name) for name in references])).json() or []
        for key in ("id", "name")
    )
    ids, missing = [], []
    for wanted in references:
        found = [service["ID"] for service in by_id if service["ID"] == wanted]
        found = found or [s["ID"] for s in by_name if s["Spec"].get("Name") == wanted]
        found = found or [s["ID"] for s in by_id if s["ID"].startswith(wanted)]
        if len(found) > 1:
            raise CliError(f"multiple services found with provided prefix: {wanted}")
        ids += found
        if not found:
            missing.append(f"no such service: {wanted}")
    return ids, missing
