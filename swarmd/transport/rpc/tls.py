"""The TLS settings of server and client, made from certificates in memory.

OpenSSL does all verification. `promoted` adds one thing: during a root rotation, OpenSSL takes the
cross-signed intermediate for an unknown self-signed certificate, because subject and issuer are
equal and the issuer's key identifier is missing. So such an intermediate is checked here against
the trusted roots, and then passed to OpenSSL as another trusted certificate.

See docs/reference/protocol.md#tls.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from swarmd.base.confidential import Confidential
from swarmd.cluster.ca import chains
from swarmd.transport.connections.tls import load_pair, new_context

# The cipher suites that Docker Engine nodes offer and accept below TLS 1.3. For TLS 1.3 OpenSSL's
# defaults apply.
_SUITES = ":".join(
    f"ECDHE-{key}-{cipher}"
    for cipher in ("AES256-GCM-SHA384", "AES128-GCM-SHA256", "CHACHA20-POLY1305")
    for key in ("ECDSA", "RSA")
)


class Credentials(Confidential, frozen=True):
    """A certificate, its key, and the trusted roots, for a server or client.

    All PEM, keys unencrypted.
    """

    roots_pem: bytes | None
    """Trusted roots; during a rotation both. None: the client does not verify."""
    cert_pem: bytes = b""
    """The own certificate, leaf first; empty for a node that has none yet."""
    key_pem: bytes = b""


def server_context(credentials: Credentials, now: float) -> ssl.SSLContext:
    """Return the settings of port 2377: optional client certificate, ALPN h2, no session tickets.

    Raises `ValueError` or `ssl.SSLError` for certificates or keys that cannot be used.
    """
    if not credentials.roots_pem or not credentials.cert_pem:
        raise ValueError("a server needs roots and a certificate")
    complete = replace(
        credentials, cert_pem=_with_root(credentials.cert_pem, credentials.roots_pem)
    )
    context = _prepared(new_context(ssl.PROTOCOL_TLS_SERVER), complete)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    context.load_verify_locations(cadata=trusted(credentials, now).decode("ascii"))
    return context


def trusted(credentials: Credentials, now: float) -> bytes:
    """Return the roots, and the node's own intermediate if one of the roots has signed it, as PEM.

    A node that renewed during a rotation may not know the new root yet. Its intermediate has the
    new root's key, so it also verifies peers that renewed after the rotation and send none.
    """
    roots_pem, cert_pem = credentials.roots_pem or b"", credentials.cert_pem
    own = x509.load_pem_x509_certificates(cert_pem)[1:] if cert_pem else []
    return b"\n".join([roots_pem, *promoted(own, roots_pem, now)]) if own else roots_pem


def _with_root(cert_pem: bytes, roots_pem: bytes) -> bytes:
    """Return a node's certificate with its root appended, if it comes without intermediates.

    Otherwise OpenSSL searches and verifies the root in each handshake, to send it. That takes a
    quarter of the handshake's time.
    """
    own = x509.load_pem_x509_certificates(cert_pem)
    if len(own) > 1:
        return cert_pem
    roots = x509.load_pem_x509_certificates(roots_pem)
    signers = [chains.to_pem(root) for root in roots if chains.is_signed_by(own[0], root)]
    return b"\n".join([cert_pem, *signers[:1]])


def client_context(credentials: Credentials) -> ssl.SSLContext:
    """Return the settings of a connection to a manager.

    ALPN h2 is offered, but not required: engines before 28.0 no longer select it after a renewal of
    their certificate.
    """
    context = _prepared(new_context(ssl.PROTOCOL_TLS_CLIENT), credentials)
    if credentials.roots_pem is None:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context.hostname_checks_common_name = False
        context.load_verify_locations(cadata=credentials.roots_pem.decode("ascii"))
    return context


def probing_context() -> ssl.SSLContext:
    """Return settings for reading a server's chain: verify nothing, show no certificate."""
    return client_context(Credentials(roots_pem=None))


def promoted(
    intermediates: Iterable[x509.Certificate], roots_pem: bytes, now: float
) -> list[bytes]:
    """Return those `intermediates` that OpenSSL may trust like roots, as PEM.

    A trusted root has signed them directly, and they may sign other certificates.
    """
    roots = x509.load_pem_x509_certificates(roots_pem)
    return [
        candidate.public_bytes(Encoding.PEM)
        for candidate in intermediates
        if _is_signed_by_root(candidate, roots, now)
    ]


def _is_signed_by_root(
    candidate: x509.Certificate, roots: list[x509.Certificate], now: float
) -> bool:
    """Whether one of `roots` has signed `candidate` directly, and it may sign node certificates.

    It may come from an unknown peer. False if it cannot be parsed or does not name its key usage.
    """
    try:
        candidate.extensions.get_extension_for_class(x509.KeyUsage)
        return any(chains.has_signed_intermediate(root, candidate, now) for root in roots)
    except (*chains.PARSE_ERRORS, x509.ExtensionNotFound):
        return False


def describe_error(error: ssl.SSLError) -> str:
    """Return why a handshake has failed, such as "certificate has expired", without its codes."""
    # Only the errors of OpenSSL itself have these attributes.
    reason = (getattr(error, "reason", None) or "").replace("_", " ").lower()
    return getattr(error, "verify_message", None) or reason or str(error)


def peer_chain(tls: ssl.SSLObject) -> list[x509.Certificate]:
    """Return the chain as the peer sent it, leaf first, verified or not."""
    # This method is public since Python 3.13. Before, the inner object has it.
    holder: Any = tls if hasattr(tls, "get_unverified_chain") else getattr(tls, "_sslobj", None)
    chain = []
    for item in holder.get_unverified_chain() or ():
        der = item if isinstance(item, bytes) else ssl.PEM_cert_to_DER_cert(item.public_bytes())
        with suppress(x509.InvalidVersion):
            chain.append(x509.load_der_x509_certificate(der))
    return chain


def _prepared(context: ssl.SSLContext, credentials: Credentials) -> ssl.SSLContext:
    context.set_ciphers(_SUITES)
    context.set_alpn_protocols(["h2"])
    # A trusted root need not be self-signed: Docker Engines accept such a root, too (measured).
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if credentials.cert_pem:
        load_pair(context, credentials.cert_pem, credentials.key_pem)
    return context
