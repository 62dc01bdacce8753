"""Backups of the swarm's state: create, verify, restore.

The passphrase never leaves this program. `archive` is imported where it is used, because its
libraries would slow the start of every other command.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.secretfile import only_one, read_secret
from swarmctl.errors import CliError, only_swarmd
from swarmctl.options import Options, address_options, pass_client, pass_options
from swarmctl.output import echo, warn

_passphrase_option = click.option(
    "--passphrase-file",
    metavar="FILE",
    help="File with the passphrase in its first line ('-': stdin).",
)
_unlock_key_option = click.option(
    "--unlock-key-file",
    metavar="FILE",
    help="File with the unlock key, if that was used ('-': stdin).",
)


@click.group(cls=Group)
def backup() -> None:
    """Manage backups of the swarm's state."""


@contextmanager
def _archive_errors() -> Iterator[None]:
    from swarmd.base.archive import ArchiveError

    try:
        yield
    except ArchiveError as error:
        raise CliError(error.message) from None


def _new_passphrase(client: Client, options: Options) -> tuple[str, str]:
    """Return the passphrase for a new backup, and its name: "passphrase" or "unlock key"."""
    if path := options["passphrase-file"]:
        if not (passphrase := read_secret(path)):
            raise CliError("the passphrase is empty")
        return passphrase, "passphrase"
    with only_swarmd("make backups"):  # /swarm/unlockkey would need a leader
        key = client.get("/swarmd/backup/unlockkey").json().get("UnlockKey")
    if not key:
        raise CliError(
            "specify how to protect the backup: --passphrase-file FILE, or --no-encryption.\n"
            "It holds every secret of the swarm. With autolock the unlock key is used by default."
        )
    return key, "unlock key"


@backup.command()
@_passphrase_option
@click.option(
    "--no-encryption",
    is_flag=True,
    help="Write the backup, including the swarm's secrets, unencrypted.",
)
@click.option("--force", "-f", is_flag=True, help="Replace FILE if it exists.")
@click.argument("path", metavar="FILE", type=click.Path(readable=False))
@pass_options
@pass_client
@_archive_errors()
def create(client: Client, options: Options, path: str) -> None:
    """Write the state of a running manager to a file."""
    # Imported here because it would add 10 ms to the start of every command.
    from swarmd.base.archive import files, unpack

    if os.path.exists(path) and not options["force"]:
        raise CliError(f"{path} exists; use --force to replace it")
    only_one(options, "passphrase-file", "no-encryption")
    passphrase, name = ("", "") if options["no-encryption"] else _new_passphrase(client, options)
    with only_swarmd("make backups"):
        data = client.call("POST", "/swarmd/backup").content()
    manifest = unpack(data).manifest  # also checks that it arrived complete
    files.write(path, files.encrypt(data, passphrase) if passphrase else data)
    protection = f"encrypted with the {name}" if passphrase else "not encrypted"
    echo(f"Backup of swarm {manifest['ClusterID']} written to {path}, {protection}.")
    if not passphrase:
        warn("WARNING: whoever reads this file has every secret of the swarm.")


@_archive_errors()
def _read(options: Options, path: str) -> tuple[bytes, Mapping[str, Any], str]:
    """Return a backup's decrypted bytes, its manifest, and the name of what decrypted it."""
    from swarmd.base.archive import files, unpack

    data = files.read(path)
    only_one(options, "passphrase-file", "unlock-key-file")
    if not files.is_encrypted(data):
        return data, unpack(data).manifest, "none"
    if options["unlock-key-file"]:
        passphrase, name = read_secret(options["unlock-key-file"]).strip(), "unlock key"
    elif options["passphrase-file"]:
        passphrase, name = read_secret(options["passphrase-file"]), "passphrase"
    else:
        raise CliError(
            "the backup is encrypted: give its passphrase by --passphrase-file, "
            "or the unlock key by --unlock-key-file"
        )
    data = files.decrypt(data, passphrase, name)
    return data, unpack(data).manifest, name


@backup.command()
@_passphrase_option
@_unlock_key_option
@click.argument("path", metavar="FILE", type=click.Path(readable=False))
@pass_options
def verify(options: Options, path: str) -> None:
    """Check that a backup is intact and can be opened. No daemon is needed."""
    _, facts, protection = _read(options, path)
    counts = facts.get("Objects") or {}
    objects = ", ".join(f"{count} {kind}" for kind, count in counts.items() if count)
    managers = ", ".join(manager.get("Addr", "") for manager in facts.get("Managers") or ())
    for label, value in (
        ("Created", facts.get("Created", "")),
        ("Encryption", protection),
        ("ClusterID", facts.get("ClusterID", "")),
        ("NodeID", f"{facts.get('NodeID', '')} ({facts.get('Hostname', '')})"),
        ("Managers", managers),
        ("Raft", f"index {facts.get('RaftIndex', 0)}, term {facts.get('RaftTerm', 0)}"),
        ("Autolock", str(bool(facts.get("Autolock"))).lower()),
        ("Objects", objects),
        ("Made by", f"swarmd {facts.get('SwarmdVersion', '')}"),
    ):
        echo(f"{label + ':':<12} {value}")
    echo("The backup is intact.")


@backup.command()
@address_options
@_passphrase_option
@_unlock_key_option
@click.option(
    "--keep-tokens", is_flag=True, help="Keep the backup's join tokens, even if revoked since."
)
@click.argument("path", metavar="FILE", type=click.Path(readable=False))
@pass_options
@pass_client
def restore(client: Client, options: Options, path: str) -> None:
    """Restore a swarm from a backup, with this node as its only manager."""
    data, manifest, _ = _read(options, path)
    flags = {"listen-addr": "listenAddr", "advertise-addr": "advertiseAddr"}
    flags["data-path-addr"] = "dataPathAddr"
    query = {flags[flag]: str(options[flag]) for flag in flags if flag in options.changed}
    if options["keep-tokens"]:
        query["keepTokens"] = "1"
    with only_swarmd("restore backups"):
        node_id = client.upload("/swarmd/backup/restore", data, query).json()
    echo(f"Swarm {manifest['ClusterID']} restored: node {node_id} is its only manager.")
    echo(
        "Keep the swarm's former managers off the network. Workers that know none of this\n"
        "node's addresses, and all other managers, have to leave and join again."
    )
    if options["keep-tokens"]:
        warn("WARNING: join tokens that were revoked or rotated since the backup are valid again.")
    else:
        echo("All join tokens of the backup are replaced or revoked: see 'swarmctl join-token'.")
    warn("WARNING: nodes that were removed since the backup are members again.")
    with suppress(CliError):  # the restore has still succeeded
        if names := [user["Name"] for user in client.get("/swarmd/users").json()]:
            listed = ", ".join(names)
            warn(f"WARNING: the backup's users are valid, even if revoked since: {listed}")
