"""Runs a shell script of swarmd in a short-lived container, with the host's own programs.

Neither swarmd nor the network service may enter a container, but the engine may. The helper's image
is empty, so nothing is pulled, and no program of a user's image runs with its privileges.
"""

from __future__ import annotations

import asyncio
import os
import re
from contextlib import suppress
from http import HTTPStatus

from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import JsonClient
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json

NAME = "swarmd-helper"
IMAGE = f"localhost/{NAME}:latest"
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

    def __init__(self, engine: EngineConnector) -> None:
        self._engine = engine
        self._calls = engine.calls
        self._lock = asyncio.Lock()

    async def run(self, script: str, network_mode: str) -> str:
        """Run `script` in the network "host" or "container:ID", and return its output.

        In a container's network it may change rules, routes and sysctls. Raises `HTTPError` if the
        engine refuses, or if the script fails or takes longer than `TIMEOUT_SECONDS`.
        """
        request: Json = {
            "Entrypoint": ["/bin/sh"],  # the host's own, whatever an image says
            "Cmd": ["-ec", f"ulimit -v {MEMORY_MAX_KIB}\n{script}"],
            "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"],
            "Tty": True,  # so that the log is plain text
            "HostConfig": {
                "NetworkMode": network_mode,
                "Binds": [f"{path}:{path}:ro" for path in PROGRAM_DIRECTORIES],
                "CapDrop": ["ALL"],
                # Whatever the engine's defaults are.
                "Init": False,
                "LogConfig": {"Type": "json-file"},
                "SecurityOpt": ["label=disable"],
                "UsernsMode": "host",
            },
        }
        if network_mode != "host":
            request["HostConfig"] |= (await self._engine.dialect()).network_admin_settings()
        async with self._lock:
            calls, path = self._calls(), f"/containers/{NAME}"
            await self._remove()  # after a crash
            try:
                request["Image"] = await import_empty_image(calls, IMAGE)
                await calls.post("/containers/create", request, name=NAME)
                await calls.post(f"{path}/start")
                async with asyncio.timeout(TIMEOUT_SECONDS):
                    status = (await calls.post(f"{path}/wait"))["StatusCode"]
                output = await _text(calls, "GET", calls.target(f"{path}/logs", stdout=1, stderr=1))
            except TimeoutError:
                text = f"the container {NAME} did not end within {TIMEOUT_SECONDS:g} seconds"
                raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text) from None
            finally:
                await self._remove()
        if status:
            text = f"the container {NAME} ended with code {status}: {output.strip()[:400]}"
            raise HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text)
        return output

    async def _remove(self) -> None:
        for path in (f"/containers/{NAME}", f"/images/{IMAGE}"):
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
