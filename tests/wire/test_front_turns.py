"""Workers that send very much in tiny pieces leave time for everything else."""

from __future__ import annotations

import asyncio
import ssl
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.base import parsing, turns
from swarmd.base.errors import Internal
from swarmd.rpc import server as server_module
from swarmd.rpc.http2 import wire
from swarmd.rpc.http2.connection import ServerEndpoint
from swarmd.rpc.http2.line import ServerConnection
from swarmd.rpc.methods import PACKAGE
from swarmd.rpc.peer import Peer
from swarmd.rpc.tls import Credentials
from tests.harness import h2peer
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import Cluster, Root, dummy_services, serving

HELLO = wire.PREFACE + wire.frame(wire.SETTINGS, 0, 0)
RECORDS = 100


def settings(node: Credentials, file: Path) -> ssl.SSLContext:
    """Return the TLS settings of a client with the certificate of `node`.

    OpenSSL reads it from `file`.
    """
    file.write_bytes(node.cert_pem + node.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if node.cert_pem:
        context.load_cert_chain(file)
    return context


async def connect(
    port: int, node: Credentials, file: Path, pieces: list[bytes]
) -> tuple[asyncio.StreamWriter, bytes]:
    """Connect with the certificate of `node`.

    Returns the connection, and `pieces` encrypted, each as a TLS record of its own.
    """
    received, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = settings(node, file).wrap_bio(received, sent)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    while True:
        try:
            tls.do_handshake()
            break
        except ssl.SSLWantReadError:
            writer.write(sent.read())
            received.write(await reader.read(1 << 16))
    writer.write(sent.read())
    for piece in pieces:
        tls.write(piece)
    return writer, sent.read()


class Rounds:
    """Counts the iterations of the event loop."""

    def __init__(self) -> None:
        self.number = 0
        self._loop = asyncio.get_running_loop()
        self._count()

    def _count(self) -> None:
        self.number += 1
        self._loop.call_soon(self._count)


async def test_other_work_goes_on_between_the_records_of_workers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turns, "TURN_SECONDS", 0.0)  # one record each time
    rounds = Rounds()
    read_in: dict[object, list[int]] = {}
    send = ServerConnection.send

    def noting(self: ServerConnection, data: bytes) -> None:
        read_in.setdefault(self, []).append(rounds.number)
        send(self, data)

    monkeypatch.setattr(ServerConnection, "send", noting)
    root = Root()
    pieces = [HELLO, *[wire.frame(wire.PING, 0, 0, bytes(8))] * RECORDS]
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        workers = [
            await connect(server.port, root.issue(name), tmp_path / name, pieces)
            for name in ("w1", "w2")
        ]
        for writer, data in workers:
            writer.write(data)
        await eventually(lambda: sum(map(len, read_in.values())) == 2 * len(pieces))
        for writer, _ in workers:
            writer.close()
    each = [number for numbers in read_in.values() for number in numbers]
    assert len(set(each)) == len(each), "several records were read without a pause"
    first, second = read_in.values()
    assert first[0] < second[-1] and second[0] < first[-1], "one worker had to wait for the other"


@pytest.mark.parametrize("certified", [True, False])
async def test_other_work_goes_on_between_the_frames_of_one_record(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, certified: bool
) -> None:
    monkeypatch.setattr(turns, "TURN_SECONDS", 0.0)  # one frame each time
    rounds, read_in = Rounds(), list[tuple[int, bytes]]()
    handle = ServerEndpoint._frame

    def noting(self: ServerEndpoint, kind: int, flags: int, number: int, payload: bytes) -> None:
        read_in.append((rounds.number, payload))
        handle(self, kind, flags, number, payload)

    monkeypatch.setattr(ServerEndpoint, "_frame", noting)
    root = Root()
    sent = [number.to_bytes(8) for number in range(20)]
    pings = b"".join(wire.frame(wire.PING, 0, 0, payload) for payload in sent)
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        node = root.issue("w1") if certified else Credentials(root.pem)
        pieces = [HELLO + pings[:200], pings[200:]]
        writer, data = await connect(server.port, node, tmp_path / "w1", pieces)
        writer.write(data)
        await eventually(lambda: len(read_in) == 1 + len(sent))
        writer.close()
    assert [payload for _, payload in read_in[1:]] == sent
    assert max(Counter(number for number, _ in read_in).values()) <= 2


@pytest.mark.parametrize("one_record", [False, True])
async def test_calls_that_arrive_together_begin_in_several_iterations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, one_record: bool
) -> None:
    monkeypatch.setattr(turns, "TURN_SECONDS", 60.0)
    monkeypatch.setattr(turns, "CALL_SECONDS", 6.0)  # ten calls each time
    rounds, begun = Rounds(), list[int]()

    async def note(request: api.AssignmentsRequest, peer: Peer) -> AsyncIterator[object]:
        begun.append(rounds.number)
        return
        yield

    root, client = Root(), h2peer.Peer()
    path = f"/{PACKAGE}.Dispatcher/Assignments"
    call = [*h2peer.CALL[:2], (":path", path), *h2peer.CALL[3:]]
    calls = [
        client.headers(stream, call=call) + h2peer.frame("DATA", stream, h2peer.message(b""), 1)
        for stream in range(1, 201, 2)
    ]
    services = dummy_services([], {"Dispatcher/Assignments": note})
    async with serving(services, root.issue(role="swarm-manager")) as server:
        pieces = [HELLO, b"".join(calls)] if one_record else [HELLO, *calls]
        writer, data = await connect(server.port, root.issue("w1"), tmp_path / "w1", pieces)
        writer.write(data)
        await eventually(lambda: len(begun) == len(calls))
        writer.close()
    assert max(Counter(begun).values()) <= 10


@pytest.mark.parametrize("body", [b"\x0a\x0dmore than ten", b"\x0a\x01\xff"])
async def test_large_or_invalid_messages_that_arrive_together_are_read_one_by_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, body: bytes
) -> None:
    monkeypatch.setattr(server_module, "LARGE_BYTES", 10)
    rounds, read_in = Rounds(), list[int]()

    async def note(
        request: api.UpdateVolumeStatusRequest, peer: Peer
    ) -> api.UpdateVolumeStatusResponse:
        read_in.append(rounds.number)
        return api.UpdateVolumeStatusResponse()

    root, client = Root(), h2peer.Peer()
    call = [
        *h2peer.CALL[:2],
        (":path", f"/{PACKAGE}.Dispatcher/UpdateVolumeStatus"),
        *h2peer.CALL[3:],
    ]
    calls = [
        client.headers(stream, call=call) + h2peer.frame("DATA", stream, h2peer.message(body), 1)
        for stream in range(1, 41, 2)
    ]
    services = dummy_services([], {"Dispatcher/UpdateVolumeStatus": note})
    async with serving(services, root.issue(role="swarm-manager")) as server:
        pieces = [HELLO + b"".join(calls)]
        writer, data = await connect(server.port, root.issue("w1"), tmp_path / "w1", pieces)
        writer.write(data)
        await eventually(lambda: len(read_in) == len(calls))
        writer.close()
    assert len(set(read_in)) == len(calls)


async def test_a_large_message_is_not_decoded_and_mended_in_one_iteration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rounds, steps = Rounds(), list[int]()

    def fails(*_: object) -> None:
        steps.append(rounds.number)
        raise DecodeError

    monkeypatch.setattr(parsing, "mend", lambda *_: steps.append(rounds.number))
    method: Any = SimpleNamespace(request=SimpleNamespace(FromString=fails))
    async with serving(dummy_services([]), Root().issue(role="swarm-manager")) as server:
        with pytest.raises(Internal, match="error unmarshalling request"):
            await server._handlers._parse_in_turn(
                method, Peer("w1"), bytes(server_module.LARGE_BYTES + 1)
            )
    assert len(set(steps)) == len(steps) == 3


@pytest.mark.parametrize(("node_id", "wanted"), [("w1", ["\ufffd"]), ("removed", []), ("", [])])
async def test_invalid_text_is_mended_only_for_nodes_of_the_swarm(
    tmp_path: Path, node_id: str, wanted: list[str]
) -> None:
    seen: list[str] = []

    async def note(
        request: api.NodeCertificateStatusRequest, peer: Peer
    ) -> api.NodeCertificateStatusResponse:
        seen.append(request.node_id)
        return api.NodeCertificateStatusResponse()

    root, client, name = Root(), h2peer.Peer(), "NodeCA/NodeCertificateStatus"
    call = [*h2peer.CALL[:2], (":path", f"/{PACKAGE}.{name}"), *h2peer.CALL[3:]]
    body = h2peer.frame("DATA", 1, h2peer.message(b"\x0a\x01\xff"), 1)
    async with serving(
        dummy_services([], {name: note}),
        root.issue(role="swarm-manager"),
        cluster=Cluster({"removed"}),
    ) as server:
        node = root.issue(node_id) if node_id else Credentials(root.pem)
        pieces = [HELLO + client.headers(1, call=call) + body]
        writer, data = await connect(server.port, node, tmp_path / "w1", pieces)
        writer.write(data)
        [link] = server._front._links
        await eventually(lambda: link.line and link.line._protocol.opened and link.line.idle)
        writer.close()
    assert seen == wanted


async def test_a_stream_of_many_small_messages_leaves_time_for_other_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "STREAM_MESSAGES", 10)
    rounds, read_in = Rounds(), list[int]()

    async def note(
        requests: AsyncIterator[api.PublishLogsMessage], peer: Peer
    ) -> api.PublishLogsResponse:
        async for _ in requests:
            read_in.append(rounds.number)
        return api.PublishLogsResponse()

    root, client = Root(), h2peer.Peer()
    call = [*h2peer.CALL[:2], (":path", f"/{PACKAGE}.LogBroker/PublishLogs"), *h2peer.CALL[3:]]
    messages = h2peer.frame("DATA", 1, h2peer.message(b"") * 1000, 1)
    services = dummy_services([], {"LogBroker/PublishLogs": note})
    async with serving(services, root.issue(role="swarm-manager")) as server:
        pieces = [HELLO + client.headers(1, call=call) + messages]
        writer, data = await connect(server.port, root.issue("w1"), tmp_path / "w1", pieces)
        writer.write(data)
        await eventually(lambda: len(read_in) == 1000)
        writer.close()
    assert max(Counter(read_in).values()) <= 10


async def test_calls_that_break_off_together_are_cancelled_a_few_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "CANCELLED_AT_ONCE", 10)
    rounds, begun, ended_in = Rounds(), list[int](), list[int]()

    async def listen(
        request: api.ListenSubscriptionsRequest, peer: Peer
    ) -> AsyncIterator[api.SubscriptionMessage]:
        begun.append(rounds.number)
        try:
            await asyncio.Event().wait()
            yield api.SubscriptionMessage()
        finally:
            ended_in.append(rounds.number)

    root, client = Root(), h2peer.Peer()
    path = f"/{PACKAGE}.LogBroker/ListenSubscriptions"
    call = [*h2peer.CALL[:2], (":path", path), *h2peer.CALL[3:]]
    calls = [
        client.headers(stream, call=call) + h2peer.frame("DATA", stream, h2peer.message(b""), 1)
        for stream in range(1, 201, 2)
    ]
    services = dummy_services([], {"LogBroker/ListenSubscriptions": listen})
    async with serving(services, root.issue(role="swarm-manager")) as server:
        pieces = [HELLO + b"".join(calls)]
        writer, data = await connect(server.port, root.issue("w1"), tmp_path / "w1", pieces)
        writer.write(data)
        await eventually(lambda: len(begun) == len(calls))
        writer.close()
        await eventually(lambda: len(ended_in) == len(calls))
    assert max(Counter(ended_in).values()) <= 10
