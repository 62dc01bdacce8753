"""Networks: ls, inspect, create, rm, prune."""

from __future__ import annotations

import json
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.lookup import network_names, path_of
from swarmctl.commands.network_check import check
from swarmctl.commands.network_keys import rotate_keys
from swarmctl.commands.peers import peers
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import natural_key, short_id
from swarmctl.options import (
    Filters,
    Options,
    complete_from,
    filter_option,
    filter_query,
    format_option,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing, echo, print_objects, warn
from swarmctl.paramtypes import CSV, FILTER, KEY_VALUE, LABEL, pairs
from swarmctl.prompt import confirmed
from swarmctl.schemas import NETWORK, typed
from swarmd.gocompat.template import Struct, TemplateMethod
from swarmd.gocompat.times import ZERO_TIME, show_time_string

_LISTING = Listing(
    titles={
        "ID": "NETWORK ID",
        "Name": "NAME",
        "Driver": "DRIVER",
        "Scope": "SCOPE",
        "IPv4": "IPV4",
        "IPv6": "IPV6",
        "Internal": "INTERNAL",
        "Labels": "LABELS",
        "CreatedAt": "CREATED AT",
    },
    columns=("ID", "Name", "Driver", "Scope"),
    raw={"network_id": "ID", "name": "Name", "driver": "Driver", "scope": "Scope"},
    label=True,
)
_INGRESS_WARNING = (
    "WARNING! Before removing the routing-mesh network, make sure all the nodes in your swarm run "
    "the same docker engine version. Otherwise, removal may not be effective and functionality of "
    "newly create ingress networks will be impaired."
)
_PRUNE_WARNING = "WARNING! This will remove all custom networks not used by at least one container."


@click.group(cls=Group)
def network() -> None:
    """Manage networks."""


@network.command(aliases=["list"])
@filter_option('Provide filter values (e.g. "driver=bridge").')
@list_format_option
@click.option("--no-trunc", is_flag=True, help="Do not truncate the output.")
@click.option("--quiet", "-q", is_flag=True, help="Only display network IDs.")
@pass_client
def ls(client: Client, filters: Filters, output_format: str, no_trunc: bool, quiet: bool) -> None:
    """List networks."""
    networks = client.get("/networks", filter_query(filters)).json()
    networks.sort(key=lambda network: natural_key(network.get("Name", "")))
    rows = [_row(network, no_trunc) for network in networks]
    _LISTING.print(rows, output_format, quiet)


def _row(network: dict[str, Any], whole: bool) -> Struct:
    labels = network.get("Labels") or {}
    id = network.get("Id", "")
    return Struct(
        "*network.networkContext",
        {
            "ID": id if whole else short_id(id),
            "Name": network.get("Name", ""),
            "Driver": network.get("Driver", ""),
            "Scope": network.get("Scope", ""),
            "IPv4": str(bool(network.get("EnableIPv4"))).lower(),
            "IPv6": str(bool(network.get("EnableIPv6"))).lower(),
            "Internal": str(bool(network.get("Internal"))).lower(),
            "Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)),
            "Label": TemplateMethod(lambda name: labels.get(str(name), "")),
            "CreatedAt": show_time_string(network.get("Created") or ZERO_TIME),
        },
    )


@network.command()
@format_option("-f")
@click.option("--verbose", "-v", is_flag=True, help="Verbose output for diagnostics.")
@click.argument(
    "references",
    nargs=-1,
    required=True,
    metavar="NETWORK...",
    shell_complete=complete_from(network_names),
)
@pass_client
def inspect(client: Client, references: Sequence[str], output_format: str, verbose: bool) -> None:
    """Display detailed information on one or more networks."""
    query = {"verbose": "true"} if verbose else None

    def fetch(reference: str) -> tuple[Struct, str]:
        raw = client.get(path_of("network", reference), query).text()
        return typed(json.loads(raw), NETWORK), raw

    print_objects(references, output_format, fetch)


@network.command()
@click.option("--attachable", is_flag=True, help="Enable manual container attachment.")
@click.option(
    "--aux-address",
    type=KEY_VALUE,
    multiple=True,
    help="Auxiliary IPv4 or IPv6 addresses used by Network driver.",
)
@click.option("--config-from", default="", help="The network from which to copy the configuration.")
@click.option("--config-only", is_flag=True, help="Create a configuration only network.")
@click.option(
    "--driver", "-d", default="bridge", show_default=True, help="Driver to manage the Network."
)
@click.option(
    "--gateway", type=CSV, multiple=True, help="IPv4 or IPv6 Gateway for the master subnet."
)
@click.option("--ingress", is_flag=True, help="Create swarm routing-mesh network.")
@click.option("--internal", is_flag=True, help="Restrict external access to the network.")
@click.option("--ip-range", type=CSV, multiple=True, help="Allocate container ip from a sub-range.")
@click.option(
    "--ipam-driver", default="default", show_default=True, help="IP Address Management Driver."
)
@click.option("--ipam-opt", type=KEY_VALUE, multiple=True, help="Set IPAM driver specific options.")
@click.option(
    "--ipv4",
    is_flag=True,
    default=True,
    show_default="true",
    help="Enable or disable IPv4 address assignment.",
)
@click.option("--ipv6", is_flag=True, help="Enable or disable IPv6 address assignment.")
@click.option("--label", type=LABEL, multiple=True, help="Set metadata on a network.")
@click.option("--opt", "-o", type=KEY_VALUE, multiple=True, help="Set driver specific options.")
@click.option("--scope", default="", help="Control the network's scope.")
@click.option(
    "--subnet",
    type=CSV,
    multiple=True,
    help="Subnet in CIDR format that represents a network segment.",
)
@click.argument("name", metavar="NETWORK")
@pass_options
@pass_client
def create(client: Client, options: Options, name: str) -> None:
    """Create a network."""
    request: dict[str, Any] = {
        "Driver": options["driver"],
        "Scope": options["scope"],
        "IPAM": ipam(options),
        "Internal": options["internal"],
        "Attachable": options["attachable"],
        "Ingress": options["ingress"],
        "ConfigOnly": options["config-only"],
        "ConfigFrom": {"Network": options["config-from"]} if options["config-from"] else None,
        "Options": pairs(options["opt"]),
        "Labels": pairs(options["label"]),
        "Name": name,
    }
    for flag, field in (("ipv4", "EnableIPv4"), ("ipv6", "EnableIPv6")):
        if flag in options.changed:
            request[field] = options[flag]
    if not client.supports(1, 44):
        request["CheckDuplicate"] = True  # newer daemons always check for duplicates
    response = client.post("/networks/create", request).json()
    echo(response.get("Id", ""))


_Network = IPv4Network | IPv6Network
_Address = IPv4Address | IPv6Address


def _subnet(text: str) -> _Network:
    try:
        if "/" in text:
            return ip_network(text, strict=False)
    except ValueError:
        pass
    raise CliError(f"invalid subnet: invalid CIDR address: {text}")


def _address(text: str) -> _Address | None:
    head, slash, _ = text.partition("/")
    try:
        if slash:
            ip_network(text, strict=False)
        return ip_address(head)
    except ValueError:
        if slash:
            raise CliError(f"invalid CIDR address: {text}") from None
        return None


def _contains(subnet: str, text: str) -> bool:
    network, address = _subnet(subnet), _address(text)
    return address is not None and address.version == network.version and address in network


def ipam(options: Options) -> dict[str, Any]:
    """Return the network's IPAM settings: ranges, gateways and aux addresses by subnet.

    An invalid subnet is refused here only if a range or address has to be matched with it.
    Otherwise the daemon refuses it with its own text. Raises `CliError` for overlapping subnets,
    and for a range or address that fits no subnet.
    """
    subnets, ranges, gateways = options["subnet"], options["ip-range"], options["gateway"]
    if len(subnets) < len(ranges) or len(subnets) < len(gateways):
        raise CliError("every ip-range or gateway must have a corresponding subnet")
    configs: dict[str, dict[str, Any]] = {}
    for subnet in subnets:
        if any(_contains(subnet, other) or _contains(other, subnet) for other in configs):
            raise CliError("multiple overlapping subnet configuration is not supported")
        configs[subnet] = {"Subnet": subnet}
    for text in ranges:
        if "/" not in text:
            raise CliError(f"invalid CIDR address: {text}")
        _place(configs, "IPRange", "range", "ranges", text)
    for text in gateways:
        _place(configs, "Gateway", "gateway", "gateways", text)
    for key, text in sorted(pairs(options["aux-address"]).items()):
        homes = [config for subnet, config in configs.items() if _contains(subnet, text)]
        if not homes:
            raise CliError(f"no matching subnet for aux-address {text}")
        for config in homes:
            config.setdefault("AuxiliaryAddresses", {})[key] = text
    return {
        "Driver": options["ipam-driver"],
        "Options": pairs(options["ipam-opt"]),
        "Config": list(configs.values()),
    }


def _place(
    configs: dict[str, dict[str, Any]], field: str, word: str, words: str, text: str
) -> None:
    homes = [(subnet, config) for subnet, config in configs.items() if _contains(subnet, text)]
    if not homes:
        raise CliError(f"no matching subnet for {word} {text}")
    for subnet, config in homes:
        if field in config:
            where = "on" if word == "range" else "for"
            raise CliError(
                f"cannot configure multiple {words} ({text}, {config[field]}) {where} the same "
                f"subnet ({subnet})"
            )
        config[field] = text


@network.command(aliases=["remove"])
@click.option("--force", "-f", is_flag=True, help="Do not error if the network does not exist.")
@click.argument(
    "references",
    nargs=-1,
    required=True,
    metavar="NETWORK...",
    shell_complete=complete_from(network_names),
)
@pass_client
def rm(client: Client, references: Sequence[str], force: bool) -> None:
    """Remove one or more networks."""
    failed = False
    for name in references:
        path = path_of("network", name)
        if _is_ingress(client, path) and not confirmed(_INGRESS_WARNING):
            continue
        try:
            client.delete(path)
        except CliError as error:
            missing = isinstance(error, ApiError) and error.code == 404
            if not (missing and force):
                warn(error.message)
                failed = True
            continue
        echo(name)
    if failed:
        raise CliError("exit status 1")


def _is_ingress(client: Client, path: str) -> bool:
    try:
        return bool(client.get(path).json().get("Ingress"))
    except ApiError:
        return False


@network.command()
@click.option(
    "--filter",
    "filters",
    type=FILTER,
    multiple=True,
    help='Provide filter values (e.g. "until=<timestamp>").',
)
@click.option("--force", "-f", is_flag=True, help="Do not prompt for confirmation.")
@pass_client
def prune(client: Client, filters: Filters, force: bool) -> None:
    """Remove all unused networks."""
    if not force and not confirmed(_PRUNE_WARNING):
        return
    query = filter_query(filters)
    names = client.post("/networks/prune", query=query).json().get("NetworksDeleted")
    if names:
        echo("\n".join(["Deleted Networks:", *names, ""]))


network.add_command(check)
network.add_command(peers)
network.add_command(rotate_keys)
