"""`swarmctl ui`: serve the web UI on this machine. Docker has no such command."""

from __future__ import annotations

import contextlib
import html
import os
import subprocess
import sys
import tempfile
import threading
import webbrowser
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from ipaddress import ip_address

import click

from swarmctl import ssh
from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.endpoint import DaemonAddress, open_socket, tls_context
from swarmctl.errors import CliError
from swarmctl.options import pass_client
from swarmctl.output import echo

LISTEN_DEFAULT = "127.0.0.1:0"


@click.command(cls=Command)
@click.option("--allow-changes", is_flag=True, help="Let the web UI change the swarm.")
@click.option(
    "--listen",
    default=LISTEN_DEFAULT,
    show_default=True,
    help="Loopback address to serve the web UI on.",
)
@click.option("--no-open", is_flag=True, help="Only print the address.")
@pass_client
def ui(client: Client, allow_changes: bool, listen: str, no_open: bool) -> None:
    """Open the web UI of the swarm in the browser."""
    host, port = listen_address(listen)
    # Imported here because loading the web server would double the start-up time of every command.
    import asyncio

    from swarmd.ui.daemon import DaemonAddress
    from swarmd.ui.server import serve_locally

    with contextlib.ExitStack() as stack:
        daemon = client.endpoint
        if daemon.scheme == "ssh":
            daemon = _with_one_login(stack, daemon)
        with closing(Client(daemon)) as probe:
            _ = probe.api_version  # fails now if the daemon does not respond
        tls = tls_context(daemon.tls) if daemon.tls else None
        dial = partial(open_socket, daemon) if daemon.scheme == "ssh" else None

        def announce(address: str) -> None:
            echo(f"The swarm is shown at {address}\nThis address works once. Stop with Ctrl-C.")
            if not no_open and can_browse(os.environ, os.geteuid()):
                _open_browser(stack, address)

        shown, changes = DaemonAddress(daemon.url, tls, dial), allow_changes
        try:
            asyncio.run(serve_locally(shown, host, port, changes=changes, announce=announce))
        except OSError as error:
            raise CliError(f"cannot listen on {host}:{port}: {error.strerror or error}") from None


def _with_one_login(stack: contextlib.ExitStack, daemon: DaemonAddress) -> DaemonAddress:
    """Return the address with ssh options that let all connections share one login.

    A login takes a second and may ask for a password. The shared one ends with `stack`.
    """
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="swarmctl-"))
    options = ("-oControlMaster=auto", f"-oControlPath={folder}/s", "-oControlPersist=yes")
    *words, _ = ssh.command(daemon.url, ("-O", "exit", *options))
    quiet = subprocess.DEVNULL
    stack.callback(subprocess.run, words, stdout=quiet, stderr=quiet, check=False)
    return daemon._replace(ssh_options=options)


def listen_address(text: str) -> tuple[str, int]:
    """Return host and port of `--listen`. Raises CliError unless it is a loopback address."""
    host, _, port = text.rpartition(":")
    host = "127.0.0.1" if host == "localhost" else host.removeprefix("[").removesuffix("]")
    try:
        address = ip_address(host)
    except ValueError:
        address = None
    if address is None or not (port.isascii() and port.isdigit()) or int(port) > 65535:
        raise CliError(
            f"invalid --listen {text}: expected a loopback address and port, such as 127.0.0.1:0"
        )
    if not address.is_loopback:
        raise CliError(
            f"--listen {text} is refused: others on the network could use the web UI. To open it "
            "from elsewhere, run `swarmctl ui` there with -H ssh://HOST, or start swarmd with "
            "--ui-listen, which asks browsers for a certificate"
        )
    return str(address), int(port)


def can_browse(env: Mapping[str, str], uid: int) -> bool:
    """Whether a browser can open a window here.

    Text browsers would take over the terminal, and others refuse to run as root.
    """
    if env.get("BROWSER"):
        return True
    has_desktop = sys.platform == "darwin" or env.get("DISPLAY") or env.get("WAYLAND_DISPLAY")
    return bool(has_desktop) and uid != 0


def _open_browser(stack: contextlib.ExitStack, address: str) -> None:
    """Open `address` in a browser, by a private file that redirects to it.

    All users of this machine can read a browser's arguments, and the address contains the key.
    """
    target = html.escape(address, quote=True)
    # Browsers from snap see another /tmp, but can read files in the user's folder.
    folder = os.path.expanduser("~") if os.path.isdir("/snap") else None
    number, path = tempfile.mkstemp(".html", "swarmctl-", folder)  # only this user may read it
    stack.callback(os.unlink, path)
    with open(number, "w") as file:
        file.write(f'<!doctype html><meta http-equiv="refresh" content="0;url={target}">')
    # In a thread, because some browsers do not return until they are closed.
    opened = threading.Thread(target=webbrowser.open, args=(f"file://{path}",), daemon=True)
    opened.start()
