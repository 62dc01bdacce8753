"""Decides whether a caller may call a method, in the order and with the texts of SwarmKit managers.

A call that no manager has forwarded is checked in this order: the role in the certificate, the list
of removed nodes, the cluster id. Operators of SwarmKit clusters know the texts and search for them.
SwarmKit managers stop there, so the certificate of a demoted manager keeps its rights until it
expires. Here the stored role of the node is checked last: a certificate gives no more rights than
the node has now (decision 0025).

See docs/reference/protocol.md#authorization.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarmd.base.errors import PermissionDenied
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.transport.rpc.identity import CertificateSubject, Forwarded
from swarmd.transport.rpc.methods import Method
from swarmd.transport.rpc.peer import Authorizer, Peer

_DENIED = "Permission denied: "
REMOVED = "was removed from swarm"
"""In the rejection of a removed node, also by SwarmKit managers."""
BAD_FORWARDER = "unauthorized forwarder role"
"""In the rejection of a manager that forwards a call, also by SwarmKit managers."""
# A Docker Engine that cannot open its first session retries without end, and `docker swarm join`
# ends with a timeout. It gives up, and shows the error, only if the text contains these words.
GIVE_UP = (
    ' (sent as "connection error: transport: authentication handshake failed: x509:", '
    "so that the node stops trying)"
)


def authorize(
    method: Method,
    subject: CertificateSubject | None,
    claims: Forwarded | None,
    remote_addr: str,
    authorizer: Authorizer,
    now: float,
) -> Peer:
    """Check the caller of one call, and return it. Raises `PermissionDenied`.

    `subject` is from the client certificate of the connection, None without one. `claims` is what a
    forwarded call says about its original caller, None for other calls. Methods that are open to
    everybody never refuse: a caller that proves nothing becomes a `Peer` without id and roles. So a
    removed node can come back with a token, as with SwarmKit managers.
    """
    if method.insecure and subject is None:
        return Peer(remote_addr=remote_addr)
    gate = _RoleCheck(method, authorizer, now)
    if not method.insecure:
        return gate.admit(subject, claims, remote_addr, method.roles)
    try:
        return gate.admit(subject, claims, remote_addr, (WORKER_ROLE, MANAGER_ROLE))
    except PermissionDenied:
        return gate.anonymous(subject, claims, remote_addr)


class _RoleCheck:
    """Checks the caller of one call against the roles that may call the method."""

    def __init__(self, method: Method, authorizer: Authorizer, now: float) -> None:
        self._method = method
        self._authorizer = authorizer
        self._now = now

    def admit(
        self,
        subject: CertificateSubject | None,
        claims: Forwarded | None,
        remote_addr: str,
        roles: Sequence[str],
    ) -> Peer:
        """Return the caller if it has one of `roles`. Raises `PermissionDenied`.

        `subject` is from the client's certificate, None without one. `claims` is what a forwarded
        call says about its original caller, None for other calls.
        """
        if claims is not None:
            return self._admit_forwarded(subject, claims, roles)
        try:
            proven = self._certificate(subject, roles)
        except PermissionDenied as inner:
            raise _wrapped("unauthorized peer role", inner) from inner
        return Peer(proven.node_id, proven.organization, proven.roles, remote_addr)

    def anonymous(
        self, subject: CertificateSubject | None, claims: Forwarded | None, remote_addr: str
    ) -> Peer:
        """Return a `Peer` for a caller that has proven nothing: only its address is known.

        For a call that a manager forwarded, this is the address that the manager names.
        """
        if claims is not None:
            try:
                forwarder = self._certificate(subject, (MANAGER_ROLE,))
            except PermissionDenied:
                return Peer(remote_addr=remote_addr)
            return Peer(remote_addr=claims.remote_addr, forwarded_by=forwarder.node_id)
        return Peer(remote_addr=remote_addr)

    def _admit_forwarded(
        self, subject: CertificateSubject | None, claims: Forwarded, roles: Sequence[str]
    ) -> Peer:
        try:
            forwarder = self._certificate(subject, (MANAGER_ROLE,))
        except PermissionDenied as inner:
            raise _wrapped(BAD_FORWARDER, inner) from inner
        if not claims.complete:
            raise PermissionDenied(_DENIED + "missing information in forwarded request")
        if not set(claims.roles) & set(roles):
            raise PermissionDenied(
                f"{_DENIED}unauthorized forwarded role, expecting: {_go_list(roles)}"
            )
        organization = self._authorizer.organization
        if claims.organization != organization:
            raise PermissionDenied(f"{_DENIED}organization mismatch, expecting: {organization}")
        self._check_stored_role(claims.node_id, roles)
        return Peer(
            claims.node_id,
            claims.organization,
            claims.roles,
            claims.remote_addr,
            forwarder.node_id,
        )

    def _certificate(
        self, subject: CertificateSubject | None, roles: Sequence[str]
    ) -> CertificateSubject:
        """Return `subject`, from the client's certificate, if that proves one of `roles`.

        Raises `PermissionDenied` if it does not, or if `subject` is None: there is no certificate.
        """
        if subject is None:
            raise PermissionDenied("no client certificates in request")
        if subject.not_after < self._now:
            # The certificate has expired since the handshake. This is SwarmKit's text for a chain
            # that cannot be verified.
            raise PermissionDenied("no verified chains for remote certificate")
        if set(roles).isdisjoint(subject.roles):
            raise PermissionDenied(
                f"{_DENIED}remote certificate not part of OUs: {_go_list(roles)}"
            )
        if self._authorizer.is_blacklisted(subject.node_id):
            raise PermissionDenied(f"{_DENIED}node {subject.node_id} {REMOVED}")
        organization = self._authorizer.organization
        if not subject.organization or subject.organization != organization:
            raise PermissionDenied(
                f"{_DENIED}remote certificate not part of organization: {organization}"
            )
        self._check_stored_role(subject.node_id, roles)
        return subject

    def _check_stored_role(self, node_id: str, roles: Sequence[str]) -> None:
        """Refuse a node that was removed or demoted since its certificate was issued."""
        role = self._authorizer.role_of(node_id, self._method)
        if role == "":
            raise PermissionDenied(f"{_DENIED}node {node_id} {REMOVED}")
        if role is not None and role not in roles:
            raise PermissionDenied(f"{_DENIED}node {node_id} is not a manager any more")


def _wrapped(what: str, inner: PermissionDenied) -> PermissionDenied:
    """Return a rejection whose text is `what` and then `inner`, formatted as in SwarmKit."""
    return PermissionDenied(
        f"{_DENIED}{what}: rpc error: code = PermissionDenied desc = {inner.message}"
    )


def _go_list(items: Sequence[str]) -> str:
    return "[" + " ".join(items) + "]"
