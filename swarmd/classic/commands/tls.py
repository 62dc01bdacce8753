"""TLS of `swarm manage`: one certificate, used both towards clients and towards engines."""

from __future__ import annotations

import ssl

from msgspec import Struct

from swarmd.base.errors import InvalidArgument
from swarmd.transport.connections.tls import new_context


class Contexts(Struct, frozen=True):
    """The TLS settings for connections from clients and to engines; None without TLS."""

    server: ssl.SSLContext | None = None
    client: ssl.SSLContext | None = None


def contexts(*, tls: bool, verify: bool, ca: str, cert: str, key: str) -> Contexts:
    """Build the TLS settings from the command's options, by the rules of Swarm v1.

    Raises `InvalidArgument`.
    """
    if not (tls or verify):
        if ca or cert or key:
            raise InvalidArgument(
                "--tlscert, --tlskey and --tlscacert require the use of either --tls or --tlsverify"
            )
        return Contexts()
    if not (cert and key):
        raise InvalidArgument("--tlscert and --tlskey must be provided when using --tls")
    if verify and not ca:
        raise InvalidArgument("--tlscacert must be provided when using --tlsverify")
    server = new_context(ssl.PROTOCOL_TLS_SERVER)
    client = new_context(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        _load(context, cert, key)
    if verify:
        for context in (server, client):
            _trust(context, ca)
        server.verify_mode = ssl.CERT_REQUIRED
    else:
        # As in Swarm v1, --tls alone encrypts without checking the other side's certificate.
        client.check_hostname = False
        client.verify_mode = ssl.CERT_NONE
    return Contexts(server, client)


def _load(context: ssl.SSLContext, cert: str, key: str) -> None:
    try:
        # Without a password: asking for one would block a service.
        context.load_cert_chain(cert, key, password="")
    except OSError as error:  # ssl.SSLError is one too
        raise InvalidArgument(
            f"Couldn't load X509 key pair ({cert}, {key}): {error.strerror or error}. "
            "Key encrypted?"
        ) from error


def _trust(context: ssl.SSLContext, ca: str) -> None:
    try:
        context.load_verify_locations(ca)
    except OSError as error:
        raise InvalidArgument(
            f"Couldn't read CA certificate {ca}: {error.strerror or error}"
        ) from error
