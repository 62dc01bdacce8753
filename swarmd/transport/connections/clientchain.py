"""Checks the certificates that a TLS client sends, before OpenSSL reads them.

OpenSSL decodes all keys in a chain before it verifies anything. For a key that describes its own
curve that can take a quarter of a second, and Python offers no hook before it. So the client's side
of the handshake is read here first, and decrypted with the secret from OpenSSL's key log.

See docs/decisions/0076-client-chains-are-read-first.md.
"""

from __future__ import annotations

import enum
import hmac
import os
import re
import ssl
import weakref
from collections.abc import Iterator

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from swarmd.transport.connections.tls import RECORD_HEAD_BYTES, record_size

# Limits of a client's chain. A node sends one or two certificates of about 600 bytes.
CERTIFICATES_MAX = 5
CHAIN_BYTES_MAX = 10 * 1024
# Maximum records and messages of a client's handshake together. A usual one has about ten.
PARTS_MAX = 64
# Maximum bytes of a client's first message. A browser's has about 2 KiB.
HELLO_BYTES_MAX = 6 * 1024
# This many encrypted bytes are passed on unchecked. A client without a certificate sends no more,
# and a key that is slow to parse does not fit into them.
_HARMLESS_BYTES = 100

# TLS record types and handshake message types.
_HANDSHAKE, _ENCRYPTED = 22, 23
_HELLO, _CERTIFICATE, _KEY_EXCHANGE, _FINISHED, _COMPRESSED_CERTIFICATE = 1, 11, 16, 20, 25
# The option SSL_OP_NO_RX_CERTIFICATE_COMPRESSION of OpenSSL 3.2 and later, which Python does not
# name. Without it a client may compress its certificates, and they could not be checked here.
_NO_COMPRESSED_CERTIFICATES = 1 << 33
# The common prefix of the object identifiers of elliptic-curve field types (1.2.840.10045.1). It
# occurs only in explicit curve parameters and has only one encoding, so the certificates need not
# be parsed.
_FIELD_TYPE = bytes.fromhex("2a8648ce3d01")
# A line of the key log: the client's secret in TLS 1.3, or the last secret of TLS 1.2.
_SECRET = re.compile(rb"^(CLIENT_HANDSHAKE_TRAFFIC_SECRET|CLIENT_RANDOM) \w+ (\w+)$", re.M)
_LOG_BYTES = 4096  # more than one step of a handshake writes

_key_logs: weakref.WeakKeyDictionary[ssl.SSLContext, int] = weakref.WeakKeyDictionary()


class Fault(enum.Enum):
    """Why a handshake is rejected. The order gives the numbers of the alerts, so only append."""

    SSL2_GREETING = "a greeting in the format of SSL 2"
    PLAIN_MESSAGE = "a message of the handshake without encryption"
    EARLY_DATA = "data before the end of the handshake"
    LARGE_HELLO = f"a first message of more than {HELLO_BYTES_MAX} bytes"
    COMPRESSED = "compressed certificates"
    MANY_PARTS = f"a handshake of more than {PARTS_MAX} records and messages"
    BAD_RECORD = "a record that cannot be decrypted"
    LARGE_CHAIN = f"certificates of more than {CHAIN_BYTES_MAX} bytes"
    OWN_CURVE = "a certificate that describes its own curve"
    MANY_CERTIFICATES = f"more than {CERTIFICATES_MAX} certificates"


# OpenSSL knows nothing of these faults and sends no alert for them. So the server sends a fatal
# alert without encryption, with a number that TLS has not assigned. Anybody on the way could forge
# it, but could only choose among the texts above.
ALERTS = {
    fault: bytes([21, 3, 3, 0, 2, 2, number]) for number, fault in enumerate(Fault, start=224)
}


class ChainRejected(ssl.SSLError):
    """A client's handshake was not passed to OpenSSL. `alert` is the record that tells it why."""

    def __init__(self, fault: Fault) -> None:
        super().__init__(1, fault.value)
        self.alert = ALERTS[fault]


class ChainCheck:
    """Follows the client's side of one handshake. Create it before the connection's `SSLObject`."""

    __slots__ = ("_key", "_log", "_messages", "_over", "_parts", "_records", "_sealed")

    def __init__(self, context: ssl.SSLContext) -> None:
        """Raises `OSError` if the context has no key log yet, and no file can be opened."""
        self._log = _key_log(context)
        self._key: _RecordKey | None = None
        self._records = b""  # the beginning of a record
        self._messages = b""  # the beginning of a message
        self._sealed: list[tuple[bytes, bytes]] = []  # head and body of records not decrypted yet
        self._parts = 0
        self._over = False  # no certificates can follow

    def note_step(self, tls: ssl.SSLObject) -> None:
        """Empty the key log. Call this after each `do_handshake`, also if it fails.

        The connections of a context share its log, so each must find only its own secrets there.
        """
        if self._key is not None:  # later secrets are not needed
            os.ftruncate(self._log, 0)
            return
        size = os.lseek(self._log, 0, os.SEEK_END)
        if not size:
            return
        lines = os.pread(self._log, _LOG_BYTES, max(0, size - _LOG_BYTES))
        os.ftruncate(self._log, 0)
        found, cipher = _SECRET.search(lines), tls.cipher()
        if found is not None and found[1] == b"CLIENT_RANDOM":
            self._over = True
        elif found is not None and cipher is not None:
            self._key = _RecordKey(cipher[0], bytes.fromhex(found[2].decode()))

    def read(self, data: bytes) -> None:
        """Look at received bytes. Raises `ssl.SSLError` if OpenSSL must not get them."""
        if self._over:
            return
        data = self._records + data
        while data and not self._over:
            if data[0] & 0x80:  # an SSLv2 header, which OpenSSL would frame differently
                raise ChainRejected(Fault.SSL2_GREETING)
            end = record_size(data)
            if len(data) < end:
                break
            self._read_record(data[:RECORD_HEAD_BYTES], data[RECORD_HEAD_BYTES:end])
            data = data[end:]
        self._records = data

    def _read_record(self, head: bytes, body: bytes) -> None:
        self._count_part()
        key = self._key
        if head[0] == _HANDSHAKE:
            if key is not None:
                raise ChainRejected(Fault.PLAIN_MESSAGE)
            self._read_messages(body)
        elif head[0] == _ENCRYPTED:
            if key is None:
                raise ChainRejected(Fault.EARLY_DATA)
            self._sealed.append((head, body))
            if key.count or sum(len(record) for _, record in self._sealed) > _HARMLESS_BYTES:
                self._read_sealed(key)

    def _read_sealed(self, key: _RecordKey) -> None:
        while self._sealed and not self._over:
            plain = key.open(*self._sealed.pop(0)).rstrip(b"\0")
            if plain and plain[-1] == _HANDSHAKE:
                self._read_messages(plain[:-1])

    def _read_messages(self, body: bytes) -> None:
        data = self._messages + body
        while len(data) >= (end := 4 + int.from_bytes(data[1:4])) and not self._over:
            self._count_part()
            if data[0] == _CERTIFICATE:
                _check_chain(data[4:end], is_tls13=self._key is not None)
            elif data[0] == _HELLO and end > HELLO_BYTES_MAX:
                raise ChainRejected(Fault.LARGE_HELLO)
            elif data[0] == _COMPRESSED_CERTIFICATE:
                raise ChainRejected(Fault.COMPRESSED)
            self._over = data[0] in (_KEY_EXCHANGE, _FINISHED)
            data = data[end:]
        self._messages = data

    def _count_part(self) -> None:
        self._parts += 1
        if self._parts > PARTS_MAX:
            raise ChainRejected(Fault.MANY_PARTS)


class _RecordKey:
    """Decrypts the client's records of a TLS 1.3 handshake, in their order."""

    __slots__ = ("_secret", "_suite", "count")

    def __init__(self, suite: str, secret: bytes) -> None:
        self._suite = suite
        self._secret = secret
        self.count = 0
        """How many records were decrypted."""

    def open(self, head: bytes, body: bytes) -> bytes:
        """Return the content of the next record. Raises `ssl.SSLError`."""
        key = self._derive(b"key", 16 if "AES_128" in self._suite else 32)
        nonce = (int.from_bytes(self._derive(b"iv", 12)) ^ self.count).to_bytes(12)
        self.count += 1
        cipher = ChaCha20Poly1305(key) if "CHACHA20" in self._suite else AESGCM(key)
        try:
            return cipher.decrypt(nonce, body, head)
        except InvalidTag:
            raise ChainRejected(Fault.BAD_RECORD) from None

    def _derive(self, name: bytes, size: int) -> bytes:
        """HKDF-Expand-Label of RFC 8446, for no more than one block."""
        label = b"tls13 " + name
        info = size.to_bytes(2) + bytes([len(label)]) + label + b"\0"
        digest = "sha384" if self._suite.endswith("SHA384") else "sha256"
        return hmac.digest(self._secret, info + b"\1", digest)[:size]


def _check_chain(message: bytes, *, is_tls13: bool) -> None:
    if len(message) > CHAIN_BYTES_MAX:
        raise ChainRejected(Fault.LARGE_CHAIN)
    if _FIELD_TYPE in message:
        raise ChainRejected(Fault.OWN_CURVE)
    if sum(1 for _ in _offsets(message, is_tls13)) > CERTIFICATES_MAX:
        raise ChainRejected(Fault.MANY_CERTIFICATES)


def _offsets(message: bytes, is_tls13: bool) -> Iterator[int]:
    """Yield where each certificate begins. TLS 1.3 adds a context, and extensions behind each."""
    at = 3 + (1 + int.from_bytes(message[:1]) if is_tls13 else 0)
    while at < len(message):
        yield at
        at += 3 + int.from_bytes(message[at : at + 3])
        if is_tls13:
            at += 2 + int.from_bytes(message[at : at + 2])


def _key_log(context: ssl.SSLContext) -> int:
    """Return the descriptor of a context's key log, a file in memory that ends with the context."""
    fd = _key_logs.get(context)
    if fd is None:
        fd = os.memfd_create("swarmd-handshake", os.MFD_CLOEXEC)
        weakref.finalize(context, os.close, fd)
        context.keylog_filename = f"/proc/self/fd/{fd}"
        context.options |= _NO_COMPRESSED_CERTIFICATES
        _key_logs[context] = fd
    return fd
