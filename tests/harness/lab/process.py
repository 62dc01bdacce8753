"""One daemon as a process: start, wait, signals, its log, and clients for it.

Subclasses define the program: `Daemon` (swarmd alone), `Swarmd` (on a LAN), `Engine` (dockerd).
"""

from __future__ import annotations

import abc
import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.harness.lab.lan import Host, wait_until
from tests.harness.lab.rest import responds
from tests.harness.skips import require_programs

ROOT = Path(__file__).resolve().parents[3]


class DaemonProcess(abc.ABC):
    """The common part of all daemons under test. `root` contains all files of one daemon."""

    socket_name = "run/swarmd.sock"
    poll_seconds = 0.02
    """Seconds between two checks whether the API answers."""
    common_variables: dict[str, str] = {}
    """Further environment variables of all daemons and clients. Benchmarks set none."""

    def __init__(
        self, name: str, host: Host | None = None, root: Path | None = None, cli: str = "docker"
    ) -> None:
        """Run the daemon and its clients on `host`; None means the current namespaces.

        Without `root` it gets its own directory while it is used as a context manager.
        """
        self.name = name
        self.host = host
        self.root = root or Path()
        self.host_is_own = False
        """Whether the host is created and closed together with the daemon."""
        self._root_given = root is not None
        self._socket: Path | None = None
        self._stack = contextlib.ExitStack()
        self.start_seconds = 0.0
        """Seconds of the last start, from forking to the first response."""
        self._cli = cli
        self._process: subprocess.Popen[Any] | None = None

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            if not self._root_given:
                # A short path, because names of unix sockets end at 107 bytes.
                self.root = Path(tempfile.mkdtemp(prefix=f"swd-{self.name}-"))
                stack.callback(shutil.rmtree, self.root, ignore_errors=True)
            if self.host is not None and self.host_is_own:
                stack.enter_context(self.host)
            stack.callback(self.clean_up)
            self.start()
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None and self.log:
            print(f"--- log of {self.name}\n{self.log[-6000:]}\n---")
        self._stack.close()

    def clean_up(self) -> None:
        """End all processes that were started."""
        self.kill()

    @property
    def socket(self) -> Path:
        """The socket of the REST API. As a file it can be reached from every host."""
        return self._socket or self.root / self.socket_name

    @socket.setter
    def socket(self, path: Path) -> None:
        self._socket = path

    @property
    def ip(self) -> str:
        """The address of this daemon's host."""
        return self.host.ip if self.host is not None else "127.0.0.1"

    @property
    def log(self) -> str:
        """Return the output of all processes of this daemon so far."""
        path = self.root / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    @property
    def process(self) -> subprocess.Popen[Any]:
        """The last started process. Raises if there was none."""
        if self._process is None:
            raise RuntimeError(f"{self.name} was not started")
        return self._process

    @property
    def pid(self) -> int:
        """The process id. Raises if the daemon is not running."""
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.name} is not running")
        return self.process.pid

    @abc.abstractmethod
    def command(self) -> Sequence[str]:
        """Return the command line of the daemon."""

    def environment(self) -> dict[str, str]:
        """Return the environment for the daemon and its clients.

        Nothing is inherited from the test run.
        """
        return self.common_variables | {
            "PATH": os.environ.get("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
            "HOME": str(self.root),
            "PYTHONPATH": str(ROOT),
            "DOCKER_CONFIG": str(self.root / "cli"),
            # The devices and rules of this machine itself are never touched.
            "SWARMD_NETWORK_SERVICE": "none" if self.host is None else "auto",
        }

    def launch(self) -> None:
        """Start the process without waiting for its API."""
        popen = subprocess.Popen if self.host is None else self.host.popen
        with open(self.root / "log", "ab") as log:
            self._process = popen(
                list(self.command()),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd="/",
                env=self.environment(),
            )

    def start(self, timeout: float = 60) -> None:
        """Start the process and wait until its API answers."""
        begun = time.perf_counter()
        self.launch()
        wait_until(f"{self.name} answers", self._responds, timeout, pause=self.poll_seconds)
        self.start_seconds = time.perf_counter() - begun

    def _responds(self) -> bool:
        if (status := self.process.poll()) is not None:
            raise RuntimeError(f"{self.name} ended with {status}:\n{self.log[-4000:]}")
        return responds(self.socket)

    def ends(self, timeout: float = 30) -> int:
        """Wait until the process ends by itself. Returns its exit status."""
        return self.process.wait(timeout)

    def signal(self, number: int, timeout: float = 30) -> tuple[int, float]:
        """Send a signal and wait for the end. Returns the exit status and the seconds it took."""
        began = time.monotonic()
        self.process.send_signal(number)
        status = self.process.wait(timeout)
        return status, time.monotonic() - began

    def stop(self, timeout: float = 30) -> int:
        """Stop the daemon as an operator would (SIGTERM). Returns the exit status."""
        return self.signal(signal.SIGTERM, timeout)[0]

    def kill(self) -> None:
        """Kill the process (SIGKILL), if there is one. Its state stays on disk."""
        if self._process is not None:
            self.signal(signal.SIGKILL)

    def restart(self) -> None:
        """Stop the daemon normally and start it with the same state."""
        if self.process.poll() is None:
            assert self.stop() == 0, self.log[-4000:]
        self.start()

    def run(
        self, cmd: Sequence[str], check: bool = True, timeout: float = 60, stdin: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run a program on this daemon's host. Raises with the output when it fails."""
        env = self.environment()
        if self.host is not None:
            return self.host.run(cmd, check=check, timeout=timeout, env=env, stdin=stdin)
        done = subprocess.run(
            list(cmd), capture_output=True, text=True, timeout=timeout, env=env, input=stdin
        )
        if check and done.returncode != 0:
            raise RuntimeError(f"{cmd}: exit {done.returncode}\n{done.stdout}{done.stderr}")
        return done

    def docker(
        self,
        *args: str,
        check: bool = True,
        timeout: float = 60,
        cli: str | None = None,
        stdin: str = "",
    ) -> subprocess.CompletedProcess[str]:
        """Run a docker command against this daemon, with the program `cli` if given.

        Skips the test if that program is not installed.
        """
        require_programs(cli or self._cli)
        command = [cli or self._cli, "-H", f"unix://{self.socket}", *args]
        return self.run(command, check, timeout, stdin)

    def json(self, *args: str) -> Any:
        """Run a docker command and decode its output.

        Example: `json("node", "inspect", "self")`.
        """
        return json.loads(self.docker(*args).stdout)
