"""swarmd daemons for tests: the real program as a process, on its own host or alone.

with Lan() as lan, Swarmd("m1", lan=lan) as manager:
    manager.ctl("init", "--advertise-addr", manager.ip)
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.harness.lab.lan import Lan
from tests.harness.lab.process import DaemonProcess


class Swarmd(DaemonProcess):
    """One swarmd process with its own state and socket. Use as a context manager."""

    def __init__(
        self,
        name: str,
        *,
        lan: Lan | None = None,
        args: Sequence[str] = ("--engine", "none"),
        stock_cli: str = "docker",
        program: Sequence[str] = ("-m", "swarmd"),
    ) -> None:
        """Run on the host `name` of `lan`, or on loopback in the current namespace.

        `program` is the module or script that Python runs.
        """
        super().__init__(name, lan.host(name) if lan is not None else None, cli=stock_cli)
        self.args = tuple(args)
        """Further options, used from the next start on."""
        self._program = tuple(program)

    @property
    def state_dir(self) -> Path:
        """The daemon's state directory."""
        return self.root / "state"

    def command(self) -> Sequence[str]:
        """Return the command line of the daemon."""
        dirs = ["--state-dir", str(self.state_dir), "--run-dir", str(self.socket.parent)]
        return [sys.executable, *self._program, *dirs, "--hostname", self.name, *self.args]

    def ctl(
        self, *args: str, check: bool = True, timeout: float = 60
    ) -> subprocess.CompletedProcess[str]:
        """Run swarmctl against this daemon."""
        command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{self.socket}", *args]
        return self.run(command, check, timeout)

    def token(self, role: str = "worker") -> str:
        """Return the current join token for `role` ("worker" or "manager")."""
        return self.ctl("join-token", "-q", role).stdout.strip()

    def node_states(self) -> dict[str, str]:
        """Return host name -> state ("ready", "down", ...) of every node that has a description."""
        out = self.ctl("node", "ls", "--format", "{{.Hostname}}={{.Status}}").stdout
        return dict(line.split("=", 1) for line in out.split() if "=" in line)
