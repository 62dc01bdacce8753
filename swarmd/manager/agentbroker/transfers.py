"""The service VolumeControl, and the part of a transfer's phases for which nodes are asked.

All decisions are in `cluster.controllers.volumes.transfers`. See docs/design/volume-transfers.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import Tasks, alongside, until, until_true
from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import FailedPrecondition, SwarmError, Unavailable
from swarmd.cluster.controllers.volumes import transfers
from swarmd.cluster.controllers.volumes.transfers import AskNodes
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.transfers import (
    TRANSFERS,
    Phase,
    Transfer,
    TransferEvent,
    abridged,
)
from swarmd.cluster.model.volumes import VOLUME_NAME
from swarmd.cluster.store import Transaction, View
from swarmd.gocompat.units import size_text
from swarmd.manager.agentbroker.agents import not_listening
from swarmd.manager.agentbroker.operations import (
    ACCEPT_TIMEOUT_SECONDS,
    IDLE_TIMEOUT_SECONDS,
    Operation,
)
from swarmd.manager.agentbroker.services import NOT_LEADING, AgentBroker
from swarmd.manager.interfaces import StoreWriter
from swarmd.manager.outbox import Outbox
from swarmd.transport.rpc.peer import Peer

# How long a listing waits for the sizes.
SIZES_TIMEOUT_SECONDS = 2.0
# How long an operation waits for a node that reconnects, as all do after a change of leader.
RECONNECT_TIMEOUT_SECONDS = 10.0
PROGRESS_SECONDS = 2.0
# When one rsync has failed, the other gets this time to end, since either may know the reason.
SECOND_ERROR_SECONDS = 10.0
# The last pass of a move may take this long, and as much longer as its bytes take at this rate.
STOPPED_SECONDS_MAX, BYTES_PER_SECOND_MIN = 3600.0, 5_000_000
# A target must have this much more free space than the size of the files.
SPARE_SHARE, SPARE_BYTES = 0.05, 16 << 20
# Each operation uses two of the 250 streams that a worker's connection may have.
OPERATIONS_PER_NODE_MAX = 16

_Action = api.VolumeOperation.Action


class _Upload(Struct):
    """The archive that the client of an import sends, and the labels for its volume."""

    labels: Mapping[str, str]
    data: Outbox[api.VolumeInput] = field(default_factory=Outbox)


class VolumeControl:
    """The gRPC service VolumeControl, and the function for the effect `AskNodes`."""

    SERVICE = "swarmd.v1.VolumeControl"

    def __init__(self, broker: AgentBroker, writer: StoreWriter, entropy: Entropy) -> None:
        self._broker = broker
        self._store = broker.store
        self._writer = writer
        self._new_id = partial(new_id, entropy)
        self._uploads: dict[str, _Upload] = {}  # by the id of the transfer
        self._listing = asyncio.Lock()
        self._sizes = api.GetVolumeSizesResponse()
        self._listings = 0

    async def get_volume_sizes(
        self, request: api.GetVolumeSizesRequest, peer: Peer
    ) -> api.GetVolumeSizesResponse:
        """Ask all nodes concurrently. Clients that wait at the same time share one result."""

        async def ask(node_id: str) -> None:
            with suppress(SwarmError, TimeoutError):
                async with asyncio.timeout(SIZES_TIMEOUT_SECONDS):
                    sizes = (await self._ask(_Action.LIST, node_id, "")).sizes
                valid = {name: sizes[name] for name in filter(VOLUME_NAME.fullmatch, sizes)}
                response.nodes[node_id].CopyFrom(api.VolumeFacts(sizes=valid))

        wanted = self._listings + 1 + self._listing.locked()
        async with self._listing:
            if self._listings < wanted:
                response = api.GetVolumeSizesResponse()
                async with Tasks() as tasks:
                    listening = list(self._broker.state.agents.by_node)
                    await asyncio.gather(*(tasks.spawn(ask(id), "sizes") for id in listening))
                self._sizes, self._listings = response, self._listings + 1
            return self._sizes

    async def export_volume(
        self, request: api.VolumeCopyRequest, peer: Peer
    ) -> AsyncIterator[api.VolumeOutput]:
        """Stream a volume's `info` and its archive. An incomplete archive ends with an error."""
        operation = api.VolumeOperation(
            action=_Action.EXPORT,
            node_id=request.node_id,
            volume=request.volume,
            stack=request.stack,
        )
        async with self.operate(operation) as reading:
            async for message in reading.messages():
                yield message

    async def import_volume(
        self, requests: AsyncIterator[api.VolumeInput], peer: Peer
    ) -> api.TransferResponse:
        """Create and bind a volume. Returns when that is done. Raises `SwarmError`."""
        first, id = (await anext(requests, api.VolumeInput())).operation, self._new_id()
        state, upload = self._broker.state, _Upload(first.labels)

        def begin(tx: Transaction) -> None:
            transfer = transfers.new_import(
                tx, id, first.volume, first.node_id, replaces=first.replaces
            )
            transfers.store_new(tx, transfer, self._new_id)

        def has_ended() -> bool:
            transfer = TRANSFERS.get(self._store.view(), id)
            return transfer is None or transfer.has_ended

        async def receive() -> None:
            with suppress(SwarmError):  # The missing end fails the transfer.
                async for message in requests:
                    await upload.data.put(message)
            upload.data.finish()

        async def wait() -> None:
            await until_true(has_ended, lambda wake: self._store.subscribe(lambda _: wake()))

        self._uploads[id] = upload
        try:
            await self._writer.update(begin)
            async with Tasks() as tasks:
                tasks.spawn(receive(), "import-data")
                ends = tasks.spawn(wait(), "import"), tasks.spawn(state.closed.wait(), "leader")
                await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._uploads.pop(id).data.finish()
        transfer = TRANSFERS.get(self._store.view(), id)
        if transfer is None or not transfer.has_ended:
            raise Unavailable(NOT_LEADING)
        if transfer.phase is not Phase.DONE:
            raise FailedPrecondition(transfer.error)
        return api.TransferResponse(transfer_id=id, left_out=transfer.left_out)

    async def move_volume(self, request: api.MoveVolumeRequest, peer: Peer) -> api.TransferResponse:
        """Store a move, unless the same one is under way. Raises `SwarmError` if it is refused."""

        def begin(tx: Transaction) -> str:
            for _, other in TRANSFERS.all(tx):
                is_same = request.volume in other.volumes and other.source_id and other.can_succeed
                if is_same and request.target_id in ("", *other.target_ids):
                    return other.id
            transfer = transfers.new_move(tx, self._new_id(), request)
            transfers.store_new(tx, transfer, self._new_id)
            return transfer.id

        return api.TransferResponse(transfer_id=await self._writer.update(begin))

    async def remove_volume_copy(
        self, request: api.VolumeCopyRequest, peer: Peer
    ) -> api.RemoveVolumeCopyResponse:
        """Remove a volume on one node, and then its binding. Raises `SwarmError` if it is used."""
        volume, node_id = request.volume, request.node_id
        await self._writer.update(lambda tx: transfers.check_removal(tx, volume, node_id))
        await self._ask(_Action.REMOVE, node_id, volume)
        await self._writer.update(lambda tx: transfers.unbind(tx, volume, node_id, self._new_id))
        return api.RemoveVolumeCopyResponse()

    async def run_phases(self, effect: AskNodes) -> None:
        """Run a transfer's phase and store its result. COPYING continues with BINDING."""
        run = _Run(self, effect.transfer, self._uploads.get(effect.transfer.id))
        while True:
            event = await run.do_phase()
            if (await run.store(event)).phase is not Phase.BINDING:
                return

    async def advance(self, transfer: Transfer, event: TransferEvent | None) -> Transfer:
        """Commit `transfers.advance`."""
        return await self._writer.update(
            lambda tx: transfers.advance(tx, transfer, event, self._new_id)
        )

    def view(self) -> View:
        """Return the leader's present state."""
        return self._store.view()

    @asynccontextmanager
    async def operate(self, request: api.VolumeOperation) -> AsyncIterator[Operation]:
        """Have a node accept an operation, which ends with the block. Raises `SwarmError`."""
        state, node = self._broker.state, transfers.usable_node(self._store.view(), request.node_id)
        agent = await state.agents.wait_for(node.id, RECONNECT_TIMEOUT_SECONDS)
        if agent is None:
            raise not_listening(node)
        running = state.operations.by_id
        if (
            sum(other.request.node_id == node.id for other in running.values())
            >= OPERATIONS_PER_NODE_MAX
        ):
            raise Unavailable(f"node {node_name(node)} is busy with other volumes: try again later")
        id = self._new_id()
        operation = running[id] = Operation(request, node_name(node))
        try:
            agent.requests.put_nowait(api.AgentRequest(volume_operation_id=id))
            if not await until(operation.accepted, ACCEPT_TIMEOUT_SECONDS):
                raise not_listening(node)
            yield operation
        finally:
            del running[id]
            operation.output.abandon()
            operation.end()

    async def _ask(self, action: _Action, node_id: str, volume: str) -> api.VolumeFacts:
        request = api.VolumeOperation(action=action, node_id=node_id, volume=volume)
        async with self.operate(request) as operation:
            return await operation.result()


class _Run:
    """One leader's work on the phases of a transfer."""

    def __init__(self, control: VolumeControl, transfer: Transfer, upload: _Upload | None) -> None:
        self._control = control
        self._transfer = transfer
        self._upload = upload
        self._done_bytes = 0

    async def store(self, event: TransferEvent) -> Transfer:
        """Store the end of the phase, and return the transfer in its next one."""
        self._transfer, self._done_bytes = await self._control.advance(self._transfer, event), 0
        return self._transfer

    async def do_phase(self) -> TransferEvent:
        """Do the present phase, and return how it has ended."""
        phase = self._transfer.phase
        async with Tasks() as tasks:
            tasks.spawn(self._store_progress(), "transfer-progress")
            try:
                if phase is Phase.CHECKING:
                    await self._choose_target()
                else:
                    for volume in self._transfer.volumes:
                        await _STEPS[phase](self, volume)
                if phase is Phase.BINDING and self._transfer.source_id:
                    await self._hand_over()
            except SwarmError as error:
                self._transfer = replace(
                    self._transfer, error=self._transfer.error or error.message
                )
                is_lost = isinstance(error, Unavailable)
                return TransferEvent.INTERRUPTED if is_lost else TransferEvent.FAILED
        return TransferEvent.COMPLETED

    async def _store_progress(self) -> None:
        stored = 0
        while True:
            await asyncio.sleep(PROGRESS_SECONDS)
            if stored != (stored := self._done_bytes):
                with suppress(SwarmError):
                    await self._control.advance(replace(self._transfer, done_bytes=stored), None)

    def _operate(
        self, action: _Action, node_id: str, volume: str, labels: Mapping[str, str] | None = None
    ) -> AbstractAsyncContextManager[Operation]:
        request = api.VolumeOperation(action=action, node_id=node_id, volume=volume, labels=labels)
        request.transfer_id, request.replaces = self._transfer.id, self._transfer.replaces
        request.is_final = self._transfer.phase is Phase.COPYING
        if self._transfer.phase is Phase.BINDING:
            records = transfers.new_records(self._control.view(), self._transfer, node_id)
            request.records = msgspec.json.encode(records)
        return self._control.operate(request)

    async def _choose_target(self) -> None:
        transfer, total, refusals = self._transfer, 0, []
        for volume in transfer.volumes if transfer.source_id else ():
            async with self._operate(_Action.INSPECT, transfer.source_id, volume) as source:
                info = await source.result()
            if volume not in info.sizes:
                raise FailedPrecondition(
                    f"node {source.hostname} has no volume {volume}. To go on without it, run "
                    f"`swarmctl volume release {volume} --empty`"
                )
            if info.has_options:
                raise FailedPrecondition(
                    f"volume {volume} has driver options, such as a directory of its host. Copy "
                    f"its files yourself, and run `swarmctl volume release {volume} --node NODE`"
                )
            self._note(volume, info)
            total = min(total + info.sizes[volume], 1 << 60)
        for node_id in transfer.target_ids:
            try:
                await self._check_target(node_id, total)
            except FailedPrecondition as error:
                refusals.append(error.message)
            else:
                self._transfer = replace(self._transfer, target_ids=(node_id,), total_bytes=total)
                return
        raise FailedPrecondition("; ".join(refusals))

    async def _check_target(self, node_id: str, size: int) -> None:
        needed = size * (1 + SPARE_SHARE) + SPARE_BYTES
        for volume in self._transfer.volumes:
            async with self._operate(_Action.INSPECT, node_id, volume) as target:
                info, host = await target.result(), target.hostname
            may_exist = info.is_spare if self._transfer.source_id else self._transfer.replaces
            if volume in info.sizes and not may_exist:
                if not self._transfer.source_id:
                    raise FailedPrecondition(
                        f"volume {volume} exists on node {host}. {transfers.USE_REPLACE}"
                    )
                raise FailedPrecondition(
                    f"node {host} has another copy of volume {volume}, which is not overwritten. "
                    + transfers.advice_on_copy(self._control.view(), volume, node_id)
                )
            if 0 <= info.free_bytes < needed:
                raise FailedPrecondition(
                    f"node {host} has too little space: {size_text(info.free_bytes)} are free, and "
                    f"{size_text(needed)} are needed"
                )

    def _note(self, volume: str, info: api.VolumeFacts) -> None:
        names = (*self._transfer.left_out, *(f"{volume}: {name}" for name in info.left_out))
        self._transfer = replace(self._transfer, left_out=abridged(names))

    async def _copy(self, volume: str) -> None:
        source_id, [target_id] = self._transfer.source_id, self._transfer.target_ids
        if source_id:
            async with self._operate(_Action.SEND, source_id, volume) as source:
                labels = (await source.receive() or api.VolumeOutput()).info.labels
                async with self._operate(_Action.RECEIVE, target_id, volume, labels) as target:
                    await self._connect(source, target)
        elif self._upload is None:
            raise Unavailable("the connection to the client was lost")
        elif self._transfer.phase is Phase.COPYING:
            await self._import(volume, target_id, self._upload)

    async def _connect(self, source: Operation, target: Operation) -> None:
        """Pass the data of two operations to each other, until both have ended."""
        errors: list[str] = []

        async def relay(sender: Operation, receiver: Operation) -> None:
            try:
                async for message in sender.messages():
                    if message.HasField("info"):
                        self._note(sender.request.volume, message.info)
                    else:
                        await receiver.send(data := message.data)
                        self._done_bytes += len(data)
            except FailedPrecondition as error:
                errors.append(error.message)
                if len(errors) == 1 and not patience.expired():
                    patience.reschedule(asyncio.get_running_loop().time() + SECOND_ERROR_SECONDS)
            await receiver.send(b"")

        limit = STOPPED_SECONDS_MAX + self._transfer.total_bytes / BYTES_PER_SECOND_MIN
        with suppress(TimeoutError):
            async with asyncio.timeout(limit if source.request.is_final else None) as patience:
                await alongside([relay(source, target), relay(target, source)])
        if errors or patience.expired():
            late = f"copying the changes has taken more than {limit / 60:.0f} minutes"
            raise FailedPrecondition("; ".join(errors) or late)

    async def _import(self, volume: str, node_id: str, upload: _Upload) -> None:
        async def send() -> None:
            async for piece in _uploaded(upload):
                await target.send(piece)
                self._done_bytes += len(piece)
            await target.send(b"")

        async def wait() -> None:
            self._note(volume, await target.result())

        async with self._operate(_Action.IMPORT, node_id, volume, upload.labels) as target:
            await alongside([wait()], background=[send()])

    async def _keep(self, volume: str) -> None:
        async with self._operate(_Action.KEEP, self._transfer.target_ids[0], volume) as target:
            await target.result()

    async def _hand_over(self) -> None:
        source_id, volume = self._transfer.source_id, self._transfer.volumes[0]
        async with self._operate(_Action.HAND_OVER, source_id, volume) as source:
            await source.result()

    async def _discard(self, volume: str) -> None:
        async with self._operate(_Action.DISCARD, self._transfer.target_ids[0], volume) as target:
            await target.result()


_STEPS = {
    Phase.PRECOPYING: _Run._copy,
    Phase.COPYING: _Run._copy,
    Phase.BINDING: _Run._keep,
    Phase.DISCARDING: _Run._discard,
}


async def _uploaded(upload: _Upload) -> AsyncIterator[bytes]:
    while True:
        try:
            async with asyncio.timeout(IDLE_TIMEOUT_SECONDS):
                message = await upload.data.get()
        except TimeoutError:
            raise Unavailable("the client sends no more data") from None
        if message is None:
            raise Unavailable("the connection to the client was lost")
        if not message.data:
            return
        yield message.data
