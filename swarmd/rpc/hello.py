"""Chooses the key exchange of a connection to the manager port, by the client's first message.

Stock nodes begin with an X25519 key. Asking them for P-256 (`base.tls.GROUP`) takes a round trip
and a tenth of a join's processor time. Python 3.11 offers X25519 only in OpenSSL's whole list of
groups, with the expensive ones. So that list is used for clients that cannot get one of those.
"""

from __future__ import annotations

import ssl
import struct
from functools import cached_property

from swarmd.rpc.tls import Credentials, server_context

# Numbers in TLS: of a record, a message, extensions and groups.
_HANDSHAKE, _CLIENT_HELLO = 22, 1
_SUPPORTED_GROUPS, _KEY_SHARE = 10, 51
_X25519, _X25519_MLKEM768 = 29, 4588
_FINITE_FIELD = 1  # the first byte of the groups 256 to 511
_ITEM_HEAD = struct.Struct(">HH")
# Offset of the session id: it follows the heads of record and message, the version and 32 bytes.
_SESSION_ID_AT = 43
# Larger messages are not read here, to save time. Those of nodes have up to 1,600 bytes.
_HELLO_BYTES_MAX = 2048


class ServerContexts:
    """The TLS settings of the manager port for one set of credentials."""

    def __init__(self, credentials: Credentials, now: float) -> None:
        """Raises `ValueError` or `ssl.SSLError` for certificates or keys that cannot be used."""
        self._credentials, self._now = credentials, now
        self._p256 = server_context(credentials, now)

    def for_hello(self, record: bytes) -> ssl.SSLContext:
        """Return the settings for a client whose first TLS record is `record`."""
        return self._any_group if begins_with_x25519(record) else self._p256

    @cached_property
    def _any_group(self) -> ssl.SSLContext:
        return server_context(self._credentials, self._now, any_group=True)


def begins_with_x25519(record: bytes) -> bool:
    """Whether `record` is a whole ClientHello whose keys are X25519, also combined with ML-KEM.

    The client must not list finite fields either: OpenSSL may ask for one if it lacks X25519.
    """
    if not _SESSION_ID_AT < len(record) <= _HELLO_BYTES_MAX:
        return False
    head = record[0], record[5], int.from_bytes(record[6:9])
    if head != (_HANDSHAKE, _CLIENT_HELLO, len(record) - 9):
        return False
    at = _SESSION_ID_AT
    for width in (1, 2, 1):  # skip the session id, the cipher suites and the kinds of compression
        at += width + int.from_bytes(record[at : at + width])
    try:
        extensions = _numbered(record, at)
        keys = _numbered(extensions.get(_KEY_SHARE, b""), 0).keys()
    except struct.error:
        return False
    # The first byte of each group; the list begins with its length.
    kinds = extensions.get(_SUPPORTED_GROUPS, b"")[2::2]
    return keys - {_X25519_MLKEM768} == {_X25519} and _FINITE_FIELD not in kinds


def _numbered(data: bytes, at: int) -> dict[int, bytes]:
    """Return the items by number of a list of TLS, whose length is at `at`. It ends with `data`."""
    items, end = {}, len(data)
    at += 2
    while at < end:
        number, size = _ITEM_HEAD.unpack_from(data, at)
        at += _ITEM_HEAD.size + size
        items[number] = data[at - size : at]
    return items
