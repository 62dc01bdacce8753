"""The command `inspect` of nodes, services, secrets and configs."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.errors import CliError
from swarmctl.options import complete_from, format_option, pass_client
from swarmctl.output import echo, print_objects
from swarmd.gocompat.template import Struct


def inspect_command(
    plural: str,
    metavar: str,
    fetch: Callable[[Client, str], tuple[Struct, str]],
    describe: Callable[[Client, dict[str, Any]], str],
    names: Callable[[Client], list[str]],
    *,
    raw_too: bool = False,
) -> click.Command:
    """Make the `inspect` command for one kind of object.

    `fetch` returns the typed object and its JSON. `describe` returns the text for --pretty. With
    `raw_too`, a template that fails on the typed object is tried on the JSON.
    """

    @click.command(cls=Command, help=f"Display detailed information on one or more {plural}.")
    @format_option("-f")
    @click.option(
        "--pretty", is_flag=True, help="Print the information in a human friendly format."
    )
    @click.argument(
        "references", nargs=-1, required=True, metavar=metavar, shell_complete=complete_from(names)
    )
    @pass_client
    def inspect(
        client: Client, references: Sequence[str], output_format: str, pretty: bool
    ) -> None:
        form = _form(output_format, pretty, plural)
        if form != "pretty":
            print_objects(references, form, partial(fetch, client), raw_too=raw_too)
            return
        for reference in references:
            echo(describe(client, json.loads(fetch(client, reference)[1])))

    return inspect


def _form(form: str, pretty: bool, plural: str) -> str:
    """Return the value of --format, or "pretty" if --pretty is given.

    Raises CliError, with docker's text, if more follows "pretty" in --format. Services (`plural`)
    also refuse both flags together; for other objects --pretty wins.
    """
    word = "cannot"
    if plural == "services":
        word = "Cannot"
        if pretty and form:
            raise CliError("--format is incompatible with human friendly format")
    if pretty:
        return "pretty"
    if form.startswith("pretty") and form != "pretty":
        raise CliError(f"{word} supply extra formatting options to the pretty template")
    return form
