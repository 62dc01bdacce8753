"""Discovers the ids and addresses of all managers before this node joins the Raft group.

The manager that handles the join may die or move after this node has become a member, and before
its response arrives. Then the others may need this node's vote, so it must know them (decision
0022).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import aclosing

from swarmd import api
from swarmd.base.errors import DeadlineExceeded, SwarmError, Unavailable
from swarmd.manager.raft.membership.join import RETRY_SECONDS, CannotJoin, is_final
from swarmd.transport.rpc.streams import as_generator
from swarmd.worker.agent.agent import Connect, Describe
from swarmd.worker.agent.session import CALL_SECONDS, INITIATION_TIMED_OUT, STREAM_ENDED

log = logging.getLogger(__name__)


async def fetch_managers(
    connect: Connect, describe: Describe, *, required: bool
) -> Sequence[api.WeightedPeer]:
    """Return the managers that the first message of a session lists; none if there is no session.

    `required`: this node knows no manager's id yet. Then the attempt is repeated, and the last
    failure raises `CannotJoin`. A rejection is not repeated: the request to join reports it.
    """
    pauses = list(RETRY_SECONDS)
    while True:
        try:
            return (await _first_message(connect, describe)).managers
        except SwarmError as error:
            log.info("the other managers are not known yet: %r", error)
            if not required or is_final(error):
                return ()
            if not pauses:
                raise CannotJoin(error) from error
        await asyncio.sleep(pauses.pop(0))


async def _first_message(connect: Connect, describe: Describe) -> api.SessionMessage:
    try:
        async with asyncio.timeout(CALL_SECONDS):
            client = await connect()
            try:
                request = api.SessionRequest(description=await describe())
                sessions = as_generator(client.server_stream("Dispatcher/Session", request))
                async with aclosing(sessions):
                    message: api.SessionMessage = await anext(sessions)
                    return message
            finally:
                await client.close()
    except TimeoutError:
        raise DeadlineExceeded(INITIATION_TIMED_OUT) from None
    except StopAsyncIteration:
        raise Unavailable(STREAM_ENDED.format("session")) from None
