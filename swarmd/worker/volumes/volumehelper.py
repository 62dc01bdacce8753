"""Runs the host's rsync or tar in a container that sees one volume, and has no network.

The container has an empty, read-only image, so nothing is pulled. Its standard streams are named
pipes in swarmd's run directory. The engine's `attach` would copy all data twice more, and does not
promise that one direction flows while the other is blocked, which rsync needs.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import re
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from itertools import count
from pathlib import Path

from swarmd.base.aio import alongside, uninterrupted
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.transfers import CHUNK_BYTES
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.helper import import_empty_image
from swarmd.worker.volumes.volumescripts import Report, Script

NAME = "swarmd-volume-helper"
IMAGE = f"localhost/{NAME}:latest"
START_SECONDS = 30.0
REMOVE_GRACE_SECONDS = 30.0
# The limit of each process. A peer's list of files must not take all of the host's memory.
MEMORY_MAX_KIB = 2 << 20
PIPE_BYTES = 1 << 20

# Not all of /usr, because older engines leave a file system below it, such as /usr/local, writable.
_PROGRAM_DIRECTORIES = ("/usr/bin", "/usr/lib", "/usr/lib64", "/bin", "/lib", "/lib64")
# The empty line says that the pipes are open.
_PREAMBLE = f"""
exec </pipes/in >/pipes/out 2>/pipes/err; echo
ulimit -v {MEMORY_MAX_KIB}; cd /volume
need() {{
  command -v $1 >/dev/null || {{ echo "the host lacks $1: install the package $2" >&2; exit 127; }}
}}
"""

Sink = Callable[[bytes], Awaitable[None]]


class VolumeHelpers:
    """The helper containers of this engine, which must find `pipes` under the same path."""

    def __init__(self, engine: EngineConnector, pipes: Path) -> None:
        self._calls = engine.calls
        self._pipes = pipes
        self._lock = asyncio.Lock()
        self._numbers = count(1)
        self._in_use: set[str] = set()  # names of containers
        self._image = ""

    async def run(
        self,
        script: Script,
        source: str,
        data: AsyncIterator[bytes] | None = None,
        output: Sink | None = None,
    ) -> list[str]:
        """Run a script in the volume or host directory `source`, and return what it has left out.

        `output` gets pieces of at most `CHUNK_BYTES`, and then b"". Raises `TaskFailed` if the
        script fails, `HTTPError`, and `OSError` if the pipes cannot be made.
        """
        name, report = f"{NAME}-{next(self._numbers)}", Report(script)

        async def feed() -> None:
            if data is not None:
                async for piece in data:
                    await stdin.write(piece)
            stdin.close()

        async def listen() -> None:
            while piece := await stderr.read():
                report.feed(piece)

        async def forward() -> None:
            while output is not None:
                await output(piece := await stdout.read())
                if not piece:
                    return

        with _open_pipes(self._pipes / name) as (stdin, stdout, stderr):
            async with self._container(name, _request(script, source, self._pipes / name)):
                try:
                    async with asyncio.timeout(START_SECONDS):
                        await stdout.read(1)
                except TimeoutError:
                    raise TaskFailed(
                        f"the container {name} cannot use the host's /bin/sh or {self._pipes}. If "
                        "swarmd runs in a container, mount that directory at the same path"
                    ) from None
                await alongside([listen(), forward()], background=[feed()])
                ended = await self._calls().post(f"/containers/{name}/wait")
        return report.finish(ended["StatusCode"])

    async def remove_leftovers(self) -> None:
        """Remove helper containers left by a crash, which block the removal of their volumes."""
        listed = await self._calls().get("/containers/json", all=True, filters={"name": [NAME]})
        for name in (container["Names"][0].lstrip("/") for container in listed or ()):
            if re.fullmatch(rf"{NAME}-\d+", name) and name not in self._in_use:
                shutil.rmtree(self._pipes / name, ignore_errors=True)
                await self._remove(name)

    @asynccontextmanager
    async def _container(self, name: str, request: Json) -> AsyncIterator[None]:
        async def start() -> None:
            async with self._lock:
                if not self._image:
                    with suppress(HTTPError):  # after a crash
                        await self._calls().delete(f"/images/{IMAGE}", force=1)
                    self._image = await import_empty_image(self._calls(), IMAGE)
            body = request | {"Image": self._image}
            await self._calls().post("/containers/create", body, name=name)
            await self._calls().post(f"/containers/{name}/start")

        self._in_use.add(name)
        try:
            await uninterrupted(start(), REMOVE_GRACE_SECONDS)
            yield
        finally:
            try:
                await uninterrupted(self._remove(name), REMOVE_GRACE_SECONDS)
            finally:
                self._in_use.discard(name)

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


def _request(script: Script, source: str, pipes: Path) -> Json:
    options = ("rw" if script.writes else "ro") + ("" if source.startswith("/") else ",nocopy")
    shared = filter(os.path.exists, (*_PROGRAM_DIRECTORIES, *script.host_files))
    programs = (f"{path}:{path}:ro" for path in shared)
    return {
        "Entrypoint": ["/bin/sh"],
        "Cmd": ["-ec", _PREAMBLE + script.text],
        "Env": ["PATH=/usr/bin:/bin", "LC_ALL=C"],
        "NetworkDisabled": True,  # saves the engine's work on a namespace that stays empty
        "HostConfig": {
            "NetworkMode": "none",
            "Binds": [f"{source}:/volume:{options}", f"{pipes}:/pipes:ro", *programs],
            "ReadonlyRootfs": True,
            "CapDrop": ["ALL"],
            "CapAdd": list(script.capabilities),
            "UsernsMode": "host" if script.has_host_ids else "",
            "Init": False,
            "LogConfig": {"Type": "none"},
            "SecurityOpt": ["label=disable", "no-new-privileges"],
        },
    }


class _Pipe:
    """swarmd's end of a new named pipe. Unlike asyncio's pipes, it needs no other end yet."""

    def __init__(self, path: Path, mode: int) -> None:
        os.mkfifo(path)
        path.chmod(0o666)  # With user namespaces, the container's root is an ordinary user.
        self._fd = os.open(path, mode | os.O_NONBLOCK)
        self._loop = asyncio.get_running_loop()
        with suppress(PermissionError):  # A smaller pipe is only slower.
            fcntl.fcntl(self._fd, fcntl.F_SETPIPE_SZ, PIPE_BYTES)

    async def read(self, size: int = CHUNK_BYTES) -> bytes:
        while True:
            await self._ready(self._loop.add_reader, self._loop.remove_reader)
            with suppress(BlockingIOError):
                return os.read(self._fd, size)

    async def write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[os.write(self._fd, rest) :]
            except BlockingIOError:
                await self._ready(self._loop.add_writer, self._loop.remove_writer)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = -1

    async def _ready(self, add: Callable[..., None], remove: Callable[[int], bool]) -> None:
        add(self._fd, (ready := asyncio.Event()).set)
        try:
            await ready.wait()
        finally:
            remove(self._fd)


@contextmanager
def _open_pipes(directory: Path) -> Iterator[list[_Pipe]]:
    """Yield the pipes for a container's stdin, stdout and stderr."""
    directory.parent.mkdir(mode=0o700, exist_ok=True)  # keeps the host's other users out
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        directory.chmod(0o755)
        # Opening a pipe only for writing would fail until the container has opened it.
        modes = {"in": os.O_RDWR, "out": os.O_RDONLY, "err": os.O_RDONLY}
        yield [stack.enter_context(closing(_Pipe(directory / n, modes[n]))) for n in modes]
