"""Signs the certificates that nodes request.

A key is a node id. A node gets a certificate if its certificate status is RENEW, or PENDING and it
was accepted. An external CA signs it if one is configured for the wanted root, otherwise the local
key. After a temporary problem (no key, no response from the external CA) the node stays as it is,
with a retry every 10 s. After a permanent one its state becomes FAILED, with the reason.

See docs/reference/protocol.md#issuing-certificates.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.cluster.ca import certificates, chains, external, keys, pem, root
from swarmd.cluster.ca.certificates import RootCA
from swarmd.cluster.ca.errors import CAError, ExternalCAError, NoSigner
from swarmd.cluster.ca.randomness import RandomSource
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.planning import Effect, Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Event, View, edit

RETRY_SECONDS = 10.0
_State = api.IssuanceStatus.State
# Constants, because looking up an enum value by name costs more than the rest of `needs_signing`.
_RENEW, _PENDING = _State.RENEW, _State.PENDING
_ACCEPTED = api.NodeSpec.Membership.ACCEPTED


class SignExternally(Confidential, Effect, frozen=True):
    """Have an external CA sign this request, then write the response with `issued` or `failed`.

    `trust_pem` contains the roots for the TLS certificate of the CA's server; `intermediates` are
    appended to the new certificate.
    """

    node_id: str
    csr: bytes
    subject: chains.Subject
    urls: tuple[str, ...]
    trust_pem: bytes
    intermediates: bytes


class SigningAttempt(Confidential, frozen=True):
    """The last request to an external CA for a node.

    An equal request is not sent again before the time of its retry.
    """

    csr: bytes
    subject: chains.Subject
    root: bytes
    urls: tuple[str, ...]
    at: float


def needs_signing(node: api.Node) -> bool:
    """True when this node waits for a certificate and is allowed to have one."""
    state = node.certificate.status.state
    if state == _RENEW:
        return True
    return bool(state == _PENDING and node.spec.membership == _ACCEPTED)


def is_final(status: api.IssuanceStatus) -> bool:
    """True when a request for a certificate needs no further response: ISSUED, FAILED or ROTATE."""
    return status.state in (_State.ISSUED, _State.FAILED, _State.ROTATE)


def issued(node: api.Node, certificate: bytes) -> api.Node:
    """Return a copy of the node with its new certificate, for its current role."""
    draft = edit(node)
    draft.certificate.certificate = certificate
    draft.certificate.role = node.role
    draft.certificate.status.CopyFrom(api.IssuanceStatus(state=_State.ISSUED))
    return draft


def failed(node: api.Node, reason: str) -> api.Node:
    """Return a copy of the node, with its certificate request marked as failed permanently.

    `reason` says why, for operators.
    """
    draft = edit(node)
    draft.certificate.status.CopyFrom(api.IssuanceStatus(state=_State.FAILED, err=reason))
    return draft


def subject_for(node: api.Node, cluster_id: str) -> chains.Subject:
    """Return the identity for a node's certificate, with the role that the node has now.

    The role may have changed since the node sent its request. Raises `CAError` for an unknown role.
    """
    return chains.Subject(node.id, cluster_id, (certificates.role_name(node.role),))


def check_external(effect: SignExternally, chain_pem: bytes) -> bytes:
    """Check the response of an external CA. Returns the certificate chain to store for the node.

    Raises `ExternalCAError` when the response is not a certificate for this request. If it were
    stored, the node would repeat its request for ever, and no log would say why.
    """
    try:
        issued = chains.parse(chain_pem)
        wanted = certificates.csr_public_key(effect.csr)
    except CAError as error:
        raise ExternalCAError(f"the external CA's response cannot be used: {error}") from error
    if not issued:
        raise ExternalCAError("the external CA's response holds no certificate")
    subject = chains.subject_of(issued[0])
    granted = tuple(role for role in subject.roles if role in (MANAGER_ROLE, WORKER_ROLE))
    fits = (
        subject.node_id == effect.subject.node_id
        and subject.organization == effect.subject.organization
        and granted == effect.subject.roles
        and chains.spki(issued[0]) == keys.spki(wanted)
    )
    if not fits:
        raise ExternalCAError("the external CA's response is a certificate for something else")
    return pem.normalize(chain_pem) + effect.intermediates


class Signer(Planner):
    """Issues the certificates that nodes request.

    It plans one node at a time: a key is a node id. Joining nodes wait for their certificates, so
    it plans immediately after an event instead of collecting events.
    """

    name = "signer"
    owns = {"Node.certificate"}
    sees_tasks = False
    quiet_seconds = 0.0

    def __init__(self) -> None:
        self._root: RootCA | None = None
        self._root_made_from = b""

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of all nodes that wait for a certificate."""
        return [node.id for node in view.all(api.Node) if needs_signing(node)]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the id of a changed node if it waits for a certificate.

        When the signing configuration of the cluster changed, return the ids of all waiting nodes.
        """
        if isinstance(event.object, api.Node):
            return [event.object.id] if needs_signing(event.object) else []
        if isinstance(event.object, api.Cluster) and _signing_changed(event):
            return self.all_keys(view)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Sign the certificate of the node `key`, or have an external CA sign it."""
        node = view.get(api.Node, key)
        cluster = view.cluster()
        if node is None or cluster is None or not needs_signing(node):
            return Plan()
        urls = tuple(external.urls_of_cluster(cluster))
        try:
            subject = subject_for(node, cluster.id)
        except CAError as error:
            return Plan(changes=(Update(failed(node, error.message)),), reason=error.message)
        if urls:
            return _ask_external_ca(node, cluster, subject, urls, context)
        return self._sign_here(node, cluster, context)

    def sign_new(
        self, node: api.Node, cluster: api.Cluster, now: float, entropy: RandomSource
    ) -> api.Node:
        """Return a node that is about to be stored with its certificate, which saves a write.

        If the local key cannot sign it now, return the node as it is; `plan` then takes care of it.
        """
        if not needs_signing(node) or external.urls_of_cluster(cluster):
            return node
        try:
            signing = self._signing_root(cluster.root_ca, now)
            return _signed(node, cluster, signing, now, entropy)
        except CAError:
            return node

    def _sign_here(self, node: api.Node, cluster: api.Cluster, context: PlanContext) -> Plan:
        try:
            signing = self._signing_root(cluster.root_ca, context.now)
        except CAError as error:
            return _later(context, f"invalid Root CA object in cluster: {error}")
        try:
            signed = _signed(node, cluster, signing, context.now, context)
        except NoSigner as error:
            return _later(context, error.message)
        except CAError as error:
            return Plan(changes=(Update(failed(node, error.message)),), reason=error.message)
        return Plan(changes=(Update(signed),), reason="certificate issued")

    def _signing_root(self, wanted: api.RootCA, now: float) -> RootCA:
        # Checking a root costs more than signing with it, and many renewals in a row use the same
        # one.
        source = wanted.SerializeToString(deterministic=True)
        if self._root is None or source != self._root_made_from:
            self._root = root.root_from_api(wanted, now)
            self._root_made_from = source
        return self._root


def _signed(
    node: api.Node, cluster: api.Cluster, signing: RootCA, now: float, entropy: RandomSource
) -> api.Node:
    """Return a copy of the node with a certificate from the local key. Raises `CAError`."""
    chain = certificates.sign(
        signing,
        node.certificate.csr,
        subject_for(node, cluster.id),
        now=now,
        entropy=entropy,
        expiry=certificates.expiry_seconds(cluster),
    )
    return issued(node, chain)


def _ask_external_ca(
    node: api.Node,
    cluster: api.Cluster,
    subject: chains.Subject,
    urls: tuple[str, ...],
    context: PlanContext,
) -> Plan:
    trust = root.trust_bundle(cluster.root_ca)
    tried = context.memo
    if isinstance(tried, SigningAttempt) and (tried.csr, tried.subject, tried.root, tried.urls) == (
        node.certificate.csr,
        subject,
        trust,
        urls,
    ):
        due = tried.at + RETRY_SECONDS
        # If the clock was set back, a node must not wait longer than one period.
        if tried.at <= context.now < due:
            return Plan(wake_at=due, memo=tried)
    effect = SignExternally(
        node_id=node.id,
        csr=node.certificate.csr,
        subject=subject,
        urls=urls,
        trust_pem=trust,
        intermediates=cluster.root_ca.root_rotation.cross_signed_ca_cert,
    )
    return Plan(
        effects=(effect,),
        wake_at=context.now + RETRY_SECONDS,
        memo=SigningAttempt(node.certificate.csr, subject, trust, urls, context.now),
        reason="asking the external CA",
    )


def _later(context: PlanContext, reason: str) -> Plan:
    return Plan(wake_at=context.now + RETRY_SECONDS, reason=reason)


def _signing_changed(event: Event) -> bool:
    new, old = event.object, event.old
    if not isinstance(new, api.Cluster) or not isinstance(old, api.Cluster):
        return True
    return bool(
        new.root_ca != old.root_ca
        or list(new.spec.ca_config.external_cas) != list(old.spec.ca_config.external_cas)
    )
