"""What click needs to accept docker's command lines: `--flag=false`, `-f=value` and aliases.

Declare commands with `@click.command(cls=Command)`, or with `@group.command()` on a `Group`.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from pkgutil import resolve_name
from typing import Any

import click


class Command(click.Command):
    """A command whose boolean flags take a value after `=`, as in Go's pflag."""

    def __init__(self, *args: Any, aliases: Sequence[str] = (), **kwargs: Any) -> None:
        """`aliases` are other names for the command in its group, such as `list` for `ls`."""
        super().__init__(*args, **kwargs)
        self.aliases = aliases
        # Without a short help, click cuts the summary in a group's list of commands.
        self.short_help = self.short_help or (self.help or "").partition("\n")[0]
        if aliases:
            self.epilog = f"Aliases: {', '.join(aliases)}"

    def make_parser(self, ctx: click.Context) -> Any:
        """Return click's parser, set to expect a value for boolean flags too."""
        parser = super().make_parser(ctx)
        for param in self.get_params(ctx):
            if isinstance(param, click.Option) and param.is_flag:
                parser.add_option(param, param.opts, param.name)
        return parser

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse `args`, after each boolean flag has been given its value."""
        options = {
            name: param
            for param in self.get_params(ctx)
            if isinstance(param, click.Option)
            for name in param.opts
        }
        return super().parse_args(ctx, list(_normalize(args, options, ctx.allow_interspersed_args)))

    def invoke(self, ctx: click.Context) -> None:
        """Run the command. Ctrl-C and a closed pipe end it silently, with a shell's exit code."""
        try:
            super().invoke(ctx)
            sys.stdout.flush()
        except KeyboardInterrupt:
            ctx.exit(128 + signal.SIGINT)
        except BrokenPipeError:
            # Otherwise the interpreter's last flush would print an error.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            ctx.exit(128 + signal.SIGPIPE)


class Group(Command, click.Group):
    """A group that also finds its commands by their aliases, and can import them on demand."""

    command_class = Command

    def __init__(self, *args: Any, lazy: Mapping[str, str] | None = None, **kwargs: Any) -> None:
        """`lazy` maps names of commands to "module:attribute", which is imported on first use."""
        super().__init__(*args, **kwargs)
        self._lazy = lazy or {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands in alphabetical order, without importing any."""
        return sorted({*self.commands, *self._lazy})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command with this name or alias, or None."""
        if cmd_name in self._lazy:
            self.add_command(resolve_name(self._lazy[cmd_name]), cmd_name)
        if cmd_name in self.commands:
            return self.commands[cmd_name]
        for name in self.list_commands(ctx):
            command = self.get_command(ctx, name)
            if isinstance(command, Command) and cmd_name in command.aliases:
                return command
        return None


def _normalize(
    args: Sequence[str], options: Mapping[str, click.Option], interspersed: bool
) -> Iterator[str]:
    """Rewrite `--quiet` to `--quiet true`, and `-qf=x` to `-q true -f x`. All else is unchanged."""
    words = iter(args)
    for word in words:
        is_argument = word == "-" or not word.startswith("-")
        if word == "--" or (is_argument and not interspersed):
            yield word
            yield from words
            return
        if not is_argument and not word.startswith("--"):
            while len(word) > 2 and word[2] != "=" and _is_flag(options.get(word[:2])):
                yield from (word[:2], "true")
                word = f"-{word[2:]}"
            if word[2:3] == "=":
                yield from (word[:2], word[3:])
                continue
        if _is_flag(options.get(word)):
            yield from (word, "true")
            continue
        yield word
        if word in options and (value := next(words, None)) is not None:
            yield value


def _is_flag(option: click.Option | None) -> bool:
    return option is not None and option.is_flag
