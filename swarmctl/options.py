"""Decorators for commands: the client, options that several commands share, and completion."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from swarmctl.client import Client
from swarmctl.endpoint import resolve_endpoint
from swarmctl.errors import CliError
from swarmctl.paramtypes import DURATION, EXTERNAL_CA, FILTER, INT, NODE_ADDR, UINT
from swarmd.gocompat.jsontext import encode

_F = TypeVar("_F", bound=Callable[..., Any])
Decorator = Callable[[_F], _F]
Completer = Callable[[click.Context, click.Parameter, str], list[str]]
Filters = Sequence[tuple[str, str] | None]
"""The values of `--filter`, as (name, value). None stands for an empty one, which is ignored."""

AVAILABILITIES = ("active", "pause", "drain")


class Options:
    """All options of a command that has too many for a parameter each.

    `options["limit-cpu"]` is the value of `--limit-cpu`; that of a repeatable option is one flat
    list. `changed` has the names of those that are on the command line.
    """

    def __init__(self, values: Mapping[str, Any], changed: Iterable[str] = ()) -> None:
        self._values, self.changed = values, set(changed)

    def __getitem__(self, name: str) -> Any:
        return self._values[name]


def pass_options(function: Callable[..., None]) -> Callable[..., None]:
    """Pass a command its options as one `Options`. Its arguments stay keyword parameters."""

    @functools.wraps(function)
    def wrapper(**params: Any) -> None:
        ctx = click.get_current_context()
        values, changed = {}, set()
        for param in ctx.command.params:
            if not isinstance(param, click.Option):
                continue
            name, value = max(param.opts, key=len).removeprefix("--"), params.pop(param.name)
            values[name] = _flatten(value) if param.multiple else value
            if ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
                changed.add(name)
        function(Options(values, changed), **params)

    return wrapper


def _flatten(uses: Iterable[Any]) -> list[Any]:
    return [item for use in uses for item in (use if isinstance(use, list) else [use])]


def pass_client(function: Callable[..., None]) -> Callable[..., None]:
    """Pass a `Client` for the daemon in the global options as a command's first argument."""

    @functools.wraps(function)
    def wrapper(*args: Any, **params: Any) -> None:
        with closing(_client(click.get_current_context())) as client:
            function(client, *args, **params)

    return wrapper


def _client(ctx: click.Context) -> Client:
    endpoint = resolve_endpoint(ctx.find_root().params, os.environ)
    return Client(endpoint, os.environ.get("DOCKER_API_VERSION", ""))


def complete_from(names: Callable[[Client], list[str]]) -> Completer:
    """Return a `shell_complete` function for names from the daemon. An error completes nothing."""

    def complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
        try:
            with closing(_client(ctx)) as client:
                return [name for name in names(client) if name.startswith(incomplete)]
        except CliError:
            return []

    return complete


def complete_words(*words: str) -> Completer:
    """Return a `shell_complete` function that offers `words`.

    Unlike `click.Choice` it accepts others too, so that the error is docker's or the daemon's.
    """
    return lambda ctx, param, incomplete: [word for word in words if word.startswith(incomplete)]


def combine(*decorators: Decorator[Any]) -> Decorator[Any]:
    """Return one decorator that declares several options, in this order."""
    return lambda function: functools.reduce(lambda f, add: add(f), reversed(decorators), function)


def format_option(*short: str, kinds: str = '"json" or a Go template') -> Decorator[Any]:
    """Declare `--format`, passed as `output_format`; "" without it. `kinds` is for the help."""
    return click.option(
        "--format", *short, "output_format", default="", help=f"Output format: {kinds}."
    )


def filter_option(help: str = "Filter output based on conditions provided.") -> Decorator[Any]:
    """Declare `-f, --filter`, passed as `filters`."""
    return click.option("--filter", "-f", "filters", type=FILTER, multiple=True, help=help)


def availability_option(default: str = "") -> Decorator[Any]:
    """Declare `--availability`."""
    return click.option(
        "--availability",
        default=default,
        show_default=bool(default),
        shell_complete=complete_words(*AVAILABILITIES),
        help='Availability of the node ("active", "pause", "drain").',
    )


list_format_option = format_option(
    kinds='"table" (default), "table TEMPLATE", "json" or a Go template'
)
address_options = combine(
    click.option(
        "--advertise-addr", default="", help='Advertised address (format: "<ip|interface>[:port]").'
    ),
    click.option(
        "--data-path-addr",
        default="",
        help='Address or interface to use for data path traffic (format: "<ip|interface>").',
    ),
    click.option(
        "--listen-addr",
        type=NODE_ADDR,
        default="0.0.0.0:2377",
        show_default=True,
        help='Listen address (format: "<ip|interface>[:port]").',
    ),
)
ca_options = combine(
    click.option(
        "--cert-expiry",
        type=DURATION,
        default="2160h0m0s",
        show_default=True,
        help="Validity period for node certificates (ns|us|ms|s|m|h).",
    ),
    click.option(
        "--external-ca",
        type=EXTERNAL_CA,
        multiple=True,
        help="Specifications of one or more certificate signing endpoints.",
    ),
)
spec_options = combine(
    ca_options,
    click.option(
        "--dispatcher-heartbeat",
        type=DURATION,
        default="5s",
        show_default=True,
        help="Dispatcher heartbeat period (ns|us|ms|s|m|h).",
    ),
    click.option(
        "--max-snapshots",
        type=UINT,
        default=0,
        help="Number of additional Raft snapshots to retain.",
    ),
    click.option(
        "--snapshot-interval",
        type=UINT,
        default="10000",
        show_default=True,
        help="Number of log entries between Raft snapshots.",
    ),
    click.option(
        "--task-history-limit",
        type=INT,
        default="5",
        show_default=True,
        help="Task history retention limit.",
    ),
)


def filter_query(entries: Filters, **more: str) -> Mapping[str, str] | None:
    """Return the query of a list call, `{"filters": '{"name":{"web":true}}'}`, or None if empty."""
    found: dict[str, dict[str, bool]] = {}
    for key, value in (*filter(None, entries), *more.items()):
        found.setdefault(key, {})[value] = True
    if not found:
        return None
    ordered = {key: dict(sorted(found[key].items())) for key in sorted(found)}
    return {"filters": encode(ordered)}
