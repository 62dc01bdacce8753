"""Receives the leader's notices about this node's data. Only swarmd leaders send them."""

from __future__ import annotations

import asyncio
import logging

import msgspec

from swarmd import api
from swarmd.base.errors import SwarmError, Unimplemented
from swarmd.cluster.model.copies import Notice
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.session import opened
from swarmd.worker.volumes.copyrecords import CopyRecords

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0


async def follow_notices(records: CopyRecords, client: RpcClient) -> None:
    """Pass each notice of one session to `records`. Returns if the manager knows no notices."""
    while True:
        stream = client.server_stream("AgentBroker/WatchNotices", api.WatchNoticesRequest())
        try:
            async with opened(stream):
                async for message in stream:
                    await records.take_notice(msgspec.json.decode(message.notice, type=Notice))
        except Unimplemented:
            return
        except (SwarmError, msgspec.DecodeError) as error:
            log.debug("agent: the stream of notices failed: %s", error)
        await asyncio.sleep(RETRY_SECONDS)
