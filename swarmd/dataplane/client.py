"""swarmd's client of the network service. `protocol` describes the calls."""

from __future__ import annotations

from http import HTTPStatus
from pathlib import Path

import aiohttp

from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.dataplane import protocol
from swarmd.dataplane.protocol import (
    CheckRequest,
    DataplaneStatus,
    Finding,
    NodeConfig,
    TaskConfig,
    TaskResult,
)

REQUEST_TIMEOUT_SECONDS = 60


class NetworkClient:
    """Calls the network service of the node whose run directory is `run_dir`.

    Every method may be repeated. It raises `Unavailable` if the service does not respond or cannot
    do it yet, and `InvalidArgument`, with a text for the user, if it can never be done. Each call
    has a connection of its own, so there is nothing to close, and a restart of the service costs
    only the calls under way.
    """

    def __init__(self, run_dir: Path) -> None:
        self._socket = protocol.socket_path(run_dir)

    async def put_node(self, node: NodeConfig) -> None:
        """Set the node's addresses, keys and attachments."""
        await self._call("PUT", "/node", node)

    async def put_task(self, task: TaskConfig) -> TaskResult:
        """Add or change a task, and return when this node's kernel holds it.

        Raises `Unavailable` until `put_node` has named an attachment for each of its networks.
        """
        return protocol.decode(await self._call("PUT", f"/tasks/{task.id}", task), TaskResult)

    async def delete_task(self, task_id: str) -> None:
        """Remove a task. An unknown id is no error."""
        await self._call("DELETE", f"/tasks/{task_id}")

    async def tasks(self) -> dict[str, TaskConfig]:
        """Return the tasks that the service holds, by id."""
        return protocol.decode(await self._call("GET", "/tasks"), dict[str, TaskConfig])

    async def status(self) -> DataplaneStatus:
        """Return the service's version, problems, members and networks."""
        return protocol.decode(await self._call("GET", "/status"), DataplaneStatus)

    async def check(self, request: CheckRequest) -> list[Finding]:
        """Test what usually breaks, in one network or in all."""
        body = await self._call("POST", "/check", request)
        return protocol.decode(body, list[Finding])

    async def metrics(self) -> bytes:
        """Return the service's metrics in the Prometheus text format."""
        return await self._call("GET", "/metrics")

    async def leave(self) -> None:
        """Remove all that the service made. It ends after its response."""
        await self._call("POST", "/leave")

    async def _call(self, method: str, path: str, body: object = None) -> bytes:
        data = None if body is None else protocol.encode(body)
        try:
            async with (
                aiohttp.ClientSession(
                    "http://swarmd-net",
                    connector=aiohttp.UnixConnector(str(self._socket), force_close=True),
                    timeout=aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_SECONDS),
                ) as session,
                session.request(method, path, data=data) as response,
            ):
                status, content = response.status, await response.read()
        except (aiohttp.ClientError, OSError) as error:
            reason = str(error) or type(error).__name__
            raise Unavailable(f"the network service does not respond: {reason}") from error
        if status == HTTPStatus.OK:
            return content
        if status == HTTPStatus.BAD_REQUEST:
            raise InvalidArgument(protocol.decode(content, protocol.ErrorBody).message)
        if status == HTTPStatus.SERVICE_UNAVAILABLE:
            raise Unavailable(protocol.decode(content, protocol.ErrorBody).message)
        raise Unavailable(f"the network service failed with status {status}: see its log")
