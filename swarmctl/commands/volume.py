"""The local volumes of all nodes. `docker volume` sees one engine only."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands import volumedata
from swarmctl.commands.lookup import node_names, own_node, path_of, volume_names
from swarmctl.errors import ApiError, CliError, ConnectError, only_swarmd
from swarmctl.humanize import printable
from swarmctl.options import complete_from, format_option, list_format_option, pass_client
from swarmctl.output import Listing, echo, print_objects, warn
from swarmctl.prompt import confirmed
from swarmd.gocompat.template import Struct
from swarmd.gocompat.units import size_text

Json = dict[str, Any]

_KIND = "swarmd/volume"  # its path is /swarmd/volumes
_SIZES = {"sizes": "1"}
_TITLES = {"Name": "NAME", "Node": "NODE", "State": "STATE", "Size": "SIZE", "UsedBy": "USED BY"}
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
    state = "other copy" if any(other["Bound"] for other in found["Copies"]) else "not bound"
    state = "bound" if copy["Bound"] else state
    if copy["NodeState"] != "ready":
        state += f" (node {copy['NodeState']})"
    fields = {"Name": found["Name"], "Node": copy["Hostname"], "NodeID": copy["NodeID"]}
    fields["Size"] = "N/A" if copy.get("Size") is None else size_text(copy["Size"])
    users = ", ".join(copy["Services"] or copy["Tasks"])
    return Struct("*volume.volumeContext", fields | {"State": state, "UsedBy": users})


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
    help="Bind the volume to this node, and use the copy that it has.",
)
@click.argument("name", metavar="VOLUME", shell_complete=complete_from(volume_names))
@pass_client
def release(client: Client, name: str, node: str | None, force: bool) -> None:
    """Release a volume from its node, so that its tasks can start on another node.

    No data is copied or deleted.
    """
    path, request = f"{path_of(_KIND, name)}/release", {"Node": own_node(client, node or "")}
    with only_swarmd("release a volume"):
        if not force:
            plan = client.post(path, request | {"DryRun": True}).json()
            if not confirmed(_question(client, name, node, plan)):
                raise CliError(f"volume {name} was not released")
        client.post(path, request)
    echo(name)


def _question(client: Client, name: str, node: str | None, plan: Json) -> str:
    released = {copy["NodeID"]: copy["Hostname"] for copy in plan["Released"]}
    copies = [
        copy for found in _volumes(client) if found["Name"] == name for copy in found["Copies"]
    ]
    others = {c["NodeID"]: c["Hostname"] for c in copies if c["NodeID"] not in released}
    lines = [f"The data of {name} on {host} will no longer be used." for host in released.values()]
    if plan["NodeID"] in others:
        lines.append(f"Tasks will use the copy of {name} on {node}.")
    elif node:
        lines.append(
            f"No copy is known on {node}. If it has none, tasks start with an EMPTY volume."
        )
    elif others:
        hosts = ", ".join(others.values())
        lines.append(f"Tasks will start with an EMPTY volume, or with another copy (on {hosts}).")
        lines.append("Use --node to choose.")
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
                    f"wait until you run `swarmctl volume release {name}`"
                )
            elif copy["Services"]:
                warn(
                    f"WARNING: the volume {name} is on node {reference}, so the tasks of "
                    f"{', '.join(copy['Services'])} wait until the node is active again"
                )
