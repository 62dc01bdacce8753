"""Shows what `--force-new-cluster` would do on this manager, before an operator uses it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmd import api
from swarmd.cluster.model.recovery import KnownManager, RecoveryPreview

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager


async def preview_recovery(manager: Manager, node_id: str) -> RecoveryPreview:
    """Return what `--force-new-cluster` would do to this running manager. Raises `NodeStopped`."""
    await manager.probe_peers()
    view, raft = manager.store.view(), manager.raft
    last = raft.log_end()
    cluster = view.cluster()
    known = []
    for member in raft.members():
        node = view.get(api.Node, member.node_id)
        hostname = node.description.hostname if node is not None else ""
        known.append(
            KnownManager(
                member.node_id,
                hostname,
                member.addr,
                member.reachable,
                member.leader,
                member.node_id == node_id,
            )
        )
    return RecoveryPreview(
        cluster.id if cluster is not None else "",
        node_id,
        tuple(known),
        len(view.all(api.Node)),
        raft.term,
        raft.commit_index(),
        last,
    )
