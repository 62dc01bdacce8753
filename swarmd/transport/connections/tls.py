"""The TLS settings that listeners and clients share, and the size of a TLS record."""

from __future__ import annotations

import os
import ssl

# The group for key exchange: OpenSSL's name of P-256, which every TLS 1.3 client must support.
# With OpenSSL's own list a client may ask for ffdhe8192, and each handshake costs 170 ms of
# processor time. Python can set only one group, so a client that begins with another one needs one
# more round trip.
GROUP = "prime256v1"
RECORD_HEAD_BYTES = 5


def new_context(protocol: int) -> ssl.SSLContext:
    """Return a context for TLS 1.2 or later, with a key exchange that needs little CPU time.

    `protocol` is a constant of `ssl`, such as `PROTOCOL_TLS_SERVER`.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ecdh_curve(GROUP)
    context.options |= ssl.OP_NO_RENEGOTIATION  # each renegotiation costs as much as a handshake
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        # A ticket holds the client's certificate, and may not fit into its next first message.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
    return context


def system_trust_context() -> ssl.SSLContext:
    """Return a client context that trusts the system's root certificates, as Go programs do.

    Since Python 3.13 the default context refuses certificates without certain extensions. A private
    CA made with `openssl req -x509` lacks one of them, and Docker accepts such a CA.
    """
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def load_pair(context: ssl.SSLContext, cert_pem: bytes, key_pem: bytes) -> None:
    """Load a certificate and its key. OpenSSL only takes file names, so use a file in memory."""
    fd = os.memfd_create("swarmd-pair", os.MFD_CLOEXEC)
    try:
        with os.fdopen(os.dup(fd), "wb") as file:
            file.write(key_pem.rstrip() + b"\n" + cert_pem)
        context.load_cert_chain(f"/proc/self/fd/{fd}")
    finally:
        os.close(fd)


def record_size(data: bytes, at: int = 0) -> int:
    """Return the size, with its head, that the TLS record at the offset `at` of `data` claims.

    If the head is incomplete, the result is larger than the rest of `data`.
    """
    try:
        return RECORD_HEAD_BYTES + (data[at + 3] << 8 | data[at + 4])
    except IndexError:
        return RECORD_HEAD_BYTES
