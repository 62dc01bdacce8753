"""Runs a shell script of swarmd in a short-lived container, with the host's own programs.

Neither swarmd nor the network service may enter a container, but the engine may. The helper's image
is empty, so nothing is pulled, and no program of a user's image runs with its privileges.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from http import HTTPStatus

from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import JsonClient
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json

NAME = "swarmd-helper"
IMAGE = f"localhost/{NAME}:latest"
HOST_ROOT = "/host"  # where `read_host` mounts the host's files
TIMEOUT_SECONDS = 20.0
# The memory limit of each process. Unlike the engine's option `Memory`, this limit needs no cgroup
# controller.
MEMORY_MAX_KIB = 256 << 10
_EMPTY_TAR = bytes(10240)
# Docker Engine and Podman both end an import with a message whose status is the image's id.
_IMPORTED_ID = re.compile(r'"status": ?"(?:sha256:)?([0-9a-f]{64})"')
PROGRAM_DIRECTORIES = tuple(filter(os.path.isdir, ("/usr", "/bin", "/sbin", "/lib", "/lib64")))


class HelperContainer:
    """Runs one script at a time, and leaves neither a container nor an image behind."""

    def __init__(self, engine: EngineConnector, name: str = NAME) -> None:
        self._name, self._image = name, f"localhost/{name}:latest"
        self._engine = engine
        self._calls = engine.calls
        self._lock = asyncio.Lock()

    async def run(self, script: str, network_mode: str) -> str:
        """Run `script` in the network "host" or "container:ID", and return its output.

        In a container's network it may change rules, routes and sysctls. Raises `HTTPError` if the
        engine refuses, or if the script fails or takes longer than `TIMEOUT_SECONDS`.
        """
        settings: Json = {"NetworkMode": network_mode}
        if network_mode != "host":
            settings |= (await self._engine.dialect()).network_admin_settings()
        return await self._run(script, settings)

    async def read_host(self, script: str) -> str:
        """Like `run`, without a network, and with all files of the host below `HOST_ROOT`."""
        settings = {"NetworkMode": "none", "CapAdd": ["DAC_READ_SEARCH", "SYS_CHROOT"]}
        return await self._run(script, settings, [f"/:{HOST_ROOT}:ro"])

    @asynccontextmanager
    async def holding(self, volumes: Sequence[str]) -> AsyncIterator[None]:
        """Keep existing volumes in use, by a container that never starts. Raises `HTTPError`."""
        binds = [f"{name}:/volumes/{name}:ro,nocopy" for name in volumes]
        async with self._created("", {"NetworkMode": "none"}, binds) if binds else nullcontext():
            yield

    async def _run(self, script: str, settings: Json, binds: Sequence[str] = ()) -> str:
        calls, name, path = self._calls(), self._name, f"/containers/{self._name}"
        programs = [f"{directory}:{directory}:ro" for directory in PROGRAM_DIRECTORIES]
        try:
            async with self._created(script, settings, [*programs, *binds]):
                await calls.post(f"{path}/start")
                async with asyncio.timeout(TIMEOUT_SECONDS):
                    status = (await calls.post(f"{path}/wait"))["StatusCode"]
                output = await _text(calls, "GET", calls.target(f"{path}/logs", stdout=1, stderr=1))
        except TimeoutError:
            text = f"the container {name} did not end within {TIMEOUT_SECONDS:g} seconds"
            raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text) from None
        if status:
            text = f"the container {name} ended with code {status}: {output.strip()[:400]}"
            raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text)
        return output

    @asynccontextmanager
    async def _created(self, script: str, settings: Json, binds: list[str]) -> AsyncIterator[None]:
        request: Json = {
            "Entrypoint": ["/bin/sh"],  # the host's own, whatever an image says
            "Cmd": ["-ec", f"ulimit -v {MEMORY_MAX_KIB}\n{script}"],
            "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"],
            "Tty": True,  # so that the log is plain text
            "HostConfig": {
                "Binds": binds,
                "CapDrop": ["ALL"],
                # Whatever the engine's defaults are.
                "Init": False,
                "LogConfig": {"Type": "json-file"},
                "SecurityOpt": ["label=disable"],
                "UsernsMode": "host",
                **settings,
            },
        }
        async with self._lock:
            await self._remove()  # after a crash
            try:
                request["Image"] = await import_empty_image(self._calls(), self._image)
                await self._calls().post("/containers/create", request, name=self._name)
                yield
            finally:
                await self._remove()

    async def remove_leftover(self) -> None:
        """Remove the container and the image of a process that has crashed."""
        async with self._lock:
            await self._remove()

    async def _remove(self) -> None:
        for path in (f"/containers/{self._name}", f"/images/{self._image}"):
            with suppress(HTTPError):  # it is not there, or the next run removes it
                await self._calls().delete(path, force=1)


async def import_empty_image(calls: JsonClient, tag: str) -> str:
    """Import an empty image and return its id, because a task's pull could take over its `tag`.

    Raises `HTTPError`.
    """
    target = calls.target("/images/create", fromSrc="-", repo=tag)
    progress = await _text(calls, "POST", target, _EMPTY_TAR)
    if not (ids := _IMPORTED_ID.findall(progress)):
        text = f"the engine did not import the image {tag}: {progress.strip()[:400]}"
        raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text)
    return str(ids[-1])


async def _text(calls: JsonClient, method: str, target: str, archive: bytes = b"") -> str:
    client = calls.client
    head, data = await client.call(method, target, archive, "application/x-tar" * bool(archive))
    if head.status >= HTTPStatus.BAD_REQUEST:
        client.decode(head, data)
    return data.decode(errors="replace")
