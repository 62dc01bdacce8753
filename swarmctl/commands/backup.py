"""Backups of the swarm's state: create, verify, restore.

The passphrase never leaves this program.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from typing import TYPE_CHECKING, Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.secretfile import only_one, read_secret
from swarmctl.errors import CliError, only_swarmd
from swarmctl.options import Options, address_options, pass_client, pass_options
from swarmctl.output import echo, warn

if TYPE_CHECKING:
    from swarmd.base.archive import Bundle, Lock

_PRIVATE = 0o600


@click.group(cls=Group)
def backup() -> None:
    """Manage backups of the swarm's state."""


def _lock_for(client: Client, options: Options) -> Lock | None:
    """Return the encryption for the backup, or None if the user asked for an unencrypted one."""
    from swarmd.base import archive

    only_one(options, "passphrase-file", "no-encryption")
    if options["no-encryption"]:
        return None
    path = options["passphrase-file"]
    if path:
        return archive.from_passphrase(read_secret(path))
    with only_swarmd("make backups"):  # /swarm/unlockkey would need a leader
        key = client.get("/swarmd/backup/unlockkey").json().get("UnlockKey")
    if not key:
        raise CliError(
            "say how to protect the backup: --passphrase-file FILE, or --no-encryption.\n"
            "It holds every secret of the swarm. With autolock the unlock key is used by default."
        )
    return archive.from_unlock_key(key)


@backup.command()
@click.option(
    "--passphrase-file", default="", help="File with the passphrase in its first line ('-': stdin)."
)
@click.option("--no-encryption", is_flag=True, help="Write the swarm's secrets in clear.")
@click.option("--force", "-f", is_flag=True, help="Replace FILE if it exists.")
@click.argument("path", metavar="FILE", type=click.Path(readable=False))
@pass_options
@pass_client
def create(client: Client, options: Options, path: str) -> None:
    """Write the state of the manager asked to a file, while it runs."""
    from swarmd.base import archive

    if os.path.exists(path) and not options["force"]:
        raise CliError(f"{path} exists; use --force to replace it")
    with _explained():
        lock = _lock_for(client, options)
        with only_swarmd("make backups"):
            data = client.call("POST", "/swarmd/backup").content()
        bundle = archive.unpack(data)  # check that it arrived complete
        _write(path, [data] if lock is None else archive.seal(data, lock))
    protection = "not encrypted" if lock is None else f"encrypted with the {lock.kind.value}"
    echo(f"Backup of swarm {bundle.manifest['ClusterID']} written to {path}, {protection}.")
    if lock is None:
        warn("WARNING: whoever reads this file has every secret of the swarm.")


def _write(path: str, pieces: Any) -> None:
    """Write a file that only this user can read. It appears at `path` only when it is complete."""
    folder = os.path.dirname(path) or "."
    temporary = ""
    try:
        handle, temporary = tempfile.mkstemp(prefix=".swarmctl-", dir=folder)
        with os.fdopen(handle, "wb") as file:
            os.fchmod(handle, _PRIVATE)
            for piece in pieces:
                file.write(piece)
            file.flush()
            os.fsync(handle)
        os.replace(temporary, path)
        folder_handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(folder_handle)
        finally:
            os.close(folder_handle)
    except BaseException as error:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        if isinstance(error, OSError):
            raise CliError(f"cannot write {path}: {error.strerror or error}") from None
        raise


@contextlib.contextmanager
def _explained() -> Any:
    """Within a `with` block, turn errors about a backup's format into CliError."""
    from swarmd.base.archive import ArchiveError

    try:
        yield
    except ArchiveError as error:
        raise CliError(error.message) from None


def _read(options: Options, path: str) -> tuple[bytes, Bundle, str]:
    """Read and decrypt the backup at `path`.

    Returns its decrypted bytes, its parsed content, and the word for how it was encrypted.
    """
    from swarmd.base import archive

    try:
        with open(path, "rb") as file:
            data = file.read()
    except OSError as error:
        raise CliError(f"cannot read {path}: {error.strerror or error}") from None
    only_one(options, "passphrase-file", "unlock-key-file")
    with _explained():
        kind = archive.kind_of(data)
        if kind is archive.Protection.PASSPHRASE:
            if not options["passphrase-file"] and not options["unlock-key-file"]:
                raise CliError("the backup is encrypted: give its passphrase by --passphrase-file")
        elif kind is archive.Protection.UNLOCK_KEY and not options["unlock-key-file"]:
            raise CliError("the backup is encrypted: give the unlock key by --unlock-key-file")
        if kind is not archive.Protection.CLEAR:
            data = archive.open_sealed(data, _key_from(options))
        return data, archive.unpack(data), kind.value


def _key_from(options: Options) -> Lock:
    from swarmd.base import archive

    if options["unlock-key-file"]:
        return archive.from_unlock_key(read_secret(options["unlock-key-file"]))
    return archive.from_passphrase(read_secret(options["passphrase-file"]))


@backup.command()
@click.option(
    "--passphrase-file", default="", help="File with the passphrase in its first line ('-': stdin)."
)
@click.option(
    "--unlock-key-file", default="", help="File with the unlock key, if that was used ('-': stdin)."
)
@click.argument("path", metavar="FILE", type=click.Path(readable=False))
@pass_options
def verify(options: Options, path: str) -> None:
    """Check that a backup is whole and can be opened; needs no daemon."""
    _, bundle, protection = _read(options, path)
    facts = bundle.manifest
    counts = facts.get("Objects") or {}
    objects = ", ".join(f"{count} {kind}" for kind, count in counts.items() if count)
    managers = ", ".join(one.get("Addr", "") for one in facts.get("Managers") or ())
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
    echo("The backup is whole.")


@backup.command()
@address_options
@click.option(
    "--passphrase-file", default="", help="File with the passphrase in its first line ('-': stdin)."
)
@click.option(
    "--unlock-key-file", default="", help="File with the unlock key, if that was used ('-': stdin)."
)
@click.argument("path", metavar="FILE", type=click.Path(readable=False))
@pass_options
@pass_client
def restore(client: Client, options: Options, path: str) -> None:
    """Begin anew on this node with the state in a backup."""
    data, bundle, _ = _read(options, path)
    names = {"listen-addr": "listenAddr", "advertise-addr": "advertiseAddr"}
    names["data-path-addr"] = "dataPathAddr"
    query = {names[flag]: str(options[flag]) for flag in names if flag in options.changed}
    with only_swarmd("restore backups"):
        node_id = client.upload("/swarmd/backup/restore", data, query).json()
    echo(f"Swarm {bundle.manifest['ClusterID']} restored: node {node_id} is its only manager.")
    echo(
        "Keep the managers it had before off the network. Workers that know none of this\n"
        "node's addresses, and all other managers, have to leave and join again."
    )
