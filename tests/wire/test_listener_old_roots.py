"""A connection ends when the root that verified it is no longer trusted."""

from __future__ import annotations

import asyncio

import pytest

from swarmd import api
from swarmd.base.errors import Unavailable
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.store import edit
from swarmd.manager.removals import Removals
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import Root, call, dialled, dummy_services, serving
from tests.wire.test_listener_removals import a_store, watch
from tests.wire.test_listener_trust import beat, trusting


@pytest.mark.parametrize("role", [MANAGER_ROLE, WORKER_ROLE])
async def test_the_end_of_a_rotation_closes_only_connections_of_the_old_root(role: str) -> None:
    old, new, store = Root(), Root(), a_store()
    own = new.issue("m1", MANAGER_ROLE, chain=old.cross(new))
    current = [trusting(own, old, new)]
    services = dummy_services([], {"Dispatcher/Session": watch})
    async with (
        serving(services, lambda: current[0]) as server,
        dialled(server, trusting(old.issue("n1", role), new)) as forged,
        dialled(server, new.issue("n2", role, chain=old.cross(new))) as renewed,
    ):
        Removals(store, server).follow()
        ended = forged.server_stream("Dispatcher/Session", api.SessionRequest())
        kept = renewed.server_stream("Dispatcher/Session", api.SessionRequest())
        await asyncio.wait_for(asyncio.gather(anext(ended), anext(kept)), 5)
        current[0] = own
        tx = store.begin(2, 2.0)
        cluster = edit(tx.cluster() or api.Cluster())
        cluster.root_ca.ca_cert = new.pem
        tx.update(cluster)
        store.commit(tx, 3)
        with pytest.raises(Unavailable):
            await asyncio.wait_for(anext(ended), 5)
        with pytest.raises(Unavailable):
            await beat(forged)
        await eventually(lambda: len(server.calls) == 1)
        await beat(renewed)
        await kept.aclose()


async def test_a_replaced_rotation_keeps_connections_until_the_first_root_is_dropped() -> None:
    first, second, third = Root(), Root(), Root()
    own = third.issue("m1", MANAGER_ROLE)
    current = [trusting(own, first, second)]
    shown = trusting(second.issue("m2", MANAGER_ROLE, chain=first.cross(second)), third)
    async with (
        serving(dummy_services([]), lambda: current[0]) as server,
        dialled(server, shown) as client,
    ):
        await call(client, "Health/Check", timeout=5)
        current[0] = trusting(own, first, third)
        server.check_roots()
        await call(client, "Health/Check", timeout=5)
        current[0] = own
        server.check_roots()
        with pytest.raises(Unavailable):
            await call(client, "Health/Check", timeout=5)


async def test_a_handshake_that_began_before_the_root_was_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    old, new = Root(), Root()
    own = new.issue("m1", MANAGER_ROLE)
    current = [trusting(own, old, new)]
    async with serving(dummy_services([]), lambda: current[0]) as server:

        def drop_the_root(connection: object) -> None:
            current[0] = own
            server.check_roots()

        monkeypatch.setattr(server._listener, "greeted", drop_the_root)
        with pytest.raises(Unavailable):
            async with dialled(server, trusting(old.issue("w1"), new)) as forged:
                await beat(forged)
