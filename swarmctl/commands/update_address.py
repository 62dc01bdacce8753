"""`swarmctl update-address`: change the address of a running manager."""

from __future__ import annotations

import socket

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.errors import only_swarmd
from swarmctl.options import complete_from, pass_client
from swarmctl.output import echo, warn


def _interfaces(_: Client) -> list[str]:
    """Return the names of this machine's interfaces, since the daemon usually runs on it."""
    return sorted(name for _, name in socket.if_nameindex() if name != "lo")


@click.command(cls=Command)
@click.option(
    "--force",
    "-f",
    is_flag=True,
    help="Change the address even if nodes would lose their only manager, or the manager cannot "
    "reach itself at the new address.",
)
@click.option(
    "--listen-addr",
    default="",
    help='Listen address (format: "<ip|interface>[:port]"); follows the advertised address by '
    "default.",
)
@click.argument("address", metavar="ADDR[:PORT]", shell_complete=complete_from(_interfaces))
@pass_client
def update_address(client: Client, address: str, force: bool, listen_addr: str) -> None:
    """Change the advertised address of this manager."""
    request = {
        "AdvertiseAddr": address,
        "ListenAddr": listen_addr,
        "Force": force,
    }
    with only_swarmd("change the address of a manager"):
        done = client.post("/swarmd/address", request).json()
    echo(
        f"Manager address updated: {done['AdvertiseAddr']}, it was {done['PreviousAddr']}.\n"
        f"Listening on {done['ListenAddr']}."
    )
    for warning in done.get("Warnings") or ():
        warn(f"WARNING: {warning}")
