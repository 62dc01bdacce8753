"""What this node does with its volumes for the leader: measure, read, write and remove them.

Engines cannot rename a volume, so a copy has its final name from the first byte. A file in the
node's state directory therefore marks it as *unfinished* until the leader says to keep it. No task
gets an unfinished volume, whoever leads, and a restart of swarmd removes it.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
import shutil
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from pathlib import Path
from weakref import WeakValueDictionary

from swarmd import api
from swarmd.base.aio import uninterrupted
from swarmd.base.errors import SwarmError
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.base.tarstream import TarRewriter
from swarmd.cluster.model import volumes
from swarmd.cluster.model.transfers import CHUNK_BYTES, TRANSFER_LABEL
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import EngineConnector, translated
from swarmd.worker.engine.container import Json, task_of
from swarmd.worker.volumes.volumearchive import DIRECTORY, REMOVE_GRACE_SECONDS, VolumeArchives

# The engine walks through all files to measure volumes. For a listing, its result is reused for
# this many times as long as it took.
SIZES_REUSE_FACTOR = 10
MEASURE_SECONDS = 240.0
LISTED_MAX = 900  # names of 255 characters fit into one message
PROGRESS_BYTES = 16 << 20

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_STOPPED = ("created", "configured", "exited", "stopped", "removing", "dead")
_Action = api.VolumeOperation.Action


class VolumeData:
    """Carries out `VolumeOperation`s. `marks` is the directory for the unfinished volumes."""

    def __init__(self, engine: EngineConnector, marks: Path) -> None:
        self._calls = engine.calls
        self._archives = VolumeArchives(engine)
        self._marks = marks
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._written: dict[str, TarRewriter] = {}  # by the names of unfinished volumes
        self._measuring = asyncio.Lock()
        self._sizes: dict[str, int] = {}
        self._sizes_until = -math.inf

    async def operate(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes]
    ) -> AsyncGenerator[api.VolumeOutput, None]:
        """Carry out an operation, and yield its output. Raises `SwarmError` with the reason."""
        name, action = operation.volume, operation.action
        if action != _Action.LIST and not volumes.VOLUME_NAME.fullmatch(name):
            raise TaskFailed(f"{name[:100]!r} is not a valid volume name")
        try:
            with translated():
                if action == _Action.LIST:
                    # A slow measurement continues after its client has left, so that the next
                    # client can use the result.
                    sizes = await uninterrupted(self._list(), MEASURE_SECONDS)
                    yield api.VolumeOutput(info=api.VolumeFacts(sizes=sizes))
                    return
                await self._archives.remove_leftovers()
                await self.remove_leftovers()
                if action == _Action.INSPECT:
                    yield api.VolumeOutput(info=await self._inspect(name))
                    return
                outputs = self._read if action == _Action.READ else self._change
                async with aclosing(outputs(operation, data)) as messages:
                    async for message in messages:
                        yield message
        except OSError as error:
            raise TaskFailed(f"swarmd cannot write to its state directory: {error}") from error

    async def refuse_unfinished(self, spec: api.ContainerSpec) -> None:
        """Raise `TaskFailed` if a task would mount an unfinished volume."""
        for mount in spec.mounts:
            if mount.type == api.Mount.Type.VOLUME and self._is_unfinished(mount.source):
                raise TaskFailed(
                    f"volume {mount.source} on this node is an unfinished copy. If no move or "
                    "import is under way, remove it with `swarmctl volume rm --node`"
                )

    async def remove_leftovers(self) -> None:
        """Remove the unfinished volumes of an earlier process. Raises `HTTPError`."""
        for mark in self._marks.glob("*"):
            if mark.name not in self._written and not self._lock(mark.name).locked():
                async with self._lock(mark.name):
                    await self._archives.remove_leftovers()
                    with suppress(TaskFailed):  # It stays marked while a container has it.
                        await self._discard(mark.name, "")

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    def _is_unfinished(self, name: str) -> bool:
        return bool(volumes.VOLUME_NAME.fullmatch(name)) and (self._marks / name).exists()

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
        if (found := await self._find(name)) is not None and not self._is_unfinished(name):
            info.sizes[name] = (await self._measure(reuse=False)).get(name, 0)
            info.has_options = _has_options(found)
        return info

    async def _read(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes]
    ) -> AsyncGenerator[api.VolumeOutput, None]:
        name = operation.volume
        if (found := await self._find(name)) is None or self._is_unfinished(name):
            raise TaskFailed(f"there is no volume {name}")
        labels = found.get("Labels") or {}
        stack = labels.get(NAMESPACE_LABEL, operation.stack)
        if operation.stack and (stack != operation.stack or _has_options(found)):
            raise TaskFailed(f"volume {name} has driver options or another stack: ask an admin")

        async def writers() -> list[str]:
            if (names := await self._writers(name)) and operation.transfer_id:
                raise TaskFailed(f"the container {names[0]} can write to volume {name}: stop it")
            return names

        yield api.VolumeOutput(info=api.VolumeFacts(labels=labels, writers=await writers()))
        rewriter, buffer = TarRewriter(DIRECTORY, "."), bytearray()
        async with aclosing(self._archives.read(name, rewriter)) as pieces:
            async for piece in pieces:
                buffer += piece
                while len(buffer) >= CHUNK_BYTES:
                    yield api.VolumeOutput(data=bytes(memoryview(buffer)[:CHUNK_BYTES]))
                    del buffer[:CHUNK_BYTES]
        await writers()
        if buffer:
            yield api.VolumeOutput(data=bytes(buffer))
        yield api.VolumeOutput(data=rewriter.finish())

    async def _change(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes]
    ) -> AsyncGenerator[api.VolumeOutput, None]:
        name, action = operation.volume, operation.action
        async with self._lock(name):
            if action == _Action.WRITE:
                await self._write(operation, data)
            elif action == _Action.DISCARD:
                await self._discard(name, operation.transfer_id)
            elif action == _Action.REMOVE:
                await self._remove(name, with_tasks=True)
            elif action not in (_Action.VERIFY, _Action.KEEP):
                raise TaskFailed("this version of swarmd does not know the operation")
            elif (
                name not in self._written
                or _transfer_id_of(await self._find(name)) != operation.transfer_id
            ):
                raise TaskFailed(f"the new copy of volume {name} was lost, as by a restart")
            elif action == _Action.KEEP:
                await self._set_mark(name, is_unfinished=False)
            else:
                async with aclosing(self._verify(name)) as progress:
                    async for count in progress:
                        yield api.VolumeOutput(verified_bytes=count)

    async def _write(self, operation: api.VolumeOperation, data: AsyncIterator[bytes]) -> None:
        name, transfer_id = operation.volume, operation.transfer_id
        exists = TaskFailed(f"there is a volume {name} already, which is not overwritten")
        await self._discard(name, transfer_id)
        if await self._find(name) is not None:
            raise exists
        try:
            await self._set_mark(name, is_unfinished=True)
            labels = {**operation.labels, TRANSFER_LABEL: transfer_id}
            create = self._calls().post("/volumes/create", {"Name": name, "Labels": labels})
            if _transfer_id_of(await uninterrupted(create, REMOVE_GRACE_SECONDS)) != transfer_id:
                raise exists
            self._written[name] = await self._archives.write(name, data)
        except BaseException:
            with suppress(HTTPError, SwarmError):  # Otherwise it stays marked.
                await uninterrupted(self._discard(name, transfer_id), REMOVE_GRACE_SECONDS)
            raise

    async def _verify(self, name: str) -> AsyncGenerator[int, None]:
        written, count = self._written[name], 0
        # Engines do not flush what they extract. The thread works while the files are compared.
        flushed = asyncio.get_running_loop().run_in_executor(None, os.sync)
        found = TarRewriter(DIRECTORY, ".", written)
        async with aclosing(self._archives.read(name, found)) as pieces:
            async for piece in pieces:
                if (count := count + len(piece)) >= PROGRESS_BYTES:
                    yield count
                    count = 0
        found.finish()
        if found.checksum != written.checksum:
            raise TaskFailed(
                f"the files in volume {name} differ from those that were sent. An archive must "
                "not have the same file twice"
            )
        await flushed

    async def _discard(self, name: str, transfer_id: str) -> None:
        """Remove a volume if it is unfinished, or if the transfer with this id has created it."""
        is_unfinished, maker = self._is_unfinished(name), _transfer_id_of(await self._find(name))
        if maker and (is_unfinished or maker == transfer_id):
            # The container of a task shows that a finished copy was used, so it stays.
            await self._remove(name, with_tasks=is_unfinished)
        elif is_unfinished:
            await self._set_mark(name, is_unfinished=False)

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
            await self._set_mark(name, is_unfinished=False)

    async def _set_mark(self, name: str, *, is_unfinished: bool) -> None:
        self._written.pop(name, None)
        self._sizes_until = -math.inf
        self._marks.mkdir(mode=0o700, parents=True, exist_ok=True)
        if is_unfinished:
            (self._marks / name).touch()
        else:
            (self._marks / name).unlink(missing_ok=True)
        await asyncio.to_thread(_flush, self._marks)


def _flush(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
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
