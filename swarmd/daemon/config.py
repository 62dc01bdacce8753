"""All settings of the daemon, with defaults for root and for other users."""

from __future__ import annotations

import os
from pathlib import Path

from msgspec import Struct, field

from swarmd.base.cron import Cron
from swarmd.base.errors import SwarmError
from swarmd.engineapi.authentication import CertificateRoles
from swarmd.engineapi.listenertls import TcpListen
from swarmd.transport.rpc.address import split


class TLSFiles(Struct, frozen=True):
    """The operator's own files for the REST API over TCP and for the web UI."""

    ca_cert: Path
    cert: Path
    key: Path


class Discovery(Struct, frozen=True):
    """Settings of the discovery service of Swarm v1. TLS needs both `cert` and `key`."""

    listen: str
    cert: Path | None = None
    key: Path | None = None
    insecure: bool = False


class UIOptions(Struct, frozen=True):
    """Where to serve the web UI that shows the swarm, and whether it may change the swarm."""

    listen: str
    changes: bool = False


class BackupOptions(Struct, frozen=True):
    """Settings of scheduled backups. Without `passphrase_file` the unlock key encrypts them."""

    schedule: Cron
    directory: Path
    keep: int
    passphrase_file: Path | None = None


class DaemonConfig(Struct, frozen=True):
    """The settings of one daemon, after merging all sources."""

    hosts: tuple[str, ...]
    state_dir: Path
    run_dir: Path
    engine: str = "auto"
    hostname: str = ""
    log_level: str = "info"
    log_format: str = "text"
    pidfile: Path | None = None
    metrics_addr: str = ""
    tls: TLSFiles | None = None
    tls_names: tuple[str, ...] = ()
    tls_roles: CertificateRoles = field(default_factory=CertificateRoles)
    advertise_addr: str = ""
    gossip_listen: str = "auto"
    network_service: str = "auto"
    allow_privileges: tuple[str, ...] = ()
    backup: BackupOptions | None = None
    discovery: Discovery | None = None
    ui: UIOptions | None = None

    def tcp_listen(self, address: str) -> TcpListen:
        """Return the settings of a listener at "host:port". Raises `InvalidArgument`."""
        tls = self.tls
        ca, cert, key = map(str, (tls.ca_cert, tls.cert, tls.key)) if tls else ("", "", "")
        return TcpListen(*split(address), ca, cert, key, self.tls_names)


def is_root() -> bool:
    """Whether this process runs as root, and so may use the system's directories."""
    return os.geteuid() == 0


def default_state_dir() -> Path:
    """Return the default directory for the node's state.

    It is systemd's StateDirectory=; else /var/lib/swarmd for root, $XDG_STATE_HOME/swarmd for a
    user. Raises `SwarmError` for a user without a home directory.
    """
    if value := _from_systemd("STATE_DIRECTORY"):
        return value
    if is_root():
        return Path("/var/lib/swarmd")
    if state := os.environ.get("XDG_STATE_HOME"):
        return Path(state) / "swarmd"
    try:
        return Path.home() / ".local/state/swarmd"
    except RuntimeError:
        raise SwarmError("this user has no home directory: give --state-dir") from None


def default_run_dir(state_dir: Path) -> Path:
    """Return the default directory for sockets and other files that a restart may delete.

    It is systemd's RuntimeDirectory=; else /run/swarmd for root, $XDG_RUNTIME_DIR/swarmd for a
    user. Without XDG_RUNTIME_DIR it is a subdirectory of a user's state directory.
    """
    if value := _from_systemd("RUNTIME_DIRECTORY"):
        return value
    if is_root():
        return Path("/run/swarmd")
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    return Path(runtime) / "swarmd" if runtime else state_dir / "run"


def _from_systemd(name: str) -> Path | None:
    """Return the first directory in the environment variable `name`, or None if it is not set.

    systemd sets such variables for services (systemd.exec(5)).
    """
    first = os.environ.get(name, "").partition(":")[0]
    return Path(first) if first else None
