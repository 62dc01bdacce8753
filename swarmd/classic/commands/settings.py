"""What several commands share: discovery options, printing errors, running until a signal."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, TypeVar

import click

from swarmd.base.aio import first_of, race
from swarmd.base.errors import InvalidArgument, SwarmError
from swarmd.classic.discovery.backends import DiscoverySettings
from swarmd.gocompat.durations import SECOND, parse_duration

F = TypeVar("F", bound=Callable[..., Any])
CA_OPTION = "token.cacertfile"


def hub_options(command: F) -> F:
    """Add the options about the discovery service to a command."""
    for add in (
        click.option(
            "--discovery-opt", multiple=True, help=f"discovery options ({CA_OPTION}=FILE)"
        ),
        click.option(
            "--discovery",
            "hub_url",
            default="",
            envvar="SWARM_DISCOVERY_URL",
            metavar="URL",
            help="discovery service for token://ID, such as https://HOST:PORT/v1",
        ),
    ):
        command = add(command)
    return command


discovery_argument = click.argument("discovery", required=False, default="", metavar="<discovery>")


def discovery_url(value: str, command: str) -> str:
    """Return the URL of the cluster's member list: `value`, or else SWARM_DISCOVERY.

    Raises `InvalidArgument` without either.
    """
    url = value or os.environ.get("SWARM_DISCOVERY", "")
    if not url:
        raise InvalidArgument(
            f"discovery required to {command} a cluster. See 'swarm {command} --help'."
        )
    return url


def discovery_settings(
    hub_url: str, options: Sequence[str], ttl_seconds: float = 0
) -> DiscoverySettings:
    """Return the discovery settings from the options. Raises `InvalidArgument`."""
    values: dict[str, str] = {}
    for option in options:
        key, equals, value = option.partition("=")
        if not equals:
            raise InvalidArgument("--discovery-opt must contain key=value strings")
        values[key] = value
    return DiscoverySettings(hub_url, int(ttl_seconds), values.get(CA_OPTION, ""))


def heartbeat_of(text: str) -> float:
    """Read the value of --heartbeat; returns seconds. Raises `InvalidArgument` below one second."""
    seconds = duration_option("heartbeat", text)
    if seconds < 1:
        raise InvalidArgument("--heartbeat should be at least one second")
    return seconds


def duration_option(name: str, text: str) -> float:
    """Read `text`, the value of option `name`, such as "1m30s"; returns seconds.

    Raises `InvalidArgument` with the option's name.
    """
    try:
        return parse_duration(text) / SECOND
    except ValueError as error:
        raise InvalidArgument(f"invalid --{name}: {error}") from None


@contextlib.contextmanager
def refusing() -> Iterator[None]:
    """Print a `SwarmError` or `OSError` of this block on standard error; raise `SystemExit(1)`."""
    try:
        yield
    except SwarmError as error:
        click.echo(error.message, err=True)
        raise SystemExit(1) from error
    except OSError as error:
        click.echo(str(error), err=True)
        raise SystemExit(1) from error


def run(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run `work` until it ends or a signal stops it.

    Raises the first error of `work`, taken out of its exception group.
    """

    async def until_signal() -> None:
        stop = asyncio.Event()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, stop.set)
        await race(work(), stop)

    try:
        asyncio.run(until_signal())
    except BaseExceptionGroup as group:
        raise first_of(group) from group
