"""Sealed (encrypted) records: `MaybeEncryptedRecord`, the stored form of everything secret.

Raft entries, snapshots and the raft key itself are stored this way. Written with NaCl secretbox.
Fernet, which SwarmKit managers write in FIPS mode, can be read, too. Every Raft entry is sealed
before it is written, so the cipher objects are made once per key and reused.

See docs/reference/protocol.md#files-of-a-node.
"""

from __future__ import annotations

import base64
from typing import Protocol

from cryptography.fernet import Fernet, InvalidToken
from google.protobuf.message import DecodeError
from nacl import bindings
from nacl.exceptions import CryptoError

from swarmd import api
from swarmd.cluster.ca.errors import CannotDecrypt
from swarmd.cluster.ca.randomness import RandomSource

KEY_BYTES = 32
_NONCE_BYTES = 24
_NONE = api.MaybeEncryptedRecord.NONE
_SECRETBOX = api.MaybeEncryptedRecord.SECRETBOX_SALSA20_POLY1305
_FERNET = api.MaybeEncryptedRecord.FERNET_AES_128_CBC


class Encryptor(Protocol):
    """Encrypts data before it is written to disk. Made by `secretbox`, `fernet` or `plain`."""

    def encrypt(self, data: bytes) -> bytes:
        """Return `data` encrypted, as a marshalled MaybeEncryptedRecord."""
        ...


class Decryptor(Protocol):
    """Decrypts what an `Encryptor` has encrypted."""

    def decrypt(self, data: bytes) -> bytes:
        """Return the decrypted content of a marshalled MaybeEncryptedRecord.

        Raises `CannotDecrypt`.
        """
        ...


class _Secretbox:
    __slots__ = ("_entropy", "_key")

    def __init__(self, key: bytes, entropy: RandomSource) -> None:
        self._key = _sized(key)
        self._entropy = entropy

    def encrypt(self, data: bytes) -> bytes:
        nonce = self._entropy.token(_NONCE_BYTES)
        sealed = bindings.crypto_secretbox_easy(data, nonce, self._key)
        return api.MaybeEncryptedRecord(
            algorithm=_SECRETBOX, data=sealed, nonce=nonce
        ).SerializeToString()


class _Plain:
    __slots__ = ()

    def encrypt(self, data: bytes) -> bytes:
        return api.MaybeEncryptedRecord(algorithm=_NONE, data=data).SerializeToString()

    def decrypt(self, data: bytes) -> bytes:
        record = _record(data)
        if record.algorithm != _NONE:
            raise CannotDecrypt("record is encrypted")
        return record.data


class _AnyKey:
    __slots__ = ("_fernets", "_keys")

    def __init__(self, keys: tuple[bytes, ...]) -> None:
        self._keys = tuple(_sized(key) for key in keys)
        self._fernets = tuple(_fernet_of(key) for key in keys)

    def decrypt(self, data: bytes) -> bytes:
        record = _record(data)
        if record.algorithm == _SECRETBOX:
            return self._open_box(record)
        if record.algorithm == _FERNET:
            return self._open_fernet(record.data)
        raise CannotDecrypt(f"cannot decrypt record encrypted using {_name(record.algorithm)}")

    def _open_box(self, record: api.MaybeEncryptedRecord) -> bytes:
        nonce = record.nonce
        if len(nonce) != _NONCE_BYTES:
            raise CannotDecrypt(
                f"invalid nonce size for NACL secretbox: require 24, got {len(nonce)}"
            )
        sealed = record.data
        for key in self._keys:
            try:
                opened: bytes = bindings.crypto_secretbox_open_easy(sealed, nonce, key)
            except (CryptoError, TypeError, ValueError):
                continue
            return opened
        raise CannotDecrypt(f"no decryption key for record encrypted with {_name(_SECRETBOX)}")

    def _open_fernet(self, token: bytes) -> bytes:
        for fernet_key in self._fernets:
            try:
                return fernet_key.decrypt(token)
            except InvalidToken:
                continue
        raise CannotDecrypt(f"no decryption key for record encrypted with {_name(_FERNET)}")


_PLAIN = _Plain()


def secretbox(key: bytes, entropy: RandomSource) -> Encryptor:
    """Return an encryptor that uses NaCl secretbox (XSalsa20-Poly1305).

    Each record gets a new nonce from `entropy`.
    """
    return _Secretbox(key, entropy)


def plain() -> _Plain:
    """Return an encryptor and decryptor for records that are not encrypted (algorithm NONE)."""
    return _PLAIN


def decryptor(*keys: bytes) -> Decryptor:
    """Return a decryptor for records of NaCl secretbox and Fernet, which tries `keys` in order.

    Without keys, only unencrypted records can be read. With keys, unencrypted records are refused,
    as in SwarmKit, so that an attacker cannot insert one.
    """
    return _AnyKey(keys) if keys else _PLAIN


def new_key(entropy: RandomSource) -> bytes:
    """Return a new random key, which can be used with NaCl secretbox and with Fernet."""
    return entropy.token(KEY_BYTES)


def _sized(key: bytes) -> bytes:
    # Go copies the key into a fixed array: longer ones are cut, shorter ones zero-filled.
    return bytes(key[:KEY_BYTES]).ljust(KEY_BYTES, b"\0")


def _fernet_of(key: bytes) -> Fernet:
    return Fernet(base64.urlsafe_b64encode(_sized(key)))


def _record(data: bytes) -> api.MaybeEncryptedRecord:
    try:
        return api.MaybeEncryptedRecord.FromString(data)
    except DecodeError:
        raise CannotDecrypt("unable to unmarshal as MaybeEncryptedRecord") from None


def _name(algorithm: int) -> str:
    names = {value: name for name, value in api.MaybeEncryptedRecord.Algorithm.items()}
    return names.get(algorithm, str(algorithm))
