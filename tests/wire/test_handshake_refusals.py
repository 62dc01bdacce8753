"""Both ends of port 2377 know why a handshake has failed, and strangers cannot cause a warning."""

from __future__ import annotations

import datetime
import re

import pytest

from swarmd.base.clock import ManualClock
from swarmd.transport.rpc.peer import HandshakeFailed
from swarmd.transport.rpc.refusals import FAILURES_MIN, REMEMBER_SECONDS, HandshakeRefusals
from tests.wire.rpc_kit import Root, call, dialled, dummy_services, serving

ROOT = Root()
CLIENTS = {
    "certificate expired": ROOT.issue(ends=-datetime.timedelta(days=1)),
    "unknown ca": Root().issue(roots=ROOT.pem),
    "refuses more than 5 certificates": ROOT.issue(chain=5 * ROOT.issue("other").cert_pem),
    "self.signed certificate": ROOT.issue(roots=Root().pem),  # the client refuses the manager
}


@pytest.mark.parametrize("reason", CLIENTS)
async def test_the_client_learns_the_reason(reason: str) -> None:
    async with serving(dummy_services([]), ROOT.issue("m1", "swarm-manager")) as server:
        with pytest.raises(HandshakeFailed) as raised:
            async with dialled(server, CLIENTS[reason]) as client:
                await call(client, "Dispatcher/Heartbeat")
    assert re.search(reason, raised.value.explanation)


def test_only_nodes_cause_a_warning_and_it_stays_short() -> None:
    clock = ManualClock()
    refusals = HandshakeRefusals(clock)
    nodes = [f"10.0.0.{number}" for number in range(100, 200)]
    refusals.node_hosts = lambda: nodes
    for number in range(10_000):
        refusals.note_failure(f"fd00::{number % 100}", "http request")
    assert not refusals.warning(set)
    for host in nodes * FAILURES_MIN:
        refusals.note_failure(host, "certificate has expired")
    assert "10.0.0.102 (certificate has expired) and 97 more;" in refusals.warning(set)
    refusals.note_success(nodes[0])
    assert not refusals.warning(lambda: nodes[1:])
    clock.advance(REMEMBER_SECONDS)
    assert not refusals.warning(set)
