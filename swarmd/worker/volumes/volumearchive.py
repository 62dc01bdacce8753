"""Reads and writes the files of a volume as a tar stream, through a container that mounts it.

The container has an empty image, so nothing is pulled. Docker Engine never starts it. Podman's
archives name root as the owner of every file, so there the container runs the host's `tar` to read.
"""

from __future__ import annotations

import asyncio
import re
import struct
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from itertools import count

from swarmd.base.aio import uninterrupted
from swarmd.base.errors import SwarmError
from swarmd.base.tarstream import TarError, TarRewriter
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.helper import PROGRAM_DIRECTORIES, import_empty_image

NAME = "swarmd-volume-helper"
IMAGE = f"localhost/{NAME}:latest"
DIRECTORY = "volume"  # the mount point in the container's root
REMOVE_GRACE_SECONDS = 30.0

_TAR = (
    *("tar", "--create", "--file=-", "--directory=/", "--format=posix", "--numeric-owner"),
    *("--xattrs", "--xattrs-include=security.capability", "--blocking-factor=128", DIRECTORY),
)
_TAR_FILES_CHANGED = 1  # an exit code
_FRAME = struct.Struct(">BxxxI")
_STDOUT = 1


class VolumeArchives:
    """The archives of this engine's volumes. The methods raise `HTTPError` and `TarError`."""

    def __init__(self, engine: EngineConnector) -> None:
        self._engine = engine
        self._calls = engine.calls
        self._lock = asyncio.Lock()
        self._numbers = count(1)
        self._in_use: set[str] = set()  # names of containers
        self._image = ""

    async def read(self, volume: str, rewriter: TarRewriter) -> AsyncGenerator[bytes, None]:
        """Yield the output of `rewriter` for a volume that exists, without the archive's end."""
        calls, dialect = self._calls(), await self._engine.dialect()
        async with self._container(f"{volume}:/{DIRECTORY}:ro,nocopy") as path:
            target = calls.target(f"{path}/archive", path=f"/{DIRECTORY}")
            source = (
                calls.pieces("GET", target) if dialect.archives_keep_owners else self._run_tar(path)
            )
            async with aclosing(source) as pieces:
                async for piece in pieces:
                    yield rewriter.feed(piece)

    async def write(self, volume: str, archive: AsyncIterator[bytes]) -> TarRewriter:
        """Extract an untrusted archive into a new volume. Returns the rewriter that checked it."""
        calls, dialect = self._calls(), await self._engine.dialect()
        # Docker Engine ignores the owner of ".", and Podman does not find a volume below the path.
        rewriter = TarRewriter(".", DIRECTORY if dialect.extracts_into_nested_mounts else ".")
        failures: list[TarError] = []

        async def body() -> AsyncIterator[bytes]:
            try:
                async for piece in archive:
                    if output := rewriter.feed(piece):
                        yield output
                yield rewriter.finish()
            except TarError as error:  # aiohttp would report it as a broken connection
                failures.append(error)

        async with self._container(f"{volume}:/{DIRECTORY}:nocopy") as path:
            target = calls.target(
                f"{path}/archive",
                path="/" if dialect.extracts_into_nested_mounts else f"/{DIRECTORY}",
                copyUIDGID=False,
                noOverwriteDirNonDir=True,
            )
            headers = {"Content-Type": "application/x-tar"}
            try:
                async with calls.client.request("PUT", target, body(), headers) as response:
                    calls.client.decode(*await calls.client.read(response))
            except HTTPError:
                if not failures:
                    raise
        if failures:
            raise failures[0]
        if not dialect.archives_keep_owners and (root := rewriter.root):
            # Podman gives a new volume to the user of the first container that has it.
            script = f"chown {root.uid}:{root.gid} $0 && chmod {root.mode:05o} $0"
            command = ("sh", "-c", script, f"/{DIRECTORY}")
            async with self._container(f"{volume}:/{DIRECTORY}:nocopy", command) as path:
                await calls.post(f"{path}/start")
                await calls.post(f"{path}/wait")  # The verification notices a failure.
        return rewriter

    async def remove_leftovers(self) -> None:
        """Remove helper containers left by a crash, which block the removal of their volumes."""
        listed = await self._calls().get("/containers/json", all=True, filters={"name": [NAME]})
        for name in (container["Names"][0].lstrip("/") for container in listed or ()):
            if re.fullmatch(rf"{NAME}-\d+", name) and name not in self._in_use:
                with suppress(HTTPError):
                    await self._calls().delete(f"/containers/{name}", force=1)

    @asynccontextmanager
    async def _container(self, bind: str, command: Sequence[str] = _TAR) -> AsyncIterator[str]:
        """Create a container with the mount `bind`, and yield its path in the engine's API."""
        name, dialect = f"{NAME}-{next(self._numbers)}", await self._engine.dialect()
        directories = () if dialect.archives_keep_owners else PROGRAM_DIRECTORIES
        programs = [f"{path}:{path}:ro" for path in directories]
        request: Json = {
            "Entrypoint": list(command),
            "Env": ["PATH=/usr/bin:/bin"],
            "HostConfig": {
                "NetworkMode": "none",
                "Binds": [bind, *programs],
                "Init": False,
                "LogConfig": {"Type": "none"},
                "SecurityOpt": ["label=disable"],
            },
        }
        try:
            async with self._lock:
                self._in_use.add(name)
                if not self._image:
                    with suppress(HTTPError):  # after a crash
                        await self._calls().delete(f"/images/{IMAGE}", force=1)
                    self._image = await import_empty_image(self._calls(), IMAGE)
                create = self._calls().post(
                    "/containers/create", request | {"Image": self._image}, name=name
                )
                await uninterrupted(create, REMOVE_GRACE_SECONDS)
            yield f"/containers/{name}"
        finally:
            await uninterrupted(self._remove(name), REMOVE_GRACE_SECONDS)

    async def _remove(self, name: str) -> None:
        for method, target in (("POST", "/kill"), ("DELETE", "?force=1")):  # Podman would wait
            with suppress(HTTPError, SwarmError):
                await self._calls().client.call(method, f"/containers/{name}{target}")
        async with self._lock:
            self._in_use.discard(name)
            if not self._in_use:
                self._image = ""
                with suppress(HTTPError, SwarmError):
                    await self._calls().delete(f"/images/{IMAGE}", force=1)

    async def _run_tar(self, path: str) -> AsyncGenerator[bytes, None]:
        calls, errors = self._calls(), b""
        connection = await calls.client.open()
        try:
            target = calls.target(f"{path}/attach", stream=1, stdout=1, stderr=1)
            upgrade = [("Connection", "Upgrade"), ("Upgrade", "tcp"), ("Content-Length", "0")]
            connection.send_head("POST", target, [("Host", calls.client.host), *upgrade])
            if (head := await connection.head()).status >= 400:
                calls.client.decode(head, await connection.whole(head))
            await calls.post(f"{path}/start")
            with suppress(asyncio.IncompleteReadError):  # The rewriter notices a missing end.
                while True:
                    stream, size = _FRAME.unpack(await connection.reader.readexactly(_FRAME.size))
                    data = await connection.reader.readexactly(size)
                    if stream == _STDOUT:
                        yield data
                    else:
                        errors = (errors + data)[-400:]
        except OSError as error:
            raise calls.client.gone(str(error)) from error
        finally:
            connection.abort()
        if (await calls.post(f"{path}/wait"))["StatusCode"] not in (0, _TAR_FILES_CHANGED):
            raise TaskFailed(f"the host's tar failed: {errors.decode(errors='replace').strip()}")
