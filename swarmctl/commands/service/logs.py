"""`service logs`: the output of a service's tasks, or of one task."""

from __future__ import annotations

import struct
import sys
import time
from collections.abc import Iterable, Iterator
from typing import BinaryIO, NamedTuple, TextIO
from urllib.parse import unquote_plus

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.events import parse_since
from swarmctl.commands.lookup import fetch_service, path_of, service_names
from swarmctl.commands.task_table import Names
from swarmctl.errors import ApiError, CliError
from swarmctl.humanize import printable, short_id
from swarmctl.options import Options, combine, complete_from, pass_client, pass_options

# Kinds of frames in a log stream.
_STDERR, _SYSTEM_ERROR = 2, 3
_CONTEXT = "com.docker.swarm."


class _LogSource(NamedTuple):
    """The service or task whose logs are requested."""

    path: str
    tty: bool
    number_width: int  # digits of the highest slot, so that the lines are aligned


def _source(client: Client, reference: str) -> _LogSource:
    try:
        spec = fetch_service(client, reference)["Spec"]
    except ApiError as error:
        if error.code != 404:
            raise
    else:
        replicas = (spec.get("Mode", {}).get("Replicated") or {}).get("Replicas")
        tty = (spec["TaskTemplate"].get("ContainerSpec") or {}).get("TTY", False)
        width = 1 if replicas is None else len(str(replicas))
        return _LogSource(path_of("service", reference), tty, width)
    try:
        task = client.get(path_of("task", reference)).json()
    except ApiError as error:
        if error.code != 404:
            raise
        raise CliError(f"no such task or service: {reference}") from None
    tty = (task["Spec"].get("ContainerSpec") or {}).get("TTY", False)
    return _LogSource(path_of("task", reference), tty, len(str(task.get("Slot", 0))))


log_options = combine(
    click.option("--details", is_flag=True, help="Show extra details provided to logs."),
    click.option("--follow", "-f", is_flag=True, help="Follow log output."),
    click.option("--no-resolve", is_flag=True, help="Do not map IDs to Names in output."),
    click.option("--no-task-ids", is_flag=True, help="Do not include task IDs in output."),
    click.option("--no-trunc", is_flag=True, help="Do not truncate output."),
    click.option("--raw", is_flag=True, help="Do not neatly format logs."),
    click.option(
        "--since",
        default="",
        help='Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for '
        "42 minutes).",
    ),
    click.option(
        "--tail",
        "-n",
        default="all",
        show_default=True,
        help="Number of lines to show from the end of the logs.",
    ),
    click.option("--timestamps", "-t", is_flag=True, help="Show timestamps."),
)


@click.command(cls=Command)
@log_options
@click.argument("reference", metavar="SERVICE|TASK", shell_complete=complete_from(service_names))
@pass_options
@pass_client
def logs(client: Client, options: Options, reference: str) -> None:
    """Fetch the logs of a service or task."""
    print_logs(client, options, reference)


def print_logs(
    client: Client, options: Options, reference: str, *, tty_as_raw: bool = False
) -> None:
    """Print the logs of a service or task by the `log_options`. Raises CliError.

    Logs of a service with a terminal have no prefixes, and need `--raw` or `tty_as_raw`.
    """
    source = _source(client, reference)
    if source.tty and not options["raw"] and not tty_as_raw:
        raise CliError("tty service logs only supported with --raw")
    query = {"stdout": "1", "stderr": "1", "tail": options["tail"]}
    if options["since"]:
        query["since"] = parse_since(options["since"], time.time())
    for name, wanted in (
        ("timestamps", options["timestamps"]),
        ("follow", options["follow"]),
        ("details", options["details"] or not (options["raw"] or source.tty)),  # name the task
    ):
        if wanted:
            query[name] = "1"
    chunks = client.get(f"{source.path}/logs", query).chunks()
    lookups = client.clone()
    try:
        if source.tty:
            for chunk in chunks:
                _write(sys.stdout, chunk)
            return
        prefixes = None if options["raw"] else Prefixes(lookups, options, source.number_width)
        for kind, line in frames(chunks):
            if kind == _SYSTEM_ERROR:
                text = line.decode("utf-8", "replace")
                raise CliError(f"error from daemon in stream: {text}")
            stream = sys.stderr if kind == _STDERR else sys.stdout
            _write(stream, line if prefixes is None else prefixes.line(line))
    finally:
        lookups.close()


def _write(stream: TextIO, data: bytes) -> None:
    binary: BinaryIO = stream.buffer
    binary.write(data)
    binary.flush()


def frames(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Split the daemon's log stream into frames. Yields the number of the stream and the content.

    A frame is the number (1: stdout, 2: stderr), three zeros, the length in 4 bytes, the content.
    """
    pending = b""
    for chunk in chunks:
        pending += chunk
        while len(pending) >= 8:
            kind, length = struct.unpack(">B3xI", pending[:8])
            if len(pending) < 8 + length:
                break
            yield kind, pending[8 : 8 + length]
            pending = pending[8 + length :]


class Prefixes:
    """Adds `service.slot.task@node    | ` to log lines. Each name is requested only once."""

    def __init__(self, client: Client, options: Options, number_width: int) -> None:
        self._client, self._options, self._width = client, options, number_width
        self._names = Names(client, not options["no-resolve"])
        self._known: dict[tuple[str, ...], bytes] = {}

    def line(self, line: bytes) -> bytes:
        """Replace the details in `[time] details text` by the names of the task and its node.

        Raises `CliError` if the details are malformed or lack an id.
        """
        stamped = 1 if self._options["timestamps"] else 0
        parts = line.split(b" ", 1 + stamped)
        if len(parts) < 2 + stamped:
            shown = printable(line.decode("utf-8", "replace"), keep="")
            raise CliError(f"invalid context in log message: {shown}")
        details = self._details(parts[stamped].decode("utf-8", "replace"))
        context = []
        for name in ("node", "service", "task"):
            if f"{_CONTEXT}{name}.id" not in details:
                raise CliError(f"missing {name} id in details: {details}")
            context.append(details.pop(f"{_CONTEXT}{name}.id"))
        out = b"".join(part + b" " for part in parts[:stamped]) + self._prefix(*context)
        if self._options["details"]:
            pairs = ",".join(f"{key}={details[key]}" for key in sorted(details))
            out += pairs.encode() + b" "
        return out + parts[-1]

    def _details(self, text: str) -> dict[str, str]:
        pairs = (pair.partition("=") for pair in text.split(",") if pair)
        return {unquote_plus(key): unquote_plus(value) for key, _, value in pairs}

    def _prefix(self, node: str, service: str, task: str) -> bytes:
        known = self._known.get((node, service, task))
        if known is None:
            slot = str(self._client.get(path_of("task", task)).json().get("Slot", 0))
            name = f"{self._names.service(service)}.{slot}"
            if not self._options["no-task-ids"]:
                name += f".{task if self._options['no-trunc'] else short_id(task)}"
            padding = " " * (self._width - len(slot))
            name = printable(f"{name}@{self._names.node(node)}", keep="")
            known = self._known[node, service, task] = f"{name}{padding}    | ".encode()
        return known
