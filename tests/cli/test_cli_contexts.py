"""Docker's contexts and daemons behind ssh."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from swarmctl.endpoint import resolve_endpoint
from swarmctl.errors import CliError
from swarmctl.ssh import command
from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon

REMOTE = "swarmctl system dial-stdio || docker system dial-stdio"
Settings = Callable[..., dict[str, str]]


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    """Return a function that writes contexts as docker does, and returns the environment."""

    def write(current: str = "", **hosts: str) -> dict[str, str]:
        folder = tmp_path / "docker"
        for name, host in hosts.items():
            own = folder / "contexts" / "meta" / sha256(name.encode()).hexdigest()
            own.mkdir(parents=True)
            found = {"Name": name, "Metadata": {}, "Endpoints": {"docker": {"Host": host}}}
            (own / "meta.json").write_text(json.dumps(found))
        folder.mkdir(exist_ok=True)
        if current:
            (folder / "config.json").write_text(json.dumps({"currentContext": current}))
        return {"DOCKER_CONFIG": str(folder)}

    return write


def test_the_daemon_is_chosen_in_dockers_order(
    settings: Settings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = tmp_path / "swarmd.sock"
    monkeypatch.setattr("swarmctl.endpoint.default_socket", lambda *_: str(own))
    env = settings("used", used="unix:///used", named="unix:///named", flag="unix:///flag")
    assert resolve_endpoint({}, env).url == "unix:///used"
    own.touch()
    assert resolve_endpoint({}, env).url == resolve_endpoint({"context": "default"}, env).url
    env["DOCKER_CONTEXT"] = "named"
    assert resolve_endpoint({}, env).url == "unix:///named"
    env["DOCKER_HOST"] = "unix:///host"
    assert resolve_endpoint({}, env).url == "unix:///host"
    env["SWARMD_HOST"] = "unix:///ours"
    assert resolve_endpoint({}, env).url == "unix:///ours"
    assert resolve_endpoint({"context": "flag"}, env).url == "unix:///flag"
    assert resolve_endpoint({"context": "default"}, env).url == "unix:///ours"
    assert resolve_endpoint({"host": ["unix:///given"]}, env).url == "unix:///given"


def test_a_context_has_its_own_certificates(settings: Settings, tmp_path: Path) -> None:
    env = settings(far="tcp://h:2376")
    assert resolve_endpoint({"context": "far"}, env).tls is None
    folder = tmp_path / "docker/contexts/tls" / sha256(b"far").hexdigest() / "docker"
    folder.mkdir(parents=True)
    for name in ("ca.pem", "cert.pem", "key.pem"):
        (folder / name).write_text("x")
    files = resolve_endpoint({"context": "far"}, env).tls
    assert files is not None and files.verify
    assert files[:3] == (f"{folder}/ca.pem", f"{folder}/cert.pem", f"{folder}/key.pem")


def test_info_and_version_name_the_context(
    run: Run, settings: Settings, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon.on("GET", "/info", {"Swarm": {}})
    daemon.on("GET", "/version", {})
    url = resolve_endpoint({}, os.environ).url
    monkeypatch.setenv("DOCKER_CONFIG", settings(far=url)["DOCKER_CONFIG"])
    for name in ("far", "default"):
        assert f"Context:    {name}\n" in run("-c", name, "info").out
        assert run("-c", name, "info", "-f", "{{.ClientInfo.Context}}").out == f"{name}\n"
        assert run("-c", name, "version", "-f", "{{.Client.Context}}").out == f"{name}\n"


def test_errors_have_dockers_texts(run: Run, settings: Settings) -> None:
    ran = run("-c", "x", "-H", "unix:///y", "node", "ls")
    text = "conflicting options: cannot specify both --host and --context\n"
    assert (ran.exit, ran.err) == (1, text)
    env = settings()
    path = f"{env['DOCKER_CONFIG']}/contexts/meta/{sha256(b'gone').hexdigest()}/meta.json"
    with pytest.raises(CliError) as caught:
        resolve_endpoint({"context": "gone"}, env)
    assert caught.value.message == (
        'Failed to initialize: unable to resolve docker endpoint: context "gone": '
        f"context not found: open {path}: no such file or directory"
    )


def test_damaged_contexts_are_errors(settings: Settings, tmp_path: Path) -> None:
    env = settings(odd="unix:///x")
    [file] = tmp_path.rglob("meta.json")
    for text in ("{", "[]", "{}", '{"Endpoints": {"docker": 7}}'):
        file.write_text(text)
        with pytest.raises(CliError, match="unable to resolve docker endpoint"):
            resolve_endpoint({"context": "odd"}, env)


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("ssh://h", ["--", "h", REMOTE]),
        ("ssh://me@h:22/", ["-l", "me", "-p", "22", "--", "h", REMOTE]),
        ("ssh://[::1]:22", ["-p", "22", "--", "::1", REMOTE]),
        ("ssh://-oProxyCommand=x", ["--", "-oProxyCommand=x", REMOTE]),
    ],
)
def test_the_ssh_command(url: str, words: list[str]) -> None:
    assert command(url) == ["ssh", "-o", "ConnectTimeout=30", "-T", *words]


def test_a_socket_on_the_other_host_is_quoted_for_its_shell() -> None:
    assert command("ssh://h/a b;c")[-1] == (
        "swarmctl -H 'unix:///a b;c' system dial-stdio || "
        "docker -H 'unix:///a b;c' system dial-stdio"
    )


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("ssh://me:pw@h", "plain-text password is not supported"),
        ("ssh://h?x=1", 'query parameters are not allowed: "x=1"'),
        ("ssh://h#f", 'fragments are not allowed: "f"'),
        ("ssh://", "hostname is empty"),
    ],
)
def test_ssh_addresses_that_are_refused(url: str, text: str) -> None:
    with pytest.raises(CliError) as caught:
        command(url)
    assert caught.value.message == (
        f"Failed to initialize: ssh host connection is not valid: invalid SSH URL: {text}"
    )


@pytest.fixture
def ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Return a function that replaces ssh by a shell script."""

    def install(script: str) -> None:
        (tmp_path / "ssh").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "ssh").chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path), prepend=":")

    return install


def test_commands_work_through_ssh(
    run: Run, daemon: FakeDaemon, ssh: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    # The other host is this one, where DOCKER_HOST leads to the daemon.
    ssh(f'shift 4; [ "$1" = box ] && exec {sys.executable} -m swarmctl system dial-stdio')
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    node: Any = {"ID": "a", "Spec": {}, "Description": {"Hostname": "h"}}
    daemon.on("GET", "/nodes", [node])
    daemon.on("GET", "/info", {"Swarm": {}})
    ran = run("-H", "ssh://box", "node", "ls", "--format", "{{.Hostname}}")
    assert (ran.exit, ran.out, ran.err) == (0, "h\n", "")
    assert len(daemon.requests) == 3


def test_the_error_of_ssh_is_shown_first(run: Run, ssh: Callable[[str], None]) -> None:
    ssh("echo 'no route' >&2; exit 255")
    ran = run("-H", "ssh://box", "node", "ls")
    assert (ran.exit, ran.err) == (
        1,
        f"error during connect: no route (command [ssh -o ConnectTimeout=30 -T -- box {REMOTE}] "
        "has exited with exit status 255, make sure the URL is valid, and swarmd or Docker 18.09 "
        "or later is installed on the remote host)\n",
    )
