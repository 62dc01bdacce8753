"""`swarmctl events`: print the events of the swarm as they happen."""

from __future__ import annotations

import time
from datetime import datetime, tzinfo
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.errors import CliError
from swarmctl.humanize import printable
from swarmctl.options import Filters, filter_option, filter_query, format_option, pass_client
from swarmctl.output import FUNCTIONS, TEMPLATE_EXIT_CODE
from swarmctl.schemas import EVENT, typed
from swarmd.gocompat.durations import SECOND, parse_duration
from swarmd.gocompat.strconv import quote
from swarmd.gocompat.template import Template, TemplateError
from swarmd.gocompat.times import parse_time, show_local_time


@click.command(cls=Command)
@filter_option()
@format_option()
@click.option("--since", default="", help="Show all events created since timestamp.")
@click.option("--until", default="", help="Stream events until this timestamp.")
@pass_client
def events(client: Client, filters: Filters, output_format: str, since: str, until: str) -> None:
    """Get real time events from the server."""
    form = output_format
    template = _template("{{json .}}" if form == "json" else form) if form else None
    entries = list(filter(None, filters))
    if not any(key == "scope" for key, _ in entries):
        entries.append(("scope", "swarm"))
    query = dict(filter_query(entries) or {})
    for name, text in (("since", since), ("until", until)):
        if text:
            query[name] = parse_since(text, time.time())
    for event in client.get("/events", query).objects():
        print(_line(event, template), flush=True)


def _template(form: str) -> Template:
    """Parse a template and try it on an empty event, so that a wrong field is refused early."""
    try:
        template = Template("", form, FUNCTIONS)
        template.run(typed({}, EVENT))
    except TemplateError as error:
        raise CliError(f"Error parsing format: {error}", TEMPLATE_EXIT_CODE) from None
    return template


def _line(event: dict[str, Any], template: Template | None) -> str:
    if template is not None:
        try:
            return template.run(typed(event, EVENT))
        except TemplateError as error:
            raise CliError(str(error)) from None
    nanos = event.get("timeNano") or event.get("time", 0) * SECOND
    actor = event.get("Actor") or {}
    line = f"{event.get('Type', '')} {event.get('Action', '')} {actor.get('ID', '')}"
    attributes = actor.get("Attributes") or {}
    if attributes:
        line += " (" + ", ".join(f"{key}={attributes[key]}" for key in sorted(attributes)) + ")"
    return printable(f"{show_local_time(nanos)} {line}" if nanos else line, keep="")


def parse_since(text: str, now: float) -> str:
    """Convert `10m`, an RFC 3339 date or Unix seconds to the API's "SECONDS[.NANOS]".

    `now` is seconds since the epoch. Raises `CliError` for any other text.
    Follows `docker events --since`.
    """
    try:
        if text != "0":
            return str(int(now - parse_duration(text) / SECOND))
    except ValueError:
        pass
    nanos = parse_time(text)
    if nanos is not None:
        return f"{nanos // SECOND}.{nanos % SECOND:09d}"
    whole, _, fraction = text.partition(".")
    if whole.isdigit() and (not fraction or fraction.isdigit()):
        return text
    try:
        date = datetime.fromisoformat(text.replace("Z", "+00:00"))
    except ValueError:
        raise CliError(f"failed to parse value as time or duration: {quote(text)}") from None
    if date.tzinfo is None:
        date = date.replace(tzinfo=_local())
    return f"{int(date.timestamp())}.{date.microsecond * 1000:09d}"


def _local() -> tzinfo | None:
    return datetime.fromtimestamp(time.time()).astimezone().tzinfo
