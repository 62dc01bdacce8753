"""The service ServiceNames: tells each node which services and nodes its overlay networks have.

See docs/decisions/0083-names.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

from swarmd import api
from swarmd.base.limits import MIB
from swarmd.base.ratelimit import LogThrottle
from swarmd.cluster.store import Batch, Store
from swarmd.manager.services.allocated import AllocatedNetworks
from swarmd.transport.rpc.peer import Peer

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

# The least time between two responses to a node, so that a deployment needs only a few.
INTERVAL_SECONDS = 0.2
# About 10,000 usual services. A response must fit into a gRPC message and, as JSON of a few times
# this size, into the request that also gives the network service its keys and attachments.
RESPONSE_MAX_BYTES = MIB


def _smallest_that_fit(response: api.WatchNamesResponse) -> api.WatchNamesResponse:
    """Leave out the largest services, so that those with many aliases do not displace others."""
    fitting = api.WatchNamesResponse(networks=response.networks)
    size = fitting.ByteSize()
    candidates = [(service, fitting.services) for service in response.services]
    candidates += [(service, fitting.former_services) for service in response.former_services]
    for service, field in sorted(candidates, key=lambda candidate: candidate[0].ByteSize()):
        size += api.WatchNamesResponse(services=[service]).ByteSize()
        if size > RESPONSE_MAX_BYTES:
            break
        field.append(service)
    return fitting


class ServiceNames:
    """The gRPC service ServiceNames. It follows `store` for as long as that exists."""

    SERVICE = "swarmd.v1.ServiceNames"

    def __init__(self, store: Store) -> None:
        self._store = store
        self._networks: AllocatedNetworks | None = None  # None until a node asks
        self._watchers: dict[str, list[asyncio.Event]] = {}  # by node id
        store.subscribe(self._on_batch)

    async def watch_names(
        self, request: api.WatchNamesRequest, peer: Peer
    ) -> AsyncIterator[api.WatchNamesResponse]:
        """Stream the services and nodes of the networks that the caller's node is attached to."""
        changed, sent = asyncio.Event(), None
        self._watchers.setdefault(peer.node_id, []).append(changed)
        try:
            while True:
                changed.clear()
                if (response := self._response(peer.node_id)) != sent:
                    sent = response
                    yield response
                await asyncio.sleep(INTERVAL_SECONDS)
                await changed.wait()
        finally:
            self._watchers[peer.node_id].remove(changed)
            if not self._watchers[peer.node_id]:
                del self._watchers[peer.node_id]

    def _response(self, node_id: str) -> api.WatchNamesResponse:
        view, response = self._store.view(), api.WatchNamesResponse()
        if self._networks is None:
            self._networks = AllocatedNetworks(view)
        node = view.get(api.Node, node_id)
        for attachment in node.attachments if node is not None else ():
            response.MergeFrom(self._networks.message(view, attachment.network.id))
        if response.ByteSize() <= RESPONSE_MAX_BYTES:
            return response
        fitting = _smallest_that_fit(response)
        log.warning(
            "the networks of node %s have too many names: it ignores the %d services with the most "
            "aliases or ports, except for its own tasks",
            node_id,
            len(response.services) - len(fitting.services),
        )
        return fitting

    def _on_batch(self, batch: Batch) -> None:
        if batch.restored:
            self._networks = None
        concerns_all = batch.restored or not batch.kinds.isdisjoint((api.Service, api.Network))
        node_ids = set(self._watchers if concerns_all else ())
        if (networks := self._networks) is not None:
            if concerns_all:
                networks.reload_services()
            for network_id in {id for event in batch.events for id in networks.apply(event)}:
                node_ids.update(networks.nodes_in(network_id))
        if api.Node in batch.kinds:
            node_ids.update(event.object.id for event in batch.events)
        for node_id in node_ids:
            for watcher in self._watchers.get(node_id, ()):
                watcher.set()
