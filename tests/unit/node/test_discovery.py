"""What a joining node does if it cannot learn who the managers are."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.errors import PermissionDenied, SwarmError, Unavailable
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.node.discovery import fetch_managers
from swarmd.transport.rpc.peer import RpcClient
from tests.harness.virtual import run_virtual


class Failing:
    """Managers to which every connection fails with `error`."""

    def __init__(self, error: SwarmError) -> None:
        self.error = error
        self.attempts = 0

    async def connect(self) -> RpcClient:
        self.attempts += 1
        raise self.error


async def describe() -> api.NodeDescription:
    return api.NodeDescription()


def test_a_node_that_knows_no_manager_does_not_join_without_their_list() -> None:
    managers = Failing(Unavailable("connection refused"))
    with pytest.raises(CannotJoin, match="connection refused"):
        run_virtual(fetch_managers(managers.connect, describe, required=True))
    assert managers.attempts == 4


@pytest.mark.parametrize(
    ("error", "required"), [(Unavailable("no route"), False), (PermissionDenied("removed"), True)]
)
def test_it_goes_on_if_it_knows_a_manager_or_is_refused(error: SwarmError, required: bool) -> None:
    managers = Failing(error)
    assert not run_virtual(fetch_managers(managers.connect, describe, required=required))
    assert managers.attempts == 1
