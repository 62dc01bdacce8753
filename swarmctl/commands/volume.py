"""The local volumes of all nodes. `docker volume` sees one engine only."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands import volumedata
from swarmctl.commands.lookup import node_names, own_node, path_of, volume_names
from swarmctl.errors import ApiError, CliError, ConnectError, only_swarmd
from swarmctl.humanize import ago, printable
from swarmctl.options import complete_from, format_option, list_format_option, pass_client
from swarmctl.output import Listing, echo, print_objects, warn
from swarmctl.prompt import confirmed
from swarmd.gocompat.template import Struct
from swarmd.gocompat.units import size_text

Json = dict[str, Any]

_KIND = "swarmd/volume"  # its path is /swarmd/volumes
_SIZES = {"sizes": "1"}
_TITLES = {
    "Name": "NAME",
    "Node": "NODE",
    "State": "STATE",
    "Size": "SIZE",
    "UsedBy": "USED BY",
    "LastUsed": "LAST USED",
}
_LISTING = Listing({**_TITLES, "NodeID": "NODE ID"}, _TITLES, {})


@click.group(cls=Group)
def volume() -> None:
    """Manage the local volumes of all nodes."""


for _command in (volumedata.export, volumedata.import_, volumedata.move, volumedata.rm):
    volume.add_command(_command)


def _volumes(client: Client, query: Mapping[str, str] | None = None) -> list[Json]:
    with only_swarmd("list the volumes of all nodes"):
        found: list[Json] = client.get("/swarmd/volumes", query).json()
    return found


@volume.command(aliases=["list"])
@list_format_option
@click.option("--quiet", "-q", is_flag=True, help="Only display volume names.")
@pass_client
def ls(client: Client, output_format: str, quiet: bool) -> None:
    """List local volumes, with one line for each node that has a copy."""
    if quiet:
        for name in volume_names(client):
            echo(name)
        return
    rows = [_row(found, copy) for found in _volumes(client, _SIZES) for copy in found["Copies"]]
    _LISTING.print(rows, output_format, False)


def _row(found: Json, copy: Json) -> Struct:
    state = copy.get("State") or ("current" if copy["Bound"] else "not bound")  # as from 0.2.0
    if copy["NodeState"] != "ready":
        state += f" (node {copy['NodeState']})"
    fields = {"Name": found["Name"], "Node": copy["Hostname"], "NodeID": copy["NodeID"]}
    fields["Size"] = "N/A" if copy.get("Size") is None else size_text(copy["Size"])
    fields["LastUsed"] = _last_used(copy)
    users = ", ".join(copy["Services"] or copy["Tasks"])
    return Struct("*volume.volumeContext", fields | {"State": state, "UsedBy": users})


def _last_used(copy: Json) -> str:
    if copy["Tasks"] and copy["NodeState"] != "down":
        return "now"
    return ago(copy["LastUsed"], time.time()) if copy.get("LastUsed") else "unknown"


@volume.command()
@format_option("-f")
@click.argument(
    "names",
    nargs=-1,
    required=True,
    metavar="VOLUME...",
    shell_complete=complete_from(volume_names),
)
@pass_client
def inspect(client: Client, names: Sequence[str], output_format: str) -> None:
    """Display detailed information on one or more volumes."""

    def fetch(name: str) -> tuple[Struct, str]:
        with only_swarmd("inspect the volumes of all nodes"):
            raw = client.get(path_of(_KIND, name), _SIZES).text()
        found = json.loads(raw)
        return Struct("volume.Volume", found, found), raw

    print_objects(names, output_format, fetch)


@volume.command()
@click.option("--force", "-f", is_flag=True, help="Do not prompt for confirmation.")
@click.option(
    "--node",
    metavar="NODE",
    shell_complete=complete_from(node_names),
    help="Use the copy on this node. With --empty, create the new volume there.",
)
@click.option("--empty", is_flag=True, help="Go on without the data, with a new, empty volume.")
@click.argument("name", metavar="VOLUME", shell_complete=complete_from(volume_names))
@pass_client
def release(client: Client, name: str, node: str | None, empty: bool, force: bool) -> None:
    """Choose another copy of a volume for its tasks, or let them start with an empty one.

    No data is copied or deleted. VOLUME can also be the path of a host directory.
    """
    path = f"/swarmd/volumes/{quote(name, safe='')}/release"
    request = {"Node": own_node(client, node or ""), "Empty": empty}
    with only_swarmd("release a volume"):
        if not force:
            plan = client.post(path, request | {"DryRun": True}).json()
            if not confirmed(_question(client, name, None if empty else node, plan)):
                raise CliError(f"volume {name} was not released")
        client.post(path, request)
    echo(name)


def _question(client: Client, name: str, node: str | None, plan: Json) -> str:
    """Describe a request to use the copy on `node`, or without one to start empty."""
    listed = (
        copy for found in _volumes(client) if found["Name"] == name for copy in found["Copies"]
    )
    used = {copy["NodeID"]: f" (last used: {_last_used(copy)})" for copy in listed}
    lines = [
        f"The data of {name} on {copy['Hostname']}{used.get(copy['NodeID'], '')} will no longer "
        "be used."
        for copy in plan["Released"]
    ]
    if node and plan["NodeID"] in used:
        lines.append(f"Tasks will use the copy of {name} on {node}{used[plan['NodeID']]}.")
    elif node:
        lines.append(
            f"No copy is known on {node}. If it has none, tasks may start with an EMPTY one."
        )
    else:
        lines.append("Tasks will start with an EMPTY volume.")
    return printable(f"WARNING! {' '.join(lines)}")


def warn_of_bound_volumes(client: Client, reference: str, state: str) -> None:
    """Name the volumes that are bound to a node which is now "drained" or "removed" (`state`).

    `reference` is the node's host name or the beginning of its id.
    """
    try:
        volumes = client.get("/swarmd/volumes").json()
    except (ApiError, ConnectError):  # A Docker Engine binds nothing.
        return
    for found in volumes:
        for copy in found["Copies"]:
            is_there = copy["Hostname"] == reference or copy["NodeID"].startswith(reference)
            if not (is_there and copy["Bound"]):
                continue
            name = found["Name"]
            if state == "removed":
                warn(
                    f"WARNING: the volume {name} goes with node {reference}. Tasks that use it "
                    f"wait. If the host joins again, `swarmctl volume release {name} --node NODE` "
                    f"keeps the data. If it is lost, run `swarmctl volume import --replace {name}` "
                    f"with a backup, or `swarmctl volume release {name} --empty`"
                )
            elif copy["Services"]:
                warn(
                    f"WARNING: the volume {name} is on node {reference}, so the tasks of "
                    f"{', '.join(copy['Services'])} wait until the node is active again"
                )
