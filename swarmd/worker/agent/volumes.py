"""Runs one operation on a volume, between the leader's two streams for it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.errors import SwarmError
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.session import opened
from swarmd.worker.executor import Executor

QUEUED_MESSAGES_MAX = 4


async def serve_volume_operation(client: RpcClient, executor: Executor, operation_id: str) -> None:
    """Accept an operation and run it. It is cancelled if the leader ends its stream earlier.

    Each direction is read only as fast as the other side takes it. Raises `SwarmError` if a stream
    fails.
    """
    inputs: asyncio.Queue[bytes] = asyncio.Queue(QUEUED_MESSAGES_MAX)
    outputs: asyncio.Queue[api.VolumeOutput] = asyncio.Queue(QUEUED_MESSAGES_MAX)

    async def archive() -> AsyncIterator[bytes]:
        while data := await inputs.get():
            yield data

    async def run(operation: api.VolumeOperation) -> None:
        try:
            async with aclosing(executor.operate_on_volume(operation, archive())) as messages:
                async for message in messages:
                    await outputs.put(message)
            await outputs.put(api.VolumeOutput(done=True))
        except SwarmError as error:
            await outputs.put(api.VolumeOutput(error=error.message))
        while True:  # The end of the leader's stream comes after the data that it has sent.
            await inputs.get()

    async def published() -> AsyncIterator[api.VolumeOutput]:
        message = api.VolumeOutput(operation_id=operation_id)
        while message.WhichOneof("output") not in ("done", "error"):
            yield message
            message = await outputs.get()
        yield message

    request = api.AcceptVolumeOperationRequest(operation_id=operation_id)
    stream = client.server_stream("AgentBroker/AcceptVolumeOperation", request)
    async with opened(stream), Tasks() as tasks:
        if (first := await anext(stream, None)) is None:
            return
        tasks.spawn(run(first.operation), "volume-operation")
        tasks.spawn(client.client_stream("AgentBroker/PublishVolumeOutput", published()), "output")
        async for message in stream:
            await inputs.put(message.data)
