"""`swarmctl ui`: the printed address, the browser, and the addresses that are refused."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO

import pytest

from swarmctl.commands.ui import can_browse, listen_address
from swarmd.engineapi import TcpListen
from swarmd.engineapi.listenertls import tls_context
from tests.cli.conftest import Run
from tests.harness.ca.tlsfiles import Authority
from tests.harness.fakes.fakedaemon import FakeDaemon, serving

# A browser that writes down what its file contains and who may read it.
BROWSER = """#!/bin/sh
file=${1#file://}
{ stat -c %a "$file"; cat "$file"; } > "$OUT.part"
mv "$OUT.part" "$OUT"
"""


# Connects with the daemon of DOCKER_HOST, unless it is asked to log out.
SSH = """#!/bin/sh
echo "$@" >> "$OUT"
case "$*" in *"-O exit"*) exit 0;; esac
exec "$PYTHON" -m swarmctl system dial-stdio
"""


@contextmanager
def shown(
    url: str, *words: str, stderr: TextIO | None = None, **env: str
) -> Iterator[tuple[str, str]]:
    """Run `swarmctl ui`. Yields the printed host and key. It must end without an error."""
    line = [sys.executable, "-m", "swarmctl", "-H", url, "ui", *words]
    with subprocess.Popen(
        line, stdout=subprocess.PIPE, stderr=stderr, text=True, env={**os.environ, **env}
    ) as process:
        assert process.stdout is not None
        try:
            address = process.stdout.readline().split()[-1]
            host, _, key = address.removeprefix("http://").partition("/#key=")
            yield host, key
        finally:
            process.send_signal(signal.SIGINT)
            assert process.wait(20) == 0


def ask(host: str, method: str, path: str, token: str) -> Any:
    """Make one request of the page. Returns the decoded response."""
    connection = http.client.HTTPConnection(host, timeout=20)
    connection.request(method, path, headers={"Authorization": f"Bearer {token}"})
    response = json.loads(connection.getresponse().read())
    connection.close()
    return response


def test_the_printed_address_leads_to_the_daemon(tmp_path: Path) -> None:
    daemon = FakeDaemon()
    daemon.on("GET", "/nodes", [{"ID": "n1"}])
    with serving(daemon, tmp_path / "d.sock") as url, shown(url, "--no-open") as (host, key):
        session = ask(host, "POST", "/session", key)
        assert session["daemon"] == url
        assert ask(host, "GET", "/api/v1.41/nodes", session["token"]) == [{"ID": "n1"}]


def test_a_daemon_with_mutual_tls_is_shown(tmp_path: Path) -> None:
    authority, daemon = Authority(tmp_path / "ca"), FakeDaemon()
    daemon.on("GET", "/nodes", [{"ID": "n1"}])
    own, client = authority.issue("server"), authority.issue("cert")
    client.key.rename(authority.ca.with_name("key.pem"))  # the name that docker gives it
    place = tls_context(TcpListen("127.0.0.1", 0, *map(str, (authority.ca, own.cert, own.key))))
    env = {"DOCKER_TLS_VERIFY": "1", "DOCKER_CERT_PATH": str(authority.ca.parent)}
    with serving(daemon, place) as url, shown(url, "--no-open", **env) as (host, key):
        token = ask(host, "POST", "/session", key)["token"]
        assert ask(host, "GET", "/api/v1.41/nodes", token) == [{"ID": "n1"}]


def test_the_browser_gets_the_key_in_a_file_that_only_its_user_can_read(tmp_path: Path) -> None:
    browser, out = tmp_path / "browser", tmp_path / "out"
    browser.write_text(BROWSER)
    browser.chmod(0o755)
    env = {"BROWSER": str(browser), "OUT": str(out), "TMPDIR": str(tmp_path)}
    with serving(FakeDaemon(), tmp_path / "d.sock") as url, shown(url, **env) as (host, key):
        while not out.exists():
            os.sched_yield()
        mode, _, page = out.read_text().partition("\n")
    assert mode == "600"
    assert f"http://{host}/#key={key}" in page
    assert not list(tmp_path.glob("swarmctl-*"))


def test_a_daemon_behind_ssh_is_reached_by_one_login(tmp_path: Path) -> None:
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    out, path = tmp_path / "out", f"{tmp_path}:{os.environ['PATH']}"
    daemon = FakeDaemon()
    daemon.on("GET", "/nodes", [{"ID": "n1"}])
    with serving(daemon, tmp_path / "d.sock") as url:
        env = {"PATH": path, "OUT": str(out), "PYTHON": sys.executable, "DOCKER_HOST": url}
        with shown("ssh://box", "--no-open", **env) as (host, key):
            token = ask(host, "POST", "/session", key)["token"]
            for _ in range(3):
                assert ask(host, "GET", "/api/v1.41/nodes", token) == [{"ID": "n1"}]
    [*calls, last] = out.read_text().splitlines()
    assert len(calls) == 2  # one to see that the daemon responds, one for the page
    assert all("ControlMaster=auto" in call for call in calls)
    assert "-O exit" in last and last.endswith("-- box")


def test_a_browser_needs_a_desktop_and_a_user() -> None:
    assert can_browse({"DISPLAY": ":0"}, 1000)
    assert not can_browse({"DISPLAY": ":0"}, 0)
    assert can_browse({"BROWSER": "firefox"}, 0)
    assert not can_browse({"DISPLAY": ""}, 1000)


@pytest.mark.parametrize("listen", ["0.0.0.0:80", "10.0.0.1:0", "[::]:0", "[2001:db8::1]:9"])
def test_other_addresses_than_loopback_are_refused(run: Run, listen: str) -> None:
    ran = run("ui", "--listen", listen)
    assert ran.exit == 1
    assert ran.err.startswith(f"--listen {listen} is refused: ")


@pytest.mark.parametrize("listen", ["", "127.0.0.1", "host:1", "127.0.0.1:x", "127.0.0.1:70000"])
def test_addresses_without_sense_are_refused(run: Run, listen: str) -> None:
    assert run("ui", "--listen", listen).err.startswith(f"invalid --listen {listen}: ")


def test_loopback_has_several_spellings() -> None:
    assert listen_address("localhost:80") == ("127.0.0.1", 80)
    assert listen_address("[::1]:0") == ("::1", 0)


def test_a_daemon_that_does_not_respond_is_an_error(run: Run, tmp_path: Path) -> None:
    ran = run("-H", f"unix://{tmp_path}/none", "ui", "--no-open")
    assert "Is the daemon running?" in ran.err and ran.exit == 1


def test_other_users_of_the_machine_cannot_fill_the_terminal(tmp_path: Path) -> None:
    errors = tmp_path / "errors"
    with (
        errors.open("w") as output,
        serving(FakeDaemon(), tmp_path / "d.sock") as url,
        shown(url, "--no-open", stderr=output) as (host, _),
    ):
        for _ in range(20):
            with socket.create_connection(host.rsplit(":", 1), timeout=20) as outsider:
                outsider.sendall(b"GET / HTTP/1.1\r\nHost: \x01\r\n\r\n")
                while outsider.recv(1 << 16):
                    pass
    text = errors.read_text()
    assert 0 < len(text) < 1000 and len(text.splitlines()) == 1
