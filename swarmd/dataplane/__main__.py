"""The program `swarmd-net`: take the lock, open the socket, give up root, and serve."""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
import signal
import socket
from pathlib import Path

import click
from aiohttp import web

from swarmd import VERSION
from swarmd.base import logs
from swarmd.base.aio import Tasks
from swarmd.base.version import version_line
from swarmd.dataplane import privileges, protocol
from swarmd.dataplane.kernel.firewall import HostFirewall, RootHelper
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.requirements import missing_requirements
from swarmd.dataplane.server import control_application
from swarmd.dataplane.service import NetworkService
from swarmd.transport.connections import descriptors

log = logging.getLogger("swarmd.dataplane")

SHUTDOWN_TIMEOUT_SECONDS = 2.0


@click.command()
@click.option(
    "--run-dir",
    required=True,
    type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    help="swarmd's run directory; the socket and the saved state are in its net/.",
)
@click.option(
    "--namespace",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    help="An empty network namespace for the router, as made by `ip netns add`. Needed only where "
    "the service's own mounts end with it, as in a systemd sandbox.",
)
@click.option("--log-level", type=click.Choice(logs.LEVELS), default="info", show_default=True)
@click.option("--log-format", type=click.Choice(["text", "json"]), default="text")
@click.custom_version_option(lambda _: version_line("swarmd-net"))
def main(run_dir: Path, namespace: str | None, log_level: str, log_format: str) -> None:
    """Run overlay networks, names, virtual IPs and the routing mesh for one swarmd node."""
    logs.setup(log_level, log_format)
    if missing := missing_requirements():
        raise click.ClickException("; ".join(missing))
    try:
        layout = Layout.of(str(run_dir))
        helper = RootHelper(layout.uplink)
        listener = _claim(run_dir)
        if listener is None:
            log.info("a network service already runs for %s", run_dir)
            return
        drop = privileges.drop_namespace_capability
        router = NetworkNamespace(namespace or f"./{protocol.ROUTER_MOUNT.name}", entered=drop)
        drop()
        host = NetworkNamespace()
        firewall = HostFirewall(host, layout.uplink, helper)
        service = NetworkService(layout, Path(), host, router, firewall)
        asyncio.run(_serve(service, listener))
    except (OSError, KernelError) as error:
        raise click.ClickException(f"the network service cannot start: {error}") from error


def _claim(run_dir: Path) -> socket.socket | None:
    """Return the control socket, or None if another process has it. Gives up root.

    Afterwards the working directory is net/state, the only one that the service's user may write.
    Its parent stays closed, so other processes of that user reach neither it nor the socket.
    """
    run_dir.mkdir(parents=True, exist_ok=True)
    os.umask(0o077)
    # Under systemd, swarmd is not root but the owner of the run directory.
    _enter_directory(protocol.service_directory(run_dir), run_dir.stat().st_uid)
    try:
        # Never closed: the lock ends with the process.
        lock = os.open("lock", os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return None
    name = protocol.socket_path(run_dir).name
    Path(name).unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    os.umask(0o111)  # the directory says who may connect
    listener.bind(name)
    os.umask(0o077)
    listener.listen(1024)
    uid, gid = privileges.unprivileged_user()
    _enter_directory(protocol.ROUTER_MOUNT.parent, uid)
    descriptors.raise_limit()  # each published port and each forwarded query takes a socket
    privileges.drop_privileges(uid, gid)
    return listener


def _enter_directory(path: Path, owner: int) -> None:
    """Follows no link: whoever may write the parent could have root give any directory away."""
    path.mkdir(exist_ok=True)
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(descriptor).st_mode & 0o077:
            os.fchmod(descriptor, 0o700)
        if os.geteuid() == 0:
            os.fchown(descriptor, owner, -1)
        os.fchdir(descriptor)
    finally:
        os.close(descriptor)


async def _serve(service: NetworkService, listener: socket.socket) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    await service.start()
    runner = web.AppRunner(
        control_application(service, stop.set),
        access_log=None,
        shutdown_timeout=SHUTDOWN_TIMEOUT_SECONDS,
    )
    await runner.setup()
    async with Tasks() as tasks:
        tasks.spawn(service.run(), "network-service")
        await web.SockSite(runner, listener).start()
        log.info("network service %s is ready", VERSION)
        await stop.wait()
        await runner.cleanup()


if __name__ == "__main__":
    main()
