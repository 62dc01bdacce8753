"""A host from which users reach the managers over TCP."""

from __future__ import annotations

import os
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.harness.lab.lan import Lan
from tests.harness.lab.process import ROOT, DaemonProcess

# The options of a swarmd that listens for users, and the start of an HTTP/2 connection.
TCP = ("--engine", "none", "-H", "tcp://0.0.0.0:2376")
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"


class Workstation:
    """Has docker's settings in `home`, and each user's files in a directory of its name there."""

    def __init__(self, lan: Lan, home: Path) -> None:
        self.host = lan.host("workstation")
        self._home = home
        self._env = {"HOME": str(home), "PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}

    def run(self, *command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a program. With `check`, raises if it fails."""
        return self.host.run(command, check=check, env=self._env, timeout=60)

    def popen(self, *command: str) -> subprocess.Popen[Any]:
        """Start a program whose output can be read as text."""
        return self.host.popen(command, env=self._env, stdout=subprocess.PIPE, text=True)

    def ctl(self, *args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run swarmctl."""
        return self.run(sys.executable, "-m", "swarmctl", *args, check=check)

    def docker_at(self, user: str, node: DaemonProcess) -> list[str]:
        """Return the start of a docker command of `user` for `node`."""
        files = {"tlscacert": "ca.pem", "tlscert": "cert.pem", "tlskey": "key.pem"}
        flags = [f"--{flag}={self._home / user / name}" for flag, name in files.items()]
        return ["docker", "-H", f"tcp://{node.ip}:2376", "--tlsverify", *flags]

    def docker(
        self, user: str, node: DaemonProcess, *args: str
    ) -> subprocess.CompletedProcess[str]:
        """Run docker as `user` against `node`. It may fail."""
        return self.run(*self.docker_at(user, node), *args, check=False)

    def reaches_port_2377(self, user: str | None, node: DaemonProcess) -> bool:
        """Whether `node` speaks HTTP/2 with a client that shows `user`'s certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        if user is not None:
            context.load_cert_chain(self._home / user / "cert.pem", self._home / user / "key.pem")
        with self.host.inside():
            plain = socket.create_connection((node.ip, 2377), 20)
        try:
            with context.wrap_socket(plain) as tls:
                tls.sendall(_PREFACE)
                return bool(tls.recv(9))
        except (ssl.SSLError, ConnectionError):
            return False
