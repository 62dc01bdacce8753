"""The commands that read, write, move and remove the data of a volume on any node."""

from __future__ import annotations

import json
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client, Response
from swarmctl.commands.lookup import node_names, node_path, own_node, path_of, volume_names
from swarmctl.errors import CliError, ConnectError, only_swarmd
from swarmctl.humanize import printable
from swarmctl.options import complete_from, pass_client
from swarmctl.output import echo, is_terminal, warn
from swarmctl.polling import poll
from swarmctl.progress import ProgressLines
from swarmctl.prompt import confirmed
from swarmd.base.tarstream import FAILURE, TarError, TarParser
from swarmd.gocompat.units import size_text

Json = dict[str, Any]

_KIND = "swarmd/volume"  # its path is /swarmd/volumes
_READ_BYTES = 1 << 20
# tar accepts an archive that is truncated between two files. Appending this makes it fail.
_NO_HEADER = b"the export has failed\n".ljust(1024, b"!")
_CANNOT_BE_CANCELLED = (
    "A move cannot be cancelled, but it fails as soon as its target node is down or removed. The "
    "tasks then start again on the old node."
)
_PHASES = {
    "checking": "checking the nodes",
    "precopying": "copying while the tasks run",
    "copying": "copying the changes",
    "stopping": "stopping the tasks",
    "binding": "changing the binding",
    "discarding": "removing the unfinished copy",
}

_volume = click.argument("name", metavar="VOLUME", shell_complete=complete_from(volume_names))
_node = partial(click.option, metavar="NODE", shell_complete=complete_from(node_names))


@click.command(cls=Command)
@_node("--node", help="Export the copy on this node (default: the bound one).")
@click.option("--output", "-o", metavar="FILE", help="Write to a new file instead of STDOUT.")
@_volume
@pass_client
def export(client: Client, name: str, node: str | None, output: str | None) -> None:
    """Write the files of a volume as a tar archive, with owners, links, ACLs and attributes."""
    if not output and is_terminal(sys.stdout):
        raise CliError("an archive is not written to a terminal: use --output, or redirect it")
    with _destination(output) as file:
        with only_swarmd("export a volume"):
            query = {"node": own_node(client, node or "")}
            response = client.post(f"{path_of(_KIND, name)}/export", query=query)
        if writers := json.loads(response.headers.get("Swarmd-Volume-Writers", "[]")):
            warn(
                f"WARNING: {printable(', '.join(writers))} can write to {name} during the export, "
                "so the files may be inconsistent. Scale a database to 0 first"
            )
        _warn_left_out(json.loads(response.headers.get("Swarmd-Volume-Left-Out", "[]")))
        _save(response, file, name)


def _warn_left_out(names: list[str] | None) -> None:
    if names:
        warn("\n  ".join(["WARNING: swarmd does not copy the following:", *map(printable, names)]))


@contextmanager
def _destination(output: str | None) -> Iterator[IO[bytes]]:
    """Yield the output stream. A file gets its final name only if the block succeeds."""
    try:
        if not output:
            yield sys.stdout.buffer
            return
        path = Path(output)
        if os.path.lexists(path):
            raise CliError(f"{path} exists: remove it, or choose another name")
        handle, partial_name = tempfile.mkstemp(".partial", f".{path.name}.", path.parent)
        try:
            with open(handle, "wb") as file:
                yield file
                os.fsync(file.fileno())
            os.rename(partial_name, path)
        finally:
            Path(partial_name).unlink(missing_ok=True)
    except OSError as error:
        raise CliError(f"cannot write {output or 'the archive'}: {error.strerror}") from None


def _save(response: Response, file: IO[bytes], name: str) -> None:
    parser, chunk = TarParser(), b""
    try:
        for following in response.chunks():  # The last chunk may be an error instead of data.
            parser.feed(chunk)
            file.write(chunk)
            chunk = following
        parser.feed(chunk)
        file.write(chunk)
        parser.finish()
    except (ConnectError, TarError) as error:
        _, has_reason, text = chunk.rpartition(FAILURE)
        reason = printable(text[:1000].decode(errors="replace")) if has_reason else error
        raise CliError(
            f"the export of {name} was interrupted, and the archive is unusable: {reason}"
        ) from None
    finally:
        if not parser.is_complete and not parser.data_left:
            with suppress(OSError):
                file.write(_NO_HEADER)
        file.flush()


@click.command("import", cls=Command)
@click.option("--input", "-i", "path", metavar="FILE", help="Read from a file instead of STDIN.")
@_node("--node", help="Create the volume on this node (default: the bound one, or this manager).")
@click.option("--replace", is_flag=True, help="Replace the data of an existing volume.")
@_volume
@pass_client
def import_(client: Client, name: str, node: str | None, path: str | None, replace: bool) -> None:
    """Create a volume from a tar archive, and bind it to its node.

    With --replace, the old data stays until the new data is complete. No task may use the volume.
    """
    if not path and is_terminal(sys.stdin):
        raise CliError("an archive is not read from a terminal: use --input, or redirect it")
    query = {"node": own_node(client, node or "")} | ({"replace": "1"} if replace else {})
    with only_swarmd("import a volume"):
        reply = client.upload_stream(
            f"{path_of(_KIND, name)}/import", _read_chunks(path), query
        ).json()
    _warn_left_out(reply.get("LeftOut"))
    echo(printable(f"Volume {name} is imported, and bound to node {reply['Hostname']}."))


def _read_chunks(path: str | None) -> Iterator[bytes]:
    try:
        with open(path or sys.stdin.fileno(), "rb", buffering=0, closefd=bool(path)) as file:
            yield from iter(partial(file.read, _READ_BYTES), b"")
    except OSError as error:
        raise CliError(f"cannot read {path or 'the archive'}: {error.strerror}") from None


@click.command(cls=Command, aliases=["remove"])
@click.option("--force", "-f", is_flag=True, help="Do not prompt for confirmation.")
@_node("--node", help="Remove the copy on this node; needed if there are several.")
@_volume
@pass_client
def rm(client: Client, name: str, node: str | None, force: bool) -> None:
    """Delete one copy of a volume with its data, unless a task or container uses it.

    If the volume is bound to that copy, the binding is also removed.
    """
    path = path_of(_KIND, name)
    node_id = client.get(node_path(own_node(client, node))).json()["ID"] if node else ""
    with only_swarmd("remove a volume on another node"):
        copies = client.get(path, {"sizes": "1"}).json()["Copies"]
    chosen = [copy for copy in copies if node_id in ("", copy["NodeID"])]
    if len(chosen) != 1:
        hosts = ", ".join(copy["Hostname"] for copy in copies)
        raise CliError(printable(f"volume {name} is on {hosts}: choose one of them with --node"))
    [copy] = chosen
    question = f"WARNING! This deletes the data of {name} on {copy['Hostname']}."
    if copy.get("State") in ("newest", "in doubt"):
        question += " It may have data that NO OTHER COPY has."
    unbound = (
        f"{name} is then no longer bound there, and its services start with an EMPTY volume "
        "unless you import one or choose another copy."
    )
    if not force and not confirmed(
        printable(f"{question} {unbound}" if copy["Bound"] else question)
    ):
        raise CliError(f"volume {name} was not removed")
    client.delete(path, {"node": copy["NodeID"]})
    if force and copy["Bound"]:
        warn(f"WARNING: {unbound.replace(' then ', ' ')}")
    echo(name)


@click.command(cls=Command)
@click.option(
    "--detach", "-d", is_flag=True, help="Exit immediately instead of waiting for the move."
)
@_node("--from", "source", help="Move the copy on this node; needed if several are bound.")
@click.option("--quiet", "-q", is_flag=True, help="Suppress progress output.")
@_volume
@click.argument("node", metavar="NODE", shell_complete=complete_from(node_names))
@pass_client
def move(
    client: Client, name: str, node: str, source: str | None, detach: bool, quiet: bool
) -> None:
    """Move a volume to another node. Its tasks stop only while the last changes are copied.

    Volumes that a service mounts together move together. The old copies stay until you remove them.
    """
    id = _begin_move(client, name, own_node(client, source or ""), own_node(client, node))
    if detach:
        echo(name)
    else:
        _follow(client, id, f"`swarmctl volume move {name} {node}`", quiet)


def move_volumes_off(client: Client, reference: str, *, quiet: bool) -> None:
    """Move all volumes that bind services to a node, one group after the other."""
    node_id = client.get(node_path(own_node(client, reference))).json()["ID"]
    with only_swarmd("move volumes"):
        volumes = client.get("/swarmd/volumes").json()
    moved: list[str] = []
    for found in volumes:
        binds = (c["NodeID"] == node_id and c["Bound"] and c["Services"] for c in found["Copies"])
        if any(binds) and found["Name"] not in moved:
            id = _begin_move(client, found["Name"], node_id, "")
            moved += _follow(client, id, f"`swarmctl node drain --move-volumes {reference}`", quiet)


def _begin_move(client: Client, name: str, source: str, target: str) -> str:
    with only_swarmd("move a volume"):
        reply = client.post(f"{path_of(_KIND, name)}/move", {"From": source, "Node": target})
    return str(reply.json()["ID"])


def _follow(client: Client, id: str, command: str, quiet: bool) -> list[str]:
    """Show the progress of a move, and return its volumes. Raises `CliError` if it fails."""
    lines, state, shown = ProgressLines(sys.stdout, quiet=quiet), Json(), [""]

    def has_ended() -> bool:
        state.update(client.get(f"/swarmd/transfers/{id}").json())
        phase, total = state["Phase"], state["TotalBytes"]
        text = _PHASES.get(phase, str(phase))
        if phase in ("precopying", "copying"):  # What is sent is compressed.
            text += f" ({size_text(total)} in all, {size_text(state['Bytes'])} sent)"
        if state["Paused"]:
            text = "waiting for a swarmd manager to lead"
        if text != shown[0]:
            shown[0] = text
            lines.line(", ".join(state["Volumes"]), text)
        return phase in ("done", "failed")

    poll(has_ended, f"The move continues. {command} shows its progress.\n{_CANNOT_BE_CANCELLED}")
    source = state["From"]
    if state["Phase"] == "failed":
        error = printable(f"the move has failed, and the data stays on {source}: {state['Error']}")
        raise CliError(
            f"{error}\nNo task waits for the move now. You can repeat it, also to another node."
        )
    _warn_left_out(state.get("LeftOut"))
    for name in state["Volumes"]:
        text = f"Volume {name} is on node {state['To']}. Its old copy stays until you run"
        echo(printable(f"{text} `swarmctl volume rm {name} --node {source}`."))
    return list(state["Volumes"])
