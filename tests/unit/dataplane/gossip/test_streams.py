"""Incoming gossip messages on TCP: what counts against the limits while a message is handled."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.keys import OVERHEAD
from swarmd.dataplane.gossip.streams import Incoming, Streams
from swarmd.dataplane.gossip.wire import ENCRYPTED


def a_message(size: int) -> bytes:
    return bytes((ENCRYPTED,)) + (OVERHEAD + size).to_bytes(4, "big") + bytes(OVERHEAD + size)


def sent(streams: Streams, data: bytes, ip: str = "10.0.0.1") -> Incoming:
    """Return a connection on which `data` came, then its end."""
    transport = Mock(asyncio.Transport)
    transport.get_extra_info.return_value = (ip, 1)
    stream = streams.make()
    stream.connection_made(transport)
    stream.data_received(data)
    stream.connection_lost(None)
    return stream


async def test_a_waiting_message_is_counted_until_it_is_handled() -> None:
    waiting: list[bytearray] = []
    streams = Streams(lambda _, data: waiting.append(data))
    message = a_message(100)
    stream = sent(streams, message + b"more")
    assert waiting == [message], "a sender that wants no response closes at once"
    assert (streams.unfinished, len(streams.limiter)) == (len(message), 1)
    stream.finish(b"")
    assert (streams.unfinished, len(streams.limiter)) == (0, 0)


async def test_too_many_waiting_bytes_free_the_longest_message(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "UNFINISHED_MAX_BYTES", 1000)
    waiting: list[bytearray] = []
    streams = Streams(lambda _, data: waiting.append(data))
    made = [sent(streams, a_message(size)) for size in (100, 600, 400)]
    assert [bool(data) for data in waiting] == [True, False, True]
    assert len(streams.limiter) == 2
    for stream in made:
        stream.finish(b"")
    assert (streams.unfinished, len(streams.limiter)) == (0, 0)
