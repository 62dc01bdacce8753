"""The swarm's gossip keys, and encryption with them.

Managers keep three keys (`cluster.controllers.keymanager`). The one with the middle Lamport time
is used for sending. So all nodes have the newest key one rotation before its first use, and keep
the oldest one for one rotation after its last use.
"""

from __future__ import annotations

from collections.abc import Iterable

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from swarmd import api
from swarmd.base.entropy import Entropy
from swarmd.dataplane.gossip.errors import Undecryptable

SUBSYSTEM = "networking:gossip"
_NONCE, _TAG = 12, 16
# Bytes that encryption adds: version, nonce, tag.
OVERHEAD = 1 + _NONCE + _TAG
# Maximum keys kept; the oldest ones beyond it are dropped. SwarmKit managers create three.
KEYS_MAX = 8


class KeyRing:
    """Encrypts with the primary key, decrypts with any key. Empty until `replace` is called."""

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._keys: list[bytes] = []
        self._ciphers: list[AESGCM] = []

    def __bool__(self) -> bool:
        return bool(self._ciphers)

    def replace(self, keys: Iterable[api.EncryptionKey]) -> bool:
        """Use the gossip keys among `keys` from now on. Returns True when they have changed."""
        found = [key for key in keys if key.subsystem == SUBSYSTEM and len(key.key) in (16, 24, 32)]
        found.sort(key=lambda key: key.lamport_time)
        chosen = [key.key for key in found[-KEYS_MAX:]]
        if len(chosen) > 1:
            chosen.insert(0, chosen.pop(1))
        if chosen == self._keys:
            return False
        self._keys = chosen
        self._ciphers = [AESGCM(key) for key in chosen]
        return True

    def seal(self, text: bytes, bound: bytes = b"") -> bytes:
        """Encrypt `text` with the primary key. `bound` is authenticated, but not encrypted."""
        nonce = self._entropy.token(_NONCE)
        return b"\x01" + nonce + self._ciphers[0].encrypt(nonce, text, bound)

    def open(self, data: bytes, bound: bytes = b"") -> bytes:
        """Decrypt `data`; `bound` must be the same as in `seal`. Raises `Undecryptable`."""
        if len(data) < OVERHEAD or data[0] > 1:
            raise Undecryptable("not encrypted")
        nonce, sealed = data[1 : 1 + _NONCE], data[1 + _NONCE :]
        for cipher in self._ciphers:
            try:
                text = cipher.decrypt(nonce, sealed, bound)
            except InvalidTag:
                continue
            return text if data[0] == 1 else _without_padding(text)
        raise Undecryptable("no key of this swarm decrypts it")


def _without_padding(text: bytes) -> bytes:
    """Remove the padding of version 0: up to 16 bytes, each containing their number."""
    count = text[-1] if text else 0
    if not 0 < count <= min(len(text), 16):
        raise Undecryptable("wrong padding")
    return text[:-count]
