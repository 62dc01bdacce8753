"""Checks of the documentation: links work, and commands and settings exist."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from swarmd.daemon import options
from swarmd.engineapi import texts
from tests.harness.checkout import tracked

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([ROOT / "README.md", ROOT / "CHANGELOG.md", *(ROOT / "docs").rglob("*.md")])
LINK = re.compile(r"(?<!`)\[[^\]]+\]\(([^)\s]+)\)")
FENCE = re.compile(r"^```(\w+) tested\n(.*?)^```$", re.M | re.S)
# A page named in a comment or text: docs/reference/limits.md, ...md#heading, docs/decisions/0001.
MENTION = re.compile(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?|\bdocs/decisions/\d{4}\b(?!-)")
HEADING = re.compile(r"^#+ (.+)$", re.M)
# No daemon answers there. A command that tries to connect has been parsed successfully.
NOWHERE = "unix:///nonexistent/swarmd.sock"
PEM = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"
FILES = ("ca.pem", "ca-key.pem", "server.pem", "server-key.pem", "client.pem", "client-key.pem")


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as GitHub forms them, and its explicit anchors."""
    return set(re.findall(r'<a id="([\w-]+)">', page.read_text())) | {
        re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
        for heading in HEADING.findall(page.read_text())
    }


@pytest.mark.parametrize("page", [path for path in tracked() if path.suffix == ".md"], ids=name)
def test_every_relative_link_leads_somewhere(page: Path) -> None:
    broken = []
    for target in LINK.findall(page.read_text()):
        if re.match(r"[a-z]+:", target):
            continue
        path, _, anchor = target.partition("#")
        found = (page.parent / path).resolve() if path else page
        if not found.exists() or (anchor and anchor not in anchors(found)):
            broken.append(target)
    assert not broken


def test_every_mention_of_a_page_leads_somewhere() -> None:
    broken = []
    for path in tracked():
        if path.suffix not in (".py", ".md", ".toml", ".proto"):
            continue
        for target in MENTION.findall(path.read_text()):
            page, _, anchor = target.partition("#")
            found = list(ROOT.glob(page if page.endswith(".md") else f"{page}-*.md"))
            if not found or (anchor and anchor not in anchors(found[0])):
                broken.append(f"{name(path)}: {target}")
    assert not broken


def test_the_tests_that_hold_the_guarantees_exist() -> None:
    named = re.findall(
        r"`([\w/]*test_\w+(?:\.py)?)`", (ROOT / "docs/reference/guarantees.md").read_text()
    )
    tests = {path: path.read_text() for path in (ROOT / "tests").rglob("*.py")}
    files = {path.name for path in tests} | {name(path) for path in tests}
    functions = set(re.findall(r"def (test_\w+)", "".join(tests.values())))
    assert len(named) > 50 and not set(named) - files - functions


def test_pages_are_named_by_their_path() -> None:
    """Names in capitals with a section number refer to documents outside of this repository."""
    numbered = re.compile(r"\b[A-Z]{5,}(?:\.md)? \d+\.\d+\b")
    found = [
        f"{name(path)}: {text}"
        for path in tracked()
        if path.suffix in (".py", ".md")
        for text in numbered.findall(path.read_text())
    ]
    assert not found


def blocks(language: str) -> list[tuple[Path, str]]:
    """Return the code blocks of one language that are marked as tested."""
    return [
        (page, text)
        for page in PAGES
        for kind, text in FENCE.findall(page.read_text())
        if kind == language
    ]


COMMANDS = sorted(
    {
        line.removeprefix("$ ")
        for _, text in blocks("console")
        for line in text.splitlines()
        if line.startswith("$ ")
    }
)


def test_there_are_commands_to_try() -> None:
    programs = {command.split()[0] for command in COMMANDS}
    assert programs == {"swarmd", "swarmctl", "docker"}
    assert len(COMMANDS) > 30


@pytest.mark.parametrize("command", [one for one in COMMANDS if not one.startswith("swarmd")])
def test_client_commands_are_understood(command: str, tmp_path: Path) -> None:
    for file in FILES:
        (tmp_path / file).write_text(PEM)
    _, *words = shlex.split(command)
    while words and words[0].startswith("-"):  # skip the options for host and TLS
        del words[: 1 if words[0] == "--tlsverify" else 2]
    done = subprocess.run(
        [sys.executable, "-m", "swarmctl", "-H", NOWHERE, *words],
        capture_output=True,
        text=True,
        cwd=tmp_path,
        env={"PYTHONPATH": str(ROOT), "HOME": str(tmp_path)},
        stdin=subprocess.DEVNULL,
        timeout=30,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert f"Cannot connect to the daemon at {NOWHERE}" in done.stderr


@pytest.mark.parametrize("command", [one for one in COMMANDS if one.startswith("swarmd")])
def test_daemon_commands_are_understood(command: str) -> None:
    _, *words = shlex.split(command)
    given = options.command.make_context("swarmd", words).params
    given.pop("config")
    assert options.resolve(given).hosts


def test_what_parses_is_not_everything() -> None:
    with pytest.raises(click.UsageError):
        options.command.make_context("swarmd", ["--no-such-flag"])


@pytest.mark.parametrize(("page", "text"), blocks("toml"), ids=lambda value: str(value)[-20:])
def test_settings_files_are_understood(page: Path, text: str, tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_text(text)
    assert tomllib.loads(text)
    context = options.command.make_context("swarmd", ["--config", str(file)])
    assert context.params["log_format"] == "json"


def test_the_examples_of_changes_work() -> None:
    example: dict[str, Any] = {"__name__": "example"}
    for _, text in blocks("python"):
        exec(text, example)
    tests = [value for name, value in example.items() if name.startswith("test_")]
    assert tests
    for test in tests:
        test()


def test_a_moved_swarm_is_in_one_place_only(tmp_path: Path) -> None:
    section = (ROOT / "docs/guide/first-cluster.md").read_text().partition("## Migrate from")[2]
    there, back = re.findall(r"^```sh\n(.*?)^```$", section, re.M | re.S)
    (tmp_path / "docker/swarm").mkdir(parents=True)
    (tmp_path / "docker/swarm/state.json").touch()
    stubs = "systemctl() { :; }; chown() { :; }; swarmd() { :; }\n"
    for commands, owner in ((there, "swarmd"), (back, "docker")):
        (tmp_path / owner / "swarm").mkdir(parents=True)  # a daemon in no swarm may leave it empty
        script = stubs + commands.replace("/var/lib/", "./")
        subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True)
        assert list(tmp_path.glob("*/swarm/*")) == [tmp_path / owner / "swarm/state.json"]


def test_every_option_of_the_daemon_is_described() -> None:
    page = (ROOT / "docs/guide/daemon.md").read_text()
    shown = CliRunner().invoke(options.command, ["--help"]).output
    flags = set(re.findall(r"--[a-z-]+", shown)) - {"--version", "--help"}
    assert len(flags) > 12
    assert not {flag for flag in flags if f"`{flag}" not in page}


def test_the_texts_scripts_match_on_are_the_daemons() -> None:
    page = (ROOT / "docs/reference/errors.md").read_text()
    for text in (
        texts.NOT_IN_SWARM_MANAGER_CALL,
        texts.WORKER_MANAGER_CALL,
        texts.MANAGER_PREPARING,
        texts.ALREADY_IN_SWARM,
        texts.NO_SWARM,
        texts.LOCKED,
        texts.LOCKED_LEAVE,
        texts.JOIN_TIMEOUT,
        texts.WRONG_UNLOCK_KEY,
        texts.MALFORMED_UNLOCK_KEY,
        texts.NOT_LOCKED,
        texts.LEAVE_MANAGER,
    ):
        assert text in page, text
