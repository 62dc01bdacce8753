"""A client that begins with X25519 keeps it, and nobody gets an expensive group that way."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.rpc.hello import ServerContexts, begins_with_x25519
from tests.wire.rpc_kit import Root

P256, P384, P521, X25519, FFDHE8192, X25519_MLKEM768 = 23, 24, 25, 29, 260, 4588
KEY_BYTES = {X25519: 32, FFDHE8192: 1024, X25519_MLKEM768: 1216, P384: 97}
STOCK = (X25519, P256, P384, P521)
RETRY = bytes.fromhex("cf21ad74e59a6111")  # begins the random bytes of a HelloRetryRequest


def sized(width: int, data: bytes) -> bytes:
    return len(data).to_bytes(width) + data


def numbers(*values: int) -> bytes:
    return b"".join(value.to_bytes(2) for value in values)


def hello(groups: Sequence[int], keys: Sequence[int], version: int = 0x0304) -> bytes:
    """Return a ClientHello as one record."""
    shares = b"".join(numbers(key) + sized(2, b"\x09" * KEY_BYTES[key]) for key in keys)
    extensions = {
        10: sized(2, numbers(*groups)),
        13: sized(2, numbers(0x0403)),
        43: sized(1, numbers(version)),
        51: sized(2, shares),
    }
    body = numbers(0x0303) + bytes(32) + sized(1, bytes(32))
    body += sized(2, numbers(0x1301, 0xC02B)) + sized(1, b"\0")
    body += sized(2, b"".join(numbers(kind) + sized(2, data) for kind, data in extensions.items()))
    return b"\x16\x03\x01" + sized(2, b"\x01" + sized(3, body))


def outcome(record: bytes, more: bytes = b"") -> str:
    """Return how the manager port answers a first record, and `more` behind it."""
    contexts = ServerContexts(Root().issue("m1", "swarm-manager"), 1_790_000_000.0)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = contexts.for_hello(record).wrap_bio(incoming, outgoing, server_side=True)
    incoming.write(record + more)
    try:
        with suppress(ssl.SSLWantReadError):
            server.do_handshake()
    except ssl.SSLError:
        return "refused"
    answer = outgoing.read()
    if RETRY in answer:
        return "asked for P-256" if numbers(51, 2, P256) in answer else "asked for another"
    return "X25519" if numbers(51, 36, X25519, 32) in answer else "another"


@pytest.mark.parametrize(
    ("record", "wanted"),
    [
        pytest.param(hello(STOCK, [X25519]), "X25519", id="engine 20.10"),
        pytest.param(hello((*STOCK, FFDHE8192), [X25519]), "asked for P-256", id="OpenSSL"),
        pytest.param(hello(STOCK, [P384, X25519]), "asked for P-256", id="P-384 first"),
        pytest.param(hello(STOCK, []), "asked for P-256", id="no key"),
        pytest.param(hello((FFDHE8192, X25519), [FFDHE8192, X25519]), "refused", id="both"),
        pytest.param(hello((FFDHE8192,), [X25519]), "refused", id="key of no listed group"),
        pytest.param(hello((P521,), [X25519]), "refused", id="the same with a curve"),
        pytest.param(hello((P521, P256), [X25519], 0x0303), "refused", id="TLS 1.2"),
    ],
)
def test_which_group_a_client_gets(record: bytes, wanted: str) -> None:
    assert outcome(record) == wanted


def test_newer_clients_also_send_a_key_with_ml_kem() -> None:
    assert begins_with_x25519(hello((X25519_MLKEM768, *STOCK), [X25519_MLKEM768, X25519]))


def test_a_message_in_two_records_is_not_judged_by_the_first() -> None:
    message = hello(STOCK, [X25519, P384])[5:]
    cut = len(message) - 4 - KEY_BYTES[P384]
    first, second = (b"\x16\x03\x01" + sized(2, part) for part in (message[:cut], message[cut:]))
    assert outcome(first, second) == "asked for P-256"


@given(st.integers(0, 200), st.binary(max_size=40), st.booleans())
def test_damaged_messages_raise_nothing(at: int, damage: bytes, cut: bool) -> None:
    good = hello(STOCK, [X25519])
    record = good[:at] + damage + (b"" if cut else good[at + len(damage) :])
    assert not begins_with_x25519(record) or record[:1] + record[5:6] == b"\x16\x01"
