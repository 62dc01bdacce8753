"""Sends signing requests to external CAs (cfssl over HTTPS).

`CfsslClient` makes the requests. `ExternalSigner` is called when the control loop for certificates
wants one to be signed, and stores the response. URLs are tried in the order of the list until one
signs. Each has 5 s for its response, which may have 256 KiB.

See docs/reference/protocol.md#external-cas.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

import aiohttp

from swarmd import api
from swarmd.cluster.ca import external
from swarmd.cluster.ca.certificates import KeyPair
from swarmd.cluster.ca.errors import CAError, ExternalCAUnavailable
from swarmd.cluster.controllers.signer import (
    SignExternally,
    check_external,
    failed,
    issued,
    needs_signing,
    subject_for,
)
from swarmd.cluster.store import Transaction
from swarmd.manager.interfaces import StoreWriter
from swarmd.transport.connections.tls import load_pair

log = logging.getLogger(__name__)

REQUESTS_AT_ONCE_MAX = 8
HTTPS_PORT = 443


class CfsslClient:
    """Talks to external CAs with the manager's own certificate.

    Implements `rotation_start.ExternalCAs`.
    """

    def __init__(self, pair: Callable[[], KeyPair]) -> None:
        self._pair = pair
        self._slots = asyncio.Semaphore(REQUESTS_AT_ONCE_MAX)

    async def is_reachable(self, url: str, roots_pem: bytes) -> bool:
        """True if a TLS connection to `url` succeeds. Sends no request to the CA.

        The certificate of the CA's server must be issued under `roots_pem`.
        """
        try:
            host, port = _address(url)
            context = self._context(roots_pem)
            async with asyncio.timeout(external.TIMEOUT_SECONDS):
                _, writer = await asyncio.open_connection(
                    host, port, ssl=context, server_hostname=host
                )
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
        except (OSError, ValueError, TimeoutError, CAError) as error:
            log.warning("external CA %s is unreachable or invalid: %s", _shown(url), error)
            return False
        return True

    async def sign(self, urls: Sequence[str], request: bytes, roots_pem: bytes) -> bytes:
        """Send the request to one URL after another, and return the first certificate.

        Raises the last URL's `ExternalCAError` or `ExternalCAUnavailable`.
        """
        failure: CAError = ExternalCAUnavailable("no external CA URLs")
        async with self._slots:
            for url in urls:
                try:
                    return await self._post(url, request, roots_pem)
                except CAError as error:
                    log.warning("external CA %s did not sign: %s", _shown(url), error)
                    failure = error
        raise failure

    async def _post(self, url: str, request: bytes, roots_pem: bytes) -> bytes:
        try:
            _address(url)
            limit = aiohttp.ClientTimeout(total=external.TIMEOUT_SECONDS)
            connector = aiohttp.TCPConnector(ssl=self._context(roots_pem), force_close=True)
            async with (
                aiohttp.ClientSession(connector=connector, timeout=limit) as session,
                session.post(
                    url,
                    data=request,
                    headers={"Content-Type": "application/json"},
                    allow_redirects=False,
                ) as response,
            ):
                return external.parse_response(response.status, await _body(response))
        except (aiohttp.ClientError, OSError, ValueError, TimeoutError) as error:
            text = str(error) or type(error).__name__
            raise ExternalCAUnavailable(
                f"unable to perform certificate signing request: {text}"
            ) from error

    def _context(self, roots_pem: bytes) -> ssl.SSLContext:
        pair = self._pair()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.load_verify_locations(cadata=roots_pem.decode("ascii"))
        # An operator's root may itself be an intermediate; Go trusts it as it is.
        context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
        load_pair(context, pair.cert_pem, pair.key_pem)
        return context


async def _body(response: aiohttp.ClientResponse) -> bytes:
    """Return the body of a response. Raises `ExternalCAUnavailable` if it is too long."""
    body = b""
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > external.RESPONSE_BYTES_MAX:
            raise ExternalCAUnavailable(
                f"unable to read CSR response body: more than {external.RESPONSE_BYTES_MAX} bytes"
            )
    return body


def _address(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    if parts.scheme != "https":
        raise ValueError("invalid HTTP scheme")
    if not parts.hostname:
        raise ValueError("no host in URL")
    return parts.hostname, parts.port or HTTPS_PORT


def _shown(url: str) -> str:
    """Return the URL for logs, without user, password and query, which may be secret."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return "(not a URL)"
    return f"{parts.scheme}://{parts.hostname}{parts.path}"


class ExternalSigner:
    """Has an external CA sign a node's certificate, checks the result, and stores it."""

    def __init__(self, client: CfsslClient, committer: StoreWriter) -> None:
        self._client = client
        self._committer = committer

    async def __call__(self, effect: SignExternally) -> None:
        """Have one certificate signed; store it, or the reason why the CA refused.

        If no CA can be reached, nothing is stored, and the control loop calls this again later.
        """
        request = external.sign_request(effect.csr, effect.subject)
        try:
            response = await self._client.sign(effect.urls, request, effect.trust_pem)
            chain, reason = check_external(effect, response), ""
        except ExternalCAUnavailable as error:
            log.warning("certificate of node %s waits: %s", effect.node_id, error)
            return
        except CAError as error:
            log.error("certificate of node %s is refused: %s", effect.node_id, error)
            chain, reason = b"", error.message
        await self._committer.update(lambda tx: _write(tx, effect, chain, reason))


def _write(tx: Transaction, effect: SignExternally, chain: bytes, reason: str) -> None:
    node = tx.get(api.Node, effect.node_id)
    # The node may have sent another request meanwhile, which this certificate does not fit.
    if node is None or not needs_signing(node) or node.certificate.csr != effect.csr:
        return
    if subject_for(node, effect.subject.organization) != effect.subject:
        return  # it got another role meanwhile; the signer asks again
    tx.update(issued(node, chain) if chain else failed(node, reason))
