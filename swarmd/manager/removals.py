"""Ends the streams and connections of nodes that were removed or demoted.

The manager port checks a caller only when a call begins. But a stream, such as that of a service's
logs, lasts as long as its connection. It may be open on another manager than the one that removes
the node.

This module also reports the end of a root rotation to the listener, before any call can see the new
root.
"""

from __future__ import annotations

from collections.abc import Callable

from swarmd import api
from swarmd.base.errors import PermissionDenied
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.cluster.store import Batch, Event, Store, number
from swarmd.manager.caserver.authorizer import BETWEEN_MEMBERS
from swarmd.transport.rpc.auth import REMOVED
from swarmd.transport.rpc.methods import Method
from swarmd.transport.rpc.peer import Peer
from swarmd.transport.rpc.server import Server

_WORKER = api.NodeRole.WORKER


class Removals:
    """Ends all streams of removed nodes, and the manager-only streams of demoted nodes.

    It begins when `follow` is called.
    """

    def __init__(self, store: Store, server: Server) -> None:
        self._store = store
        self._server = server
        self._removed: frozenset[str] = frozenset()
        self._managers: frozenset[str] = frozenset()

    def follow(self) -> Callable[[], None]:
        """Start to watch for removed and demoted nodes; return a function that ends this."""
        self._removed, self._managers = self._listed(), self._stored_managers()
        return self._store.subscribe(self._on_events)

    def _listed(self) -> frozenset[str]:
        cluster = self._store.view().cluster()
        return frozenset(cluster.blacklisted_certificates) if cluster is not None else frozenset()

    def _stored_managers(self) -> frozenset[str]:
        found = self._store.view().by(api.Node, "role", number(api.NodeRole.MANAGER))
        return frozenset(node.id for node in found)

    def _on_events(self, batch: Batch) -> None:
        of_cluster = batch.events if api.Cluster in batch.kinds else ()
        if batch.restored or any(map(_changes_trust, of_cluster)):
            self._server.check_roots()
            before, self._removed = self._removed, self._listed()
            for node_id in sorted(self._removed - before):
                self._end(node_id, REMOVED, lambda method: True)
            self._server.regroup(self._removed - before)
        if batch.restored or (api.Node in batch.kinds and any(map(_changes_role, batch.events))):
            before, self._managers = self._managers, self._stored_managers()
            for node_id in sorted(before - self._managers - self._removed):
                self._end(node_id, "is not a manager any more", _is_for_managers)
            self._server.regroup()

    def _end(self, node_id: str, reason: str, wanted: Callable[[Method], bool]) -> None:
        def is_from_node(method: Method, peer: Peer) -> bool:
            return peer.node_id == node_id and wanted(method)

        error = PermissionDenied(f"Permission denied: node {node_id} {reason}")
        self._server.end_streams(is_from_node, error)
        # A manager can claim to forward for any node, so these streams end, too. They end without a
        # rejection, so that a node whose call really was forwarded tries another manager.
        self._server.end_streams(lambda method, peer: peer.forwarded_by == node_id)


def _is_for_managers(method: Method) -> bool:
    open_to_workers = method.insecure or WORKER_ROLE in method.roles
    return not open_to_workers and method.service not in BETWEEN_MEMBERS


def _changes_role(event: Event) -> bool:
    """True if a node was created as a manager, or has another role."""
    new, old = event.object, event.old
    if not isinstance(new, api.Node):
        return False
    return new.role != (old.role if isinstance(old, api.Node) else _WORKER)


def _changes_trust(event: Event) -> bool:
    """True if the cluster has other roots or other removed nodes."""
    new, old = event.object, event.old
    if not isinstance(new, api.Cluster):
        return False
    return (
        not isinstance(old, api.Cluster)
        or old.root_ca.ca_cert != new.root_ca.ca_cert
        or old.root_ca.root_rotation.ca_cert != new.root_ca.root_rotation.ca_cert
        or set(old.blacklisted_certificates) != set(new.blacklisted_certificates)
    )
