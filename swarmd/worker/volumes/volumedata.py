"""What this node does with its volumes for the leader: measure, read, write and remove them.

Engines cannot rename a volume, so a copy has its final name from the first byte. A file in the
node's state directory therefore marks it as *unfinished* until the leader says to keep it. No task
gets an unfinished volume, whoever leads, and a restart of swarmd removes it. An import that
replaces a volume's files has a mark of its own, for which a restart removes only the new files.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
import shutil
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from weakref import WeakValueDictionary

from msgspec import Struct

from swarmd import api
from swarmd.base.aio import uninterrupted
from swarmd.base.errors import SwarmError
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.base.tarstream import END, TarParser
from swarmd.cluster.model import volumes
from swarmd.cluster.model.transfers import CHUNK_BYTES, TRANSFER_LABEL
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.base import Publish, TaskFailed
from swarmd.worker.engine.client import EngineConnector, translated
from swarmd.worker.engine.container import Json, task_of
from swarmd.worker.volumes import volumescripts as scripts
from swarmd.worker.volumes.copyrecords import CopyRecords
from swarmd.worker.volumes.volumehelper import REMOVE_GRACE_SECONDS, Sink, VolumeHelpers

# The engine walks through all files to measure volumes. For a listing, its result is reused for
# this many times as long as it took.
SIZES_REUSE_FACTOR = 10
MEASURE_SECONDS = 240.0
LISTED_MAX = 900  # names of 255 characters fit into one message
# After an interrupted pass, the next leader has this time to continue with the unfinished copy.
RESUME_SECONDS = 120.0

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_STOPPED = ("created", "configured", "exited", "stopped", "removing", "dead")
_Action = api.VolumeOperation.Action


class _Arrival(Struct):
    """New files of a volume that this process has written, and that wait for KEEP."""

    transfer_id: str
    is_complete: bool = False
    expires_at: float = math.inf  # in the event loop's time


class VolumeData:
    """Carries out `VolumeOperation`s.

    `marks` is the directory for the unfinished volumes, and `pipes` that of `VolumeHelpers`.
    """

    def __init__(
        self, engine: EngineConnector, records: CopyRecords, marks: Path, pipes: Path
    ) -> None:
        self._calls = engine.calls
        self._helpers = VolumeHelpers(engine, pipes)
        self._records = records
        self._marks = marks
        self._replacements = marks.with_name("replaced-volumes")
        self._swaps = marks.with_name("swapped-volumes")  # whose `_data` may be missing
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._arrivals: dict[str, _Arrival] = {}  # by the names of marked volumes
        self._measuring = asyncio.Lock()
        self._sizes: dict[str, int] = {}
        self._sizes_until = -math.inf

    async def operate(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        """Carry out an operation, and publish its output. Raises `SwarmError` with the reason."""
        name, action = operation.volume, operation.action
        if action != _Action.LIST and not volumes.VOLUME_NAME.fullmatch(name):
            raise TaskFailed(f"{name[:100]!r} is not a valid volume name")
        try:
            with translated():
                if action == _Action.LIST:
                    # A slow measurement continues after its client has left, so that the next
                    # client can use the result.
                    sizes = await uninterrupted(self._list(), MEASURE_SECONDS)
                    await publish(api.VolumeOutput(info=api.VolumeFacts(sizes=sizes)))
                    return
                await self._helpers.remove_leftovers()
                await self.remove_leftovers()
                if action == _Action.INSPECT:
                    await publish(api.VolumeOutput(info=await self._inspect(name)))
                elif action == _Action.EXPORT:
                    await self._export(operation, publish)
                elif action == _Action.SEND:
                    await self._send(operation, data, publish)
                else:
                    async with self._lock(name):
                        await self._change(operation, data, publish)
        except OSError as error:
            raise TaskFailed(f"swarmd cannot write to its own directories: {error}") from error

    async def refuse_unfinished(self, spec: api.ContainerSpec) -> None:
        """Raise `TaskFailed` if a task would mount an unfinished volume. Raises `HTTPError`.

        A replacement of the volume's files is given up first.
        """
        for name in (m.source for m in spec.mounts if m.type == api.Mount.Type.VOLUME):
            if self._is_unfinished(name):
                raise TaskFailed(
                    f"volume {name} on this node is an unfinished copy. If no move or "
                    "import is under way, remove it with `swarmctl volume rm --node`"
                )
            if self._is_being_replaced(name):  # No leader that still imports would send a task.
                async with self._lock(name):
                    await self._helpers.remove_leftovers()
                    with suppress(HTTPError, TaskFailed, OSError):  # The disk may be full.
                        await self._settle(name)
                if (self._swaps / name).exists():
                    raise TaskFailed(
                        f"an import into volume {name} was interrupted, and cannot be ended. Free "
                        "some disk space. If the engine's directory of the volume has `_replaced`, "
                        "those are the old files"
                    )

    async def remove_leftovers(self) -> None:
        """Remove the unfinished files of abandoned transfers. Raises `HTTPError`."""
        now = asyncio.get_running_loop().time()
        for mark in (*self._marks.glob("*"), *self._replacements.glob("*")):
            arrival = self._arrivals.get(mark.name)
            if not (arrival and now < arrival.expires_at) and not self._lock(mark.name).locked():
                async with self._lock(mark.name):
                    await self._helpers.remove_leftovers()
                    with suppress(HTTPError, TaskFailed, OSError):  # It then stays marked.
                        await self._discard(mark.name)

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    def _is_unfinished(self, name: str) -> bool:
        return bool(volumes.VOLUME_NAME.fullmatch(name)) and (self._marks / name).exists()

    def _is_being_replaced(self, name: str) -> bool:
        return bool(volumes.VOLUME_NAME.fullmatch(name)) and (self._replacements / name).exists()

    async def _find(self, name: str) -> Json | None:
        try:
            found: Json = await self._calls().get(f"/volumes/{name}")
        except HTTPError as error:
            if error.status != 404:
                raise
            return None
        return found if found["Name"] == name else None  # Podman also accepts a prefix.

    async def _containers(self, name: str) -> list[Json]:
        """Return the containers that mount a volume, running or not."""
        filters = {"volume": [name]}
        return list(await self._calls().get("/containers/json", all=True, filters=filters) or ())

    async def _writers(self, name: str) -> list[str]:
        writers = []
        for listed in await self._containers(name):
            if listed["State"] not in _STOPPED:
                with translated(gone_is_fine=True):
                    mounts = (await self._calls().get(f"/containers/{listed['Id']}/json"))["Mounts"]
                    if any(mount.get("Name") == name and mount.get("RW") for mount in mounts):
                        writers.append(listed["Names"][0].lstrip("/"))
        return writers

    async def _measure(self, *, reuse: bool) -> dict[str, int]:
        async with self._measuring:
            loop, client = asyncio.get_running_loop(), self._calls().client
            if not reuse or loop.time() >= self._sizes_until:
                began, target = loop.time(), "/system/df?type=volume"
                usage = client.decode(
                    *await client.call("GET", target, reply_seconds=MEASURE_SECONDS)
                )
                # API 1.52 has moved the list.
                listed = usage.get("Volumes") or (usage.get("VolumeUsage") or {}).get("Items") or ()
                self._sizes = {v["Name"]: max(0, v["UsageData"]["Size"]) for v in listed}
                self._sizes_until = loop.time() + SIZES_REUSE_FACTOR * (loop.time() - began)
            return self._sizes

    async def _list(self) -> dict[str, int]:
        names = [
            found["Name"]
            for found in (await self._calls().get("/volumes")).get("Volumes") or ()
            if volumes.is_local(found.get("Driver") or "", found.get("Options") or {})
            and not _ANONYMOUS.fullmatch(found["Name"])
        ]
        if len(names) > LISTED_MAX:
            raise TaskFailed(f"the node has over {LISTED_MAX} volumes")
        sizes = await self._measure(reuse=self._sizes.keys() >= set(names)) if names else {}
        return {name: sizes.get(name, 0) for name in names}

    async def _inspect(self, name: str) -> api.VolumeFacts:
        root = (await self._calls().get("/info"))["DockerRootDir"]
        info = api.VolumeFacts(free_bytes=_free_bytes(Path(root, "volumes")))
        info.is_spare = self._records.is_spare(name)
        if (found := await self._find(name)) is not None and not self._is_unfinished(name):
            printed = bytearray()

            async def collect(piece: bytes) -> None:
                printed.extend(piece)

            info.has_options = _has_options(found)
            if not info.has_options:
                info.left_out.extend(await self._helpers.run(scripts.SURVEY, name, None, collect))
            info.sizes[name] = int(printed or 0)
        return info

    async def _finished(self, name: str) -> Json:
        if (found := await self._find(name)) is None or self._is_unfinished(name):
            raise TaskFailed(f"there is no volume {name}")
        if self._is_being_replaced(name):
            raise TaskFailed(f"volume {name} is being replaced by an import: wait for that to end")
        return found

    async def _export(self, operation: api.VolumeOperation, publish: Publish) -> None:
        name, buffer = operation.volume, bytearray()
        found = await self._finished(name)
        stack = (found.get("Labels") or {}).get(NAMESPACE_LABEL, operation.stack)
        if operation.stack and (stack != operation.stack or _has_options(found)):
            raise TaskFailed(f"volume {name} has driver options or another stack: ask an admin")
        left_out = await self._helpers.run(scripts.SURVEY_FOR_EXPORT, name)
        writers = await self._writers(name)
        await publish(api.VolumeOutput(info=api.VolumeFacts(writers=writers, left_out=left_out)))

        # tar ends its archive properly even after an error, so the end waits for its success.
        async def forward(piece: bytes, held: int = scripts.TAR_RECORD_BYTES + len(END)) -> None:
            buffer.extend(piece)
            while (count := min(len(buffer) - held, CHUNK_BYTES)) > 0:
                await publish(api.VolumeOutput(data=bytes(buffer[:count])))
                del buffer[:count]

        script = scripts.export(is_in_use=bool(writers))
        await self._helpers.run(script, name, None, forward)
        await forward(b"", held=0)

    async def _send(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        async def refuse_writers() -> None:
            if operation.is_final and (names := await self._writers(name)):
                raise TaskFailed(f"the container {names[0]} can write to volume {name}: stop it")

        name, script = operation.volume, scripts.send(is_final=operation.is_final)
        labels = (await self._finished(name)).get("Labels") or {}
        self._records.begin_sending(operation)
        await refuse_writers()
        await publish(api.VolumeOutput(info=api.VolumeFacts(labels=labels)))
        await self._helpers.run(script, name, data, _as_data(publish))
        await refuse_writers()

    async def _change(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        name, left_out = operation.volume, []
        match operation.action:
            case _Action.RECEIVE:
                left_out = await self._receive(operation, data, publish)
            case _Action.IMPORT:
                left_out = await self._import(operation, data)
            case _Action.KEEP:
                await self._keep(operation)
            case _Action.HAND_OVER:
                await self._records.hand_over(operation)
            case _Action.DISCARD:
                await self._discard(name)
            case _Action.REMOVE:
                await self._remove(name, with_tasks=True)
            case _:
                raise TaskFailed(
                    "this node and the leader have versions of swarmd that copy volumes "
                    "differently: upgrade the older one first"
                )
        await publish(api.VolumeOutput(info=api.VolumeFacts(left_out=left_out)))

    async def _receive(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> list[str]:
        name, transfer_id = operation.volume, operation.transfer_id
        if not self._is_unfinished(name) or _transfer_id_of(await self._find(name)) != transfer_id:
            await self._discard(name)
            await self._create(operation)
        arrival = self._arrivals[name] = _Arrival(transfer_id)
        try:
            script = scripts.receive(is_final=operation.is_final)
            left_out = await self._helpers.run(script, name, data, _as_data(publish))
        except BaseException:
            arrival.expires_at = asyncio.get_running_loop().time() + RESUME_SECONDS
            raise
        arrival.is_complete = operation.is_final
        return left_out

    async def _import(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes]
    ) -> list[str]:
        name, transfer_id = operation.volume, operation.transfer_id
        await self._discard(name)
        try:
            if operation.replaces and (found := await self._find(name)) is not None:
                destination = await self._stage(found)
            else:
                await self._create(operation)
                destination = name
            left_out = await self._helpers.run(scripts.EXTRACT, destination, _checked(data))
        except BaseException:
            with suppress(HTTPError, SwarmError):  # Otherwise it stays marked.
                await uninterrupted(self._discard(name), REMOVE_GRACE_SECONDS)
            raise
        self._arrivals[name] = _Arrival(transfer_id, is_complete=True)
        return left_out

    async def _create(self, operation: api.VolumeOperation) -> None:
        """Create an empty, unfinished volume."""
        name, transfer_id = operation.volume, operation.transfer_id
        if self._records.is_spare(name) and operation.action == _Action.RECEIVE:
            await self._remove(name, with_tasks=False)
        if await self._find(name) is None:
            await self._set_mark(self._marks / name, is_set=True)
            labels = {**operation.labels, TRANSFER_LABEL: transfer_id}
            create = self._calls().post("/volumes/create", {"Name": name, "Labels": labels})
            if _transfer_id_of(await uninterrupted(create, REMOVE_GRACE_SECONDS)) == transfer_id:
                return
        raise TaskFailed(f"there is a volume {name} already, which is not overwritten")

    async def _stage(self, volume: Json) -> str:
        """Make the directory for the files that will replace a volume's, and return its path."""
        directory = _directory_of(volume)
        await self._refuse_users(volume["Name"])
        await self._set_mark(self._replacements / volume["Name"], is_set=True)
        await self._helpers.run(scripts.STAGE, directory)
        return f"{directory}/{scripts.STAGING}"

    async def _refuse_users(self, name: str) -> None:
        for listed in await self._containers(name):
            if listed["State"] not in _STOPPED:
                user = listed["Names"][0].lstrip("/")
                raise TaskFailed(f"volume {name} is in use by the container {user}: stop it")

    async def _keep(self, operation: api.VolumeOperation) -> None:
        name, transfer_id = operation.volume, operation.transfer_id
        found, replaces = await self._find(name), self._is_being_replaced(name)
        if (
            found is None
            or self._arrivals.get(name) != _Arrival(transfer_id, is_complete=True)
            or not (replaces or _transfer_id_of(found) == transfer_id)
        ):
            raise TaskFailed(f"the new copy of volume {name} was lost, as by a restart")
        if replaces:
            await self._refuse_users(name)
            await self._set_mark(self._swaps / name, is_set=True)
            await self._helpers.run(scripts.SWAP, _directory_of(found))
            await self._records.complete(operation)
            await self._settle(name)
        else:
            await self._records.complete(operation)
            await self._set_mark(self._marks / name, is_set=False)

    async def _settle(self, name: str) -> None:
        """End a replacement, so that the volume has either all old files or all new ones."""
        if self._is_being_replaced(name):
            self._arrivals.pop(name, None)
            if (found := await self._find(name)) is not None and not _has_options(found):
                await self._helpers.run(scripts.SETTLE, _directory_of(found))
            await self._set_mark(self._swaps / name, is_set=False)
            await self._set_mark(self._replacements / name, is_set=False)

    async def _discard(self, name: str) -> None:
        """Remove the unfinished files of a volume. A finished copy may be the only one."""
        await self._settle(name)
        if self._is_unfinished(name) and _transfer_id_of(await self._find(name)):
            await self._remove(name, with_tasks=True)
        elif self._is_unfinished(name):
            await self._set_mark(self._marks / name, is_set=False)

    async def _remove(self, name: str, *, with_tasks: bool) -> None:
        """Remove a volume. With `with_tasks`, also remove stopped task containers that mount it."""
        if await self._find(name) is not None:
            containers = await self._containers(name)
            for listed in containers:
                is_old_task = listed["State"] in _STOPPED and task_of(listed.get("Labels") or {})
                if not (with_tasks and is_old_task):
                    user = listed["Names"][0].lstrip("/")
                    raise TaskFailed(f"volume {name} is in use by the container {user}")
            for listed in containers:
                with translated(gone_is_fine=True):
                    await self._calls().delete(f"/containers/{listed['Id']}", v=1)
            await self._calls().delete(f"/volumes/{name}")
        if self._is_unfinished(name):
            await self._set_mark(self._marks / name, is_set=False)

    async def _set_mark(self, mark: Path, *, is_set: bool) -> None:
        self._arrivals.pop(mark.name, None)
        self._sizes_until = -math.inf
        await uninterrupted(asyncio.to_thread(_write_mark, mark, is_set), REMOVE_GRACE_SECONDS)


def _as_data(publish: Publish) -> Sink:
    return lambda piece: publish(api.VolumeOutput(data=piece))


async def _checked(archive: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Pass an archive on. Raises `TarError` unless it is complete."""
    parser = TarParser()
    async for piece in archive:
        parser.feed(piece)
        yield piece
    parser.finish()


def _directory_of(volume: Json) -> str:
    """Return the engine's directory of a plain volume. Both engines keep the files in `_data`."""
    files = Path(volume["Mountpoint"])
    if _has_options(volume) or files.parts[-2:] != (volume["Name"], "_data"):
        raise TaskFailed(
            f"volume {volume['Name']} has a driver or options, such as a directory of its host, so "
            "it cannot be replaced in one step. Extract the archive there yourself"
        )
    return str(files.parent)


def _write_mark(mark: Path, is_set: bool) -> None:
    mark.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if is_set:
        mark.touch()
    else:
        mark.unlink(missing_ok=True)
    descriptor = os.open(mark.parent, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _transfer_id_of(volume: Json | None) -> str:
    """Return the id of the transfer that has created a volume, or ""."""
    return str(((volume or {}).get("Labels") or {}).get(TRANSFER_LABEL, ""))


def _has_options(volume: Json) -> bool:
    return volume.get("Driver") != "local" or bool(volume.get("Options"))


def _free_bytes(directory: Path) -> int:
    """Return the free space in a directory, or in its nearest visible parent; -1 if unknown."""
    for path in (directory, *directory.parents):
        try:
            return shutil.disk_usage(path).free
        except PermissionError:
            continue
        except OSError:  # swarmd runs in a container
            break
    return -1
