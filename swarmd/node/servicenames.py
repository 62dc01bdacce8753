"""Follows what the managers know about the services in this node's overlay networks."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from ipaddress import IPv4Address

from swarmd import api
from swarmd.base.errors import SwarmError, Unimplemented
from swarmd.rpc.peer import RpcClient
from swarmd.worker.agent.session import opened
from swarmd.worker.network.protocol import NamedService

log = logging.getLogger(__name__)

RETRY_SECONDS = 2.0


async def follow_services(
    on_change: Callable[[tuple[NamedService, ...]], None], client: RpcClient
) -> None:
    """Call `on_change` with all services after each change, until cancelled.

    A Docker Engine as the manager tells none: then this reports no services, and returns.
    """
    while True:
        stream = client.server_stream("ServiceNames/WatchNames", api.WatchNamesRequest())
        try:
            async with opened(stream):
                async for response in stream:
                    on_change(tuple(map(_service, response.services)))
        except Unimplemented:
            on_change(())
            return
        except (SwarmError, ValueError) as error:
            log.debug("the stream of service names failed: %s", error)
        await asyncio.sleep(RETRY_SECONDS)


def _service(service: api.NamedService) -> NamedService:
    virtual_ip = IPv4Address(service.virtual_ip) if "." in service.virtual_ip else None
    return NamedService(service.network_id, tuple(service.names), virtual_ip)
