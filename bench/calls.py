"""Cost of one unary call and of one idle connection at the manager port: CPU time and memory.

    python -m bench.calls [--rounds 12] [--calls 1500] [--pause MS] [--connections 200]

The server runs in its own process with the real connection handling, role check and metrics. Its
handlers do almost nothing. The calls are heartbeats of a worker over established TLS connections,
one in flight at a time, on several connections in turn, as nodes make them. The server's processor
time is read from the kernel. With a pause between calls, caches are cold and the server has gone to
sleep, as with a real fleet; then calls cost more. An idle connection holds a worker's three
streams.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import statistics
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import uvloop
from msgspec.structs import replace

from bench.managers import cpu_seconds, rss_bytes
from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.transport.rpc.client import GrpcClient, dial
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.peer import Peer
from swarmd.transport.rpc.streams import as_generator
from swarmd.transport.rpc.tls import Credentials
from tests.wire.rpc_kit import Root, dummy_services, serving

ROOT = Path(__file__).resolve().parents[1]
CONNECTIONS = 8
"""Number of connections that the calls use in turn."""
STREAMS = ("Dispatcher/Session", "Dispatcher/Assignments", "LogBroker/ListenSubscriptions")


def handlers() -> dict[str, Any]:
    """Return handlers without cost: a heartbeat's response, and streams that send one message."""
    response = api.HeartbeatResponse()
    response.period.seconds = 5

    async def heartbeat(request: Any, peer: Peer) -> Any:
        return response

    async def session(request: Any, peer: Peer) -> AsyncIterator[Any]:
        yield api.SessionMessage(session_id="s")
        await asyncio.Event().wait()

    async def assignments(request: Any, peer: Peer) -> AsyncIterator[Any]:
        yield api.AssignmentsMessage(results_in="1")
        await asyncio.Event().wait()

    async def subscriptions(request: Any, peer: Peer) -> AsyncIterator[Any]:
        yield api.SubscriptionMessage(id="1")
        await asyncio.Event().wait()

    made = (session, assignments, subscriptions)
    return {"Dispatcher/Heartbeat": heartbeat, **dict(zip(STREAMS, made, strict=True))}


async def serve() -> None:
    """Run the server's process: print port and credentials, and end with its standard input."""
    root = Root()
    services = dummy_services([], handlers())
    # All idle connections belong to one node.
    limits = Limits(
        worker=replace(Limits().worker, per_client_max=4096), worker_memory_bytes_max=1 << 40
    )
    async with serving(services, root.issue("m1", "swarm-manager"), limits=limits) as server:
        worker = root.issue("w1")
        parts = (worker.roots_pem, worker.cert_pem, worker.key_pem)
        told = [server.port, *((part or b"").decode() for part in parts)]
        print(json.dumps(told), flush=True)
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)


async def cost_of_calls(
    pid: int, clients: list[GrpcClient], args: argparse.Namespace, timeout: float | None
) -> float:
    """Return the server's CPU time per call in microseconds."""
    request = api.HeartbeatRequest(session_id="a-session-id-of-25-letters")
    before, calls = cpu_seconds(pid), int(args.calls)
    for number in range(calls):
        client = clients[number % len(clients)]
        await client.unary("Dispatcher/Heartbeat", request, timeout=timeout)
        if args.pause:
            await asyncio.sleep(args.pause / 1000)
    return (cpu_seconds(pid) - before) / calls * 1e6


async def cost_of_idling(pid: int, address: str, worker: Credentials, connections: int) -> float:
    """Return the server's memory in kB per idle connection.

    Each connection holds a worker's three streams and has sent four heartbeats.
    """
    requests = (
        api.SessionRequest(), api.AssignmentsRequest(), api.ListenSubscriptionsRequest(),
    )  # fmt: skip
    before = rss_bytes(pid)
    clients, streams = [], []
    for _ in range(connections):
        client = await dial(address, worker)
        clients.append(client)
        for name, request in zip(STREAMS, requests, strict=True):
            stream = as_generator(client.server_stream(name, request))
            await anext(stream)
            streams.append(stream)
        for _ in range(4):
            await client.unary("Dispatcher/Heartbeat", api.HeartbeatRequest(), timeout=5)
    after = rss_bytes(pid)
    for client in clients:
        await client.close()
    for stream in streams:
        with contextlib.suppress(SwarmError):
            await stream.aclose()
    return (after - before) / connections / 1000


def spread(name: str, unit: str, values: list[float]) -> None:
    """Print one line: median, smallest, largest, number of values."""
    middle = statistics.median(values)
    print(f"{name}: {middle:.1f} {unit} ({min(values):.1f} .. {max(values):.1f}, n={len(values)})")


def started() -> subprocess.Popen[bytes]:
    """Start the server's process."""
    command = [sys.executable, "-m", "bench.calls", "--serve"]
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    return subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, env=environment
    )


async def measure(args: argparse.Namespace) -> None:
    """Run the rounds and print the figures."""
    server = started()
    assert server.stdin is not None and server.stdout is not None
    try:
        port, *parts = json.loads(server.stdout.readline())
        worker = Credentials(*(part.encode() for part in parts))
        address = f"127.0.0.1:{port}"
        clients = [await dial(address, worker) for _ in range(CONNECTIONS)]
        await cost_of_calls(server.pid, clients, args, 5.0)
        with_limit, without = [], []
        for _ in range(args.rounds):
            with_limit.append(await cost_of_calls(server.pid, clients, args, 5.0))
            without.append(await cost_of_calls(server.pid, clients, args, None))
        for client in clients:
            await client.close()
        spread("heartbeat with a deadline", "us CPU", with_limit)
        spread("heartbeat without", "us CPU", without)
        if args.connections:
            idle = await cost_of_idling(server.pid, address, worker, args.connections)
            print(f"idle connection with three streams: {idle:.1f} kB (n={args.connections})")
    finally:
        server.stdin.close()
        server.wait(30)


def main() -> None:
    """Read the command line and measure."""
    parser = argparse.ArgumentParser(prog="bench.calls", description=__doc__)
    parser.add_argument("--rounds", type=int, default=12)
    parser.add_argument("--calls", type=int, default=1500)
    parser.add_argument("--pause", type=float, default=0.0, help="ms between calls")
    parser.add_argument("--connections", type=int, default=200)
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    work = serve() if args.serve else measure(args)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(work)


if __name__ == "__main__":
    main()
