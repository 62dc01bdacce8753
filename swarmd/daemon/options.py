"""Reads the settings from the command line, SWARMD_* variables and a TOML file.

The command line overrides the variables, and those override the file.
"""

from __future__ import annotations

import asyncio
import logging
import re
import sys
import tomllib
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import click

from swarmd.base import labels, logs
from swarmd.base.cron import parse_cron
from swarmd.base.errors import SwarmError
from swarmd.base.version import version_line
from swarmd.classic.discovery.server import parse_listen
from swarmd.cluster.access import users
from swarmd.cluster.access.principal import Principal, Role
from swarmd.daemon.backups.scheduler import read_passphrase
from swarmd.daemon.cleanup import clean_up
from swarmd.daemon.config import (
    BackupOptions,
    DaemonConfig,
    Discovery,
    TLSFiles,
    UIOptions,
    default_run_dir,
    default_state_dir,
)
from swarmd.daemon.handover import hand_over
from swarmd.daemon.run import main
from swarmd.engineapi.authentication import CertificateRoles
from swarmd.engineapi.listenertls import is_certifiable
from swarmd.transport.rpc.address import split

BACKUPS_KEPT = 7


def load_file(ctx: click.Context, _param: click.Parameter, path: str | None) -> str | None:
    """Use the values in the TOML file `path` as defaults. Unknown keys are an error.

    Raises `click.BadParameter` for those, and for a file that cannot be read.
    """
    if path is None:
        return None
    try:
        with open(path, "rb") as stream:
            values = tomllib.load(stream)
    except (OSError, tomllib.TOMLDecodeError) as error:
        raise click.BadParameter(str(error)) from error
    known = {p.name: p for p in ctx.command.params if p.name}
    defaults: dict[str, Any] = {}
    for key, value in values.items():
        name = {"host": "hosts", "hosts": "hosts"}.get(key, key.replace("-", "_"))
        if name not in known or name in ("config", "cleanup", "hand_over_to_units"):
            raise click.BadParameter(f"{path}: unknown key {key!r}")
        defaults[name] = [value] if known[name].multiple and isinstance(value, str) else value
    ctx.default_map = {**(ctx.default_map or {}), **defaults}
    return path


@click.command(
    context_settings={"auto_envvar_prefix": "SWARMD", "help_option_names": ["-h", "--help"]}
)
@click.option("--config", is_eager=True, callback=load_file, help="TOML file with these options.")
@click.option(
    "-H",
    "--host",
    "hosts",
    multiple=True,
    envvar="SWARMD_HOST",
    help="Socket(s) of the REST API: unix://PATH, or tcp://ADDR:PORT with mutual TLS.",
)
@click.option(
    "--state-dir", type=click.Path(path_type=Path), help="Directory for persistent state."
)
@click.option(
    "--run-dir",
    type=click.Path(path_type=Path),
    help="Directory for sockets and other runtime files.",
)
@click.option(
    "--engine",
    default="auto",
    show_default=True,
    metavar="auto|none|unix://PATH",
    help="Local Docker Engine to pass other requests to.",
)
@click.option("--hostname", default="", help="Name of this node (default: the host name).")
@click.option(
    "--advertise-addr",
    default="",
    help="Address that other nodes use to reach this one (IP or interface[:PORT]). It is the "
    "default for init. A manager switches to it at its next start.",
)
@click.option(
    "--gossip-listen",
    default="auto",
    show_default=True,
    metavar="auto|none|IP",
    help="Where this node listens for the gossip of overlay networks, on port 7946.",
)
@click.option(
    "--network-service",
    type=click.Choice(["auto", "none"]),
    default="auto",
    show_default=True,
    help="Whether to start and use the process for overlay networks and published ports.",
)
@click.option(
    labels.ALLOW_FLAG,
    multiple=True,
    metavar="NAME,...",
    help=f"Privileges that tasks on this node may request: {', '.join(labels.PRIVILEGES)}, or all.",
)
@click.option("--log-level", type=click.Choice(logs.LEVELS), default="info", show_default=True)
@click.option("--log-format", type=click.Choice(["text", "json"]), default="text")
@click.option("--pidfile", type=click.Path(path_type=Path), help="Path to the daemon's PID file.")
@click.option("--metrics-addr", default="", help="ADDR:PORT for Prometheus metrics.")
@click.option(
    "--backup-schedule",
    default="",
    metavar="CRON",
    help="Cron schedule for a manager's encrypted backups, such as '0 3 * * *' or @hourly.",
)
@click.option(
    "--backup-timezone",
    default="",
    metavar="ZONE",
    help="Time zone of --backup-schedule (default: UTC).",
)
@click.option(
    "--backup-dir",
    metavar="DIR",
    help="Directory for scheduled backups (default: backups in the state directory).",
)
@click.option(
    "--backup-keep", metavar="NUMBER", help=f"Number of backups to keep (default: {BACKUPS_KEPT})."
)
@click.option(
    "--backup-passphrase-file",
    metavar="FILE",
    help="File whose first line is the passphrase for backups (default: the unlock key of "
    "autolock).",
)
@click.option(
    "--tlscacert",
    type=click.Path(path_type=Path),
    help="Trust TCP clients with certificates signed by this CA.",
)
@click.option(
    "--tlscert", type=click.Path(path_type=Path), help="Path to your own TLS certificate for TCP."
)
@click.option("--tlskey", type=click.Path(path_type=Path), help="Private key for --tlscert.")
@click.option(
    "--tls-san",
    multiple=True,
    metavar="NAME|IP",
    help="Additional name or address for the certificate that the daemon generates for TCP.",
)
@click.option(
    "--tls-role",
    multiple=True,
    metavar="CN=ROLE[:STACK,...]",
    help="Role of the client of --tlscacert with this common name.",
)
@click.option(
    "--tls-default-role",
    type=click.Choice(["admin", "viewer", "none"]),
    default="admin",
    show_default=True,
    help="Role of the other clients of --tlscacert.",
)
@click.option("--ui-listen", default="", help="ADDR:PORT of the web UI, with mutual TLS.")
@click.option("--ui-allow-changes", is_flag=True, help="Let the web UI change the swarm.")
@click.option(
    "--discovery-listen", default="", help="ADDR:PORT of a discovery service for Swarm v1."
)
@click.option(
    "--discovery-tlscert",
    type=click.Path(path_type=Path),
    help="TLS certificate of the discovery service.",
)
@click.option(
    "--discovery-tlskey",
    type=click.Path(path_type=Path),
    help="Private key for --discovery-tlscert.",
)
@click.option(
    "--discovery-insecure",
    is_flag=True,
    help="Allow the discovery service on non-loopback addresses without TLS.",
)
@click.option(
    "--cleanup",
    is_flag=True,
    allow_from_autoenv=False,
    help="Remove the stopped node's task containers, networks, devices and firewall rules, and "
    "exit. Its state and its volumes stay.",
)
@click.option("--hand-over-to-units", is_flag=True, allow_from_autoenv=False, hidden=True)
@click.custom_version_option(lambda _: version_line("swarmd"), "-v", "--version")
def command(config: str | None, **options: Any) -> None:
    """Swarm manager and worker daemon."""
    settings = resolve(options)
    logs.setup(settings.log_level, settings.log_format)
    try:
        if options["cleanup"]:
            clean_up(settings)
        elif options["hand_over_to_units"]:
            hand_over()
        else:
            main(settings, reload_config)
    except SwarmError as error:
        logging.getLogger("swarmd").critical("%s", error)
        raise SystemExit(1) from error
    except (OSError, asyncio.CancelledError) as error:
        logging.getLogger("swarmd").critical("cannot run: %s", error)
        raise SystemExit(1) from error


def reload_config() -> DaemonConfig:
    """Read the settings again from command line, environment and file.

    Raises `click.ClickException` for settings that cannot be used.
    """
    with command.make_context("swarmd", sys.argv[1:]) as context:
        return resolve(context.params)


def resolve(options: dict[str, Any]) -> DaemonConfig:
    """Convert option values to a DaemonConfig.

    Raises `click.UsageError` if they contradict each other.
    """
    try:
        state_dir = options["state_dir"] or default_state_dir()
    except SwarmError as error:
        raise click.UsageError(error.message) from error
    run_dir = options["run_dir"] or default_run_dir(state_dir)
    hosts = tuple(options["hosts"])
    files = [options[name] for name in ("tlscacert", "tlscert", "tlskey")]
    if any(files) and not all(files):
        raise click.UsageError("--tlscacert, --tlscert and --tlskey must be specified together")
    for host in hosts:
        check_host(host)
    # Swarm users can neither create the first user nor unlock a manager, so another way to reach
    # the API is required.
    if not any(all(files) or host.startswith("unix://") for host in hosts):
        hosts = (f"unix://{run_dir}/swarmd.sock", *hosts)
    engine = options["engine"]
    if engine not in ("auto", "none") and not engine.startswith("unix://"):
        raise click.UsageError(f"--engine: expected auto, none or unix://PATH, not {engine!r}")
    return DaemonConfig(
        hosts=hosts,
        state_dir=state_dir,
        run_dir=run_dir,
        engine=engine,
        hostname=options["hostname"],
        log_level=options["log_level"],
        log_format=options["log_format"],
        pidfile=options["pidfile"],
        metrics_addr=options["metrics_addr"],
        tls=TLSFiles(*files) if all(files) else None,
        tls_names=check_names(options["tls_san"], has_files=all(files)),
        tls_roles=resolve_roles(options, has_files=all(files)),
        advertise_addr=options["advertise_addr"],
        gossip_listen=check_gossip(options["gossip_listen"]),
        network_service=options["network_service"],
        allow_privileges=check_privileges(options["allow_privileges"]),
        backup=resolve_backup(options, state_dir),
        discovery=resolve_discovery(options),
        ui=resolve_ui(options),
    )


def resolve_backup(options: dict[str, Any], state_dir: Path) -> BackupOptions | None:
    """Return the settings of scheduled backups, or None if there is no schedule.

    Raises `click.UsageError`. The directory is not checked: a manager must start while a network
    file system is away.
    """
    if not options["backup_schedule"]:
        for name in ("timezone", "dir", "keep", "passphrase-file"):
            if options[f"backup_{name.replace('-', '_')}"]:
                raise click.UsageError(
                    f"--backup-{name} needs a schedule, such as --backup-schedule '0 3 * * *'"
                )
        return None
    zone, keep = options["backup_timezone"] or "UTC", options["backup_keep"] or str(BACKUPS_KEPT)
    for flag, expression in (("timezone", "@daily"), ("schedule", options["backup_schedule"])):
        try:
            schedule = parse_cron(expression, zone)
        except ValueError as error:
            raise click.UsageError(f"--backup-{flag}: {error}") from None
    if not re.fullmatch(r"[1-9][0-9]{0,8}", keep):
        raise click.UsageError(
            f"--backup-keep: expected a number of backups, at least 1, such as 7, not {keep!r}"
        )
    directory = Path(options["backup_dir"] or state_dir / "backups").resolve()
    if directory.is_relative_to((state_dir / "swarm").resolve()):
        raise click.UsageError(
            f"--backup-dir: {directory} is deleted when the node leaves its swarm: choose another "
            "directory, such as /var/backups/swarmd"
        )
    passphrase_file = None
    if options["backup_passphrase_file"]:
        passphrase_file = Path(options["backup_passphrase_file"]).absolute()
        try:
            read_passphrase(passphrase_file)
        except SwarmError as error:
            raise click.UsageError(error.message) from None
    return BackupOptions(schedule, directory, int(keep), passphrase_file)


def check_names(values: tuple[str, ...], *, has_files: bool) -> tuple[str, ...]:
    """Return the names and addresses in the values of --tls-san. Raises `click.UsageError`."""
    names = tuple(name.strip() for value in values for name in value.split(","))
    if names and has_files:
        raise click.UsageError(
            "--tls-san: with --tlscert the daemon does not generate a certificate"
        )
    for name in names:
        if not is_certifiable(name):
            raise click.UsageError(f"--tls-san: expected a DNS name or an IP address, not {name!r}")
    return names


def resolve_roles(options: dict[str, Any], *, has_files: bool) -> CertificateRoles:
    """Return the rights of the clients of --tlscacert. Raises `click.UsageError`."""
    named: dict[str, Principal] = {}
    for value in options["tls_role"]:
        name, _, rights = value.rpartition("=")
        role, _, listed = rights.partition(":")
        stacks = tuple(listed.split(",")) if listed else ()
        if not name or name in named:
            raise click.UsageError(
                f"--tls-role {value}: expected CN=ROLE[:STACK,...], once for a CN"
            )
        try:
            named[name] = Principal(f"cert:{name}", users.parse_role(role), stacks)
            users.check_rights(named[name].role, stacks, ())
        except SwarmError as error:
            raise click.UsageError(f"--tls-role {value}: {error.message}") from error
    default = options["tls_default_role"]
    if (named or default != Role.ADMIN) and not has_files:
        raise click.UsageError(
            "--tls-role and --tls-default-role need --tlscacert: "
            "users have the role that `swarmctl user` gives them"
        )
    return CertificateRoles(named, None if default == "none" else Role(default))


def resolve_ui(options: dict[str, Any]) -> UIOptions | None:
    """Return the settings of the web UI, or None if it is not served.

    Raises `click.UsageError` if they are unsafe.
    """
    listen, changes = options["ui_listen"], options["ui_allow_changes"]
    if not listen:
        if changes:
            raise click.UsageError("--ui-allow-changes needs --ui-listen")
        return None
    try:
        split(listen)
    except SwarmError as error:
        raise click.UsageError(f"--ui-listen {error.message}") from error
    return UIOptions(listen, changes)


def resolve_discovery(options: dict[str, Any]) -> Discovery | None:
    """Return the settings of Swarm v1's discovery service, or None if it is not used.

    Raises `click.UsageError` if they are unsafe.
    """
    listen = options["discovery_listen"]
    cert, key = options["discovery_tlscert"], options["discovery_tlskey"]
    if not listen:
        if cert or key:
            raise click.UsageError("--discovery-tlscert and -tlskey need --discovery-listen")
        return None
    found = Discovery(listen, cert, key, options["discovery_insecure"])
    try:
        parse_listen(listen, str(cert or ""), str(key or ""), insecure=found.insecure)
    except SwarmError as error:
        raise click.UsageError(f"--discovery-listen {error.message}") from error
    return found


def check_privileges(values: tuple[str, ...]) -> tuple[str, ...]:
    """Return the names in the values of --allow-privileges. Raises `click.UsageError`."""
    names = {name.strip() for value in values for name in value.replace("_", "-").split(",")}
    if unknown := sorted(names - {"", "all", *labels.PRIVILEGES}):
        known = ", ".join(labels.PRIVILEGES)
        raise click.UsageError(f"{labels.ALLOW_FLAG}: expected {known} or all, not {unknown[0]!r}")
    return tuple(name for name in labels.PRIVILEGES if name in names or "all" in names)


def check_gossip(listen: str) -> str:
    """Check the option --gossip-listen and return it unchanged. Raises `click.UsageError`.

    Valid are "auto", "none" and IP addresses.
    """
    if listen not in ("auto", "none"):
        try:
            ip_address(listen)
        except ValueError:
            raise click.UsageError(
                f"--gossip-listen: expected auto, none or an IP address, not {listen!r}"
            ) from None
    return listen


def check_host(host: str) -> None:
    """Raise `click.UsageError` if `host` is not an address for the API."""
    if host.startswith("unix://") and len(host) > len("unix://"):
        return
    if host.startswith("tcp://"):
        try:
            split(host.removeprefix("tcp://"))
        except SwarmError as error:
            raise click.UsageError(f"-H {host}: {error.message}") from error
        return
    raise click.UsageError(f"-H {host}: expected unix://PATH or tcp://ADDR:PORT")
