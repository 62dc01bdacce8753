"""What a client without a certificate cannot do to a swarm, even from the nodes' own address."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from bench.managers import peak_bytes, rss_bytes
from swarmd.transport.rpc.limits import FILES_PER_CONNECTION, Limits
from tests.harness.lab.daemons import Daemon, daemon_place
from tests.harness.lab.flood import ATTACKS, flood, flood_with_calls
from tests.harness.waiting import eventually

pytestmark = pytest.mark.timeout(240)

ATTACK_SECONDS = 3.0
MEMORY_BYTES_MAX = 150_000_000


@pytest.fixture
def swarm() -> Iterator[list[Daemon]]:
    """Three managers, of which the first leads, and a worker. All connect from 127.0.0.1."""
    with daemon_place() as place, ExitStack() as stack:
        nodes = [stack.enter_context(Daemon(place / name)) for name in ("m1", "m2", "m3", "w1")]
        leader = nodes[0]
        leader.init(Dispatcher={"HeartbeatPeriod": 2 * 10**9})
        for node in nodes[1:]:
            node.join(leader.token("Worker" if node.name == "w1" else "Manager"), leader)
        leader.wait_ready(*(node.name for node in nodes), timeout=90)
        yield nodes


def open_files(daemon: Daemon) -> int:
    return len(os.listdir(f"/proc/{daemon.pid}/fd"))


async def most_files_during(attack: str, victim: Daemon) -> int:
    running = asyncio.create_task(flood(attack, victim.ip, victim.port, ATTACK_SECONDS))
    most = 0
    while not running.done():
        most = max(most, open_files(victim))
        await asyncio.wait([running], timeout=0.1)
    assert running.result(), f"{attack}: nothing was sent"
    return most


async def calls_at(managers: list[Daemon]) -> list[int]:
    floods = (flood_with_calls(one.ip, one.port, 3 * ATTACK_SECONDS) for one in managers)
    return await asyncio.gather(*floods)


def test_floods_exhaust_nothing_and_disturb_neither_leader_nor_nodes(swarm: list[Daemon]) -> None:
    leader, limits = swarm[0], Limits()

    def states() -> dict[str, Any]:
        return {
            node["ID"]: (node["Status"]["State"], node.get("ManagerStatus", {}).get("Leader"))
            for node in leader.get("/nodes")
        }

    before, memory, files = states(), rss_bytes(leader.pid), open_files(leader)
    logs = [len(node.log) for node in swarm]
    files += 2 * limits.handshakes_max + FILES_PER_CONNECTION * limits.anonymous.connections_max
    for attack in ATTACKS:
        # Connections that are being accepted or closed are not counted yet, or no more.
        assert asyncio.run(most_files_during(attack, leader)) <= files + 300, attack
        assert peak_bytes(leader.pid) - memory <= MEMORY_BYTES_MAX, attack
        assert states() == before, attack
    assert all(asyncio.run(calls_at(swarm[:3])))
    assert peak_bytes(leader.pid) - memory <= MEMORY_BYTES_MAX
    assert states() == before
    for node, known in zip(swarm, logs, strict=True):
        # An election, a lost session or a node that is down would be logged.
        lines = node.log[known:].splitlines()
        others = [line for line in lines if "refused connection" not in line]
        assert not others, others[:40]
        assert len(lines) <= 50


def test_silent_connections_from_its_address_do_not_keep_a_node_out(swarm: list[Daemon]) -> None:
    leader = swarm[0]

    async def join_during_the_flood(node: Daemon) -> None:
        running = asyncio.create_task(flood("silent", leader.ip, leader.port, 120))
        try:
            await eventually(lambda: open_files(leader) > 200)
            await asyncio.to_thread(node.join, leader.token(), leader)
            await asyncio.to_thread(leader.wait_ready, node.name)
            assert not running.done()
        finally:
            running.cancel()
            await asyncio.wait([running])

    with daemon_place() as place, Daemon(place / "w2") as node:
        asyncio.run(join_during_the_flood(node))
