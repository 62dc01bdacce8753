"""What a worker can make real managers hold: at most 32 MB, at the leader and at a follower."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from bench.managers import peak_bytes, rss_bytes
from bench.overload import swarm
from swarmd.transport.rpc.tls import Credentials
from tests.harness.lab.daemons import Daemon, daemon_place
from tests.harness.lab.workerflood import ATTACKS, flood

pytestmark = pytest.mark.timeout(240)

ATTACK_SECONDS = 0.5
MEMORY_BYTES_MAX = 32_000_000


async def flood_all(attack: str, managers: Sequence[Daemon], worker: Credentials) -> None:
    await asyncio.gather(
        *(flood(attack, manager.ip, manager.port, worker, ATTACK_SECONDS) for manager in managers)
    )


def test_a_worker_holds_little_of_the_memory_of_leader_and_follower() -> None:
    with daemon_place() as place, swarm(place, 2) as (managers, _, worker):
        before = [rss_bytes(manager.pid) for manager in managers]
        for attack in ATTACKS:
            asyncio.run(flood_all(attack, managers, worker))
            for manager, rss in zip(managers, before, strict=True):
                assert peak_bytes(manager.pid) - rss <= MEMORY_BYTES_MAX, (attack, manager.name)
