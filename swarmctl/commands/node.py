"""Nodes: ls, ps, inspect, update, drain, promote, demote, rm."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.inspect import inspect_command
from swarmctl.commands.lookup import node_names, node_path, own_node, remove_each, swarmd_version
from swarmctl.commands.moves import drain
from swarmctl.commands.node_pretty import pretty_node
from swarmctl.commands.task_table import Task, print_tasks, task_table_options
from swarmctl.commands.volume import warn_of_bound_volumes
from swarmctl.errors import CliError, raise_all
from swarmctl.humanize import capitalised, natural_key
from swarmctl.options import (
    Filters,
    Options,
    availability_option,
    complete_from,
    complete_words,
    filter_option,
    filter_query,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing, echo, warn
from swarmctl.paramtypes import pairs
from swarmctl.schemas import NODE, typed
from swarmd.gocompat.template import Struct

Node = dict[str, Any]

_TITLES = {
    "ID": "ID",
    "Self": "",
    "Hostname": "HOSTNAME",
    "Status": "STATUS",
    "Availability": "AVAILABILITY",
    "ManagerStatus": "MANAGER STATUS",
    "EngineVersion": "ENGINE VERSION",
    "TLSStatus": "TLS STATUS",
    "SwarmdVersion": "SWARMD VERSION",
}
_COLUMNS = (
    "{{.ID}} {{if .Self}}*{{else}} {{ end }}",
    *("Hostname", "Status", "Availability", "ManagerStatus", "EngineVersion"),
)
_RAW = {
    "node_id": "ID",
    "hostname": "Hostname",
    "status": "Status",
    "availability": "Availability",
    "manager_status": "ManagerStatus",
}


@click.group(cls=Group)
def node() -> None:
    """Manage Swarm nodes."""


@node.command(aliases=["list"])
@filter_option()
@list_format_option
@click.option("--quiet", "-q", is_flag=True, help="Only display IDs.")
@click.option(
    "--swarmd", is_flag=True, help="Also show the version of swarmd on nodes that run it."
)
@pass_client
def ls(client: Client, filters: Filters, output_format: str, quiet: bool, swarmd: bool) -> None:
    """List nodes in the swarm."""
    nodes = client.get("/nodes", filter_query(filters)).json()
    info: dict[str, Any] = {}
    if nodes and not quiet:
        info = client.get("/info").json().get("Swarm") or {}
    nodes.sort(key=lambda node: natural_key(node["Description"].get("Hostname", "")))
    # Docker's table and JSON stay as they are, unless the field is asked for.
    rows = [_row(node, info, swarmd or "SwarmdVersion" in output_format) for node in nodes]
    columns = (*_COLUMNS, "SwarmdVersion") if swarmd else _COLUMNS
    Listing(_TITLES, columns, _RAW).print(rows, output_format, quiet)
    if not (output_format or quiet):
        _warn_of_rejected(nodes)


def _warn_of_rejected(nodes: list[Node]) -> None:
    """Print why managers refused nodes that tried to join.

    Such nodes are in the list, but have no host name.
    """
    for node in nodes:
        status = node.get("Status", {})
        message, refused = status.get("Message"), status.get("State") == "down"
        if message and refused and status.get("Addr") and not node["Description"].get("Hostname"):
            warn(f"WARNING: node {node['ID']}: {message}")


def _row(node: Node, info: dict[str, Any], with_swarmd: bool) -> Struct:
    manager = node.get("ManagerStatus") or {}
    status = "leader" if manager.get("Leader") else manager.get("Reachability", "")
    description = node.get("Description", {})
    return Struct(
        "*node.nodeContext",
        {
            "ID": node["ID"],
            "Self": node["ID"] == info.get("NodeID"),
            "Hostname": description.get("Hostname", ""),
            "Status": capitalised(node.get("Status", {}).get("State", "")),
            "Availability": capitalised(node["Spec"].get("Availability", "")),
            "ManagerStatus": capitalised(status),
            "EngineVersion": description.get("Engine", {}).get("EngineVersion", ""),
            "TLSStatus": _tls_status(description, info),
            **({"SwarmdVersion": swarmd_version(node)} if with_swarmd else {}),
        },
    )


def _tls_status(description: dict[str, Any], info: dict[str, Any]) -> str:
    """Return "Ready" if the node's certificate comes from the cluster's current root.

    Otherwise "Needs Rotation", or "Unknown" if the root or the certificate's issuer is not known.
    """
    keys = ("TrustRoot", "CertIssuerSubject", "CertIssuerPublicKey")
    wanted = (info.get("Cluster") or {}).get("TLSInfo") or {}
    found = description.get("TLSInfo") or {}
    if not any(wanted.get(key) for key in keys) or not any(found.get(key) for key in keys):
        return "Unknown"
    same = all((wanted.get(key) or "") == (found.get(key) or "") for key in keys)
    return "Ready" if same else "Needs Rotation"


def _fetch(client: Client, reference: str) -> tuple[Struct, str]:
    raw = client.get(node_path(own_node(client, reference))).text()
    return typed(json.loads(raw), NODE), raw


_Change = Callable[[Node], bool]  # changes a node's spec in place; False: nothing to change


def _change_nodes(
    client: Client, references: Sequence[str], change: _Change, done: Callable[[str], str]
) -> None:
    for reference in references:
        node = client.get(node_path(reference)).json()
        if not change(node):
            continue
        query = {"version": str(node["Version"]["Index"])}
        client.post(f"{node_path(node['ID'])}/update", node["Spec"], query)
        echo(done(reference))


@node.command()
@availability_option()
@click.option("--label-add", multiple=True, help='Add or update a node label ("key=value").')
@click.option("--label-rm", multiple=True, help="Remove a node label if exists.")
@click.option(
    "--role",
    default="",
    shell_complete=complete_words("worker", "manager"),
    help='Role of the node ("worker", "manager").',
)
@click.argument("reference", metavar="NODE", shell_complete=complete_from(node_names))
@pass_options
@pass_client
def update(client: Client, options: Options, reference: str) -> None:
    """Update a node."""

    def change(node: Node) -> bool:
        spec = node["Spec"]
        for flag, field in (("role", "Role"), ("availability", "Availability")):
            if flag in options.changed:
                spec[field] = options[flag]
        labels = dict(spec.get("Labels") or {})
        labels.update(pairs(options["label-add"]))
        for key in options["label-rm"]:
            if key not in labels:
                raise CliError(f"key {key} doesn't exist in node's labels")
            del labels[key]
        spec["Labels"] = dict(sorted(labels.items()))
        return True

    _change_nodes(client, [reference], change, str)
    if options["availability"] == "drain":
        warn_of_bound_volumes(client, reference, "drained")


def _set_role(client: Client, references: Sequence[str], role: str, done: str) -> None:
    def change(node: Node) -> bool:
        if node["Spec"].get("Role") == role:
            echo(f"Node {node['ID']} is already a {role}.")
            return False
        node["Spec"]["Role"] = role
        return True

    _change_nodes(client, references, change, done.format)


@node.command()
@click.argument(
    "references",
    nargs=-1,
    required=True,
    metavar="NODE...",
    shell_complete=complete_from(node_names),
)
@pass_client
def promote(client: Client, references: Sequence[str]) -> None:
    """Promote one or more nodes to manager in the swarm."""
    _set_role(client, references, "manager", "Node {} promoted to a manager in the swarm.")


@node.command()
@click.argument(
    "references",
    nargs=-1,
    required=True,
    metavar="NODE...",
    shell_complete=complete_from(node_names),
)
@pass_client
def demote(client: Client, references: Sequence[str]) -> None:
    """Demote one or more nodes from manager in the swarm."""
    _set_role(client, references, "worker", "Manager {} demoted in the swarm.")


@node.command(aliases=["remove"])
@click.option("--force", "-f", is_flag=True, help="Force remove a node from the swarm.")
@click.argument(
    "references",
    nargs=-1,
    required=True,
    metavar="NODE...",
    shell_complete=complete_from(node_names),
)
@pass_client
def rm(client: Client, references: Sequence[str], force: bool) -> None:
    """Remove one or more nodes from the swarm."""
    errors = []
    for reference in references:
        try:
            remove_each(client, "node", [reference], {"force": "1"} if force else None)
            warn_of_bound_volumes(client, reference, "removed")
        except CliError as error:
            errors.append(error)
    raise_all(errors)


@node.command()
@task_table_options
@click.argument(
    "references", nargs=-1, metavar="[NODE]...", shell_complete=complete_from(node_names)
)
@pass_options
@pass_client
def ps(client: Client, options: Options, references: Sequence[str]) -> None:
    """List tasks running on one or more nodes, defaults to current node."""
    errors: list[CliError] = []
    tasks: list[Task] = []
    for reference in references or ["self"]:
        try:
            found = client.get(node_path(own_node(client, reference))).json()
            query = filter_query(options["filter"], node=found["ID"])
            tasks += client.get("/tasks", query).json()
        except CliError as error:
            errors.append(error)
    if tasks or not errors:
        print_tasks(client, options, tasks, short=not options["no-trunc"])
    raise_all(errors)


node.add_command(drain)
node.add_command(
    inspect_command(
        "nodes", "self|NODE...", _fetch, lambda _, found: pretty_node(found), node_names
    )
)
