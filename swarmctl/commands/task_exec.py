"""`task exec`: runs a command in a task on any node. Docker has no such command."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import fetch_service, node_path, path_of, swarmd_version
from swarmctl.commands.task_table import Names, Task, task_name
from swarmctl.commands.task_why import task_references
from swarmctl.errors import ApiError, CliError
from swarmctl.execstream import STDIN, ExecStream, terminal_size
from swarmctl.humanize import natural_key
from swarmctl.options import Options, complete_from, filter_query, pass_client, pass_options

# The statuses of a Docker Engine node, or one that cannot be reached through the manager.
_USE_SSH = (501, 503)
_HAS_PROCESS = ("running", "starting")


@click.command("exec", cls=Command, context_settings={"allow_interspersed_args": False})
@click.option(
    "--env", "-e", multiple=True, metavar="NAME[=VALUE]", help="Set environment variables."
)
@click.option("--interactive", "-i", is_flag=True, help="Pass standard input to the command.")
@click.option("--tty", "-t", is_flag=True, help="Allocate a pseudo-TTY.")
@click.option("--user", "-u", default="", metavar="USER[:GROUP]", help="Username or UID.")
@click.option("--workdir", "-w", default="", help="Working directory inside the container.")
@click.argument("reference", metavar="SERVICE|TASK", shell_complete=complete_from(task_references))
@click.argument("command", nargs=-1, required=True, metavar="COMMAND [ARG]...")
@pass_options
@pass_client
def task_exec(client: Client, options: Options, reference: str, command: Sequence[str]) -> None:
    """Run a command in a task, on whichever node it is.

    Specify a service (web: its first running task), a task's name (web.1; web.NODE for a global
    service) or a task's ID. Signals are passed on, and the exit code is the command's. The command
    is ended if the connection breaks.
    """
    command = command[1:] if command[0] == "--" else command
    if not command:
        raise CliError("no command given: try `swarmctl task exec -it web sh`")
    if options["tty"] and options["interactive"] and not os.isatty(STDIN):
        raise CliError("the input device is not a TTY")
    task, size = _find_task(client, reference), terminal_size() if options["tty"] else None
    body = {
        "Cmd": command,
        "Env": _environment(options["env"]),
        "User": options["user"],
        "WorkingDir": options["workdir"],
        "AttachStdin": options["interactive"],
        "Tty": options["tty"],
        "ConsoleSize": size,
    }
    try:
        connection, received = client.upgrade(f"/swarmd/tasks/{task['ID']}/exec", body)
    except UnicodeEncodeError:
        raise CliError("the command and its options must be valid UTF-8") from None
    except ApiError as error:
        if "page not found" in error.message:
            text = "this daemon cannot run commands in tasks: only swarmd can"
        elif error.code in _USE_SSH:
            text = error.message
        else:
            raise
        raise CliError(text + _ssh_hint(client, task, options, command)) from None
    try:
        code = ExecStream(connection, received, options["interactive"]).run(size)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CliError(f"the output cannot be written: {error.strerror}") from None
    if code:
        raise CliError(status=code)


def _environment(entries: Sequence[str]) -> list[str]:
    """A name without a value takes it from this program's environment, as in docker."""
    for entry in entries:
        if not entry.partition("=")[0]:
            raise CliError(f"invalid environment variable: {entry}: expected NAME=VALUE or NAME")
    return [
        entry if "=" in entry else f"{entry}={os.environ[entry]}"
        for entry in entries
        if "=" in entry or entry in os.environ
    ]


def _find_task(client: Client, reference: str) -> Task:
    name, _, place = reference.partition(".")
    try:
        service = fetch_service(client, name)
    except ApiError as error:
        if error.code != 404:
            raise
        return _by_id(client, reference)
    tasks = client.get("/tasks", filter_query((), service=service["ID"])).json() or []
    tasks = [task for task in tasks if task["Status"]["State"] in _HAS_PROCESS]
    nodes = {node["ID"]: node for node in client.get("/nodes").json()} if tasks else {}

    def rank(task: Task) -> tuple[Any, ...]:
        node = nodes.get(task["NodeID"], {})
        return (
            not swarmd_version(node) or node["Status"].get("State") != "ready",
            task["DesiredState"] not in ("running", "complete"),
            task["Status"]["State"] != "running",
            natural_key(_place(task)),
        )

    def is_named(task: Task) -> bool:
        host = nodes.get(task["NodeID"], {}).get("Description", {}).get("Hostname")
        own = _place(task)
        is_full_name = place.startswith(f"{own}.") and f"{own}.{task['ID']}".startswith(place)
        return place in ("", own) or is_full_name or (place == host and not task.get("Slot"))

    if found := [task for task in tasks if is_named(task)]:
        return min(found, key=rank)
    what = f"no task {reference} is running" if place else f"service {name} has no running task"
    raise CliError(f"{what}: see `swarmctl service ps {name}` and `swarmctl task why {name}`")


def _place(task: Task) -> str:
    return str(task.get("Slot") or task["NodeID"])


def _by_id(client: Client, reference: str) -> Task:
    try:
        task: Task = client.get(path_of("task", reference)).json()
    except ApiError as error:
        if error.code != 404:
            raise
        raise CliError(
            f"no such service or task: {reference}: give a service (web), a task's name (web.1) "
            "or a task's ID, as `swarmctl task ls` lists them"
        ) from None
    return task


def _ssh_hint(client: Client, task: Task, options: Options, command: Sequence[str]) -> str:
    """Return further lines for an error, with the ssh command that does the same; else ""."""
    try:
        node = client.get(node_path(task.get("NodeID", ""))).json()
    except CliError:
        return ""
    if node["Status"].get("State") == "down":
        return ""
    flags = "i" * options["interactive"] + "t" * options["tty"]
    docker = ["docker", "exec", *([f"-{flags}"] if flags else [])]
    for entry in options["env"]:
        docker += ["-e", entry]
    for flag, name in (("-u", "user"), ("-w", "workdir")):
        docker += [flag, options[name]] if options[name] else []
    docker += [f"{task_name(task, Names(client, resolve=True))}.{task['ID']}", *command]
    # The local shell removes one level of quotes, and the node's shell another.
    remote = shlex.join(docker)
    words = docker if remote == " ".join(docker) else [remote]
    ssh = ["ssh", *(["-t"] if options["tty"] else []), *_destination(node), *words]
    return f"\nRun it on the task's node instead:\n    {shlex.join(ssh)}"


def _destination(node: dict[str, Any]) -> list[str]:
    manager = (node.get("ManagerStatus") or {}).get("Addr", "").rpartition(":")[0].strip("[]")
    for text in (manager, node["Status"].get("Addr", "")):
        with suppress(ValueError):
            address = ip_address(text)
            if not address.is_unspecified and not address.is_loopback:
                return [text]
    # A node chooses its own host name, which must not become an option of ssh.
    return ["--", node.get("Description", {}).get("Hostname") or node["ID"]]
