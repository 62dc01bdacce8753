"""Decides whether an open connection is still verified after the trusted roots have changed.

OpenSSL verifies a client only in the handshake, but it keeps the chain that it has verified. The
keys in that chain are compared with the trusted ones, so no signature is checked again. Keys are
compared, not certificates, because a new root and its cross-signed copy have the same key.
"""

from __future__ import annotations

import ssl
from functools import lru_cache
from typing import Any

from cryptography import x509

from swarmd.cluster.ca import chains
from swarmd.transport.rpc.tls import Credentials, peer_chain, promoted, trusted


class Anchors:
    """The keys that may sign certificates of clients, according to one set of credentials."""

    def __init__(self, credentials: Credentials, now: float) -> None:
        self._roots_pem = credentials.roots_pem or b""
        self.keys = _keys(trusted(credentials, now))

    def cover(self, tls: ssl.SSLObject, now: float) -> bool:
        """True if the client's certificate, verified in the handshake, leads to a trusted key."""
        # Only the inner object has this method before Python 3.13. A resumed session has no chain.
        inner: Any = getattr(tls, "_sslobj", None)
        try:
            signers = {_key_of(signer) for signer in (inner.get_verified_chain() or ())[1:]}
            if signers & self.keys:
                return True
            # A rotation was replaced by another, and the first root has cross-signed the signer.
            vouched = promoted(peer_chain(tls)[1:2], self._roots_pem, now)
            return any(signers & _keys(pem) for pem in vouched)
        except chains.PARSE_ERRORS:
            return False


def _keys(pem: bytes) -> frozenset[bytes]:
    return frozenset(map(chains.spki, x509.load_pem_x509_certificates(pem)))


@lru_cache(maxsize=16)
def _key_of(certificate: Any) -> bytes:
    """Return the public key of one of OpenSSL's certificates. Most connections share the same."""
    return chains.spki(x509.load_pem_x509_certificate(certificate.public_bytes().encode()))
