"""Encrypted records: algorithms, order of keys, damage."""

from __future__ import annotations

import base64

import pytest
from cryptography.fernet import Fernet
from nacl.secret import SecretBox

from swarmd import api
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca import envelope
from swarmd.cluster.ca.envelope import decryptor, plain, secretbox
from swarmd.cluster.ca.errors import CannotDecrypt

ENTROPY = SeededEntropy(1)
KEY, OTHER = envelope.new_key(ENTROPY), envelope.new_key(ENTROPY)
Record = api.MaybeEncryptedRecord


@pytest.mark.parametrize("data", [b"", b"x", b"y" * 100_000])
def test_secretbox_round_trip(data: bytes) -> None:
    sealed = secretbox(KEY, ENTROPY).encrypt(data)
    record = Record.FromString(sealed)
    assert record.algorithm == Record.SECRETBOX_SALSA20_POLY1305
    assert len(record.nonce) == 24
    assert len(record.data) == len(data) + 16
    assert decryptor(KEY).decrypt(sealed) == data
    # Decrypts the same format independently: the tag before the ciphertext, the nonce separate.
    assert SecretBox(KEY).decrypt(record.data, record.nonce) == data


def test_each_record_has_its_own_nonce() -> None:
    sealer = secretbox(KEY, ENTROPY)
    nonces = {Record.FromString(sealer.encrypt(b"same")).nonce for _ in range(100)}
    assert len(nonces) == 100


def test_plain_record_is_neither_sealed_nor_accepted_for_a_sealed_one() -> None:
    sealed = plain().encrypt(b"data")
    assert Record.FromString(sealed).algorithm == Record.NONE
    assert plain().decrypt(sealed) == b"data"
    assert decryptor().decrypt(sealed) == b"data"
    with pytest.raises(CannotDecrypt, match="cannot decrypt record encrypted using NONE"):
        decryptor(KEY).decrypt(sealed)
    with pytest.raises(CannotDecrypt, match="record is encrypted"):
        plain().decrypt(secretbox(KEY, ENTROPY).encrypt(b"data"))


def from_a_fips_manager(data: bytes, key: bytes) -> bytes:
    token = Fernet(base64.urlsafe_b64encode(key)).encrypt(data)
    return Record(algorithm=Record.FERNET_AES_128_CBC, data=token).SerializeToString()


@pytest.mark.parametrize(
    "sealed", [secretbox(OTHER, ENTROPY).encrypt(b"data"), from_a_fips_manager(b"data", OTHER)]
)
def test_later_keys_are_tried(sealed: bytes) -> None:
    assert decryptor(OTHER).decrypt(sealed) == b"data"
    assert decryptor(KEY, OTHER).decrypt(sealed) == b"data"
    with pytest.raises(CannotDecrypt, match="no decryption key for record encrypted with"):
        decryptor(KEY).decrypt(sealed)


@pytest.mark.parametrize(
    "record",
    [
        b"\xff\xff",
        Record(algorithm=1, data=b"short", nonce=b"n" * 24).SerializeToString(),
        Record(algorithm=1, data=b"d" * 40, nonce=b"n" * 23).SerializeToString(),
        Record(algorithm=1, data=b"", nonce=b"n" * 24).SerializeToString(),
        Record(algorithm=2, data=b"no token").SerializeToString(),
        Record(algorithm=9, data=b"?").SerializeToString(),
    ],
)
def test_damage_is_told(record: bytes) -> None:
    with pytest.raises(CannotDecrypt):
        decryptor(KEY, OTHER).decrypt(record)


def test_every_flipped_bit_of_a_record_is_noticed() -> None:
    sealed = secretbox(KEY, ENTROPY).encrypt(b"the data")
    record = Record.FromString(sealed)
    for at in range(len(record.data)):
        bent = bytearray(record.data)
        bent[at] ^= 1
        with pytest.raises(CannotDecrypt):
            decryptor(KEY).decrypt(
                Record(algorithm=1, data=bytes(bent), nonce=record.nonce).SerializeToString()
            )


def test_keys_of_another_size_are_filled_or_cut_as_in_go() -> None:
    short = secretbox(b"abc", ENTROPY).encrypt(b"data")
    assert decryptor(b"abc" + bytes(29)).decrypt(short) == b"data"
    long = secretbox(KEY + b"tail", ENTROPY).encrypt(b"data")
    assert decryptor(KEY).decrypt(long) == b"data"
