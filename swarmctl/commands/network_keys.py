"""`network rotate-keys`: replaces the gossip and IPsec keys. Docker has no such command."""

from __future__ import annotations

import time

import click

from swarmctl import output
from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import printable
from swarmctl.options import pass_client

POLL_SECONDS = 0.5
_PATH = "/swarmd/network/rotation"


@click.command("rotate-keys", cls=Command)
@click.option("-d", "--detach", is_flag=True, help="Exit without waiting for the rotation to end.")
@pass_client
def rotate_keys(client: Client, detach: bool) -> None:
    """Replace all keys that encrypt gossip and overlay networks.

    This takes about 15 seconds, and traffic continues. Removing a node does the same.
    """
    try:
        client.post(_PATH)
    except ApiError as error:
        if "page not found" not in error.message:
            raise
        raise CliError("this daemon is not swarmd: run the command on a swarmd manager") from None
    output.echo("Replacing the network keys.")
    if detach:
        return
    while (rotation := client.get(_PATH).json())["StepsLeft"]:
        time.sleep(POLL_SECONDS)
    output.echo("All network keys were replaced.")
    if absent := ", ".join(rotation["AbsentNodes"]):
        output.warn(printable(f"These nodes get the keys when they reach a manager: {absent}"))
