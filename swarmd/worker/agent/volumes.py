"""Runs one operation on a volume, between the leader's two streams for it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.errors import SwarmError
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.session import opened
from swarmd.worker.executor import Executor

QUEUED_MESSAGES_MAX = 4
# Checksums and flushes of large volumes take longer than the leader waits for a message.
BUSY_SECONDS = 20.0


async def serve_volume_operation(client: RpcClient, executor: Executor, operation_id: str) -> None:
    """Accept an operation and run it. It is cancelled if the leader ends a stream earlier.

    Each direction is read only as fast as the other side takes it. Raises `SwarmError` if a stream
    fails.
    """
    inputs: asyncio.Queue[bytes] = asyncio.Queue(QUEUED_MESSAGES_MAX)
    outputs: asyncio.Queue[api.VolumeOutput] = asyncio.Queue(QUEUED_MESSAGES_MAX)

    async def pieces() -> AsyncIterator[bytes]:
        while data := await inputs.get():
            yield data

    async def run(operation: api.VolumeOperation) -> None:
        try:
            await executor.operate_on_volume(operation, pieces(), outputs.put)
            await outputs.put(api.VolumeOutput(done=True))
        except SwarmError as error:
            await outputs.put(api.VolumeOutput(error=error.message))

    async def keep_alive() -> None:
        while True:
            await asyncio.sleep(BUSY_SECONDS)
            await outputs.put(api.VolumeOutput(is_busy=True))

    async def receive() -> None:
        async for message in stream:
            await inputs.put(message.data)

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
        tasks.spawn(keep_alive(), "keep-alive")
        publish = client.client_stream("AgentBroker/PublishVolumeOutput", published())
        ends = tasks.spawn(publish, "output"), tasks.spawn(receive(), "input")
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
