"""The service ServiceNames: tells each node which services its overlay networks have.

See docs/decisions/0083-names.md.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Iterable, Iterator

from swarmd import api
from swarmd.base.limits import MIB
from swarmd.base.ratelimit import LogThrottle
from swarmd.cluster.model.networks import is_overlay
from swarmd.cluster.store import Batch, Store, View
from swarmd.rpc.peer import Peer

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

# The least time between two responses to a node, so that a deployment needs only a few.
INTERVAL_SECONDS = 0.2
# Names beyond these limits resolve only while their service has a task, through gossip.
NAMES_PER_SERVICE_MAX = 256  # in all its networks together
# Over 10,000 usual services. A response must fit into a gRPC message and, as JSON of a few times
# this size, into the request that also gives the network service its keys and attachments.
RESPONSE_MAX_BYTES = MIB

_NAME_MAX_LENGTH = 253
_DNS_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?", re.ASCII)


def services_by_network(view: View) -> dict[str, list[api.NamedService]]:
    """Return the names and virtual IPs of all services, by the id of their overlay network.

    Aliases are free text. Those that are no DNS names are left out.
    """
    found: dict[str, list[api.NamedService]] = {}
    for service in view.all(api.Service):
        virtual_ips = {vip.network_id: vip.addr for vip in service.endpoint.virtual_ips}
        count = 0
        for attachment in service.spec.task.networks or service.spec.networks:
            network = view.get(api.Network, attachment.target)
            if network is not None and is_overlay(network):
                names = [service.spec.annotations.name, *attachment.aliases]
                allowed = names[: max(0, NAMES_PER_SERVICE_MAX - count)]
                count += len(names)
                named = api.NamedService(
                    network_id=network.id,
                    names=filter(_is_dns_name, allowed),
                    virtual_ip=virtual_ips.get(network.id, "").partition("/")[0],
                )
                found.setdefault(network.id, []).append(named)
        if count > NAMES_PER_SERVICE_MAX:
            log.warning(
                "service %s has more than %d names: the others resolve only while it has a task",
                service.spec.annotations.name,
                NAMES_PER_SERVICE_MAX,
            )
    return found


def _is_dns_name(name: str) -> bool:
    return len(name) <= _NAME_MAX_LENGTH and _DNS_NAME.fullmatch(name) is not None


def _smallest_that_fit(services: Iterable[api.NamedService]) -> Iterator[api.NamedService]:
    """Yield the smallest first, so that services with many aliases do not displace others."""
    size = 0
    for service in sorted(services, key=lambda service: service.ByteSize()):
        size += api.WatchNamesResponse(services=[service]).ByteSize()
        if size > RESPONSE_MAX_BYTES:
            return
        yield service


class ServiceNames:
    """The gRPC service ServiceNames. It follows `store` for as long as that exists."""

    SERVICE = "swarmd.v1.ServiceNames"

    def __init__(self, store: Store) -> None:
        self._store = store
        self._by_network: dict[str, list[api.NamedService]] | None = None  # None: out of date
        self._watchers: dict[asyncio.Event, str] = {}  # the node that each one waits for
        store.subscribe(self._on_batch)

    async def watch_names(
        self, request: api.WatchNamesRequest, peer: Peer
    ) -> AsyncIterator[api.WatchNamesResponse]:
        """Stream the services of the networks that the caller's node is attached to."""
        changed, sent = asyncio.Event(), None
        self._watchers[changed] = peer.node_id
        try:
            while True:
                changed.clear()
                if (response := self._response(peer.node_id)) != sent:
                    sent = response
                    yield response
                await asyncio.sleep(INTERVAL_SECONDS)
                await changed.wait()
        finally:
            del self._watchers[changed]

    def _response(self, node_id: str) -> api.WatchNamesResponse:
        view, response = self._store.view(), api.WatchNamesResponse()
        if self._by_network is None:
            self._by_network = services_by_network(view)
        node = view.get(api.Node, node_id)
        for attachment in node.attachments if node is not None else ():
            response.services.extend(self._by_network.get(attachment.network.id, ()))
        if response.ByteSize() <= RESPONSE_MAX_BYTES:
            return response
        fitting = api.WatchNamesResponse(services=_smallest_that_fit(response.services))
        log.warning(
            "the networks of node %s have too many names: those of the %d services with the most "
            "aliases resolve there only while these services have a task",
            node_id,
            len(response.services) - len(fitting.services),
        )
        return fitting

    def _on_batch(self, batch: Batch) -> None:
        objects = [event.object for event in batch.events]
        nodes = {changed.id for changed in objects if isinstance(changed, api.Node)}
        concerns_all = batch.restored or any(
            isinstance(changed, api.Service | api.Network) for changed in objects
        )
        if concerns_all:
            self._by_network = None
        for watcher, node_id in self._watchers.items():
            if concerns_all or node_id in nodes:
                watcher.set()
