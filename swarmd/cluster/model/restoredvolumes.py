"""Prepares the volumes in a backup for a restore. See docs/design/volumes.md."""

from __future__ import annotations

from collections import defaultdict

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.transfers import TRANSFERS
from swarmd.cluster.model.volumes import BINDINGS, LOCAL_VOLUMES_LABEL, reported_volumes


def mark_restored(store: api.StoreSnapshot) -> None:
    """Set `known_at_backup` in the bindings of `store`, and delete its unfinished transfers."""
    reporting: defaultdict[str, set[str]] = defaultdict(set)
    for node in store.nodes:
        for volume in reported_volumes(node, LOCAL_VOLUMES_LABEL):
            reporting[volume].add(node.id)
    for resource, transfer in TRANSFERS.readable(filter(TRANSFERS.includes, store.resources)):
        if not transfer.has_ended:  # If it has ended since, resuming it would replace newer data.
            store.resources.remove(resource)
            for volume in transfer.volumes:
                reporting[volume].difference_update(transfer.target_ids)
    bindings = BINDINGS.readable(filter(BINDINGS.includes, store.resources))
    for resource, binding in bindings:
        if binding.copies and not binding.known_at_backup:
            known = sorted(reporting[binding.volume] | {copy.node_id for copy in binding.copies})
            marked = replace(binding, known_at_backup=tuple(known))
            resource.payload.CopyFrom(BINDINGS.encode(marked))
    for node in store.nodes if bindings else ():
        if node.status.state == api.NodeStatus.State.READY:  # Its report is outdated.
            node.status.state = api.NodeStatus.State.UNKNOWN
