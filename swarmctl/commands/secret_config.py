"""Commands for secrets and configs: create, rotate, ls, inspect, rm."""

from __future__ import annotations

import json
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands import rotation
from swarmctl.commands.inspect import inspect_command
from swarmctl.commands.lookup import path_of, remove_each
from swarmctl.errors import CliError
from swarmctl.humanize import ago, capitalised, natural_key
from swarmctl.options import (
    Filters,
    Options,
    complete_from,
    filter_option,
    filter_query,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing, echo
from swarmctl.paramtypes import LABEL, pairs
from swarmctl.schemas import CONFIG, SECRET, typed
from swarmd.gocompat.strconv import quote
from swarmd.gocompat.template import Struct, TemplateMethod
from swarmd.gocompat.times import show_time_string

# Maximum bytes read of a file: twice the limit of swarms, so that the daemon refuses a file that is
# too large with its own text. The rest is not read.
MAX_READ_BYTES = {"secret": 2 * 500 * 1024, "config": 2 * 1000 * 1024}


@click.group(cls=Group)
def secret() -> None:
    """Manage Swarm secrets."""


@click.group(cls=Group)
def config() -> None:
    """Manage Swarm configs."""


def _listing(kind: str) -> Listing:
    titles = {"ID": "ID", "Name": "NAME"} | ({"Driver": "DRIVER"} if kind == "secret" else {})
    titles |= {"CreatedAt": "CREATED", "UpdatedAt": "UPDATED"}
    return Listing({**titles, "Labels": "LABELS"}, titles, {}, label=True)


def _read(path: str, kind: str) -> bytes:
    if not path:
        raise CliError(f"{kind} file is required")
    name = "STDIN" if path == "-" else path
    try:
        if path == "-":
            data = sys.stdin.buffer.read(MAX_READ_BYTES[kind])
        else:
            with open(path, "rb") as file:
                data = file.read(MAX_READ_BYTES[kind])
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise CliError(f"error reading from {name}: open {name}: {reason}") from None
    if not data:
        raise CliError(f"error reading from {name}: data is empty")
    return data


@secret.command("create")
@click.option("--driver", "-d", default="", help="Secret driver.")
@click.option("--label", "-l", type=LABEL, multiple=True, help="Secret labels.")
@click.option("--template-driver", default="", help="Template driver.")
@click.argument("name", metavar="SECRET")
@click.argument("path", default="", metavar="[FILE|-]", type=click.Path(readable=False))
@pass_options
@pass_client
def create_secret(client: Client, options: Options, name: str, path: str) -> None:
    """Create a secret from a file or STDIN as content."""
    driver = options["driver"]
    if driver and path:
        raise CliError("When using secret driver secret data must be empty")
    _create(client, options, name, "secret", b"" if driver else _read(path, "secret"), driver)


@config.command("create")
@click.option("--label", "-l", type=LABEL, multiple=True, help="Config labels.")
@click.option("--template-driver", default="", help="Template driver.")
@click.argument("name", metavar="CONFIG")
@click.argument("path", metavar="FILE|-", type=click.Path(readable=False))
@pass_options
@pass_client
def create_config(client: Client, options: Options, name: str, path: str) -> None:
    """Create a config from a file or STDIN."""
    try:
        data = _read(path, "config")
    except CliError as error:
        raise CliError(f"Error reading content from {quote(path)}: {error.message}") from None
    _create(client, options, name, "config", data)


def _create(
    client: Client, options: Options, name: str, kind: str, data: bytes, driver: str = ""
) -> None:
    spec: dict[str, Any] = {"Name": name, "Labels": pairs(options["label"])}
    if data:
        spec["Data"] = b64encode(data).decode()
    if driver:
        spec["Driver"] = {"Name": driver}
    if options["template-driver"]:
        spec["Templating"] = {"Name": options["template-driver"]}
    echo(client.post(f"/{kind}s/create", spec).json()["ID"])


def _row(entry: dict[str, Any], kind: str, now: float) -> Struct:
    labels = entry["Spec"].get("Labels") or {}
    fields = {
        "ID": entry["ID"],
        "Name": entry["Spec"].get("Name", ""),
        "CreatedAt": ago(entry.get("CreatedAt", ""), now),
        "UpdatedAt": ago(entry.get("UpdatedAt", ""), now),
        "Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)),
        "Label": TemplateMethod(lambda name: labels.get(str(name), "")),
    }
    if kind == "secret":
        fields["Driver"] = (entry["Spec"].get("Driver") or {}).get("Name", "")
    return Struct(f"*{kind}.{kind}Context", fields)


def _fetch(client: Client, reference: str, kind: str) -> tuple[Struct, str]:
    raw = client.get(path_of(kind, reference)).text()
    return typed(json.loads(raw), SECRET if kind == "secret" else CONFIG), raw


def _pretty(entry: dict[str, Any], kind: str) -> str:
    """Return one object as human-readable text, in docker's exact layout."""
    spec, gap = entry["Spec"], " " * 14 if kind == "secret" else "\t\t\t"
    lines = [f"ID:{gap}{entry['ID']}", f"Name:{gap}{spec.get('Name', '')}"]
    labels = spec.get("Labels") or {}
    lines += ["Labels:"] * bool(labels)
    lines += [f" - {key}" + (f"={labels[key]}" * bool(labels[key])) for key in sorted(labels)]
    created, updated = (
        capitalised(show_time_string(entry[f"{word}At"])) for word in ("Created", "Updated")
    )
    if kind == "secret":
        lines.append(f"Driver:            {(spec.get('Driver') or {}).get('Name', '')}")
        return "\n".join([*lines, f"Created at:        {created}", f"Updated at:        {updated}"])
    data = b64decode(spec.get("Data") or "").decode("utf-8", "replace")
    lines += [f"Created at:            \t{created}", f"Updated at:            \t{updated}"]
    return "\n".join([*lines, "Data:", data])


def _names(kind: str) -> Callable[[Client], list[str]]:
    return lambda client: sorted(entry["Spec"]["Name"] for entry in client.get(f"/{kind}s").json())


def _add_common_commands(group: click.Group, kind: str) -> None:
    """Add rotate, ls, inspect and rm, which are the same for secrets and configs."""
    metavar, names = f"{kind.upper()}...", _names(kind)

    @group.command(
        help=f"Give a {kind} new content, and update the services that use it.\n\nThe new version "
        "is named NAME.v2, NAME.v3 and so on, and keeps its path in the containers. Old versions "
        "are removed when no rollback needs them. Run it again to complete a rotation."
    )
    @click.option("--detach", "-d", is_flag=True, help="Exit instead of waiting for the services.")
    @click.option("--quiet", "-q", is_flag=True, help="Suppress progress output.")
    @click.option(
        "--run-jobs", is_flag=True, help="Also update jobs without a schedule, which runs them."
    )
    @click.argument("name", metavar=kind.upper(), shell_complete=complete_from(names))
    @click.argument("path", metavar="FILE|-", type=click.Path(readable=False))
    @pass_options
    @pass_client
    def rotate(client: Client, options: Options, name: str, path: str) -> None:
        rotation.rotate(client, options, kind, name, _read(path, kind))

    @group.command(aliases=["list"], help=f"List {kind}s.")
    @filter_option()
    @list_format_option
    @click.option("--quiet", "-q", is_flag=True, help="Only display IDs.")
    @pass_client
    def ls(client: Client, filters: Filters, output_format: str, quiet: bool) -> None:
        found = client.get(f"/{kind}s", filter_query(filters)).json() or []
        found.sort(key=lambda entry: natural_key(entry["Spec"].get("Name", "")))
        now = time.time()
        _listing(kind).print([_row(entry, kind, now) for entry in found], output_format, quiet)

    @group.command(aliases=["remove"], help=f"Remove one or more {kind}s.")
    @click.argument(
        "references", nargs=-1, required=True, metavar=metavar, shell_complete=complete_from(names)
    )
    @pass_client
    def rm(client: Client, references: Sequence[str]) -> None:
        remove_each(client, kind, references)

    fetch = partial(_fetch, kind=kind)
    group.add_command(
        inspect_command(
            f"{kind}s", metavar, fetch, lambda _, entry: _pretty(entry, kind), names, raw_too=True
        )
    )


_add_common_commands(secret, "secret")
_add_common_commands(config, "config")
