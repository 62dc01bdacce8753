"""Decides which rights a certificate has now, by the stored state of its node.

The RPC server checks this for every call. A certificate cannot be revoked, so a node that was
removed or demoted is refused here for as long as its certificate is valid.
"""

from __future__ import annotations

from collections.abc import Callable

from swarmd import api
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.store import Store
from swarmd.transport.rpc.methods import PACKAGE, Method

# Calls between members are not checked against the stored roles. They are needed to bring this
# manager's state up to date: a follower that still has its new leader stored as a worker must not
# refuse that leader's log.
BETWEEN_MEMBERS = frozenset((f"{PACKAGE}.Raft", f"{PACKAGE}.Health"))
_MANAGER = api.NodeRole.MANAGER


class StoreAuthorizer:
    """Implements `rpc.Authorizer`: finds removed nodes, and the roles of others, in the store."""

    def __init__(
        self, store: Store, organization: str, leads: Callable[[], bool] = lambda: True
    ) -> None:
        """`leads` returns True while this manager leads, so that its store is the newest."""
        self._store = store
        self._organization = organization
        self._leads = leads

    @property
    def organization(self) -> str:
        """The cluster id, which every certificate must carry as its organization."""
        return self._organization

    def is_blacklisted(self, node_id: str) -> bool:
        """True for removed nodes. While the store has no cluster, it is False for every node."""
        cluster = self._store.view().cluster()
        return cluster is not None and node_id in cluster.blacklisted_certificates

    def role_of(self, node_id: str, method: Method) -> str | None:
        """Return the role in the store; "" for a node that does not exist.

        None means that the role in the certificate counts. That is so for calls that this follower
        forwards: the leader checks them, and this manager may not know a node that has just joined.
        """
        if method.service in BETWEEN_MEMBERS or (method.proxied and not self._leads()):
            return None
        return self.stored_role(node_id)

    def stored_role(self, node_id: str) -> str | None:
        """Return the role in this manager's store, maybe outdated; None while it has no cluster."""
        view = self._store.view()
        if view.cluster() is None:
            return None
        node = view.get(api.Node, node_id)
        if node is None:
            return ""
        return MANAGER_ROLE if node.role == _MANAGER else WORKER_ROLE
