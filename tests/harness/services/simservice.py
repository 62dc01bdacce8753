"""Observes a service of a simulated swarm: starts of tasks, how many run, and its update."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from swarmd import api
from swarmd.cluster.store import Batch, edit
from tests.harness.services import simswarm
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual

ELECTION_SECONDS = 2.0

_State = api.TaskState
_Update = api.UpdateStatus.UpdateState


class Watched:
    """One service of a simulated swarm, and what was observed since this object was created."""

    def __init__(self, swarm: SimSwarm, id: str) -> None:
        self._swarm = swarm
        self._id = id
        self.begun = self._swarm.clock.monotonic()
        self.fewest = 10**6
        self.starts: list[tuple[float, str, int]] = []  # seconds, image and slot of each start
        self.states: list[str] = []  # of the update
        self.running_max = 0
        swarm.store.subscribe(self._look)

    @property
    def service(self) -> api.Service:
        found = self._swarm.store.view().get(api.Service, self._id)
        assert found is not None
        return found

    @property
    def tasks(self) -> list[api.Task]:
        return list(self._swarm.store.view().by(api.Task, "service", self._id))

    def _look(self, batch: Batch) -> None:
        tasks = [task for task in self.tasks if task.status.state == _State.RUNNING]
        running = [task.slot or task.node_id for task in tasks]
        self.fewest = min(self.fewest, len(set(running)))
        self.running_max = max(self.running_max, len(running))
        for event in batch.events:
            old, new = event.old, event.object
            if isinstance(new, api.Service) and new.id == self._id:
                state = _Update.Name(new.update_status.state)
                if self.states[-1:] != [state]:
                    self.states.append(state)
            elif isinstance(new, api.Task) and self._has_started(old, new):
                at = round(self._swarm.clock.monotonic() - self.begun, 1)
                self.starts.append((at, new.spec.container.image, new.slot))

    def _has_started(self, old: object, new: api.Task) -> bool:
        before = old.status.state if isinstance(old, api.Task) else _State.NEW
        return new.service_id == self._id and before < _State.RUNNING == new.status.state

    async def change(self, alter: Callable[[api.ServiceSpec], None]) -> None:
        """Let `alter` change the service's spec, and update the service."""
        spec = edit(self.service).spec
        alter(spec)
        await self._update(api.UpdateServiceRequest(spec=spec))

    async def change_back(self) -> None:
        """Roll the service back to its former spec."""
        back = api.UpdateServiceRequest.Rollback.PREVIOUS
        await self._update(api.UpdateServiceRequest(spec=self.service.spec, rollback=back))

    async def _update(self, request: api.UpdateServiceRequest) -> None:
        request.service_id = self._id
        request.service_version.index = self.service.meta.version.index
        await self._swarm.control.update_service(request, None)


async def begin(swarm: SimSwarm, spec: api.ServiceSpec, settle: float = 10.0) -> Watched:
    """Start three nodes and one service. Returns `settle` seconds later."""
    for number in range(3):
        node = api.Node(id=f"n{number}", role=api.NodeRole.WORKER)
        node.description.hostname = node.id
        node.description.engine.SetInParent()
        await swarm.add_node(node, node.id)
    request = api.CreateServiceRequest(spec=spec)
    id = (await swarm.control.create_service(request, None)).service.id
    await asyncio.sleep(settle)
    return Watched(swarm, id)


async def fail_over(swarm: SimSwarm, after: float) -> None:
    """Stop the leader after some seconds, and let another manager take over."""
    await asyncio.sleep(after)
    await swarm.kill_leader()
    await asyncio.sleep(ELECTION_SECONDS)
    await swarm.take_over()


def played(
    script: Callable[[SimSwarm], Coroutine[Any, Any, Watched]], *rules: dict[str, Any]
) -> Watched:
    """Run `script` with a new simulated swarm. Returns the service that it observed.

    `rules` determine how tasks behave, see `Behaviour`.
    """

    async def run() -> Watched:
        async with simswarm.running(Behaviour(rules), twice=True) as swarm:
            return await script(swarm)

    return run_virtual(run())
