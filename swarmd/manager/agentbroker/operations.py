"""The operations on volumes that nodes are carrying out, and the two streams of each."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Literal

from swarmd import api
from swarmd.base.errors import FailedPrecondition, NotFound, SwarmError, Unavailable
from swarmd.base.logs import one_line
from swarmd.cluster.model.transfers import CHUNK_BYTES
from swarmd.manager.outbox import Outbox

ACCEPT_TIMEOUT_SECONDS = 15.0
# An operation fails if its node sends nothing, not even `is_busy`, for this time.
IDLE_TIMEOUT_SECONDS = 300.0
ERROR_LENGTH_MAX = 500
# What version 0.2.0 responds to the first step of a move, an export or an import.
_OLD_NODE = "this version of swarmd does not know the operation"

Stream = Literal["AcceptVolumeOperation", "PublishVolumeOutput"]


class Operation:
    """One operation on the node `hostname`.

    Its methods raise `FailedPrecondition` for an error that the node reports, and `Unavailable` if
    the node is lost or silent.
    """

    def __init__(self, request: api.VolumeOperation, hostname: str) -> None:
        self.request = request
        self.hostname = hostname
        self.input: Outbox[api.VolumeInput] = Outbox()
        self.output: Outbox[api.VolumeOutput] = Outbox()
        self.accepted = asyncio.Event()
        self.unopened: set[Stream] = {"AcceptVolumeOperation", "PublishVolumeOutput"}
        self._error: SwarmError | None = None

    def end(self, error: SwarmError | None = None) -> None:
        """Close the node's streams. The caller receives the buffered output, and then `error`."""
        self._error = self._error or error
        self.input.abandon()
        self.input.finish()
        self.output.finish()

    async def send(self, data: bytes) -> None:
        """Send a piece of data, or b"" after the last one. Only `receive` reports a failure."""
        if len(data) > CHUNK_BYTES:
            raise FailedPrecondition(f"a piece of the data has {len(data)} bytes")
        await self.input.put(api.VolumeInput(data=data))

    async def receive(self) -> api.VolumeOutput | None:
        """Return the node's next message; None if the operation has succeeded."""
        while True:
            try:
                async with asyncio.timeout(IDLE_TIMEOUT_SECONDS):
                    message = await self.output.get()
            except TimeoutError:
                raise Unavailable(f"node {self.hostname} does not respond") from None
            if message is None:
                raise self._error or Unavailable(f"the connection to node {self.hostname} was lost")
            if not message.is_busy:
                break
        if message.error == _OLD_NODE:
            raise FailedPrecondition(
                f"node {self.hostname} has an older swarmd, which does not copy all that a volume "
                "can hold: upgrade it first"
            )
        if message.HasField("error"):
            text = one_line(message.error[:ERROR_LENGTH_MAX])
            raise FailedPrecondition(f"node {self.hostname}: {text}")
        return None if message.done else message

    async def messages(self) -> AsyncIterator[api.VolumeOutput]:
        """Yield the node's messages until the operation has succeeded."""
        while (message := await self.receive()) is not None:
            yield message

    async def result(self) -> api.VolumeFacts:
        """Wait for the success of the operation, and return its `info`, which may be empty."""
        info = api.VolumeFacts()
        async for message in self.messages():
            info = message.info
        return info


class Operations:
    """All operations in progress, by id."""

    def __init__(self) -> None:
        self.by_id: dict[str, Operation] = {}

    def open(self, id: str, stream: Stream, node_id: str) -> Operation:
        """Return the operation for which `node_id` opens a stream.

        Raises `NotFound` if the operation is not for this node, or the stream was opened before.
        """
        operation = self.by_id.get(id)
        if operation is None or operation.request.node_id != node_id:
            raise NotFound("unknown operation ID")
        if stream not in operation.unopened:
            raise NotFound("unknown operation ID")
        operation.unopened.remove(stream)
        return operation
