"""Our control loops continue the unfinished work of a stock leader."""

from __future__ import annotations

import asyncio
import json
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.json_format import ParseDict

from swarmd import api
from swarmd.base.timestamps import seconds
from tests.harness.services import simswarm
from tests.harness.services.simservice import ELECTION_SECONDS, Watched
from tests.harness.services.simswarm import Behaviour, SimSwarm, SimWorker
from tests.harness.virtual import run_virtual

LEFT = Path(__file__).parents[1] / "fixtures" / "takeover" / "stock-20.10.24.json"
# Three steps with 30 s after each, and the same time for a last check.
ALL_SECONDS = 160.0
RULES = (
    {"service": "stopping", "image": "app:1", "stop": 5},
    {"service": "first", "image": "app:2", "start": 5},
    {"service": "paused", "image": "app:2", "run": 0.5, "exit": 1},
    {"service": "job", "run": 2},
)

_State = api.TaskState


async def go_on() -> dict[str, Watched]:
    """Take over after an election. Returns the services once all have settled."""
    async with simswarm.running(Behaviour(RULES), twice=True) as swarm:
        await swarm.kill_leader()
        left = json.loads(LEFT.read_text())
        swarm.clock.start = left["at"] - swarm.clock.monotonic()
        kinds = {"node": api.Node, "service": api.Service, "task": api.Task}
        for kind, message in kinds.items():
            for found in left[kind]:
                put(swarm, ParseDict(found, message()))
        await asyncio.sleep(ELECTION_SECONDS)
        watched = {
            service.spec.annotations.name: Watched(swarm, service.id)
            for service in swarm.store.view().all(api.Service)
        }
        await swarm.take_over()
        await asyncio.sleep(ALL_SECONDS)
        return watched


def put(swarm: SimSwarm, obj: Any) -> None:
    """Store an object unchanged. If it is a worker's node, also add a simulated worker."""
    swarm.committer.now(lambda tx: tx.create(obj))
    if isinstance(obj, api.Node) and obj.role == api.NodeRole.WORKER:
        worker = swarm.workers[obj.id] = SimWorker(swarm, obj.id, obj.description.hostname)
        worker.connected = True


@pytest.fixture(scope="module")
def services() -> dict[str, Watched]:
    return run_virtual(go_on())


def started_at(task: api.Task) -> float:
    """Return the start time by the node's clock.

    The manager's own time would not do, because it is updated when a node returns.
    """
    return seconds(task.status.timestamp)


def running(watched: Watched) -> list[api.Task]:
    return [task for task in watched.tasks if task.status.state == _State.RUNNING]


@pytest.mark.parametrize(
    ("name", "end", "image", "count", "fewest", "pause"),
    [
        ("resting", "update completed", "app:2", 4, 3, 30),
        ("stopping", "update completed", "app:2", 3, 2, 2),
        ("first", "update completed", "app:2", 3, 3, 2),
        ("back", "rollback completed", "app:1", 3, 2, 30),
        ("everywhere", "update completed", "app:2", 3, 2, 30),
    ],
)
def test_an_update_goes_on(
    services: dict[str, Watched],
    name: str,
    end: str,
    image: str,
    count: int,
    fewest: int,
    pause: float,
) -> None:
    watched = services[name]
    assert watched.service.update_status.message == end
    tasks = running(watched)
    assert [task.spec.container.image for task in tasks] == [image] * count
    assert watched.fewest == fewest
    times = sorted(started_at(task) for task in tasks)
    assert all(later - earlier >= pause for earlier, later in pairwise(times))


def test_a_paused_update_stays_paused(services: dict[str, Watched]) -> None:
    watched = services["paused"]
    assert watched.service.update_status.state == api.UpdateStatus.UpdateState.PAUSED
    untouched = [task for task in running(watched) if task.slot != 1]
    assert [task.spec.container.image for task in untouched] == ["app:1"] * 2
    assert {slot for _, _, slot in watched.starts} == {1}


def test_a_restart_delay_is_served(services: dict[str, Watched]) -> None:
    [failed, again] = sorted(services["waiting"].tasks, key=started_at)
    assert (failed.status.state, again.status.state) == (_State.FAILED, _State.RUNNING)
    assert 30 <= started_at(again) - started_at(failed) < 32


def test_a_job_is_completed(services: dict[str, Watched]) -> None:
    watched = services["job"]
    complete = [task.slot for task in watched.tasks if task.status.state == _State.COMPLETE]
    assert sorted(complete) == list(range(8))
    assert len(watched.tasks) == 9, "one failed once"
    assert watched.running_max <= 2
