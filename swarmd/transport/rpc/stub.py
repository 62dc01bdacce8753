"""The base of the typed clients in `stubs.py`, and the three kinds of methods that they have.

    control = ControlStub(client, timeout=20)
    node = (await control.get_node(node_id=id)).node

A unary method takes the fields of its request as keywords; a streaming one takes messages. mypy
checks arguments and responses. Failures are raised as `swarmd.base.errors`.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, Generic, ParamSpec, TypeVar

from google.protobuf.message import Message
from msgspec import Struct

from swarmd.transport.rpc.peer import RpcClient

Fields = ParamSpec("Fields")
Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)


class Stub:
    """Makes calls through `client`. `timeout` is in seconds, and limits only unary calls."""

    def __init__(self, client: RpcClient, timeout: float | None) -> None:
        self.client, self.timeout = client, timeout

    async def unary(self, method: str, request: Message) -> Any:
        """Make one call. All unary methods go through here, so that a subclass can check them."""
        return await self.client.unary(method, request, timeout=self.timeout)


class Unary(Generic[Fields, Response]):
    """A method with one request and one response."""

    def __init__(
        self, name: str, request: Callable[Fields, Message], response: type[Response]
    ) -> None:
        self._name, self._request = name, request

    def __get__(self, stub: Stub, owner: type) -> Callable[Fields, Awaitable[Response]]:
        return lambda *args, **fields: stub.unary(self._name, self._request(*args, **fields))


class ServerStream(Struct, Generic[Request, Response], frozen=True):
    """A method with one request and a stream of responses."""

    name: str
    request: type[Request]
    response: type[Response]

    def __get__(self, stub: Stub, owner: type) -> Callable[[Request], AsyncIterator[Response]]:
        return partial(stub.client.server_stream, self.name)


class ClientStream(Struct, Generic[Request, Response], frozen=True):
    """A method with a stream of requests and one response."""

    name: str
    request: type[Request]
    response: type[Response]

    def __get__(
        self, stub: Stub, owner: type
    ) -> Callable[[AsyncIterable[Request]], Awaitable[Response]]:
        return partial(stub.client.client_stream, self.name)
