"""The connection to this host's container engine, and the translation of its errors."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus

from swarmd.base.errors import Unavailable
from swarmd.transport.http.client import UnixClient
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.transport.http.jsonclient import JsonClient
from swarmd.worker.engine.base import NO_EXECUTOR, NoEngine, TaskFailed
from swarmd.worker.engine.dialect import PODMAN_API_VERSION, Dialect, PodmanDialect

NOUN = "the container engine of this node"


class EngineConnector:
    """Finds the engine, and remembers which kind and version of engine it is."""

    def __init__(self, find: Callable[[], str | None]) -> None:
        """`find` returns the path of the engine's socket, or None while there is no engine."""
        self.find = find
        self._dialects: dict[str | None, Dialect] = {}  # by the path of the socket

    def calls(self) -> JsonClient:
        """Return a client for requests to the engine. Raises `NoEngine`."""
        path = self.find()
        if path is None:
            raise NoEngine(NO_EXECUTOR)
        return JsonClient(UnixClient(path, NOUN))

    async def dialect(self) -> Dialect:
        """Return the engine's dialect. Only the first call after `forget_dialect` asks the engine.

        Raises `NoEngine`, and `HTTPError` if the engine does not respond.
        """
        path = self.find()
        if known := self._dialects.get(path):
            return known
        head, _ = await self.calls().client.call("GET", "/_ping")
        version = _numbers(head.header("Api-Version") or "")
        dialect = Dialect(version)
        if (libpod := head.header("Libpod-API-Version")) is not None:
            dialect = PodmanDialect(min(version, PODMAN_API_VERSION), _numbers(libpod))
        if head.status == HTTPStatus.OK:  # an error page of a proxy does not describe the engine
            self._dialects[path] = dialect
        return dialect

    def forget_dialect(self) -> None:
        """Note that the engine was away. It may have been upgraded or replaced meanwhile."""
        self._dialects.clear()


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))


class ContainerNotFound(TaskFailed):
    """The engine has no such container."""


class EngineConflict(TaskFailed):
    """The engine refuses a request because of a conflict, such as a name in use."""


_KINDS = {404: ContainerNotFound, 409: EngineConflict}


@contextmanager
def translated(prefix: str = "", *, gone_is_fine: bool = False) -> Iterator[None]:
    """Convert errors of the engine, and malformed responses, in a `with` block to our exceptions.

    `prefix` is put before the engine's text. With `gone_is_fine`, a missing container is not an
    error. Raises `Unavailable` if the engine is unreachable, otherwise `TaskFailed` or one of its
    subclasses.
    """
    try:
        yield
    except HTTPError as error:
        if gone_is_fine and error.status in _KINDS:
            return
        if isinstance(error, Unreachable) or error.status == 502:  # it stopped before it answered
            raise Unavailable(error.message) from error
        raise _KINDS.get(error.status, TaskFailed)(prefix + error.message) from error
    except ValueError as error:
        raise TaskFailed(str(error)) from error
    except (LookupError, TypeError, AttributeError) as error:  # unexpected fields
        raise TaskFailed(f"{NOUN} sent an unusable response: {error!r:.200}") from error
