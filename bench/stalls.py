"""How long the messages of a client can stop a manager's event loop.

    python -m bench.stalls [--seconds 3] [--json FILE]

Clients without a certificate flood port 2377. Then a worker sends every method that it may call the
largest requests that are let through, in the shapes that are slowest to decode, 16 at a time.
Meanwhile `GET /_ping` is sent every few milliseconds; the slowest response is the figure. That
includes the time in which other programs had the processor. Runs on loopback, without root.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from bench import program
from bench.figures import Figures, Target
from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.transport.rpc import methods
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.tls import Credentials
from tests.harness.lab.daemons import Daemon, daemon_place
from tests.harness.lab.flood import ATTACKS, flood
from tests.harness.lab.rest import Rest
from tests.wire.rpc_kit import call

TARGET = Target("ours", "<=", 250.0)
# One field, which is repeated: empty messages in the first three fields, numbers, invalid text.
FIELDS = (b"\x0a\x00", b"\x12\x00", b"\x1a\x00", b"\x78\x01", b"\x0a\x01\xff")


class Encoded:
    """Takes the place of a message, so that any bytes can be sent."""

    def __init__(self, raw: bytes) -> None:
        self.SerializeToString = lambda: raw


def credentials_in(directory: Path) -> Credentials:
    """Read a node's certificate and key. OpenSSL refuses the headers in its key file."""
    lines = (directory / "swarm-node.key").read_bytes().splitlines()
    key = b"\n".join(line for line in lines if line and b":" not in line)
    roots, own = ((directory / f"swarm-{name}.crt").read_bytes() for name in ("root-ca", "node"))
    return Credentials(roots, own, key)


async def large_requests(addr: str, worker: Credentials, method: str) -> None:
    """Send the largest requests of each shape. Most are refused after they were decoded."""
    caller, size = await dial(addr, worker), Limits().worker.message_bytes_max

    async def send(raw: bytes) -> None:
        with contextlib.suppress(SwarmError):
            await call(caller, method, Encoded(raw), timeout=2)

    await caller.unary("CA/GetRootCACertificate", api.GetRootCACertificateRequest(), timeout=10)
    for field in FIELDS:
        await asyncio.gather(*(send(field * (size // len(field))) for _ in range(16)))
    await caller.close()


def _attack(work: Callable[[], Any]) -> None:
    asyncio.run(work())


def slowest_ping(manager: Daemon, work: Callable[[], Any]) -> float:
    """Run the coroutine of `work` in another process. Returns the slowest ping in milliseconds."""
    attacker = multiprocessing.get_context("spawn").Process(target=_attack, args=(work,))
    attacker.start()
    slowest = 0.0
    try:
        with Rest(manager.socket) as rest:
            while attacker.is_alive():
                slowest = max(slowest, rest.timed("GET", "/_ping")[0])
                time.sleep(0.003)
    finally:
        attacker.kill()
        attacker.join()
    if attacker.exitcode:
        raise RuntimeError("the attacker has failed")
    return slowest * 1000


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    parser = program.Options("bench.stalls", __doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each flood")
    args, figures = parser.parse_args(arguments), Figures()
    with (
        program.reported(figures, args.json),
        daemon_place() as place,
        Daemon(place / "manager") as manager,
    ):
        manager.init()
        with Daemon(place / "worker") as node:
            node.join(manager.token(), manager)
            manager.wait_ready(node.name)
            worker = credentials_in(node.swarm_dir / "certificates")
        floods: dict[str, Callable[[], Any]] = {
            name: partial(flood, name, manager.ip, manager.port, args.seconds) for name in ATTACKS
        }
        requests: dict[str, Callable[[], Any]] = {
            method.short: partial(large_requests, manager.addr, worker, method.short)
            for method in methods.table().values()
            if method.insecure or WORKER_ROLE in method.roles
        }
        for who, attacks in (("no certificate", floods), ("worker", requests)):
            for name, work in list(attacks.items())[: 1 if args.quick else None]:
                figure = figures.of(f"{who}: {name}", "ms", TARGET)
                figure.add("swarmd", slowest_ping(manager, work))
    return program.status(figures, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
