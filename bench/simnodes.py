"""Simulated workers for any manager that speaks SwarmKit: real join, session and heartbeats.

    python -m bench.simnodes --manager 10.0.0.1:2377 --token-file FILE -n 500

Each worker downloads the root certificate (checked against the token), makes its own P-256 key and
gets its certificate. Then it holds one connection with mutual TLS for Session, Heartbeat and
Assignments. It runs no containers, but reports its tasks as if it did (see `simtasks`). Four times
a second the program writes a line of JSON with the fleet's progress to standard output. Each line
on its standard input closes all connections. It ends when that input closes or after --seconds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import hashlib
import json
import random
import ssl
import sys
import time
from collections.abc import AsyncIterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import grpc
import uvloop
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench.simtasks import NodeTasks, Tally
from swarmd import api
from swarmd.transport.connections import descriptors
from swarmd.transport.rpc import address
from swarmd.transport.rpc.tls import Credentials, client_context
from swarmd.transport.rpc.tunnel import ClientTlsConnection, Tunnel
from swarmd.worker.agent.agent import next_backoff
from swarmd.worker.agent.session import CALL_SECONDS

NEVER_MS = 3_600_000
CHANNEL_OPTIONS = [
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
    ("grpc.enable_retries", 0),
    # A closed channel lives on until its calls are garbage collected, and would connect again.
    ("grpc.initial_reconnect_backoff_ms", NEVER_MS),
    ("grpc.max_reconnect_backoff_ms", NEVER_MS),
]
ISSUED = (api.IssuanceStatus.State.ISSUED, api.IssuanceStatus.State.ROTATE)


@dataclass(slots=True)
class Counts:
    """Progress of the fleet.

    `begun` and `last_session` are seconds since the epoch, `cpu` the program's own time.
    """

    joined: int = 0
    live: int = 0
    heartbeats: int = 0
    errors: int = 0
    losses: int = 0
    begun: float = field(default_factory=time.time)
    last_session: float = 0.0
    cpu: float = 0.0
    join_seconds: list[float] = field(default_factory=list)
    last_error: str = ""


def digest_of(token: str) -> bytes:
    """Return the SHA-256 of the root bundle, which a join token contains."""
    return int(token.split("-")[-2], 36).to_bytes(32, "big")


def open_channel(addr: str, root: bytes, name: str, pair: tuple[bytes, bytes] | None = None) -> Any:
    """Open a channel with its own connection. `name` is the name that the server must have."""
    key, cert = pair or (None, None)
    options = [("grpc.ssl_target_name_override", name), *CHANNEL_OPTIONS]
    credentials = grpc.ssl_channel_credentials(root, key, cert)
    return grpc.aio.secure_channel(addr, credentials, options=options)


def method(channel: Any, path: str, request: Any, response: Any, stream: bool = False) -> Any:
    """Return a callable for one SwarmKit method.

    `path` is for example "CA/GetRootCACertificate".
    """
    make = channel.unary_stream if stream else channel.unary_unary
    return make(
        f"/docker.swarmkit.v1.{path}",
        request_serializer=request.SerializeToString,
        response_deserializer=response.FromString,
    )


async def leaf_of(addr: str) -> bytes:
    """Return the server's certificate without verifying it.

    The digest in the token is checked later.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    host, port = addr.rsplit(":", 1)
    _, writer = await asyncio.open_connection(host, int(port), ssl=context)
    der = writer.get_extra_info("ssl_object").getpeercert(True)
    writer.close()
    return ssl.DER_cert_to_PEM_cert(der).encode()


class Worker:
    """One simulated node. `leaf` is the manager's own certificate, from `leaf_of`.

    It is fetched once for the whole fleet. A real node does not verify the server in its first
    call, so it needs no extra handshake to learn the certificate.
    """

    def __init__(
        self, number: int, args: argparse.Namespace, leaf: bytes, counts: Counts, tasks: NodeTasks
    ) -> None:
        self.number, self.addr, self.token, self.counts = number, args.manager, args.token, counts
        self.leaf = leaf
        self.tasks = tasks
        self.root = b""
        self.pair = (b"", b"")
        self.first = asyncio.Event()
        self.cut = asyncio.Event()
        self.session_id = ""
        self.backoff = 0.0

    async def join(self) -> None:
        """Get a certificate with the join token."""
        async with open_channel(self.addr, self.leaf, "swarm-manager") as channel:
            get = method(
                channel,
                "CA/GetRootCACertificate",
                api.GetRootCACertificateRequest,
                api.GetRootCACertificateResponse,
            )
            self.root = (await get(api.GetRootCACertificateRequest(), timeout=20)).certificate
        if hashlib.sha256(self.root).digest() != digest_of(self.token):
            raise ValueError("the root does not match the token")
        key = ec.generate_private_key(ec.SECP256R1())
        csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        csr_pem = csr.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        async with open_channel(self.addr, self.root, "swarm-ca") as channel:
            cert = await self.certificate(channel, csr_pem)
        pem = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        self.pair = (pem, cert)
        self.context = client_context(Credentials(self.root, cert, pem))
        self.counts.joined += 1

    async def certificate(self, channel: Any, csr: bytes) -> bytes:
        """Request a certificate and wait until it is issued."""
        issue = method(
            channel,
            "NodeCA/IssueNodeCertificate",
            api.IssueNodeCertificateRequest,
            api.IssueNodeCertificateResponse,
        )
        status = method(
            channel,
            "NodeCA/NodeCertificateStatus",
            api.NodeCertificateStatusRequest,
            api.NodeCertificateStatusResponse,
        )
        request = api.IssueNodeCertificateRequest(csr=csr, token=self.token)
        node = (await issue(request, timeout=30)).node_id
        while True:
            reply = await status(api.NodeCertificateStatusRequest(node_id=node), timeout=30)
            if reply.status.state in ISSUED and reply.certificate.csr == csr:
                return bytes(reply.certificate.certificate)
            await asyncio.sleep(0.2)

    @contextlib.asynccontextmanager
    async def connect(self) -> AsyncIterator[Any]:
        """Open the channel for a session.

        A refused attempt of gRPC costs 2.6 ms, so those of 5,000 nodes would take two cores from
        the manager. Therefore a node that tries again does the handshake itself, which is cheaper.
        """
        if not self.backoff:
            async with open_channel(self.addr, self.root, "swarm-manager", self.pair) as channel:
                yield channel
            return
        _, connection = await asyncio.get_running_loop().create_connection(
            lambda: ClientTlsConnection(self.context, "swarm-manager"), *address.split(self.addr)
        )
        try:
            connection.begin()
            await connection.ready
            with contextlib.closing(await Tunnel.open(connection)) as tunnel:
                async with grpc.aio.insecure_channel(tunnel.target, CHANNEL_OPTIONS) as channel:
                    yield channel
        finally:
            connection.abort()

    async def live(self) -> None:
        """Hold one session until it breaks."""
        # As in Docker Engine, the time limit includes the connection and its handshake.
        async with asyncio.timeout(CALL_SECONDS) as limit, self.connect() as channel:
            session = method(
                channel, "Dispatcher/Session", api.SessionRequest, api.SessionMessage, True
            )
            request = api.SessionRequest(description=self.description(), session_id=self.session_id)
            stream = session(request)
            message = await stream.read()
            limit.reschedule(None)
            if message is grpc.aio.EOF:
                raise ConnectionError("session closed")
            self.session_id, self.backoff = message.session_id, 0.0
            self.cut.clear()
            self.counts.live += 1
            self.counts.last_session = time.time()
            self.first.set()
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self.drain(stream))
                    group.create_task(self.beat(channel, message.session_id))
                    group.create_task(self.assignments(channel, message.session_id))
                    group.create_task(self.work(channel, message.session_id))
                    await self.cut.wait()
                    raise ConnectionError("cut off")
            finally:
                self.counts.live -= 1
                self.counts.losses += 1

    def description(self) -> api.NodeDescription:
        """Return the description that a stock 20.10 worker with 64 cores would send."""
        plugins = [("Log", "json-file"), ("Network", "bridge"), ("Network", "overlay")]
        return api.NodeDescription(
            hostname=f"sim{self.number:05d}",
            platform=api.Platform(architecture="x86_64", os="linux"),
            resources=api.Resources(nano_cpus=64 * 10**9, memory_bytes=256 << 30),
            engine=api.EngineDescription(
                engine_version="20.10.24",
                plugins=[api.PluginDescription(type=t, name=n) for t, n in plugins],
            ),
        )

    async def drain(self, stream: Any) -> None:
        """Read session messages until the session ends."""
        while await stream.read() is not grpc.aio.EOF:
            pass
        raise ConnectionError("session closed")

    async def beat(self, channel: Any, session: str) -> None:
        """Send heartbeats in the period that the manager asks for."""
        call = method(channel, "Dispatcher/Heartbeat", api.HeartbeatRequest, api.HeartbeatResponse)
        while True:
            reply = await call(api.HeartbeatRequest(session_id=session), timeout=CALL_SECONDS)
            self.counts.heartbeats += 1
            await asyncio.sleep(max(0.5, reply.period.seconds + reply.period.nanos / 1e9))

    async def assignments(self, channel: Any, session: str) -> None:
        """Receive the assigned tasks."""
        call = method(
            channel, "Dispatcher/Assignments", api.AssignmentsRequest, api.AssignmentsMessage, True
        )
        stream = call(api.AssignmentsRequest(session_id=session))
        while (message := await stream.read()) is not grpc.aio.EOF:
            self.tasks.take(message)
        raise ConnectionError("assignments closed")

    async def work(self, channel: Any, session: str) -> None:
        """Report the states of the tasks."""
        call = method(
            channel,
            "Dispatcher/UpdateTaskStatus",
            api.UpdateTaskStatusRequest,
            api.UpdateTaskStatusResponse,
        )
        await self.tasks.work(session, lambda request: call(request, timeout=60))

    async def run(self, gate: asyncio.Semaphore) -> None:
        """Join, then keep a session until cancelled."""
        async with gate:
            begun = time.perf_counter()
            await self.attempt(self.join)
            task = asyncio.get_running_loop().create_task(self.serve())
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.first.wait(), 30)
                self.counts.join_seconds.append(time.perf_counter() - begun)
        await task

    async def serve(self) -> None:
        """Hold one session after the other."""
        while True:
            await self.attempt(self.live)

    async def attempt(self, step: Any) -> None:
        """Run `step` until it returns, with the pauses of a real agent after failures."""
        while True:
            try:
                await step()
                return
            except (
                grpc.aio.AioRpcError,
                OSError,
                ValueError,
                TimeoutError,
                ExceptionGroup,
            ) as error:
                self.counts.errors += 1
                self.counts.last_error = repr(error)[:300]
            self.backoff = next_backoff(self.backoff)
            await asyncio.sleep(random.uniform(0, self.backoff))


def options() -> argparse.Namespace:
    """Return the command line's options. `token` is the content of the token file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--manager", required=True)
    parser.add_argument("--token-file", required=True)
    parser.add_argument("-n", type=int, default=10)
    parser.add_argument("--ramp", type=int, default=16, help="joins under way at once")
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--single", action="store_true", help="report each task by itself")
    args = parser.parse_args()
    args.token = Path(args.token_file).read_text().strip()
    return args


async def main(args: argparse.Namespace) -> None:
    """Run the fleet until standard input closes or the time is over."""
    gc.set_threshold(20_000, 20, 50)  # a full collection stops thousands of nodes at once
    counts, tally = Counts(), Tally()
    gate = asyncio.Semaphore(args.ramp)
    loop = asyncio.get_running_loop()
    leaf = await leaf_of(args.manager)
    workers = [Worker(i, args, leaf, counts, NodeTasks(tally, args.single)) for i in range(args.n)]
    tasks = [loop.create_task(worker.run(gate)) for worker in workers]

    def read_input() -> None:
        for _ in sys.stdin:
            for worker in workers:
                loop.call_soon_threadsafe(worker.cut.set)

    closed = loop.run_in_executor(None, read_input)
    end = time.monotonic() + args.seconds
    while time.monotonic() < end and not closed.done():
        counts.cpu = time.process_time()
        row = {name: getattr(counts, name) for name in Counts.__slots__ if name != "join_seconds"}
        row |= asdict(tally)
        times = sorted(counts.join_seconds)
        row["join_median"] = times[len(times) // 2] if times else None
        print(json.dumps(row), flush=True)
        await asyncio.wait({closed}, timeout=0.25)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


if __name__ == "__main__":
    descriptors.raise_limit()
    uvloop.run(main(options()))
