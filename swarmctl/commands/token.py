"""Join tokens that expire: create, ls, inspect, revoke, prune. Docker has no such commands."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.lookup import node_path, path_of, remove_each
from swarmctl.errors import CliError, only_swarmd
from swarmctl.humanize import ago, expiry
from swarmctl.options import (
    Options,
    availability_option,
    complete_from,
    format_option,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing, echo, parse, print_objects, print_typed, warn
from swarmctl.paramtypes import CIDRS, DURATION, LABEL, UINT32, pairs
from swarmd.gocompat.template import Struct
from swarmd.gocompat.times import ZERO_TIME

Token = dict[str, Any]

_KIND = "swarmd/token"  # its path is /swarmd/tokens
_TITLES = {
    "ID": "ID",
    "Role": "ROLE",
    "State": "STATE",
    "Expires": "EXPIRES",
    "Nodes": "NODES",
    "Description": "DESCRIPTION",
}
_LISTING = Listing({**_TITLES, "CreatedAt": "CREATED"}, _TITLES, {})


@click.group(cls=Group)
def token() -> None:
    """Manage join tokens that expire."""


def _ids(client: Client) -> list[str]:
    return sorted(token["ID"] for token in client.get("/swarmd/tokens").json()["Tokens"])


@token.command()
@availability_option()
@click.option("--description", default="", help="Description of the token.")
@click.option(
    "--ephemeral",
    type=DURATION,
    default=0,
    help="Remove a worker after it has been down for this long (s|m|h).",
)
@format_option()
@click.option(
    "--from", type=CIDRS, multiple=True, help="Networks that nodes may join from, in CIDR format."
)
@click.option("--hostname", default="", help='Pattern for the host names of workers ("web-*").')
@click.option("--label", "-l", type=LABEL, multiple=True, help="Node labels.")
@click.option("--quiet", "-q", is_flag=True, help="Only display the token.")
@click.option(
    "--role", default="worker", show_default=True, help="Role of the nodes (worker|manager)."
)
@click.option(
    "--ttl",
    type=DURATION,
    default="1h0m0s",
    show_default=True,
    help="Validity period of the token (s|m|h); 0 for no expiry (workers only).",
)
@click.option(
    "--uses",
    type=UINT32,
    default="1",
    show_default=True,
    help="Maximum number of nodes that can join with the token (0 for unlimited).",
)
@pass_options
@pass_client
def create(client: Client, options: Options) -> None:
    """Create a join token that expires, and print it once."""
    if options["role"] not in ("worker", "manager"):
        raise CliError(f"unknown role {options['role']}")
    request = {
        "Role": options["role"],
        "TTL": options["ttl"],
        "Uses": options["uses"],
        "Labels": pairs(options["label"]),
        "Availability": options["availability"],
        "Hostname": options["hostname"],
        "Networks": options["from"],
        "Ephemeral": options["ephemeral"],
        "Description": options["description"],
    }
    form = "{{json .}}" if options["format"] == "json" else options["format"]
    template = parse(form) if form else None
    with only_swarmd("create join tokens that expire"):
        made: Token = client.post("/swarmd/tokens", request).json()
    if options["quiet"]:
        echo(made["Token"])
    elif template is not None:
        print_typed(template, Struct("swarm.JoinToken", made, made))
    else:
        _print_commands(client, made)
    _warn(made)


def _print_commands(client: Client, made: Token) -> None:
    """Print the commands with which new nodes join. The token is not shown again later."""
    uses, role, text = made["Uses"], made["Role"], made["Token"]
    nodes = {0: f"any number of {role}s", 1: f"one {role}"}.get(uses, f"{uses} {role}s")
    when = expiry(made["ExpiresAt"], time.time())
    end = "does not expire" if made["ExpiresAt"] == ZERO_TIME else f"expires {when}"
    addr = _manager_address(client)
    echo(
        f"Join token {made['ID']} admits {nodes} and {end}.\n"
        "It is not shown again. Run one of these commands on the new node:\n\n"
        f"    swarmctl join --token {text} {addr}\n"
        f"    docker swarm join --token {text} {addr}\n"
    )


def _manager_address(client: Client) -> str:
    """Return the manager's address for new nodes.

    Never raises, because the token must be printed.
    """
    try:
        node_id = client.get("/info").json()["Swarm"]["NodeID"]
        return str(client.get(node_path(node_id)).json()["ManagerStatus"]["Addr"])
    except (CliError, KeyError):
        return "MANAGER:2377"


def _tokens(client: Client) -> list[Token]:
    with only_swarmd("list join tokens that expire"):
        response = client.get("/swarmd/tokens").json()
    _warn(response)
    found: list[Token] = response["Tokens"]
    return sorted(found, key=lambda token: str(token["CreatedAt"]))


def _warn(response: dict[str, Any]) -> None:
    for warning in response["Warnings"]:
        warn(f"WARNING: {warning}")


@token.command(aliases=["list"])
@list_format_option
@click.option("--quiet", "-q", is_flag=True, help="Only display IDs.")
@pass_client
def ls(client: Client, output_format: str, quiet: bool) -> None:
    """List join tokens that expire."""
    rows = [
        Struct(
            "token.tokenContext",
            {
                "ID": token["ID"],
                "Role": token["Role"],
                "State": token["State"],
                "Expires": expiry(token["ExpiresAt"], time.time()),
                "Nodes": f"{token['Used']}/{token['Uses'] or '-'}",
                "Description": token["Description"],
                "CreatedAt": ago(token["CreatedAt"], time.time()),
            },
        )
        for token in _tokens(client)
    ]
    _LISTING.print(rows, output_format, quiet)


@token.command()
@format_option("-f")
@click.argument(
    "references", nargs=-1, required=True, metavar="TOKEN_ID...", shell_complete=complete_from(_ids)
)
@pass_client
def inspect(client: Client, references: Sequence[str], output_format: str) -> None:
    """Display detailed information on one or more join tokens."""

    def fetch(reference: str) -> tuple[Struct, str]:
        raw = client.get(path_of(_KIND, reference)).text()
        found = json.loads(raw)
        return Struct("swarm.JoinToken", found, found), raw

    with only_swarmd("show join tokens that expire"):
        print_objects(references, output_format, fetch)


@token.command(aliases=["rm", "remove"])
@click.argument(
    "references", nargs=-1, required=True, metavar="TOKEN_ID...", shell_complete=complete_from(_ids)
)
@pass_client
def revoke(client: Client, references: Sequence[str]) -> None:
    """Revoke one or more join tokens; nodes that joined stay."""
    remove_each(client, _KIND, references)


@token.command()
@pass_client
def prune(client: Client) -> None:
    """Remove join tokens that can no longer be used."""
    for token in _tokens(client):
        if token["State"] != "valid":
            client.delete(path_of(_KIND, token["ID"]))
            echo(token["ID"])
