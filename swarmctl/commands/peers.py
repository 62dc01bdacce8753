"""`network peers`: the nodes in the gossip of overlay networks. Docker has no such command."""

from __future__ import annotations

from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import network_names, path_of
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import natural_key
from swarmctl.options import complete_from, list_format_option, pass_client
from swarmctl.output import Listing
from swarmd.gocompat.template import Struct

_TITLES = {"Hostname": "HOSTNAME", "Addr": "ADDRESS", "State": "STATE", "Networks": "NETWORKS"}
_RAW = {"hostname": "Hostname", "address": "Addr", "state": "State", "networks": "Networks"}
_LISTING = Listing(_TITLES, _TITLES, _RAW)


@click.command(cls=Command)
@list_format_option
@click.argument(
    "reference", required=False, metavar="[NETWORK]", shell_complete=complete_from(network_names)
)
@pass_client
def peers(client: Client, reference: str | None, output_format: str) -> None:
    """List the nodes that gossip about overlay networks, or those on one network."""
    network = client.get(path_of("network", reference)).json()["Id"] if reference else ""
    try:
        found: list[dict[str, Any]] = client.get("/swarmd/gossip").json()
    except ApiError as error:
        if "page not found" not in error.message:
            raise
        raise CliError(
            "this daemon is not swarmd: `network inspect --verbose NETWORK` lists its peers"
        ) from None
    rows = [peer for peer in found if not network or network in peer["Networks"]]
    rows.sort(key=lambda peer: (natural_key(peer["Hostname"]), natural_key(peer["Addr"])))
    _LISTING.print(map(_row, rows), output_format, False)


def _row(peer: dict[str, Any]) -> Struct:
    shown = {name: peer[name] for name in ("Hostname", "Addr", "State")}
    return Struct("swarmctl.peer", {**shown, "Networks": str(len(peer["Networks"]))})
