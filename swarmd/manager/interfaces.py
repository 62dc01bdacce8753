"""Types that several packages of a manager share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol, TypeAlias, TypeVar

from swarmd.cluster.store import Transaction
from swarmd.transport.rpc.peer import RpcClient

T = TypeVar("T")

# Connects to the manager at "host:port". Raises `SwarmError`.
Dial: TypeAlias = Callable[[str], Awaitable[RpcClient]]

# For a `with` block: changes of the object with this id are made for this caller.
Asking: TypeAlias = Callable[[str, object], AbstractContextManager[None]]


def not_recorded(object_id: str, peer: object) -> AbstractContextManager[None]:
    """Do nothing: replaces `AuditLog.asking` in a manager without an audit log."""
    return nullcontext()


class StoreWriter(Protocol):
    """The interface for all writes to the store. `commit.Committer` implements it."""

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` once on the newest state; return its result once the change is applied."""
        ...
