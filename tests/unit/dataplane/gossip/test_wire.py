"""memberlist's messages: recorded bytes, encoding and decoding, and invalid input."""

from __future__ import annotations

import zlib

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.api import networkdb
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.lzw import decompress
from swarmd.dataplane.gossip.networkdb import encode_message
from swarmd.dataplane.gossip.wire import (
    Ack,
    Address,
    Alive,
    Dead,
    IndirectPing,
    Nack,
    NodeState,
    Ping,
    PushPull,
    Suspect,
    User,
    compound,
    read_packet,
    read_stream,
    write,
    write_user_stream,
)
from tests.harness.gossip.golzw import compress

HERE = Address("10.0.0.1", 7946)
MESSAGES = [
    Ping(7, "a"),
    IndirectPing(8, "b", HERE, False),
    Ack(9),
    Nack(10),
    Alive(3, "c", Address("fd00::1", 7946), b"meta"),
    Suspect(4, "d", "e"),
    Dead(5, "f", "f"),
    User(b"\x01\x02"),
]


def test_recorded_messages() -> None:
    assert write(Ack(1)).hex() == "0282a75061796c6f6164c0a55365714e6f01"
    alive = write(Alive(1, "n", HERE))
    assert bytes.fromhex("a356736ea6010502000000") in alive
    assert bytes.fromhex("a4506f7274cd1f0a") in alive
    event = networkdb.NodeEvent(type=networkdb.NodeEvent.JOIN, l_time=34, node_name="eb51c34367df")
    expected = "0806121208011022" + "1a0c" + "656235316333343336376466"
    assert encode_message(networkdb.NODE_EVENT, event).hex() == expected


def test_compressed_text_of_gos_own_tests() -> None:
    recorded = "549e0829f2448a932754041234b8b0e0c1840101"
    assert decompress(bytes.fromhex(recorded), 24) == b"TOBEORNOTTOBEORTOBEORNOT"
    with pytest.raises(BadMessage, match="more than 23 bytes"):
        decompress(bytes.fromhex(recorded), 23)


@given(st.binary(max_size=100), st.integers(1, 30))
def test_whatever_was_compressed_comes_back(text: bytes, times: int) -> None:
    assert decompress(compress(text * times), len(text) * times) == text * times


def test_a_full_table_goes_on() -> None:
    text = b"".join(zlib.crc32(bytes((n & 255, n >> 8))).to_bytes(4, "big") for n in range(9000))
    assert decompress(compress(text), len(text)) == text


def compressed(text: bytes) -> bytes:
    fields = {"Algo": 0, "Buf": compress(text)}
    return b"\x09" + bytes(msgpack.packb(fields, use_bin_type=False))


def checked(text: bytes) -> bytes:
    return b"\x0c" + zlib.crc32(text).to_bytes(4, "big") + text


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_what_is_written_can_be_read(message: object) -> None:
    text = write(message)
    assert read_packet(text) == [message]
    assert read_packet(checked(compressed(compound([text, text])))) == [message, message]


def test_a_ping_names_who_gets_the_response() -> None:
    fields = {"SeqNo": 5, "Node": "n", "SourceAddr": b"\x0a\x00\x00\x02", "SourcePort": 7946}
    text = b"\x00" + msgpack.packb(fields, use_bin_type=False)
    assert read_packet(text) == [Ping(5, "n", Address("10.0.0.2", 7946))]


def test_unknown_types_are_left_out() -> None:
    assert read_packet(compound([b"\x63new", write(Ack(1))])) == [Ack(1)]


def test_streams() -> None:
    states = tuple(NodeState(f"n{n}", HERE, n, n % 4) for n in range(5))
    for message in (PushPull(True, states, b"user"), PushPull(False, ()), Ping(1, "n"), Ack(1)):
        text = write(message)
        assert read_stream(text) == read_stream(compressed(text)) == message
    assert read_stream(write_user_stream(b"data")) == User(b"data")


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"\x02",
        b"\x02\xc1",
        b"\x02\x90",
        b"\x02\x81\xa5SeqNo\xa1x",
        b"\x07\x05\x00",
        b"\x07\x01\x00\xff",
        b"\x0c\x00\x00\x00\x00x",
        b"\x09\x81\xa4Algo\x07",
        write(Alive(1, "", HERE)),
        write(Alive(1, "x" * 200, HERE)),
        b"\x02" + b"\x91" * 5000,
    ],
)
def test_broken_packets_are_refused(text: bytes) -> None:
    with pytest.raises(BadMessage):
        read_packet(text)


def test_messages_inside_each_other_have_a_limit() -> None:
    text = write(Ack(1))
    for _ in range(limits.NESTING_MAX - 1):
        text = compound([text])
    assert read_packet(text) == [Ack(1)]
    with pytest.raises(BadMessage, match="inside each other"):
        read_packet(compound([text]))


def test_a_packet_with_too_many_messages_is_refused() -> None:
    """Each could be a ping, which needs a response."""
    full = compound([write(Ack(1))] * 250)
    assert len(read_packet(full)) == 250
    with pytest.raises(BadMessage, match="more than 255 messages"):
        read_packet(compound([full, full]))


def test_a_small_packet_that_swells_is_refused() -> None:
    text = compressed(b"\x08" + bytes(200_000))
    assert len(text) < 1400
    with pytest.raises(BadMessage, match="after decompression"):
        read_packet(text)


def test_a_push_pull_that_promises_too_much_is_refused() -> None:
    head = {"Nodes": 10**6, "UserStateLen": 0, "Join": True}
    with pytest.raises(BadMessage, match="nodes"):
        read_stream(b"\x06" + msgpack.packb(head))
    short = {"Nodes": 0, "UserStateLen": 10**6, "Join": True}
    with pytest.raises(BadMessage, match="ends early"):
        read_stream(b"\x06" + msgpack.packb(short))


@pytest.mark.parametrize(
    "field", [[1], [[]] * 1000, {"a": 1}, {str(n): {} for n in range(20)}], ids=repr
)
def test_lists_and_nested_maps_are_refused(field: object) -> None:
    """A message of 8 MiB may hold millions of them: seconds in which all threads stand still."""
    text = b"\x00" + msgpack.packb({"SeqNo": 5, "More": field})
    for read in (read_packet, read_stream):
        with pytest.raises(BadMessage, match="no msgpack"):
            read(text)


@given(st.binary(max_size=200))
def test_junk_is_refused_in_an_orderly_way(text: bytes) -> None:
    for read in (read_packet, read_stream):
        try:
            read(text)
        except BadMessage:
            pass


def test_compressed_parts_share_one_limit() -> None:
    part = compressed(b"\x08" + bytes(limits.INFLATED_PACKET_MAX_BYTES // 2))
    assert len(read_packet(compound([part]))) == 1
    with pytest.raises(BadMessage, match="after decompression"):
        read_packet(compound([part, part, part]))
