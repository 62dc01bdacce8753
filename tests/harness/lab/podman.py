"""Podman for tests: its Docker-compatible API on its own host, without systemd."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from resource import RLIMIT_NOFILE, getrlimit

from tests.harness.lab.engines import Engine
from tests.harness.lab.rest import Rest

CONFIG = """
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile={files}:{files}", "nproc={processes}:{processes}"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
tmp_dir = "{root}/tmp"
[network]
network_backend = "netavark"
network_config_dir = "{root}/networks"
"""


class Podman(Engine):
    """One Podman service with its own storage and socket. Stock docker clients can use it."""

    RUN_DIRECTORIES = ("/run/containers", "/run/runc")

    def launch(self) -> None:
        """Start the service, with directories of this host's own for networks and containers."""
        private = "mountpoint -q $0 || mount --mkdir -t tmpfs tmpfs $0"
        for directory in self.RUN_DIRECTORIES:
            self.host.run(["sh", "-c", private, directory])
        super().launch()

    def run_health_check(self, container: str) -> None:
        """Run a container's health check once, as systemd's timer does on a real host."""
        with Rest(self.socket) as rest:
            rest.call("GET", f"/v4.0.0/libpod/containers/{container}/healthcheck")

    def command(self) -> Sequence[str]:
        """Return the command line of the service."""
        # Podman's own defaults can be above what this machine allows. It lowers its own limit on
        # processes to the maximum process id.
        files = getrlimit(RLIMIT_NOFILE)[1]
        processes = int(Path("/proc/sys/kernel/pid_max").read_text())
        settings = CONFIG.format(root=self.root, files=files, processes=processes)
        (self.root / "containers.conf").write_text(settings)
        dirs = ["--root", f"{self.root}/data", "--runroot", f"{self.root}/exec"]
        return ["podman", *dirs, "system", "service", "--time=0", f"unix://{self.socket}"]

    def environment(self) -> dict[str, str]:
        """Return the environment, with `CONFIG` instead of this machine's settings for Podman."""
        return super().environment() | {"CONTAINERS_CONF": f"{self.root}/containers.conf"}
