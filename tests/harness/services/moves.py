"""Starts drains and rebalances in a simulated swarm, by storing what the REST API stores."""

from __future__ import annotations

import math

from swarmd import api
from swarmd.base.labels import DRAIN_LABEL
from swarmd.cluster.model import moves
from swarmd.cluster.store import Transaction, edit
from tests.harness.services.simswarm import SimSwarm

_Availability = api.NodeSpec.Availability


async def start_drain(swarm: SimSwarm, node_id: str, timeout: float = math.inf) -> None:
    """Do what `swarmctl node drain --detach` does. `timeout` is in seconds."""

    def change(tx: Transaction) -> None:
        node = edit(next(each for each in tx.all(api.Node) if each.id == node_id))
        node.spec.annotations.labels[DRAIN_LABEL] = moves.deadline_text(swarm.clock.now() + timeout)
        if node.spec.availability == _Availability.ACTIVE:
            node.spec.availability = _Availability.PAUSE
        tx.update(node)

    await swarm.committer.update(change)


async def set_availability(swarm: SimSwarm, node_id: str, availability: str) -> None:
    """Do what `docker node update --availability` does."""
    node = edit(next(each for each in swarm.store.view().all(api.Node) if each.id == node_id))
    node.spec.availability = getattr(_Availability, availability.upper())
    request = api.UpdateNodeRequest(node_id=node_id, node_version=node.meta.version, spec=node.spec)
    await swarm.control.update_node(request, None)


async def start_rebalance(swarm: SimSwarm, *, force: bool = False) -> None:
    """Begin a rebalance of each replicated service."""

    def change(tx: Transaction) -> None:
        if tx.named(api.Extension, moves.REBALANCES.name) is None:
            tx.create(
                api.Extension(id="kind", annotations=api.Annotations(name=moves.REBALANCES.name))
            )
        for service in tx.all(api.Service):
            if service.spec.HasField("replicated"):
                name = moves.REBALANCES.resource_name(service.id)
                former = tx.named(api.Resource, name)
                draft = edit(former or api.Resource(id=name, kind=moves.REBALANCES.name))
                draft.annotations.name = name
                request = moves.Rebalance(service.id, swarm.clock.now(), force)
                draft.payload.CopyFrom(moves.REBALANCES.encode(request))
                (tx.create if former is None else tx.update)(draft)

    await swarm.committer.update(change)
