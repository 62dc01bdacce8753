"""What authentication, authorization and the audit log cost a write: at most 10 %.

    python -m bench.access [--rounds 15] [--only leader,follower] [--quick]

A deployer updates a service with a secret, a config and a network over TLS, one request after the
other. Two swarms of three swarmd managers take turns. The managers of the second run in this
module, which takes the checks and the audit out of the REST API. Needs neither root nor an engine.
"""

from __future__ import annotations

import http.client
import json
import ssl
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from aiohttp import web
from aiohttp.typedefs import Handler

from bench.figures import ROOT, Figures, Target
from bench.managers import cpu_seconds
from bench.program import Options, reported, status
from swarmctl.userfiles import new_key_and_csr
from swarmd.__main__ import main as run_daemon
from swarmd.cluster.access.principal import Principal, Role
from swarmd.engineapi.audit import Auditor
from swarmd.engineapi.authentication import Authenticator
from swarmd.transport.connections.tls import load_pair
from swarmd.transport.http import hijack
from tests.harness.lab.daemons import Daemon, daemon_place, free_port

WRITES, QUICK_WRITES = 100, 10  # in one turn
WAYS = ("leader", "follower")
TARGET = Target("ratio", "<=", 1.1)
LABELS = {"com.docker.stack.namespace": "shop"}
WITHOUT_CHECKS = "--daemon-without-checks"
_ADMIN = Principal("anybody", Role.ADMIN)


class UncheckedDaemon(Daemon):
    """A swarmd that takes every client for an admin, and records no request."""

    def command(self) -> Sequence[str]:
        """Return the daemon's command line, with this module as its program."""
        command = list(super().command())
        at = command.index("swarmd")
        return [*command[:at], "bench.access", WITHOUT_CHECKS, *command[at + 1 :]]

    def environment(self) -> dict[str, str]:
        """Return the daemon's environment, in which Python finds this module."""
        return super().environment() | {"PYTHONPATH": str(ROOT)}


@web.middleware
async def _as_admin(_: object, request: web.Request, handler: Handler) -> web.StreamResponse:
    assert isinstance(request.protocol, hijack.Handler)
    request.protocol.client = _ADMIN  # the authorization checks nothing for admins
    return await handler(request)


def run_unchecked() -> None:
    """Run the daemon without the checks and the audit."""
    with (
        mock.patch.object(Authenticator, "middleware", _as_admin),
        mock.patch.object(Auditor, "install", lambda *_: None),
    ):
        run_daemon()


class Writer:
    """A deployer's connection to one manager."""

    def __init__(self, manager: Daemon, port: int, context: ssl.SSLContext) -> None:
        self.manager = manager
        self._connection = http.client.HTTPSConnection(manager.ip, port, context=context)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Make a request, and return its JSON. Raises `RuntimeError` for an error status."""
        text = None if body is None else json.dumps(body)
        self._connection.request(method, path, text, {"Content-Type": "application/json"})
        response = self._connection.getresponse()
        data = response.read()
        if response.status >= 400:
            raise RuntimeError(f"{method} {path}: {response.status} {data!r}")
        return json.loads(data)

    def update(self) -> float:
        """Change a label of the service. Returns the seconds of the write, without the read."""
        service = self.call("GET", "/v1.41/services/shop_web")
        version, spec = service["Version"]["Index"], service["Spec"]
        spec["Labels"]["release"] = str(version)
        began = time.perf_counter()
        self.call("POST", f"/v1.41/services/{service['ID']}/update?version={version}", spec)
        return time.perf_counter() - began


def create_service(manager: Daemon) -> None:
    """Create the stack. Its service has no tasks, whose changes would only add noise."""
    named = {"Name": "shop_data", "Labels": LABELS}
    secret, config = (
        manager.post(f"/{kind}/create", {**named, "Data": "eA=="})["ID"]
        for kind in ("secrets", "configs")
    )
    network = manager.post("/networks/create", {**named, "Driver": "overlay"})["Id"]
    file = {"UID": "0", "GID": "0", "Mode": 0o400}
    container = {
        "Image": "registry.example.com/web:1",
        "Labels": LABELS,
        "Env": [f"KEY_{number}=value" for number in range(10)],
        "Secrets": [{"SecretID": secret, "SecretName": "shop_data", "File": {"Name": "s", **file}}],
        "Configs": [{"ConfigID": config, "ConfigName": "shop_data", "File": {"Name": "c", **file}}],
    }
    template = {"ContainerSpec": container, "Networks": [{"Target": network}]}
    spec = {"Name": "shop_web", "Labels": LABELS, "TaskTemplate": template}
    manager.post("/services/create", {**spec, "Mode": {"Replicated": {"Replicas": 0}}})


@contextmanager
def swarm(kind: type[Daemon], place: Path) -> Iterator[dict[str, Writer]]:
    """Start three managers. Yields a deployer's writer for each of `WAYS`."""
    with ExitStack() as stack:
        managers, ports = [kind(place / f"m{number}") for number in range(3)], []
        for manager in managers:
            ports.append(free_port(manager.ip))
            manager.args += ["-H", f"unix://{manager.socket}"]
            manager.args += ["-H", f"tcp://{manager.ip}:{ports[-1]}"]
            stack.enter_context(manager)
        leader = managers[0]
        leader.init()
        for manager in managers[1:]:
            manager.join(leader.token("Manager"), leader)
        for manager in managers:
            manager.wait_ready("m0", "m1", "m2")
        create_service(leader)
        key, csr = new_key_and_csr()
        user = {"Name": "ci", "Role": "deployer", "Stacks": ["shop"], "CSR": csr}
        made = leader.post("/swarmd/users", user)
        context = ssl.create_default_context(cadata=made["CACertificate"])
        load_pair(context, made["Certificate"].encode(), key.encode())
        yield {
            way: stack.enter_context(closing(Writer(manager, port, context)))
            for way, manager, port in zip(WAYS, managers, ports, strict=False)
        }


def measure(figures: Figures, way: str, label: str, writer: Writer, writes: int) -> None:
    """Add one turn to the figures. The mean, unlike a median, includes the log's flushes."""
    writer.update()  # the first request after a pause opens connections and reads the user
    before = cpu_seconds(writer.manager.pid)
    seconds = sum(writer.update() for _ in range(writes))
    used = cpu_seconds(writer.manager.pid) - before
    figures.of(f"service update at the {way}", "ms", TARGET).add(label, seconds / writes * 1000)
    figures.of(f"CPU of the {way}, with the read", "ms").add(label, used / writes * 1000)


def check_sides(checked: Writer, unchecked: Writer) -> None:
    """Raise `RuntimeError` unless only the first has checked and recorded the writes."""
    for writer, expected in (checked, ("deployer", True)), (unchecked, ("admin", False)):
        role = writer.call("GET", "/swarmd/whoami")["Role"]
        recorded = bool(writer.call("GET", "/swarmd/services/shop_web/audit")["Entries"])
        if (role, recorded) != expected:
            raise RuntimeError(f"role and audit are {role}, {recorded}; expected {expected}")


def main() -> int:
    """Measure, print the table, and return the exit status."""
    parser = Options("bench.access", __doc__)
    parser.add_rounds(15)
    parser.add_names("--only", WAYS)
    options = parser.parse_args()
    writes, rounds = (QUICK_WRITES, 1) if options.quick else (WRITES, options.rounds)
    figures = Figures()
    figures.notes.append("the column `engine` is swarmd without the checks and the audit")
    with (
        reported(figures, options.json),
        daemon_place() as place,
        swarm(Daemon, place / "a") as checked,
        swarm(UncheckedDaemon, place / "b") as unchecked,
    ):
        for way in options.only:
            sides = [("swarmd", checked[way]), ("engine", unchecked[way])]
            for number in range(rounds):
                for label, writer in sides[:: -1 if number % 2 else 1]:
                    measure(figures, way, label, writer, writes)
            check_sides(checked[way], unchecked[way])
    return status(figures, options.quick)


if __name__ == "__main__":
    if WITHOUT_CHECKS in sys.argv:
        sys.argv.remove(WITHOUT_CHECKS)
        run_unchecked()
    else:
        sys.exit(main())
