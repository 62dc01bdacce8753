"""The root command: global options, the list of commands, and exit codes."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

import click
from click.exceptions import NoArgsIsHelpError
from click.shell_completion import ShellComplete, get_completion_class

from swarmctl.clickext import Group
from swarmctl.errors import CliError
from swarmctl.output import echo, warn

PROGRAM = "swarmctl"
DOCKER_HINT = 'Type "swarmctl" in place of "docker", which may talk to another daemon.'
# Without -H, docker would ask the engine, which is in no swarm and advises to start a second one.
DOCKER_COMMANDS = ("container", "exec", "image", "run")
DOCKER_COMMAND_HINT = (
    "docker has that command. Point it at swarmd, which forwards the request to the engine:\n"
    "    docker -H unix:///run/swarmd/swarmd.sock ..."
)
EXEC_HINT = "For a task on any node: swarmctl task exec -it SERVICE sh"
RESTART_HINT = "Use `swarmctl service update --force SERVICE`, which replaces its tasks in turn."
# Hints for commands that users often try but that do not exist, by group and name.
COMMAND_HINTS = {
    ("swarmctl", "logs"): "Use `swarmctl service logs SERVICE` or `swarmctl stack logs STACK`.",
    ("swarmctl", "ps"): "Use `swarmctl task ls` for all tasks, or `swarmctl service ps SERVICE`.",
    ("swarmctl", "restart"): RESTART_HINT,
    ("service", "restart"): RESTART_HINT,
    ("stack", "restart"): RESTART_HINT,
}
INVALID_OPTION_EXIT_CODE = 125

SWARM_COMMANDS = {
    "ca": "swarmctl.commands.ca:ca",
    "init": "swarmctl.commands.swarm:init",
    "join": "swarmctl.commands.swarm:join",
    "join-token": "swarmctl.commands.swarm:join_token",
    "leave": "swarmctl.commands.swarm:leave",
    "unlock": "swarmctl.commands.swarm:unlock",
    "unlock-key": "swarmctl.commands.swarm:unlock_key",
    "update": "swarmctl.commands.swarm:update",
}
COMMANDS = {
    **SWARM_COMMANDS,  # `swarmctl init` is short for `swarmctl swarm init`
    "audit": "swarmctl.commands.audit:audit",
    "backup": "swarmctl.commands.backup:backup",
    "config": "swarmctl.commands.secret_config:config",
    "events": "swarmctl.commands.events:events",
    "info": "swarmctl.commands.info:info",
    "network": "swarmctl.commands.network:network",
    "node": "swarmctl.commands.node:node",
    "preflight": "swarmctl.commands.preflight:preflight",
    "recover": "swarmctl.commands.recover:recover",
    "secret": "swarmctl.commands.secret_config:secret",
    "service": "swarmctl.commands.service.group:service",
    "stack": "swarmctl.stack.commands:stack",
    "stats": "swarmctl.commands.stats:stats",
    "system": "swarmctl.commands.system:system",
    "task": "swarmctl.commands.task:task",
    "token": "swarmctl.commands.token:token",
    "ui": "swarmctl.commands.ui:ui",
    "update-address": "swarmctl.commands.update_address:update_address",
    "user": "swarmctl.commands.user:user",
    "version": "swarmctl.commands.version:version",
    "volume": "swarmctl.commands.volume:volume",
}


def _version(_: click.Context) -> str:
    from swarmd.base.version import version_line  # its imports would delay every command

    return version_line(PROGRAM)


@click.group(
    PROGRAM, cls=Group, lazy=COMMANDS, context_settings={"help_option_names": ["-h", "--help"]}
)
@click.option(
    "--context",
    "-c",
    help="Name of the context to use to connect to the daemon (overrides DOCKER_HOST and the "
    'default context set with "docker context use").',
)
@click.option("--debug", "-D", is_flag=True, help="Enable debug mode.")
@click.option("--host", "-H", multiple=True, help="Daemon socket to connect to.")
@click.option("--tls", is_flag=True, help="Use TLS; implied by --tlsverify.")
@click.option("--tlscacert", metavar="FILE", help="Trust certs signed only by this CA.")
@click.option("--tlscert", metavar="FILE", help="Path to TLS certificate file.")
@click.option("--tlskey", metavar="FILE", help="Path to TLS key file.")
@click.option("--tlsverify", is_flag=True, help="Use TLS and verify the remote.")
@click.custom_version_option(_version, "--version", "-v")
def cli(**_: object) -> None:
    """Manage a swarm."""
    # `options.pass_client` reads these options when a command needs the daemon.


@cli.command("help")
@click.argument("names", nargs=-1, metavar="[COMMAND]...")
@click.pass_context
def show_help(ctx: click.Context, names: Sequence[str]) -> None:
    """Show the help of a command."""
    ctx = ctx.find_root()
    for name in names:
        if not isinstance(ctx.command, click.Group):
            ctx.fail(f"No such command {name!r}.")
        _, command, _ = ctx.command.resolve_command(ctx, [name])
        assert command is not None
        ctx = click.Context(command, ctx, name)
    echo(ctx.get_help())


@cli.command()
@click.argument("shell", type=click.Choice(["bash", "fish", "zsh"]))
def completion(shell: str) -> None:
    """Print a completion script for bash, zsh or fish."""
    completer = get_completion_class(shell)
    assert completer is not None
    # The bash class would first check the bash of this machine, where the script may never run.
    echo(ShellComplete.source(completer(cli, {}, PROGRAM, "_SWARMCTL_COMPLETE")))


cli.add_command(Group("swarm", lazy=SWARM_COMMANDS, help="Manage Swarm."))


def main(args: Sequence[str] | None = None) -> int:
    """Run one command line, print its error if it has one, and return the exit code.

    The codes are docker's: 125 for an invalid option, 1 for wrong arguments or an unknown command.
    """
    _open_standard_streams()
    try:
        return int(cli.main(args, PROGRAM, standalone_mode=False) or 0)
    except NoArgsIsHelpError as error:
        error.show()
        return 0
    except click.UsageError as error:
        if meant := _command_hint(error):  # in place of click's guess by the spelling
            error = click.UsageError(meant, error.ctx)
        error.show()
        if any(error.message.startswith(f"No such command {name!r}") for name in DOCKER_COMMANDS):
            warn(DOCKER_COMMAND_HINT)
        if error.message.startswith("No such command 'exec'"):
            warn(EXEC_HINT)
        return INVALID_OPTION_EXIT_CODE if _is_about_option(error) else 1
    except click.Abort:
        return 130
    except CliError as error:
        if error.message:
            warn(error.message)
        # Scripts match on docker's words, so only people get the hint.
        if 'use "docker swarm ' in error.message.lower() and sys.stderr.isatty():
            warn(DOCKER_HINT)
        return error.status


def _command_hint(error: click.UsageError) -> str:
    """Return the message for an unknown command that is one of `COMMAND_HINTS`, else ""."""
    for (group, name), hint in COMMAND_HINTS.items():
        unknown = f"No such command {name!r}."
        if error.ctx and error.ctx.command.name == group and error.message.startswith(unknown):
            return f"{unknown} {hint}"
    return ""


def _open_standard_streams() -> None:
    """Open /dev/null for closed standard streams, so that no socket gets their descriptors."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(os.open(os.devnull, os.O_RDWR), mode))


def _is_about_option(error: click.UsageError) -> bool:
    if isinstance(error, click.BadParameter):
        return isinstance(error.param, click.Option)
    return isinstance(error, click.NoSuchOption | click.BadOptionUsage)


if __name__ == "__main__":
    sys.exit(main())
