"""`network check`: tests this node's overlay networks. Docker has no such command."""

from __future__ import annotations

import json

import click

from swarmctl import output
from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import network_names
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import printable
from swarmctl.options import complete_from, pass_client


@click.command(cls=Command)
@click.option(
    "--format",
    "output_format",
    type=click.Choice(["text", "json"]),
    default="text",
    help="Print plain text, or one JSON object for each finding.",
)
@click.argument(
    "reference", required=False, metavar="[NETWORK]", shell_complete=complete_from(network_names)
)
@pass_client
def check(client: Client, reference: str | None, output_format: str) -> None:
    """Test the ports, MTU, records and names of overlay networks from this node.

    The exit status is 1 if there is a fault. A manager finds more than a worker, since it knows
    which nodes and tasks there should be.
    """
    try:
        findings = client.get("/swarmd/network/check", {"network": reference or ""}).json()
    except ApiError as error:
        if "page not found" not in error.message:
            raise
        raise CliError("this daemon is not swarmd: run the check on a swarmd node") from None
    for finding in findings:
        if output_format == "json":
            output.echo(json.dumps(finding))
        else:
            level = "FAULT" if finding["Level"] == "fault" else finding["Level"]
            where = f"network {finding['Network']}: " if finding["Network"] else ""
            output.echo(printable(f"{level:8}{where}{finding['Text']}", keep=""))
    if faults := sum(finding["Level"] == "fault" for finding in findings):
        raise CliError("1 fault was found" if faults == 1 else f"{faults} faults were found")
