"""Joins an existing group of managers (RaftMembership.Join)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from swarmd import api
from swarmd.base.errors import LOST_LEADERSHIP, Code, SwarmError, Unavailable
from swarmd.manager.interfaces import Dial
from swarmd.manager.raft.transport.membershipservice import CANNOT_DIAL_BACK, UNKNOWN_MANAGER
from swarmd.transport.rpc.identity import KNOWN_MANAGERS
from swarmd.transport.rpc.peer import Metadata, RpcClient

log = logging.getLogger(__name__)

# Timeout of a call in seconds. The leader dials back and waits for the commit, for which SwarmKit
# managers allow 5 s and two election timeouts.
JOIN_SECONDS = 25.0
# Pauses in seconds between attempts; together longer than an election among swarmd managers. After
# the last one, a node whose request has reached no manager gives up. Others continue with the last
# pause.
RETRY_SECONDS = (0.5, 1.0, 2.0)
# Errors with these codes stay the same when the request is repeated.
_FINAL = (
    Code.INVALID_ARGUMENT,
    Code.ALREADY_EXISTS,
    Code.PERMISSION_DENIED,
    Code.UNAUTHENTICATED,
    Code.NOT_FOUND,
    Code.UNIMPLEMENTED,
)


class StoredManagers(Protocol):
    """The list of managers on a joining node's disk, which it would ask after a restart."""

    async def stored_ids(self) -> Collection[str]:
        """Return the node ids in the list. Raises `SwarmError`."""
        ...

    async def store(self, node_id: str, addr: str) -> None:
        """Add a manager that the leader has named. Raises `SwarmError` if the disk fails."""
        ...


class Joiner(StoredManagers, Protocol):
    """Prepares and keeps a node's files while it becomes a Raft member. See `node.memberlog`."""

    def managers(self) -> Sequence[str]:
        """Return the addresses of the other managers, the best first.

        Raises `SwarmError` if none is known.
        """
        ...

    def found_at(self, node_id: str, addr: str) -> None:
        """Record that the node `node_id` has reported its new address `addr`."""
        ...

    async def has_asked(self) -> bool:
        """True if an earlier attempt to join ended without a clear response."""
        ...

    async def prepare(self) -> Collection[int]:
        """Reserve disk space for the log, and write down that this node may soon be a member.

        Called before the first request. Returns this node's earlier raft ids, if their logs are
        lost. Raises `SwarmError` when the disk has no room.
        """
        ...

    async def accept(self, raft_id: int) -> None:
        """Record that this node is the Raft member `raft_id`; called before its log is opened."""
        ...


class CannotJoin(SwarmError):
    """This node did not become a member: the others refused it, or none could be reached."""

    def __init__(self, error: SwarmError) -> None:
        super().__init__(f"manager stopped: can't initialize raft node: {error.status_text}")
        self.denied = error.code is Code.PERMISSION_DENIED
        """True if this node is not a manager by its stored role."""


class LogLost(SwarmError):
    """This node was a member and has lost its log, and the others do not let it join again."""

    def __init__(self, raft_id: int, error: SwarmError) -> None:
        super().__init__(
            f"this manager's log is lost, and the others cannot give up raft member {raft_id:x}, "
            f"which it was: {error.message}"
        )


def is_final(error: SwarmError) -> bool:
    """True if the leader refused for good; False if another attempt may succeed."""
    return error.code in _FINAL or error.message.startswith(CANNOT_DIAL_BACK)


async def join_group(
    dial: Dial,
    managers: Callable[[], Sequence[str]],
    addr: str,
    lost: Collection[int] = (),
    *,
    unsure: bool = False,
    stored: StoredManagers | None = None,
) -> api.JoinResponse:
    """Ask the other managers in turn to make this node a member that listens on `addr`.

    `addr` may be "0.0.0.0:port": the leader then uses the address it sees. The node must already
    answer health checks. `lost`: this node's earlier raft ids, if their logs are lost. A manager
    that missed the removal of such a member returns its id again. Then that member is removed
    first, and this node joins under another id.

    Raises `CannotJoin` when this node is not a member. After a request without a clear response it
    may be one: the leader may have died after the commit, and the others then wait for this node's
    vote. So it asks until it knows, however long that takes. `unsure`: there was such a request
    before a restart. With `stored`, a swarmd leader adds this node only once all members are in
    that list.
    """
    attempt = 0
    while True:
        failure: SwarmError = Unavailable("no other manager was asked")
        for via in managers():
            try:
                client = await dial(via)
            except SwarmError as error:
                failure = error
                continue
            try:
                return await _join(client, addr, lost, stored)
            except SwarmError as error:
                if _is_definite_rejection(error, unsure):
                    raise CannotJoin(error) from error
                unsure = unsure or not is_final(error)
                failure = error
            finally:
                await client.close()
        if not unsure and attempt >= len(RETRY_SECONDS):
            raise CannotJoin(failure) from failure
        level = logging.WARNING if attempt == len(RETRY_SECONDS) else logging.INFO
        log.log(level, "this manager has not joined the others yet: %s", failure.message)
        await asyncio.sleep(RETRY_SECONDS[min(attempt, len(RETRY_SECONDS) - 1)])
        attempt += 1


def _is_definite_rejection(error: SwarmError, unsure: bool) -> bool:
    """True if the response proves that this node is not a member and will not become one.

    `unsure`: an earlier request may have succeeded although its response was lost.
    """
    if isinstance(error, LogLost) or error.code is Code.PERMISSION_DENIED:
        return True  # only non-members get this error
    return is_final(error) and not unsure


async def _join(
    client: RpcClient, addr: str, lost: Collection[int], stored: StoredManagers | None
) -> api.JoinResponse:
    response = await _ask_with_stored_managers(client, addr, stored)
    if response.raft_id in lost:
        await _remove_former_member(client, response.raft_id)
        response = await _ask_with_stored_managers(client, addr, stored)
        if response.raft_id in lost:
            raise Unavailable(f"an old member list still has raft member {response.raft_id:x}")
    return response


async def _ask_with_stored_managers(
    client: RpcClient, addr: str, stored: StoredManagers | None
) -> api.JoinResponse:
    """Ask to join and name the stored managers. If the leader names another, store it and retry."""
    if stored is None:
        return await _ask(client, addr)
    known = await stored.stored_ids()
    while True:
        try:
            return await _ask(client, addr, [(KNOWN_MANAGERS, ",".join(sorted(known)))])
        except SwarmError as error:
            if not error.message.startswith(UNKNOWN_MANAGER):
                raise
            node_id, _, its_addr = error.message.removeprefix(UNKNOWN_MANAGER).partition(" at ")
            await stored.store(node_id, its_addr)
            before, known = known, await stored.stored_ids()
            if len(known) <= len(before):  # without progress, retry only after a pause
                raise


async def ask_to_join(dial: Dial, via: str, addr: str) -> api.JoinResponse:
    """Ask the manager at `via` to make this node a member that listens on `addr`.

    For a node that is a member already, this changes its address. Raises the manager's error.
    """
    client = await dial(via)
    try:
        return await _ask(client, addr)
    finally:
        await client.close()


async def _ask(client: RpcClient, addr: str, metadata: Metadata = ()) -> api.JoinResponse:
    request = api.JoinRequest(addr=addr)
    response: api.JoinResponse = await client.unary(
        "RaftMembership/Join", request, timeout=JOIN_SECONDS, metadata=metadata
    )
    return response


async def _remove_former_member(client: RpcClient, raft_id: int) -> None:
    """Remove the Raft member that this node was before it lost its log.

    The leader still lists that member, and has answered the request to join with its id. But this
    node no longer knows what it voted for and acknowledged under that id. If it continued, an entry
    that the others consider committed could disappear. So it joins again under a new id.
    """
    log.warning("the log of raft member %x, which this node was, is lost: it starts over", raft_id)
    request = api.LeaveRequest(node=api.RaftMember(raft_id=raft_id))
    for pause in (*RETRY_SECONDS, 0.0):
        try:
            await client.unary("RaftMembership/Leave", request, timeout=JOIN_SECONDS)
        except SwarmError as error:
            passes = isinstance(error, Unavailable) or error.message == LOST_LEADERSHIP
            if not passes or not pause:
                raise LogLost(raft_id, error) from error
            await asyncio.sleep(pause)
        else:
            return
