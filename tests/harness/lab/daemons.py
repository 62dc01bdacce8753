"""swarmd as a process, used over its REST API. Needs no engine, no docker command and no root.

    with daemon_place() as place, Daemon(place / "m") as manager:
        manager.init()

Each daemon has its own loopback address, so a port that was free stays free.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.harness.lab.lan import wait_until
from tests.harness.lab.process import ROOT, DaemonProcess
from tests.harness.lab.rest import ApiError, Rest

NOBODY = 65534


def own_loopback_ip() -> str:
    """Return a loopback address on which most likely no other program listens."""
    return f"127.{random.randint(2, 254)}.{random.randint(1, 254)}.{random.randint(1, 254)}"


def free_port(ip: str) -> int:
    """Return a port that is free at `ip` now."""
    with socket.socket() as probe:
        probe.bind((ip, 0))
        port: int = probe.getsockname()[1]
        return port


def as_ordinary_user() -> list[str]:
    """Return a command prefix that drops root's rights; [] if the tests do not run as root.

    One capability is kept if needed, so that the program can read a checkout closed to other users.
    """
    if os.geteuid() != 0:
        return []
    drop = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    probe = [*drop, sys.executable, "-c", "import swarmd.daemon.run"]
    readable = subprocess.run(probe, cwd="/", env={"PYTHONPATH": str(ROOT)}, capture_output=True)
    if readable.returncode == 0:
        return drop
    return [*drop, "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]


@contextlib.contextmanager
def daemon_place() -> Iterator[Path]:
    """Create a temporary directory for daemons, and delete it after the block.

    Other users can enter it, and its path is short enough for unix sockets.
    """
    path = Path(tempfile.mkdtemp(prefix="swd-"))
    path.chmod(0o755)
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


class Daemon(DaemonProcess):
    """One swarmd process on loopback, without an engine. Its files, below `root`, are kept."""

    def __init__(
        self,
        root: Path,
        *,
        args: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
        user: Sequence[str] = (),
        own_dirs: bool = True,
    ) -> None:
        """Prepare a daemon. `user` is a prefix of its command, such as `as_ordinary_user()`.

        Without `own_dirs` the daemon chooses its directories itself, below its own HOME.
        """
        super().__init__(root.name, root=root)
        self._ip = own_loopback_ip()
        self.port = free_port(self._ip)
        self.args = list(args)
        """Further options, used from the next start on."""
        self.env = dict(env or {})
        self._user = list(user)
        self._own_dirs = own_dirs
        self.state_dir = root / "state"
        root.mkdir(parents=True, exist_ok=True)
        if self._user:
            os.chown(root, NOBODY, NOBODY)

    @property
    def ip(self) -> str:
        """The loopback address that only this daemon uses."""
        return self._ip

    @property
    def addr(self) -> str:
        """The address of this daemon's manager, "ip:port"."""
        return f"{self.ip}:{self.port}"

    @property
    def swarm_dir(self) -> Path:
        """The directory of the swarm's state, with the same files as in stock engines."""
        return self.state_dir / "swarm"

    def command(self) -> Sequence[str]:
        """Return the command line of the daemon."""
        command = [*self._user, sys.executable, "-m", "swarmd"]
        if self._own_dirs:
            command += ["--state-dir", str(self.state_dir), "--run-dir", str(self.socket.parent)]
            command += ["--hostname", self.name]
        return [*command, *self.args]

    def environment(self) -> dict[str, str]:
        """Return the daemon's environment. It selects no engine and prevents bytecode files."""
        own = {"PYTHONDONTWRITEBYTECODE": "1", "SWARMD_ENGINE": "none"}
        return super().environment() | own | self.env

    # REST

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Make a request. Returns decoded JSON, or bytes for other content. Raises `ApiError`."""
        with Rest(self.socket, 40) as rest:
            return rest.call(method, path, body)

    def get(self, path: str) -> Any:
        """GET `path`."""
        return self.call("GET", path)

    def post(self, path: str, body: Any = None) -> Any:
        """POST `body` to `path`."""
        return self.call("POST", path, body)

    @contextlib.contextmanager
    def events(self) -> Iterator[Iterator[dict[str, Any]]]:
        """Open the event stream. It begins with the events after this call."""
        with Rest(self.socket, 40) as rest, rest.open("GET", "/events") as response:
            yield (json.loads(line) for line in response)

    # A swarm

    def init(self, **spec: Any) -> str:
        """Start a swarm on this daemon's own address.

        Returns the node's id. `spec` has fields of the swarm's spec.
        """
        request = {"ListenAddr": self.addr, "AdvertiseAddr": self.addr, "Spec": spec}
        return str(self.post("/swarm/init", request))

    def join(self, token: str, manager: Daemon) -> None:
        """Join the swarm of `manager`."""
        request = {
            "ListenAddr": self.addr,
            "AdvertiseAddr": self.ip,
            "RemoteAddrs": [manager.addr],
            "JoinToken": token,
        }
        self.post("/swarm/join", request)

    def swarm(self) -> dict[str, Any]:
        """Return the section of /info about the swarm."""
        found: dict[str, Any] = self.get("/info")["Swarm"]
        return found

    def state(self) -> str:
        """Return the node's state from /info: inactive, pending, active, locked, error."""
        return str(self.swarm()["LocalNodeState"])

    def token(self, role: str = "Worker") -> str:
        """Return the current join token of `role` ("Worker" or "Manager")."""
        return str(self.get("/swarm")["JoinTokens"][role])

    def change_swarm(self, query: str = "", **spec: Any) -> None:
        """Change these fields of the swarm's spec.

        `query` can ask for new secrets, for example `rotateWorkerToken=true`.
        """
        now = self.get("/swarm")
        wanted = now["Spec"] | spec
        self.post(f"/swarm/update?version={now['Version']['Index']}&{query}", wanted)

    def label_self(self, name: str, value: str) -> None:
        """Set a label on this daemon's own node. Retries if the node changed since it was read.

        The manager also writes nodes, for example their state and description.
        """

        def done() -> bool:
            node = self.get(f"/nodes/{self.swarm()['NodeID']}")
            wanted = node["Spec"] | {"Labels": (node["Spec"].get("Labels") or {}) | {name: value}}
            try:
                self.post(f"/nodes/{node['ID']}/update?version={node['Version']['Index']}", wanted)
            except ApiError as error:
                if "update out of sequence" in str(error):
                    return False
                raise
            return True

        wait_until(f"{name} is labelled", done, 20)

    def nodes(self) -> dict[str, str]:
        """Return host name -> state of every node that has a description."""
        return {
            node["Description"]["Hostname"]: node["Status"]["State"]
            for node in self.get("/nodes")
            if node["Description"].get("Hostname")
        }

    def wait_ready(self, *names: str, timeout: float = 30) -> None:
        """Wait until the nodes `names` are ready."""

        def ready() -> bool:
            try:
                states = self.nodes()
            except ApiError:  # there is no leader yet
                return False
            return all(states.get(name) == "ready" for name in names)

        wait_until(f"{names} are ready", ready, timeout)

    def shape(self) -> dict[str, Any]:
        """Return what must survive a restart: ids, tokens, certificate authority, nodes."""
        swarm = self.get("/swarm")
        return {
            "cluster": swarm["ID"],
            "root": swarm["TLSInfo"]["TrustRoot"],
            "tokens": swarm["JoinTokens"],
            "self": self.swarm()["NodeID"],
            "nodes": sorted(node["ID"] for node in self.get("/nodes")),
        }
