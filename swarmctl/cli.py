"""The root of the command tree: global flags, the list of commands, and the exit status."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from swarmctl import COMMIT, __version__, contexts, helptext
from swarmctl.command import GlobalSettings, Group
from swarmctl.connect import Client, DaemonAddress, TLSPaths, choose_host, default_socket
from swarmctl.errors import CliError
from swarmctl.flags import Flag, Given
from swarmctl.human import printable
from swarmctl.kinds import BOOL, LIST, STRING

PROGRAM = "swarmctl"
DOCKER_HINT = 'Type "swarmctl" in place of "docker", which may talk to another daemon.'
_SWARM = "swarmctl.commands.swarm"
_JOINING = "swarmctl.commands.joining"

SWARM_SUMMARIES = {
    "ca": "Display and rotate the root CA",
    "init": "Initialize a swarm",
    "join": "Join a swarm as a node and/or manager",
    "join-token": "Manage join tokens",
    "leave": "Leave the swarm",
    "unlock": "Unlock swarm",
    "unlock-key": "Manage the unlock key",
    "update": "Update the swarm",
}
SWARM_SOURCES = {
    "ca": "swarmctl.commands.ca:CA",
    "init": f"{_JOINING}:INIT",
    "join": f"{_JOINING}:JOIN",
    "join-token": f"{_JOINING}:JOIN_TOKEN",
    "leave": f"{_JOINING}:LEAVE",
    "unlock": f"{_SWARM}:UNLOCK",
    "unlock-key": f"{_SWARM}:UNLOCK_KEY",
    "update": f"{_SWARM}:UPDATE",
}
GROUP_SUMMARIES = {
    "backup": "Manage backups of the swarm's state",
    "config": "Manage Swarm configs",
    "network": "Manage networks",
    "node": "Manage Swarm nodes",
    "secret": "Manage Swarm secrets",
    "service": "Manage Swarm services",
    "swarm": "Manage Swarm",
    "task": "List tasks, and explain why they wait",
    "token": "Manage join tokens that expire",
}
OTHER_SUMMARIES = {
    "audit": "Show who joined the swarm, what was refused, and what was changed",
    "completion": "Print a completion script for bash, zsh or fish",
    "events": "Get real time events from the server",
    "info": "Display system-wide information",
    "recover": "Show what is left of a swarm without quorum, and the way back",
    "ui": "Show the swarm as a page in the browser",
    "update-address": "Change the address this manager is known by",
    "version": "Show the version information",
}
SOURCES = {
    **SWARM_SOURCES,
    "audit": "swarmctl.commands.audit:AUDIT",
    "backup": "swarmctl.commands.groups:BACKUP",
    "completion": "swarmctl.commands.completion:COMPLETION",
    "config": "swarmctl.commands.groups:CONFIG",
    "events": "swarmctl.commands.events:EVENTS",
    "info": "swarmctl.commands.info:INFO",
    "network": "swarmctl.commands.groups:NETWORK",
    "node": "swarmctl.commands.groups:NODE",
    "recover": "swarmctl.commands.recover:RECOVER",
    "secret": "swarmctl.commands.groups:SECRET",
    "service": "swarmctl.commands.groups:SERVICE",
    "swarm": "swarmctl.commands.groups:SWARM",
    "system": "swarmctl.commands.groups:SYSTEM",
    "task": "swarmctl.commands.groups:TASK",
    "token": "swarmctl.commands.groups:TOKEN",
    "ui": "swarmctl.commands.ui:UI",
    "update-address": "swarmctl.commands.address:UPDATE_ADDRESS",
    "version": "swarmctl.commands.version:VERSION",
}
GLOBAL_FLAGS = (
    Flag(
        "context",
        STRING,
        "Name of the context to use to connect to the daemon (overrides DOCKER_HOST env var and "
        'default context set with "docker context use")',
        short="c",
        value="",
    ),
    Flag("debug", BOOL, "Enable debug mode", short="D", value=False),
    Flag("host", LIST, "Daemon socket to connect to", short="H"),
    Flag("tls", BOOL, "Use TLS; implied by --tlsverify", value=False),
    Flag("tlscacert", STRING, "Trust certs signed only by this CA", value=""),
    Flag("tlscert", STRING, "Path to TLS certificate file", value=""),
    Flag("tlskey", STRING, "Path to TLS key file", value=""),
    Flag("tlsverify", BOOL, "Use TLS and verify the remote", value=False),
    Flag("version", BOOL, "Print version information and quit", short="v", value=False),
)


def endpoint(values: Mapping[str, Any], env: Mapping[str, str]) -> DaemonAddress:
    """Return the daemon's address and TLS files.

    As in docker's client, they come from flags, the environment or a context.
    """
    hosts, named = list(values.get("host") or ()), values.get("context") or ""
    if hosts and named:
        raise CliError("conflicting options: cannot specify both --host and --context")
    has_host = bool(hosts or env.get("SWARMD_HOST") or env.get("DOCKER_HOST"))
    context = contexts.choose(named, has_host, default_socket(env, os.geteuid()), env)
    if context != contexts.DEFAULT:
        return _of_context(context, env)
    verify = bool(values.get("tlsverify") or env.get("DOCKER_TLS_VERIFY"))
    tls = verify or bool(values.get("tls") or env.get("DOCKER_TLS"))
    url = choose_host(hosts, env, os.geteuid(), tls)
    if not tls or not url.startswith("tcp://"):
        return DaemonAddress(url)
    folder = env.get("DOCKER_CERT_PATH") or contexts.settings_folder(env)
    given = [values.get(field) or "" for field in ("tlscacert", "tlscert", "tlskey")]
    return DaemonAddress(url, _tls_paths(folder, given, verify))


def _of_context(name: str, env: Mapping[str, str]) -> DaemonAddress:
    host, verify, folder = contexts.load(name, env)
    tls = bool(folder) or not verify
    url = choose_host([host], env, os.geteuid(), tls)
    if not tls or not url.startswith("tcp://"):
        return DaemonAddress(url, context=name)
    return DaemonAddress(url, _tls_paths(folder, ["", "", ""], verify), name)


def _tls_paths(folder: str, given: Sequence[str], verify: bool) -> TLSPaths:
    """Return the paths of CA, certificate and key: the `given` ones, else those in `folder`."""
    defaults = [os.path.join(folder, name) for name in ("ca.pem", "cert.pem", "key.pem")]
    found = [path if folder and os.path.exists(path) else "" for path in defaults]
    ca, cert, key = (path or default for path, default in zip(given, found, strict=True))
    return TLSPaths(ca, cert, key, verify)


class Root(Group):
    """The command `swarmctl` itself."""

    def __init__(self) -> None:
        shown = SWARM_SUMMARIES | GROUP_SUMMARIES | OTHER_SUMMARIES
        super().__init__(PROGRAM, "Manage a swarm", SOURCES, shown, GLOBAL_FLAGS)

    def prepare(self, ctx: click.Context, given: Given) -> None:
        """Store how to reach the daemon. No connection is made yet."""
        env = os.environ
        ctx.obj = GlobalSettings(
            lambda: Client(endpoint(given.values, env), env.get("DOCKER_API_VERSION", "")),
            debug=given["debug"],
        )
        ctx.call_on_close(ctx.obj.close)
        if given["version"] and not ctx.resilient_parsing:
            click.echo(f"{PROGRAM} version {__version__}, build {COMMIT}")
            ctx.exit()

    def usage_line(self, ctx: click.Context) -> str:
        """Return the usage line in docker's form."""
        return f"{PROGRAM} [OPTIONS] COMMAND [ARG...]"

    def unknown(self, ctx: click.Context, name: str) -> str:
        """Return the error for an unknown command. At the root it has no usage line."""
        return (
            f"{PROGRAM}: unknown command: {PROGRAM} {name}\n\n"
            f"Run '{PROGRAM} --help' for more information"
        )

    def get_help(self, ctx: click.Context) -> str:
        """Return the help, which lists groups, then commands for the swarm, then all others."""
        sections = [
            ("Management Commands", list(GROUP_SUMMARIES.items())),
            ("Swarm Commands", list(SWARM_SUMMARIES.items())),
            ("Commands", list(OTHER_SUMMARIES.items())),
        ]
        return helptext.group(PROGRAM, self.summary, sections, GLOBAL_FLAGS)


def run(words: Sequence[str]) -> int:
    """Run a command line. Returns the exit code. All errors are printed here."""
    root = Root()
    if "_SWARMCTL_COMPLETE" in os.environ:
        root.main(list(words), PROGRAM, complete_var="_SWARMCTL_COMPLETE")
    try:
        result = root.main(list(words), PROGRAM, standalone_mode=False)
    except CliError as error:
        if error.message:
            print(printable(error.message), file=sys.stderr)
        # Scripts match on docker's words, so only people get the hint.
        if 'use "docker swarm ' in error.message.lower() and sys.stderr.isatty():
            print(DOCKER_HINT, file=sys.stderr)
        return error.status
    except click.Abort:
        return 130
    return result if isinstance(result, int) else 0
