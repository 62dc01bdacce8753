"""The Control service on a scratch copy of the store, for dry runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from msgspec.structs import replace

from swarmd.cluster.store import Store, Transaction, View
from swarmd.manager.controlapi.interfaces import ControlDeps
from swarmd.manager.controlapi.service import Control
from swarmd.manager.interfaces import not_recorded
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer, RpcClient

T = TypeVar("T")


class _Scratch:
    """Stands for both the store and its committer. All writes go into one open transaction."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction

    def view(self) -> View:
        return self._transaction

    async def update(self, change: Callable[[Transaction], T]) -> T:
        before = self._transaction.savepoint()
        try:
            return change(self._transaction)
        except BaseException:
            self._transaction.rollback(before)
            raise


def scratch_control(store: Store, needs: ControlDeps) -> tuple[RpcClient, View]:
    """Return a client whose writes are checked like real ones, and the view that shows them.

    Nothing reaches `store` or other managers.
    """
    scratch = _Scratch(store.scratch(needs.clock.now()))
    control = Control(replace(needs, store=scratch, committer=scratch, asking=not_recorded))
    return InProcess([control], Peer(local=True), None), scratch.view()
