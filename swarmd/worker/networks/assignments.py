"""Asks the managers for attachments, and keeps those that they have assigned to this node.

An attachment is a task without a service. It holds one address in one network, for the container
that it names by its key. See docs/reference/protocol.md#network-attachments.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from http import HTTPStatus
from typing import Any

from google.protobuf.message import Message

from swarmd import api
from swarmd.base.errors import NotFound, SwarmError
from swarmd.cluster.model.networks import ipv6_problem, is_supported
from swarmd.transport.http.errors import HTTPError

CallManager = Callable[[str, Message], Awaitable[Any]]

ASSIGNMENT_TIMEOUT_SECONDS = 20.0
ATTACH_FAILED = (
    "attaching to network failed, make sure your network options are correct and check manager logs"
)
NO_ADDRESS = (
    "the manager gave out no address; the address may be in use, the network may be full, or this "
    "node may be drained or paused while a Docker Engine or swarmd 0.2.0 is the leader"
)
_ATTACH = "ResourceAllocator/AttachNetwork"
_DETACH = "ResourceAllocator/DetachNetwork"


class Assignments:
    """The attachments of this node."""

    def __init__(self, why_unusable: Callable[[], str]) -> None:
        """`why_unusable` says why this node can have no overlay networks; "" if it can."""
        self._why_unusable = why_unusable
        self.call_manager: CallManager | None = None
        """How the managers are called; None while this node is in no swarm."""
        self._assigned: dict[str, api.Task] = {}  # by id, in the order of their arrival
        self._detached: set[str] = set()  # given back, but the agent does not know that yet
        self._arrived = asyncio.Event()

    def containers(self) -> set[str]:
        """Return the keys of the containers that have attachments."""
        return set(map(key_of, self._assigned.values()))

    def of(self, key: str) -> list[api.Task]:
        """Return the attachments of a container."""
        return [attachment for attachment in self._assigned.values() if key_of(attachment) == key]

    def add(self, attachment: api.Task) -> bool:
        """Note an assigned attachment. Returns whether it is new."""
        if attachment.id in self._assigned or attachment.id in self._detached:
            return False
        self._assigned[attachment.id] = attachment
        self._arrived.set()
        self._arrived = asyncio.Event()
        return True

    def remove(self, attachment_id: str) -> api.Task | None:
        """Note that an attachment is no longer assigned. Returns it if a container still had it."""
        self._detached.discard(attachment_id)
        return self._assigned.pop(attachment_id, None)

    def clear(self) -> None:
        """Forget the managers, and all that they have assigned."""
        self.call_manager = None
        self._assigned.clear()
        self._detached.clear()

    async def attach(self, key: str, targets: Iterable[str], address: str = "") -> api.Task | None:
        """Get an attachment to the first of `targets` that is a network's name or id; or None.

        Without an `address`, the managers choose one. Raises `HTTPError` with Docker's texts.
        """
        for target in targets:
            request = api.AttachNetworkRequest(container_id=key)
            request.config.target = target
            request.config.addresses.extend([address] if address else [])
            try:
                response = await self._call(_ATTACH, request)
            except NotFound:
                continue
            except SwarmError as error:
                text = f"Could not attach to network {target}: {error.status_text}"
                raise _failure(text) from error
            attachment = await self._wait_for(response.attachment_id)
            network = attachment.networks[0].network
            if not is_supported(network):
                text = f"this node cannot connect containers to the swarm's network {target}"
                raise _failure(text)
            if problem := ipv6_problem(network):
                raise _failure(problem)
            return attachment
        return None

    async def detach(self, attachment_id: str) -> None:
        """Give an attachment back. Raises `SwarmError` if no manager responds."""
        with suppress(NotFound):
            await self._call(_DETACH, api.DetachNetworkRequest(attachment_id=attachment_id))
        if self._assigned.pop(attachment_id, None):
            self._detached.add(attachment_id)

    async def _wait_for(self, attachment_id: str) -> api.Task:
        try:
            async with asyncio.timeout(ASSIGNMENT_TIMEOUT_SECONDS):
                while attachment_id not in self._assigned:
                    await self._arrived.wait()
            return self._assigned[attachment_id]
        except TimeoutError:
            raise _failure(f"{ATTACH_FAILED}: {self._why_unusable() or NO_ADDRESS}") from None
        finally:
            # One that gets no address is never assigned, so no plan would ever give it back.
            if attachment_id not in self._assigned:
                with suppress(SwarmError):
                    await self.detach(attachment_id)

    async def _call(self, method: str, request: Message) -> Any:
        if self.call_manager is None:
            raise NotFound("this node is in no swarm")
        return await self.call_manager(method, request)


def key_of(attachment: api.Task) -> str:
    """Return the key of the container that an attachment is for."""
    return attachment.spec.attachment.container_id


def _failure(text: str) -> HTTPError:
    return HTTPError(HTTPStatus.INTERNAL_SERVER_ERROR, text)
