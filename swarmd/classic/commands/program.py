"""The `swarm` program: global options and the four commands."""

from __future__ import annotations

import click

from swarmd.base import logs
from swarmd.classic import VERSION
from swarmd.classic.commands.arguments import GoGroup
from swarmd.classic.commands.create import create
from swarmd.classic.commands.join import join
from swarmd.classic.commands.list import list_members
from swarmd.classic.commands.manage import manage

_LEVELS = {"warning": "warn", "panic": "fatal"}
_SWARM_MODE_COMMANDS = [
    "ca",
    "init",
    "join-token",
    "leave",
    "node",
    "service",
    "unlock",
    "unlock-key",
    "update",
]


class _Program(GoGroup):
    """The root command. It suggests `swarmctl` if the user types a swarm-mode command."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in _SWARM_MODE_COMMANDS:
            ctx.fail(f"This is Swarm v1. For swarm mode run 'swarmctl {cmd_name}'.")
        return super().get_command(ctx, cmd_name)


@click.group(cls=_Program, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--debug", is_flag=True, envvar="DEBUG", help="debug mode")
@click.option("--log-level", "-l", default="info", show_default=True, help="log level")
@click.option("--experimental", is_flag=True, hidden=True)
@click.version_option(VERSION, "-v", "--version", message="swarm version %(version)s")
@click.pass_context
def program(ctx: click.Context, debug: bool, log_level: str, experimental: bool) -> None:
    """A Docker-native clustering system"""
    level = _LEVELS.get(log_level, log_level)
    if level not in logs.LEVELS:
        raise click.UsageError(f'not a valid logrus Level: "{log_level}"')
    source = ctx.get_parameter_source("log_level")
    if debug and source is click.core.ParameterSource.DEFAULT:
        level = "debug"
    logs.setup(level, "text")


program.add_command(create, "create")
program.add_command(list_members, "list")
program.add_command(manage, "manage")
program.add_command(join, "join")
