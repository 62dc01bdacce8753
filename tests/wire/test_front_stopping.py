"""No connection outlives the manager port."""

from __future__ import annotations

import asyncio
import socket

import pytest

from swarmd.rpc.front import Front, Limits, Visitor
from tests.wire.test_front_door import ended, house


async def test_not_after_a_second_cancellation(monkeypatch: pytest.MonkeyPatch) -> None:
    async def cancelled(front: Front, seconds: float) -> None:
        raise asyncio.CancelledError

    monkeypatch.setattr(Front, "finish_calls", cancelled)
    async with house() as at:
        reader, writer = await at.raw(at.context("h2"))
    await ended(reader)
    writer.close()


async def test_not_one_that_is_accepted_as_the_port_closes() -> None:
    async with house(Limits(handshake_seconds=60)) as at:
        front = at.server._front
    assert front is not None
    ours, theirs = socket.socketpair()
    await asyncio.get_running_loop().connect_accepted_socket(lambda: Visitor(front), ours)
    reader, writer = await asyncio.open_connection(sock=theirs)
    assert await ended(reader) == b""
    writer.close()
