"""Rights that a node loses while its call waits: the call is refused after all."""

from __future__ import annotations

import pytest

from swarmd.base.errors import PermissionDenied, Unavailable
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.transport.rpc import leaderproxy
from swarmd.transport.rpc.peer import RpcClient
from tests.harness.fakes import h2peer
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    Cluster,
    Root,
    Seen,
    call,
    calls_in_progress,
    dialled,
    dummy_services,
    raw_connection,
    serving,
)
from tests.wire.test_listener_leader import Follower


@pytest.mark.parametrize("path", ["CA/GetUnlockKey", "Watch/Watch"])
@pytest.mark.parametrize("how", ["removed", "demoted"])
async def test_a_request_that_ends_after_its_node_was_removed_or_demoted(
    path: str, how: str
) -> None:
    """A manager begins a call, and sends its message when it is a manager no more."""
    root, seen, cluster = Root(), list[Seen](), Cluster()
    one, other = root.issue("m1", "swarm-manager"), root.issue("m2", "swarm-manager")
    async with serving(dummy_services(seen), one, cluster=cluster) as server:
        _, writer = await raw_connection(server.port, other)
        writer.write(h2peer.HELLO + h2peer.headers(1, path))
        await eventually(lambda: calls_in_progress(server))  # checked; it waits for the message
        if how == "removed":
            cluster.removed.add("m2")
        else:
            cluster.stored["m2"] = WORKER_ROLE
        writer.write(h2peer.frame("DATA", 1, h2peer.message(b""), 1))
        await eventually(lambda: not calls_in_progress(server))
        writer.close()
    assert not seen


class Successor(Follower):
    """A follower that becomes the leader when it wants to forward a call.

    As the leader it knows that m3 was demoted.
    """

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster

    async def leader_client(self) -> RpcClient:
        self.leads = True
        self._cluster.stored["m3"] = WORKER_ROLE
        raise Unavailable


@pytest.mark.parametrize("short", ["CA/GetUnlockKey", "RaftMembership/Leave"])
async def test_a_new_leader_checks_the_calls_that_it_accepted_as_a_follower(
    short: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leaderproxy, "CONNECTION_POLL_SECONDS", 0.0)
    root, seen, cluster = Root(), list[Seen](), Cluster()
    one = root.issue("m1", "swarm-manager")
    async with (
        serving(dummy_services(seen), one, cluster=cluster, leadership=Successor(cluster)) as at,
        dialled(at, root.issue("m3", "swarm-manager")) as demoted,
    ):
        with pytest.raises(PermissionDenied, match="node m3 is not a manager any more"):
            await call(demoted, short, timeout=5)
    assert not seen
