"""A worker that only uses our client. `test_front_stock` runs it in a network namespace."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import sys

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarmd import api
from swarmd.base.errors import PermissionDenied
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.tls import Credentials, peer_chain, probing_context
from swarmd.transport.rpc.tunnel import _handshake

PEM = serialization.Encoding.PEM


class Worker:
    """One node of the stock cluster."""

    def __init__(self, addr: str, token: str) -> None:
        self.addr = addr
        self.token = token
        self.credentials = Credentials(None)

    async def root(self) -> str:
        async with contextlib.AsyncExitStack() as stack:
            client = await dial(self.addr, Credentials(None))
            stack.push_async_callback(client.close)
            response = await client.unary(
                "CA/GetRootCACertificate", api.GetRootCACertificateRequest(), timeout=5
            )
        self.credentials = Credentials(response.certificate)
        return hashlib.sha256(response.certificate).hexdigest()

    async def join(self) -> str:
        key = ec.generate_private_key(ec.SECP256R1())
        request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        csr = request.sign(key, hashes.SHA256()).public_bytes(PEM)
        client = await dial(self.addr, self.credentials, server_name="swarm-ca")
        issue = api.IssueNodeCertificateRequest(csr=csr, token=self.token)
        issued = await client.unary("NodeCA/IssueNodeCertificate", issue, timeout=5)
        poll = api.NodeCertificateStatusRequest(node_id=issued.node_id)
        status = await client.unary("NodeCA/NodeCertificateStatus", poll, timeout=10)
        await client.close()
        assert status.certificate.csr == csr
        self.credentials = Credentials(
            self.credentials.roots_pem,
            status.certificate.certificate,
            key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        )
        return str(issued.node_id)

    async def session(self) -> str:
        client = await dial(self.addr, self.credentials)
        description = api.NodeDescription(hostname="ours")
        request = api.SessionRequest(description=description)
        stream = client.server_stream("Dispatcher/Session", request)
        first = await anext(stream)
        beat = api.HeartbeatRequest(session_id=first.session_id)
        response = await client.unary("Dispatcher/Heartbeat", beat, timeout=5)
        assert response.period.ToMilliseconds() > 0
        return str(first.node.id)

    async def look(self) -> str:
        host, _, port = self.addr.rpartition(":")
        connection = await _handshake(host, int(port), probing_context(), "swarm-manager")
        seen = f"{connection.tls.selected_alpn_protocol()} {len(peer_chain(connection.tls))}"
        connection.abort()
        return seen

    async def refused(self) -> str:
        client = await dial(self.addr, self.credentials)
        with contextlib.suppress(PermissionDenied):
            await client.unary("Control/ListNodes", api.ListNodesRequest(), timeout=5)
            return "allowed"
        await client.close()
        return ""


async def main() -> None:
    worker = Worker(*sys.argv[1:])
    loop = asyncio.get_running_loop()
    while order := (await loop.run_in_executor(None, sys.stdin.readline)).strip():
        print("ok", await getattr(worker, order)(), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
