"""A manager's store for tests, which is written without Raft.

Writes are applied immediately, or when the test allows it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError
from swarmd.base.limits import ENTRY_BYTES_MAX
from swarmd.cluster.store import Object, Store, Transaction, edit
from swarmd.manager.raft.node import RequestTooLarge

T = TypeVar("T")
Kind = TypeVar("Kind", bound=Object)


@dataclass(frozen=True, slots=True)
class RpcClient:
    """The caller of a gRPC method, as the method's handler gets it."""

    node_id: str
    remote_addr: str = "10.0.0.9:4711"
    forwarded_by: str = ""


@dataclass(frozen=True, slots=True)
class Manager:
    """A raft member: its node id and address."""

    node_id: str
    addr: str


class LocalCommitter:
    """Writes changes to a store, like a Raft leader that has no followers."""

    def __init__(self, store: Store, clock: Clock, index: int = 10) -> None:
        self.store = store
        self.clock = clock
        self.index = index
        self.commits = 0  # number of written entries
        self.objects: list[int] = []  # number of actions in each entry
        self.failure: SwarmError | None = None  # raised by the next updates
        self.before: Callable[[], None] | None = None  # called before each update
        self.gate = asyncio.Event()  # while it is cleared, updates wait
        self.gate.set()

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` in a transaction and commit it. Tests can delay this, or let it fail."""
        await self.gate.wait()
        if self.failure is not None:
            raise self.failure
        if self.before is not None:
            self.before()
        return self.write(change)

    def write(self, change: Callable[[Transaction], T]) -> T:
        """Do the same as `update`, but immediately, without the delays and errors set by a test."""
        tx = self.store.begin(self.index, self.clock.now())
        result = change(tx)
        if sum(action.ByteSize() for action in tx.actions) > ENTRY_BYTES_MAX:
            raise RequestTooLarge
        if tx.actions:
            self.index += 1
            self.commits += 1
            self.objects.append(len(tx.actions))
            self.store.commit(tx, self.index)
        return result


class LocalWorld:
    """Short methods that create, change and delete objects in a store, for tests."""

    committer: LocalCommitter

    def put(self, *objects: Object) -> None:
        """Create objects."""
        self.committer.write(lambda tx: [tx.create(obj) for obj in objects])

    def edit(self, kind: type[Kind], id: str, change: Callable[[Kind], object]) -> None:
        """Call `change` with a copy of one object, and store the result."""

        def write(tx: Transaction) -> None:
            held = tx.get(kind, id)
            assert held is not None
            draft = edit(held)
            change(draft)
            tx.update(draft)

        self.committer.write(write)

    def drop(self, kind: type[Object], id: str) -> None:
        """Delete one object."""
        self.committer.write(lambda tx: tx.delete(kind, id))


class FixedMembers:
    """A list of raft members that tests change by hand."""

    def __init__(self, *managers: Manager) -> None:
        self.list: list[Manager] = list(managers)
        self._callbacks: dict[int, Callable[[], None]] = {}

    def members(self) -> Sequence[Manager]:
        """Return all members."""
        return list(self.list)

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` after every change of the list. Returns a function that ends this."""
        self._callbacks[id(callback)] = callback
        return lambda: void(self._callbacks.pop(id(callback), None))

    def changed(self, *managers: Manager) -> None:
        """Replace the list and call the callbacks."""
        self.list = list(managers)
        for callback in list(self._callbacks.values()):
            callback()


def void(_: object) -> None:
    """Return None, whatever the argument is, for callbacks that must not return a value."""
