"""A refused TLS handshake is named in the error of `join`, and in `info` on both sides."""

from __future__ import annotations

import sys

import pytest

from tests.harness.lab.engines import Lan, wait_until
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(200)]

# This manager lets in clients without a certificate, and refuses those with one.
PICKY = (
    "-c",
    "import runpy; from swarmd.transport.connections import clientchain; "
    "clientchain.CHAIN_BYTES_MAX = 100; "
    "runpy.run_module('swarmd', run_name='__main__')",
)
REASON = "certificates of more than"
PROBE = """
import contextlib, socket, sys
for _ in range(5):
    with socket.create_connection((sys.argv[1], 2377)) as connection, contextlib.suppress(OSError):
        connection.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
        connection.recv(100)
"""


def warnings(node: Swarmd) -> str:
    return node.docker("info", "--format", "{{.Warnings}}").stdout


def test_a_refused_handshake_is_named_on_both_sides(lan: Lan) -> None:
    with Swarmd("m", lan=lan, program=PICKY) as manager, Swarmd("w", lan=lan) as worker:
        manager.docker("swarm", "init", "--advertise-addr", manager.ip)
        stranger = lan.host("stranger")
        stranger.run([sys.executable, "-c", PROBE, manager.ip])

        joined = worker.ctl("join", "--token", manager.token(), f"{manager.ip}:2377", check=False)
        assert joined.returncode == 1 and "Timeout" not in joined.stderr
        assert f"TLS handshake with the manager at {manager.ip}:2377 fails" in joined.stderr
        assert "TLS handshake" in warnings(worker)
        wait_until("the worker names the reason", lambda: REASON in warnings(worker))
        wait_until("the manager names it", lambda: f"{worker.ip} ({REASON}" in warnings(manager))
        assert f"{stranger.ip} " not in warnings(manager)

        manager.stop()
        options = ("--engine", "none", "--state-dir", str(manager.state_dir))
        with Swarmd("m", lan=lan, args=options) as mended:
            wait_until("the join ends", lambda: mended.node_states().get("w") == "Ready", 60)
            wait_until("the worker knows of its session", lambda: "TLS" not in warnings(worker))
            worker.run([sys.executable, "-c", PROBE, manager.ip])  # as a container there might
            assert "TLS" not in warnings(worker) + warnings(mended)
