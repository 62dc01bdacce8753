"""The group `swarmctl stack`. Flags, names and labels are those of `docker stack`."""

from __future__ import annotations

import queue
import sys
import threading
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.anonymous import warn_of_anonymous_volumes
from swarmctl.commands.lookup import path_of, swarmd_version
from swarmctl.commands.service import listing
from swarmctl.commands.service.logs import log_options, print_logs
from swarmctl.commands.task_table import print_tasks, task_table_options
from swarmctl.errors import ApiError, CliError, raise_all
from swarmctl.humanize import natural_key
from swarmctl.options import (
    Decorator,
    Filters,
    Options,
    combine,
    complete_from,
    filter_option,
    filter_query,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing, echo, warn
from swarmctl.paramtypes import CSV, DURATION
from swarmctl.stack import compose, release, revisions
from swarmctl.stack import deploy as calls
from swarmctl.stack.convert import convert
from swarmctl.stack.history import print_changes, print_revisions
from swarmctl.versions import stack_of
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.template import Struct

# A network is in use until the manager has marked the tasks of the removed services.
IN_USE_SECONDS = 10.0
_LISTING = Listing({"Name": "NAME", "Services": "SERVICES"}, ("Name", "Services"), {})

stack = Group("stack", help="Manage Swarm stacks.")
_source_options = combine(
    click.option(
        "--compose-file",
        "-c",
        type=CSV,
        multiple=True,
        help='Path to a Compose file, or "-" to read from stdin.  [default: compose.yaml]',
    ),
    click.option(
        "--env-file", multiple=True, metavar="FILE", help="Read variables from this file, not .env."
    ),
    click.option("--profile", multiple=True, help="Include the services of this profile."),
)


def _source(options: Options) -> compose.Source:
    files = options["compose-file"]
    stdin = sys.stdin.buffer.read() if "-" in files else b""
    return compose.Source(files, options["profile"], options["env-file"], stdin)


def _service_counts(client: Client) -> Counter[str]:
    services = client.get("/services", filter_query([("label", NAMESPACE_LABEL)])).json() or []
    return Counter(map(stack_of, services))


def _check_name(
    ctx: click.Context, param: click.Parameter, value: str | Sequence[str] | None
) -> object:
    for name in [value] if isinstance(value, str) else value or ():
        if not name.strip(" \t\n\"'"):
            raise CliError(f'invalid stack name: "{name}"')
    return value


def _stack_argument(name: str = "name", **settings: Any) -> Decorator[Any]:
    complete = complete_from(lambda client: sorted(_service_counts(client)))
    return click.argument(name, callback=_check_name, shell_complete=complete, **settings)


_release_options = combine(
    click.option("--detach", "-d", is_flag=True, help="Exit instead of waiting for the services."),
    click.option("--dry-run", is_flag=True, help="Print what would change, and change nothing."),
    click.option("--message", "-m", default="", help="Note to show in the stack's history."),
    click.option("--quiet", "-q", is_flag=True, help="Suppress progress output."),
    click.option(
        "--wait-timeout",
        type=DURATION,
        default="0s",
        help="Fail if the services have not come up in this time.  [default: no limit]",
    ),
    click.option(
        "--with-registry-auth",
        is_flag=True,
        help="Send registry authentication details to Swarm agents.",
    ),
)


def _settings(options: Options, *own: str) -> release.Settings:
    """Return the values of `_release_options`, and of the command's `own` options."""
    names = ("detach", "dry-run", "message", "quiet", "with-registry-auth", *own)
    values = {name.replace("-", "_"): options[name] for name in names}
    return release.Settings(timeout_seconds=options["wait-timeout"] / SECOND, **values)


@stack.command(aliases=["up"])
@_source_options
@click.option("--atomic", is_flag=True, help="Roll the whole stack back if a service fails.")
@click.option("--prune", is_flag=True, help="Prune services that are no longer referenced.")
@click.option(
    "--resolve-image",
    type=click.Choice(["always", "changed", "never"]),
    default="always",
    show_default=True,
    help="Query the registry to resolve image digest and supported platforms.",
)
@_release_options
@_stack_argument(metavar="[STACK]", required=False)
@pass_options
@pass_client
def deploy(client: Client, options: Options, name: str | None) -> None:
    """Deploy a new stack or update an existing stack.

    Without STACK, the name is the one in the file, else that of its directory.
    """
    settings = _settings(options, "atomic", "prune", "resolve-image")
    if settings.atomic and settings.detach:
        raise CliError("--atomic must wait for the services, so it cannot be used with --detach")
    nodes = client.get("/nodes").json() or []
    client.require("swarmctl stack deploy", (1, 41))
    elsewhere = len(nodes) > 1 or client.endpoint.scheme != "unix"
    project = compose.load(_source(options), name or "", find_relative_binds=elsewhere)
    api_version = tuple(map(int, client.api_version.split(".")))
    wanted = convert(project, api_version, has_docker_nodes=not all(map(swarmd_version, nodes)))
    release.execute(client, release.prepare_deploy(client, wanted, nodes, settings), settings)
    if any(map(swarmd_version, nodes)) and not settings.dry_run:
        warn_of_anonymous_volumes(client, [spec["Name"] for spec in wanted.services.values()])


@stack.command()
@click.option("--run-jobs", is_flag=True, help="Run the revision's jobs again, such as migrations.")
@_release_options
@_stack_argument(metavar="STACK")
@click.argument("revision", type=click.IntRange(1), required=False, metavar="[REVISION]")
@pass_options
@pass_client
def rollback(client: Client, options: Options, name: str, revision: int | None) -> None:
    """Restore all services of a stack to an earlier revision.

    REVISION defaults to the last good one before the current release. The services get back
    their images, settings, secrets and configs. Data in volumes is not touched.
    """
    settings = _settings(options, "run-jobs")
    revisions.require_history(client, name, "rollback")
    prepared = release.prepare_rollback(client, name, revision or 0, settings)
    release.execute(client, prepared, settings)


@stack.command()
@list_format_option
@_stack_argument(metavar="STACK")
@click.argument("numbers", type=click.IntRange(1), nargs=-1, metavar="[[FROM] TO]")
@pass_client
def history(client: Client, output_format: str, name: str, numbers: Sequence[int]) -> None:
    """List the revisions of a stack, or show what changed between two.

    With one number, show what that revision changed.
    """
    if len(numbers) > 2 or (numbers and output_format):
        raise click.UsageError("expected --format, one revision, or two revisions")
    found = revisions.require_history(client, name, "history")
    if numbers:
        print_changes(client, name, *(0, *numbers)[-2:])
    else:
        print_revisions(found, output_format)


@stack.command()
@_source_options
@click.option(
    "--skip-interpolation", is_flag=True, help="Skip interpolation and output only merged config."
)
@pass_options
def config(options: Options) -> None:
    """Output the final config file, after doing merges and interpolations."""
    source = _source(options)
    flags = ["--no-interpolate"] if options["skip-interpolation"] else []
    text = compose.run_config(source.arguments(), source.stdin, *flags)
    sys.stdout.write(compose.without_secrets(text))


@stack.command(aliases=["list"])
@list_format_option
@pass_client
def ls(client: Client, output_format: str) -> None:
    """List stacks."""
    counts = _service_counts(client)
    rows = [
        Struct("*formatter.stackContext", {"Name": name, "Services": str(counts[name])})
        for name in sorted(counts, key=natural_key)
    ]
    _LISTING.print(rows, output_format, quiet=False)


@stack.command()
@task_table_options
@_stack_argument(metavar="STACK")
@pass_options
@pass_client
def ps(client: Client, options: Options, name: str) -> None:
    """List the tasks in the stack."""
    tasks = calls.list_of(client, "task", name, *filter(None, options["filter"]))
    if not tasks:
        raise CliError(f"nothing found in stack: {name}")
    print_tasks(client, options, tasks, short=not options["no-trunc"])


@stack.command()
@filter_option()
@list_format_option
@click.option("--quiet", "-q", is_flag=True, help="Only display IDs.")
@_stack_argument(metavar="STACK")
@pass_client
def services(client: Client, filters: Filters, output_format: str, quiet: bool, name: str) -> None:
    """List the services in the stack."""
    found = listing.list_services(client, [*filters, ("label", f"{NAMESPACE_LABEL}={name}")], quiet)
    if found:
        listing.print_services(found, output_format, quiet)
    else:
        warn(f"Nothing found in stack: {name}")


@stack.command()
@log_options
@_stack_argument(metavar="STACK")
@click.argument("keys", nargs=-1, metavar="[SERVICE]...")
@pass_options
@pass_client
def logs(client: Client, options: Options, name: str, keys: Sequence[str]) -> None:
    """Fetch the logs of the stack's services, or of those named."""
    known = sorted(service["Spec"]["Name"] for service in calls.list_of(client, "service", name))
    if not known:
        raise CliError(f"nothing found in stack: {name}")
    chosen = [key if key in known else f"{name}_{key}" for key in keys] or known
    if missing := [service for service in chosen if service not in known]:
        raise CliError(f"no such service in stack {name}: {', '.join(missing)}")
    results: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()

    def copy(service: str) -> None:
        try:
            with closing(client.clone()) as own:
                print_logs(own, options, service, tty_as_raw=True)
            results.put(None)
        except CliError as error:
            results.put(CliError(f"{service}: {error.message}"))
        except Exception as error:  # raised again by the main thread
            results.put(error)

    for service in chosen:
        if options["follow"]:
            threading.Thread(target=copy, args=[service], daemon=True).start()
        else:
            copy(service)
    failed = False
    for _ in chosen:
        if isinstance(result := results.get(), CliError):
            warn(result.message)
            failed = True
        elif result is not None:
            raise result
    if failed:
        raise CliError


@stack.command(aliases=["remove", "down"])
@click.option(
    "--detach",
    "-d",
    is_flag=True,
    default=True,
    help="Do not wait for stack removal (default true).",
)
@_stack_argument("names", metavar="STACK...", nargs=-1, required=True)
@pass_client
def rm(client: Client, detach: bool, names: Sequence[str]) -> None:
    """Remove one or more stacks, with their revisions. Their volumes are kept."""
    errors = []
    for name in names:
        found = [
            (kind, stored.get("Spec", stored)["Name"], stored.get("ID") or stored["Id"])
            for kind in ("service", "secret", "config", "network")
            for stored in sorted(
                calls.list_of(client, kind, name),
                key=lambda stored: stored.get("Spec", stored)["Name"],
            )
        ]
        removed = [_remove(client, *target) for target in found]
        if not found:
            warn(f"Nothing found in stack: {name}")
        elif not all(removed):
            errors.append(CliError(f"failed to remove some resources from stack: {name}"))
        if all(removed):
            revisions.remove(client, name)
        while not detach and not errors and _has_live_tasks(client, name):
            time.sleep(calls.POLL_SECONDS)
    raise_all(errors)


def _remove(client: Client, kind: str, name: str, id: str) -> bool:
    echo(f"Removing {kind} {name}")
    deadline = time.monotonic() + IN_USE_SECONDS
    while True:
        try:
            client.delete(path_of(kind, id))
        except ApiError as error:
            if "in use by task" in error.message and time.monotonic() < deadline:
                time.sleep(calls.POLL_SECONDS)
                continue
            if error.code != 404:
                warn(f"Failed to remove {kind} {id}: {error.message}")
                return False
        return True


def _has_live_tasks(client: Client, name: str) -> bool:
    ended = ("complete", "shutdown", "failed", "rejected", "orphaned", "remove")
    nodes = client.get("/nodes").json() or []
    up = {node["ID"] for node in nodes if node["Status"].get("State") != "down"}
    tasks = calls.list_of(client, "task", name)
    return any(task["Status"]["State"] not in ended and task.get("NodeID") in up for task in tasks)
