"""The swarm itself: init, join, join-token, leave, update, unlock, unlock-key."""

from __future__ import annotations

import contextlib
import getpass
import os
import sys
from collections.abc import Collection, Mapping
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import node_path, swarmd_version
from swarmctl.commands.secretfile import only_one, read_secret
from swarmctl.commands.token_rotation import INTERVAL_DEFAULT, INTERVAL_LABEL
from swarmctl.errors import ApiError, CliError, only_swarmd
from swarmctl.humanize import printable
from swarmctl.options import (
    AVAILABILITIES,
    Options,
    address_options,
    availability_option,
    complete_words,
    pass_client,
    pass_options,
    spec_options,
)
from swarmctl.output import echo, is_terminal, stdin_text, warn
from swarmctl.paramtypes import CIDRS, DURATION, UINT32
from swarmd.base.labels import TOKENS_FOR_ADMINS, VOLUME_BINDING_LABEL
from swarmd.gocompat.durations import show_duration
from swarmd.gocompat.strconv import quote

# Used without --token and --token-file. Other users cannot read a process's environment.
TOKEN_VARIABLE = "SWARMD_JOIN_TOKEN"
# The cluster label with the rule for permanent join tokens.
PERMANENT_LABEL = "swarmd.permanent-tokens"
_NO_ENGINE = (
    "WARNING: this node has no usable container engine, and gets no tasks until it has one. If an "
    "engine runs here, `swarmctl info` says why it is not used."
)
_OPEN_PORTS = (
    "Overlay networks and published ports need 7946/tcp, 7946/udp and 4789/udp between all nodes. "
    "Allow the package's profile on each node, with `ufw allow from SUBNET to any app swarmd` or "
    "with `firewall-cmd --permanent --add-rich-rule='rule family=ipv4 source address=SUBNET "
    "service name=swarmd accept' && firewall-cmd --reload`. Then run `swarmctl network check`."
)
_NO_ADDRESS = (
    "could not choose an IP address to advertise",
    "could not find the system's IP address",
)


def _empty_spec() -> dict[str, Any]:
    """Return a cluster spec without any values, as the docker CLI sends it."""
    return {
        "Labels": None,
        "Orchestration": {},
        "Raft": {"ElectionTick": 0, "HeartbeatTick": 0},
        "Dispatcher": {},
        "CAConfig": {},
        "TaskDefaults": {},
        "EncryptionConfig": {"AutoLockManagers": False},
    }


@click.command(cls=Command)
@address_options
@spec_options
@click.option(
    "--autolock",
    is_flag=True,
    help="Enable manager autolocking (requiring an unlock key to start a stopped manager).",
)
@availability_option("active")
@click.option(
    "--data-path-port",
    type=UINT32,
    default=0,
    help="Port number to use for data path traffic (1024 - 49151). If no value is set or is "
    "set to 0, the default port (4789) is used.",
)
@click.option(
    "--default-addr-pool", type=CIDRS, multiple=True, help="default address pool in CIDR format."
)
@click.option(
    "--default-addr-pool-mask-length",
    type=UINT32,
    default="24",
    show_default=True,
    help="default address pool subnet mask length.",
)
@click.option(
    "--force-new-cluster", is_flag=True, help="Force create a new cluster from current state."
)
@pass_options
@pass_client
def init(client: Client, options: Options) -> None:
    """Initialize a swarm."""
    spec = _empty_spec()
    wanted = _node_availability(options)
    _merge_spec(spec, options, None)
    request = {
        "ListenAddr": options["listen-addr"],
        "AdvertiseAddr": options["advertise-addr"],
        "DataPathAddr": options["data-path-addr"],
        "DataPathPort": options["data-path-port"],
        "ForceNewCluster": options["force-new-cluster"],
        "Spec": spec,
        "AutoLockManagers": options["autolock"],
        "Availability": wanted,
        "DefaultAddrPool": options["default-addr-pool"],
        "SubnetSize": options["default-addr-pool-mask-length"],
    }
    try:
        node_id = client.post("/swarm/init", request).json()
    except ApiError as error:
        if any(text in error.message for text in _NO_ADDRESS):
            raise CliError(f"{error.message} - specify one with --advertise-addr") from None
        raise
    echo(f"Swarm initialized: current node ({node_id}) is now a manager.\n")
    node = _print_join(client, node_id, "worker")
    echo(
        "To add a manager to this swarm, run 'swarmctl join-token manager' "
        "and follow the instructions."
    )
    if options["autolock"]:
        _print_unlock(client)
    if swarmd_version(node) and not node["Description"]["Engine"].get("EngineVersion"):
        warn(_NO_ENGINE)
    with contextlib.suppress(CliError):  # the swarm exists, so the command has succeeded
        _warn_of_networks(client.get("/info").json())


def _warn_of_networks(info: Mapping[str, Any]) -> None:
    """Print what this node lacks for overlay networks, if the daemon's /info says so."""
    for warning in (info.get("Swarm") or {}).get("Warnings") or ():
        if warning.startswith("WARNING: overlay networks"):
            warn(warning)


def _print_join(client: Client, node_id: str, role: str) -> dict[str, Any]:
    """Print the command with which other nodes join, and return this node.

    Prints nothing if this node is not a manager.
    """
    node: dict[str, Any] = client.get(node_path(node_id)).json()
    swarm = client.get("/swarm").json()
    if node.get("ManagerStatus") is None:
        return node
    token, addr = swarm["JoinTokens"][role.capitalize()], node["ManagerStatus"].get("Addr", "")
    echo(
        f"To add a {role} to this swarm, run the following command:\n\n"
        f"    swarmctl join --token {token} {addr}\n"
    )
    return node


def _token(options: Options) -> str:
    """Return the join token that the user gave by a flag, a file or the environment."""
    only_one(options, "token", "token-file")
    path = options["token-file"]
    if path.startswith("SWMTKN-"):
        raise CliError("--token-file expects the name of a file, not the token")
    if path:
        token = read_secret(path).strip()
        if not token:
            raise CliError("the token file is empty")
        return token
    if "token" in options.changed:
        return str(options["token"])
    return os.environ.get(TOKEN_VARIABLE, "").strip()


@click.command(cls=Command)
@address_options
@availability_option("active")
@click.option("--token", default="", help="Token for entry into the swarm.")
@click.option(
    "--token-file",
    default="",
    help='File with the token, "-" for standard input (default: $SWARMD_JOIN_TOKEN).',
)
@click.argument("address", metavar="HOST:PORT")
@pass_options
@pass_client
def join(client: Client, options: Options, address: str) -> None:
    """Join a swarm as a node and/or manager."""
    request = {
        "ListenAddr": options["listen-addr"],
        "AdvertiseAddr": options["advertise-addr"],
        "DataPathAddr": options["data-path-addr"],
        "RemoteAddrs": [address],
        "JoinToken": _token(options),
        "Availability": _node_availability(options),
    }
    joined = client.post("/swarm/join", request).json() or {}
    info = client.get("/info").json()
    role = "manager" if info["Swarm"]["ControlAvailable"] else "worker"
    echo(f"This node joined a swarm as a {role}.")
    for warning in joined.get("Warnings") or ():
        warn(f"WARNING: {warning}")
    _warn_of_networks(info)
    with contextlib.suppress(CliError):  # the node has joined; a Docker Engine lacks the path
        _warn_of_ports(client)


def _warn_of_ports(client: Client) -> None:
    """Print which ports of overlay networks are closed between this node and the swarm."""
    faults = client.get("/swarmd/network/check", {"only": "ports"}).json()
    for fault in faults:
        warn(printable(f"WARNING: {fault['Text']}", keep=""))
    if faults:
        warn(_OPEN_PORTS)


@click.command(cls=Command)
@click.option("--quiet", "-q", is_flag=True, help="Only display token.")
@click.option("--rotate", is_flag=True, help="Rotate join token.")
@click.argument(
    "role", metavar="(worker|manager)", shell_complete=complete_words("worker", "manager")
)
@pass_client
def join_token(client: Client, role: str, quiet: bool, rotate: bool) -> None:
    """Manage join tokens."""
    if role not in ("worker", "manager"):
        raise CliError(f"unknown role {role}")
    # Read the swarm first, so that a node outside a swarm gets the swarm's error.
    swarm = client.get("/swarm").json()
    rule = permanent_tokens(swarm)
    if rule == "deny":
        raise CliError(
            "the permanent join tokens of this swarm are turned off: "
            f"use 'swarmctl token create --role {role}'"
        )
    if swarm.get("JoinTokens", {}).get(role.capitalize()) == TOKENS_FOR_ADMINS:
        raise CliError("permission denied: join tokens need the role admin")
    if rotate:
        update_swarm(client, swarm, (role,))
        if not quiet:
            echo(f"Successfully rotated {role} join token.\n")
        swarm = client.get("/swarm").json()
    if quiet:
        echo(swarm["JoinTokens"][role.capitalize()])
        return
    info = client.get("/info").json()
    _print_join(client, info["Swarm"]["NodeID"], role)
    if rule == "warn":
        warn("WARNING: this token never expires; 'swarmctl token create' makes one that does")


def permanent_tokens(swarm: Mapping[str, Any]) -> str:
    """Return the rule for the two tokens that never expire: allow, warn or deny."""
    return str((swarm.get("Spec", {}).get("Labels") or {}).get(PERMANENT_LABEL, "allow"))


def update_swarm(client: Client, swarm: dict[str, Any], rotate: Collection[str] = ()) -> None:
    """Send the spec in `swarm`, which the caller has changed, to the daemon.

    `rotate` names the secrets to replace: worker, manager, unlock. `swarm` is the response of `GET
    /swarm`. Raises ApiError if the swarm has changed since.
    """
    query = {
        "version": str(swarm["Version"]["Index"]),
        "rotateWorkerToken": str("worker" in rotate).lower(),
        "rotateManagerToken": str("manager" in rotate).lower(),
        "rotateManagerUnlockKey": str("unlock" in rotate).lower(),
    }
    client.post("/swarm/update", swarm["Spec"], query)


@click.command(cls=Command)
@click.option(
    "--force", "-f", is_flag=True, help="Force this node to leave the swarm, ignoring warnings."
)
@pass_client
def leave(client: Client, force: bool) -> None:
    """Leave the swarm."""
    client.post("/swarm/leave", query={"force": "1"} if force else None)
    echo("Node left the swarm.")


@click.command(cls=Command)
@spec_options
@click.option("--autolock", is_flag=True, help="Change manager autolocking setting (true|false).")
@click.option(
    "--permanent-tokens",
    default="",
    shell_complete=complete_words("allow", "warn", "deny"),
    help="Whether nodes may join with the tokens of join-token, which never expire "
    "(allow|warn|deny).",
)
@click.option(
    "--token-rotation-interval",
    type=DURATION,
    default=INTERVAL_DEFAULT,
    show_default=True,
    help="Age of the join tokens (s|m|h) at which info reminds you to rotate them (0 to disable).",
)
@click.option(
    "--volume-binding",
    type=click.Choice(["on", "off"]),
    default="on",
    show_default=True,
    help="Keep tasks on the node that has their local volumes.",
)
@pass_options
@pass_client
def update(client: Client, options: Options) -> None:
    """Update the swarm."""
    if not options.changed:
        echo(click.get_current_context().get_help())
        return
    swarm = client.get("/swarm").json()
    spec = swarm["Spec"]
    locked_before = spec["EncryptionConfig"]["AutoLockManagers"]
    _merge_spec(spec, options, swarm.get("TLSInfo", {}).get("TrustRoot", ""))
    rotate: Collection[str] = ()
    if "permanent-tokens" in options.changed:
        rotate = _set_permanent_tokens(client, spec, options["permanent-tokens"])
    if "token-rotation-interval" in options.changed:
        _label(client, spec, INTERVAL_LABEL, show_duration(options["token-rotation-interval"]))
    if "volume-binding" in options.changed:
        with only_swarmd("bind tasks to their volumes"):
            client.get("/swarmd/volumes")
        label = {VOLUME_BINDING_LABEL: options["volume-binding"]}
        spec["Labels"] = (spec.get("Labels") or {}) | label
    update_swarm(client, swarm, rotate)
    echo("Swarm updated.")
    if spec["EncryptionConfig"]["AutoLockManagers"] and not locked_before:
        _print_unlock(client)


def _set_permanent_tokens(client: Client, spec: dict[str, Any], rule: str) -> tuple[str, ...]:
    """Store in the spec whether nodes may join with the tokens that never expire.

    Returns the roles whose tokens must be rotated: both if the user forbids such tokens.
    """
    if rule not in ("allow", "warn", "deny"):
        raise CliError(f'invalid rule "{rule}" for permanent tokens, use allow, warn or deny')
    _label(client, spec, PERMANENT_LABEL, rule)
    # Tokens that were copied before must also stop working while a Docker Engine manager leads.
    return ("worker", "manager") if rule == "deny" else ()


def _label(client: Client, spec: dict[str, Any], name: str, value: str) -> None:
    """Store a setting of swarmd in the spec, as a label.

    Raises CliError if the daemon is a Docker Engine, which would ignore the setting.
    """
    with only_swarmd("enforce rules for join tokens"):
        client.get("/swarmd/tokens")
    spec["Labels"] = {**(spec.get("Labels") or {}), name: value}


@click.command(cls=Command)
@pass_client
def unlock(client: Client) -> None:
    """Unlock swarm."""
    state = client.get("/info").json()["Swarm"]["LocalNodeState"]
    if state == "inactive":
        raise CliError("Error: This node is not part of a swarm")
    if state in ("pending", "active", "error"):
        raise CliError("Error: swarm is not locked")
    client.post("/swarm/unlock", {"UnlockKey": _read_key()})


def _read_key() -> str:
    """Prompt for the unlock key without showing it. From a pipe, read the first line."""
    if not is_terminal(sys.stdin):
        return stdin_text()
    try:
        return getpass.getpass("Enter unlock key: ")
    except EOFError:
        return ""


@click.command(cls=Command)
@click.option("--quiet", "-q", is_flag=True, help="Only display token.")
@click.option("--rotate", is_flag=True, help="Rotate unlock key.")
@pass_client
def unlock_key(client: Client, quiet: bool, rotate: bool) -> None:
    """Manage the unlock key."""
    if rotate:
        swarm = client.get("/swarm").json()
        if not swarm["Spec"]["EncryptionConfig"]["AutoLockManagers"]:
            raise CliError("cannot rotate because autolock is not turned on")
        update_swarm(client, swarm, rotate=("unlock",))
        if not quiet:
            echo("Successfully rotated manager unlock key.")
    key = _fetch_unlock_key(client)
    if not key:
        raise CliError("no unlock key is set")
    if quiet:
        echo(key)
    else:
        _print_unlock(client, key)


def _fetch_unlock_key(client: Client) -> str:
    """Ask the daemon for the swarm's unlock key; "" when autolock is off."""
    try:
        response = client.get("/swarm/unlockkey").json()
    except CliError as error:
        raise CliError(f"could not fetch unlock key: {error.message}") from None
    return str(response.get("UnlockKey") or "")


def _print_unlock(client: Client, key: str | None = None) -> None:
    """Print how to unlock a manager after a restart. Prints nothing if autolock is off.

    If `key` is None, the daemon is asked for the key.
    """
    key = _fetch_unlock_key(client) if key is None else key
    if key:
        echo(
            "To unlock a swarm manager after it restarts, run the `swarmctl unlock`\n"
            f"command and provide the following key:\n\n    {key}\n\n"
            "Remember to store this key in a password manager, since without it you\n"
            "will not be able to restart the manager."
        )


def _merge_spec(spec: dict[str, Any], options: Options, ca_cert: str | None) -> None:
    """Change a swarm's spec in place, by the flags that the user gave.

    External CAs without a certificate get `ca_cert`.
    """
    changes = (
        ("task-history-limit", "Orchestration", "TaskHistoryRetentionLimit"),
        ("dispatcher-heartbeat", "Dispatcher", "HeartbeatPeriod"),
        ("max-snapshots", "Raft", "KeepOldSnapshots"),
        ("snapshot-interval", "Raft", "SnapshotInterval"),
        ("autolock", "EncryptionConfig", "AutoLockManagers"),
    )
    for flag, section, field in changes:
        if flag in options.changed:
            spec.setdefault(section, {})[field] = options[flag]
    merge_ca(spec, options, ca_cert)


def merge_ca(spec: dict[str, Any], options: Options, ca_cert: str | None) -> None:
    """Apply the CA flags to a swarm's spec. External CAs without a certificate get `ca_cert`."""
    config = spec.setdefault("CAConfig", {})
    if "cert-expiry" in options.changed:
        config["NodeCertExpiry"] = options["cert-expiry"]
    if "external-ca" in options.changed:
        config["ExternalCAs"] = [
            {**entry, "CACert": entry["CACert"] or ca_cert or ""}
            for entry in options["external-ca"]
        ]


def _node_availability(options: Options) -> str:
    """Return the availability given at init or join; empty when not given."""
    if "availability" not in options.changed:
        return ""
    wanted = str(options["availability"]).lower()
    if wanted not in AVAILABILITIES:
        raise CliError(
            f"invalid availability {quote(options['availability'])}, "
            "only active, pause and drain are supported"
        )
    return wanted
