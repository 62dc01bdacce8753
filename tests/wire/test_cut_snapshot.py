"""A snapshot whose stream is cut off never reaches Raft. gRPC reports such a stream as ended."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.errors import InvalidArgument
from tests.harness.fakes import h2peer
from tests.harness.waiting import eventually
from tests.unit.manager.raft.test_raftservice import Reservations, message
from tests.wire.rpc_kit import Root, calls_in_progress, dialled, raw_connection, serving

METHOD = "Raft/StreamRaftMessage"
STATE = api.Snapshot(store=api.StoreSnapshot(nodes=[api.Node(id="n" * 25)] * 9)).SerializeToString()
NEXT = h2peer.message(bytes(100))
ENDINGS = {
    "whole": h2peer.frame("DATA", 1, b"", 1),
    "reset": h2peer.number("RST_STREAM", 1, 8),
    "reset without error": h2peer.number("RST_STREAM", 1, 0),
    "ended inside a message": h2peer.frame("DATA", 1, NEXT[:50], 1),
    "ended inside a length": h2peer.frame("DATA", 1, NEXT[:3], 1),
    "too large": h2peer.frame("DATA", 1, b"\0" + (1 << 30).to_bytes(4), 1),
    "no HTTP/2": b"\xff" * 100,
    "closed": b"",
    "deadline": b"",
}


def piece(data: bytes) -> api.StreamRaftMessageRequest:
    part = message(raftpb.MsgSnap)
    part.snapshot.data = data
    return api.StreamRaftMessageRequest(message=part)


@pytest.mark.parametrize("how", ENDINGS)
async def test_only_a_stream_that_its_sender_has_ended_is_applied(how: str) -> None:
    """The first piece is a valid snapshot by itself, so only the transport can tell.

    gRPC cannot tell if the sender itself ends its stream inside a message. Then the data does.
    """
    root, reservations = Root(), Reservations()
    data = STATE[:100] if how.startswith("ended inside") else STATE
    first = h2peer.frame("DATA", 1, h2peer.message(piece(data).SerializeToString()))
    deadline = [("grpc-timeout", "1S")] if how == "deadline" else []
    attempts = 1 if deadline else 10  # gRPC's end and its cancellation race with each other
    async with serving([reservations.service], root.issue("node1", "swarm-manager")) as server:
        for _ in range(attempts):
            _, writer = await raw_connection(server.port, root.issue("node2", "swarm-manager"))
            writer.write(h2peer.HELLO + h2peer.headers(1, METHOD, *deadline) + first)
            await eventually(lambda: calls_in_progress(server))
            [client] = [one for one in server.clients if one.calls]
            writer.write(ENDINGS[how])
            if how == "closed":
                writer.close()
            await eventually(lambda client=client: not client.calls)
            writer.close()
    assert len(reservations.node.stepped) == (attempts if how == "whole" else 0)


async def test_a_sender_that_ends_its_stream_too_early_is_refused() -> None:
    async def pieces(*parts: bytes) -> AsyncIterator[Any]:
        for part in parts:
            yield piece(part)

    root, reservations = Root(), Reservations()
    async with (
        serving([reservations.service], root.issue("node1", "swarm-manager")) as server,
        dialled(server, root.issue("node2", "swarm-manager")) as client,
    ):
        for cut in range(1, len(STATE), 7):
            with pytest.raises(InvalidArgument, match="incomplete"):
                await client.client_stream(METHOD, pieces(STATE[:cut]), timeout=10)
        assert not reservations.node.stepped
        await client.client_stream(METHOD, pieces(STATE[:50], STATE[50:]), timeout=10)
    assert [one.snapshot.data for one in reservations.node.stepped] == [STATE]
