"""The service Raft checks a sender before it keeps its data, and limits what it keeps."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

import pytest

from swarmd import api
from swarmd.base.errors import PermissionDenied, ResourceExhausted, SwarmError
from swarmd.manager.raft.node import NotMember
from swarmd.manager.raft.transport import raft
from swarmd.transport.rpc.peer import Peer
from tests.harness.virtual import run_virtual
from tests.unit.manager.raft.test_raftservice import (
    PEER,
    SENDER,
    Reservations,
    message,
    snapshot,
    state,
)

pytestmark = pytest.mark.virtual_time


class Pieces:
    """Sends a snapshot in pieces of 1,000 bytes, and counts those that were read."""

    def __init__(self, sender: int, count: int, between: Callable[[], object] = int) -> None:
        self._request = api.StreamRaftMessageRequest(message=snapshot(state(988)))
        setattr(self._request.message, "from", sender)
        self._count, self._between = count, between
        self.read = 0

    async def __aiter__(self) -> AsyncIterator[api.StreamRaftMessageRequest]:
        while self.read < self._count:
            self.read += 1
            yield api.StreamRaftMessageRequest(message=self._request.message)
            self._between()
            await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("sender", "error"), [(77, PermissionDenied), (2, PermissionDenied), (3, NotMember)]
)
async def test_a_former_manager_is_refused_at_the_first_piece(
    sender: int, error: type[SwarmError]
) -> None:
    reservations, pieces = Reservations(), Pieces(sender, 50)
    reservations.former.add(PEER.node_id)
    with pytest.raises(error):
        await reservations.service.stream_raft_message(pieces, PEER)
    assert pieces.read == 1


@pytest.mark.parametrize("is_known", [False, True])
async def test_without_a_leader_pieces_are_read_only_if_others_know_the_sender(
    is_known: bool,
) -> None:
    reservations, pieces = Reservations(), Pieces(77, 50)
    reservations.former.add(PEER.node_id)
    reservations.node.leads, reservations.checks.healthy = False, is_known
    await reservations.service.stream_raft_message(pieces, PEER)
    assert pieces.read == (50 if is_known else 1)
    assert [len(one.snapshot.data) for one in reservations.node.stepped] == [50_000] * is_known


@pytest.mark.parametrize("count", [1, 50])
async def test_a_member_that_is_removed_while_it_sends_is_refused(count: int) -> None:
    reservations = Reservations()
    pieces = Pieces(2, count, lambda: reservations.node.membership.remove(2))
    with pytest.raises(NotMember):
        await reservations.service.stream_raft_message(pieces, SENDER)
    assert pieces.read <= 2


@pytest.mark.parametrize(
    ("limit", "sender", "peer"),
    [("STREAMS_BYTES_MAX", 2, SENDER), ("UNLISTED_BYTES_MAX", 77, PEER)],
)
async def test_streams_share_a_limit_and_free_their_part(
    limit: str, sender: int, peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft, limit, 10_500)
    reservations = Reservations()
    both = [reservations.service.stream_raft_message(Pieces(sender, 10), peer) for _ in range(2)]
    results = await asyncio.gather(*both, return_exceptions=True)
    assert sum(isinstance(one, ResourceExhausted) for one in results) == 1
    await reservations.service.stream_raft_message(Pieces(sender, 10), peer)
    assert len(reservations.node.stepped) == 2


def test_few_messages_of_one_node_wait_for_a_search(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        reservations = Reservations()
        reservations.former.add(PEER.node_id)
        reservations.node.leads = False
        monkeypatch.setattr(reservations.checks, "health_check", lambda _: asyncio.sleep(2))
        for rounds in (1, 2):
            await asyncio.gather(
                *(reservations.take(message(sender=77), peer=PEER) for _ in range(50))
            )
            assert len(reservations.node.stepped) == rounds * raft.SEARCHES_PER_NODE_MAX

    run_virtual(test())


async def test_a_former_manager_gets_no_addresses_while_a_leader_is_known() -> None:
    reservations, request = Reservations(), api.ResolveAddressRequest(raft_id=1)
    reservations.former |= {PEER.node_id, SENDER.node_id}
    with pytest.raises(PermissionDenied, match="node joiner is not a manager any more"):
        await reservations.service.resolve_address(request, PEER)
    assert (await reservations.service.resolve_address(request, SENDER)).addr, (
        "it is still a member"
    )
    reservations.node.leads = False
    assert (await reservations.service.resolve_address(request, PEER)).addr, (
        "it may have been promoted"
    )
