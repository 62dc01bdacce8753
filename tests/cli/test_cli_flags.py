"""Flags and aliases are those of docker 28.2.2, and are parsed by the same rules."""

from __future__ import annotations

import re
from typing import Any

import click
import pytest

from swarmctl.__main__ import cli
from swarmctl.clickext import Command
from swarmctl.options import Options, pass_options
from swarmctl.paramtypes import CSV, DURATION, INT, NODE_ADDR, UINT, UINT32
from tests.cli.conftest import Run, recorded
from tests.harness.fakes.fakedaemon import FakeDaemon

RECORDED = recorded("cli/flags-28.2.2.json")
GROUPS = ("swarm", "node", "network", "service", "secret", "config")
OURS = sorted(path for path in RECORDED if path.split()[0] in GROUPS)


def find(path: str) -> Command:
    """Return the command with this path, for example `swarm init`."""
    here: click.Command | None = cli
    for word in path.split():
        assert isinstance(here, click.Group)
        here = here.get_command(click.Context(cli), word)
    assert isinstance(here, Command)
    return here


def paths(path: str = "") -> list[str]:
    """Return `path` and the paths of all commands below it."""
    command = find(path)
    below = command.list_commands(click.Context(cli)) if isinstance(command, click.Group) else []
    return [path, *(found for name in below for found in paths(f"{path} {name}"))]


@pytest.mark.parametrize("path", OURS)
def test_dockers_flags_and_aliases_are_there(path: str) -> None:
    command, wanted = find(path), RECORDED[path]
    options = {param.opts[0]: param for param in command.params if isinstance(param, click.Option)}
    for flag in wanted["flags"]:
        option = options[flag["flag"]]
        assert option.opts[1:] == ([flag["short"]] if "short" in flag else [])
        assert option.is_flag == (flag["type"] == "bool")
        if flag["type"] in ("list", "strings", "map", "filter", "port", "mount", "secret"):
            assert option.multiple
        if flag["default"] not in (None, "[]", "map[]"):
            _, text = option.get_help_record(click.Context(command)) or ("", "")
            assert re.search(rf"\[default: \(?{re.escape(flag['default'])}\)?\]", text)
    aliases = [alias.split()[-1] for alias in wanted.get("aliases", [])]
    assert [command.name, *command.aliases] == (aliases or [command.name])


def test_every_recorded_command_of_ours_is_there() -> None:
    assert len(OURS) == 37


@pytest.mark.parametrize("path", ["swarm " + name for name in ("init", "join", "ca", "update")])
def test_shortcuts_are_the_same_commands(path: str) -> None:
    assert find(path) is find(path.split()[1])


def test_aliases_lead_to_the_same_command() -> None:
    assert find("node list") is find("node ls")
    assert find("node remove") is find("node rm")
    assert find("network list") is find("network ls")


def parse(line: str) -> tuple[Options, list[str]]:
    """Return what a command with one option of each kind gets from `line`."""
    seen = []

    @click.command(cls=Command)
    @click.option("--all", "-a", is_flag=True)
    @click.option("--brief", "-b", is_flag=True)
    @click.option("--name", "-n")
    @click.option("--label", multiple=True)
    @click.option("--word", type=CSV, multiple=True)
    @click.option("--count", "-c", type=INT)
    @click.option("--size", type=UINT)
    @click.option("--port", type=UINT32)
    @click.option("--wait", type=DURATION)
    @click.option("--at", type=NODE_ADDR)
    @click.argument("args", nargs=-1)
    @pass_options
    def command(options: Options, args: tuple[str, ...]) -> None:
        seen.append((options, list(args)))

    command.main(line.split(), standalone_mode=False)
    return seen[0]


@pytest.mark.parametrize(
    ("line", "values", "args"),
    [
        ("", {}, []),
        ("x --all y", {"all": True}, ["x", "y"]),
        ("--all=false", {"all": False}, []),
        ("--all=T x", {"all": True}, ["x"]),
        ("--all false", {"all": True}, ["false"]),
        ("--all -a=false", {"all": False}, []),
        ("--all=0 -a", {"all": True}, []),
        ("-ab=false x", {"all": True, "brief": False}, ["x"]),
        ("-n -a", {"name": "-a"}, []),
        ("-n --", {"name": "--"}, []),
        ("-n= x", {"name": ""}, ["x"]),
        ("-ank=v", {"all": True, "name": "k=v"}, []),
        ("-an=k=v", {"all": True, "name": "k=v"}, []),
        ("-ab x", {"all": True, "brief": True}, ["x"]),
        ("-abn me x", {"all": True, "brief": True, "name": "me"}, ["x"]),
        ("-nme", {"name": "me"}, []),
        ("-n=me", {"name": "me"}, []),
        ("--name --all", {"name": "--all"}, []),
        ("--name=", {"name": ""}, []),
        ("--label a --label b=c", {"label": ["a", "b=c"]}, []),
        ("--word a,b --word c", {"word": ["a", "b", "c"]}, []),
        ("-- --all -x", {}, ["--all", "-x"]),
        ("- x", {}, ["-", "x"]),
        ("--count -3 -c 0x10", {"count": 16}, []),
        ("--count=-3", {"count": -3}, []),
        ("--size 18446744073709551615", {"size": 2**64 - 1}, []),
        ("--wait 1h30m", {"wait": 5400 * 10**9}, []),
        ("--wait 1.5s", {"wait": 1_500_000_000}, []),
        ("--wait -2us", {"wait": -2000}, []),
        ("--wait 0", {"wait": 0}, []),
        ("--at eth0", {"at": "eth0:2377"}, []),
        ("--at :1000", {"at": "0.0.0.0:1000"}, []),
        ("--at [::1]:9", {"at": "[::1]:9"}, []),
        ("--at tcp://1.2.3.4", {"at": "1.2.3.4:2377"}, []),
    ],
)
def test_reading(line: str, values: dict[str, Any], args: list[str]) -> None:
    options, found = parse(line)
    assert found == args
    assert options.changed == set(values)
    assert {name: options[name] for name in values} == values


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("--nope", "--nope"),
        ("-x", "-x"),
        ("-ax", "-x"),
        ("--name", "requires an argument"),
        ("-n", "requires an argument"),
        ("-an", "requires an argument"),
        ("---a", "---a"),
        ("--=a", "--"),
        ("--al", "--all"),
        ("--all=maybe", "not a valid boolean"),
        ("-c x", 'strconv.ParseInt: parsing "x": invalid syntax'),
        ("--size -1", 'strconv.ParseUint: parsing "-1": invalid syntax'),
        ("--port 4294967296", 'strconv.ParseUint: parsing "4294967296": value out of range'),
        ("--wait 10", 'time: missing unit in duration "10"'),
        ("--wait x", 'time: invalid duration "x"'),
        ("--wait 3d", 'time: unknown unit "d" in duration "3d"'),
        ("--at a:b:c", "invalid bind address format: a:b:c"),
        ("--at http://x", "invalid proto, expected tcp: http://x"),
    ],
)
def test_invalid_options(line: str, text: str) -> None:
    with pytest.raises(click.UsageError) as caught:
        parse(line)
    assert text in caught.value.format_message()


def test_words_after_the_image_belong_to_the_container(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("POST", "/services/create", {"ID": "s1"})
    words = ["sh", "-d", "--tty", "-e=1", "--", "--help"]
    assert run("-D", "service", "create", "-d", "--no-resolve-image", "bb", *words).exit == 0
    container = daemon.requests[-1].body["TaskTemplate"]["ContainerSpec"]
    assert container["Args"] == words and "TTY" not in container


@pytest.mark.parametrize(
    ("line", "text", "status"),
    [
        ("node ls x", "unexpected extra argument", 1),
        ("node rm", "Missing argument", 1),
        ("node list x", "unexpected extra argument", 1),
        ("join", "Missing argument", 1),
        ("swarm join a b", "unexpected extra argument", 1),
        ("node nope", "No such command", 1),
        ("nope", "No such command", 1),
        ("servce ls", "Did you mean one of: 'secret', 'service', 'user'?", 1),
        ("node inspct", "Did you mean 'inspect'?", 1),
        ("help node inspct", "Did you mean 'inspect'?", 1),
        ("help node ls x", "No such command", 1),
        ("--nope", "No such option", 125),
        ("node --nope", "No such option", 125),
        ("node ls --qiet", "Did you mean '--quiet'?", 125),
        ("node ls --quiet=maybe", "Invalid value", 125),
        ("-H", "requires an argument", 125),
        ("-H a -H b node ls", "Specify only one -H", 1),
        ("-H ftp://x node ls", "invalid bind address format: ftp://x", 1),
        ("node ls -f x", "bad format of filter", 125),
        ("completion tcsh", "'bash', 'fish', 'zsh'", 1),
    ],
)
def test_usage_errors(run: Run, line: str, text: str, status: int) -> None:
    ran = run(*line.split())
    assert (ran.out, ran.exit) == ("", status)
    assert text in ran.err


@pytest.mark.parametrize("path", [p for p in paths() if isinstance(find(p), click.Group)])
def test_groups_alone_show_help_on_standard_error(run: Run, path: str) -> None:
    ran = run(*path.split())
    assert (ran.exit, ran.out, ran.err) == (0, "", run(*path.split(), "--help").out)


def test_every_command_has_help(run: Run) -> None:
    for path in paths():
        ran = run(*path.split(), "--help")
        assert (ran.exit, ran.err) == (0, "")
        assert ran.out.startswith(f"Usage: swarmctl{path} ")
        assert ran == run(*path.split(), "-h") == run("help", *path.split())
