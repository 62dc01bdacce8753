"""Simulated workers for screenshots: with names and sizes, and with images that behave differently.

    sceneworkers.py MANAGER TOKEN_FILE SCENE_FILE

The scene is JSON: `nodes` lists name, processors and GiB of memory of each worker; `slow` maps an
image to the number of tasks that start before all others wait for it; `failing` maps an image to
the error of its tasks. The program ends when its standard input closes.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections import Counter
from pathlib import Path
from typing import Any

from bench.simnodes import Counts, Worker, leaf_of
from bench.simtasks import NodeTasks, Report, Tally
from swarmd import api

State = api.TaskState
MESSAGES = {State.PREPARING: "preparing", State.STARTING: "starting", State.RUNNING: "started"}


class SceneTasks(NodeTasks):
    """The tasks of one worker, which do what the scene says about their image."""

    def __init__(self, scene: dict[str, Any], started: Counter[str]) -> None:
        super().__init__(Tally(), single=False)
        self._scene = scene
        self._started = started  # tasks of each slow image, of all workers
        self._images: dict[str, str] = {}

    def take(self, message: api.AssignmentsMessage) -> None:
        """Keep the tasks of a slow image from starting once enough of them run."""
        for change in message.changes:
            task = change.assignment.task
            image = task.spec.container.image
            slow = self._scene["slow"].get(image)
            if slow is not None and task.id not in self._images:
                self._started[image] += 1
            if slow is not None and self._started[image] > slow:
                task.desired_state = min(task.desired_state, State.PREPARING)
            self._images[task.id] = image
        super().take(message)

    async def work(self, session: str, report: Report) -> None:
        """Report the steps with the messages of an engine."""

        def reported(request: api.UpdateTaskStatusRequest) -> Any:
            for update in request.updates:
                status = update.status
                status.message = MESSAGES.get(status.state, "finished")
                error = self._scene["failing"].get(self._images.get(update.task_id))
                if error and status.state == State.RUNNING:
                    status.state, status.err = State.FAILED, error
                    status.container.exit_code = 1
            return report(request)

        await super().work(session, reported)


class SceneWorker(Worker):
    """A worker with the name and size that the scene gives it."""

    size: dict[str, Any]

    def description(self) -> api.NodeDescription:
        """Return the description of an engine on a machine of this size."""
        found = super().description()
        found.hostname = self.size["name"]
        found.resources.nano_cpus = self.size["cpus"] * 10**9
        found.resources.memory_bytes = self.size["gib"] << 30
        return found


async def main(manager: str, token: str, scene: dict[str, Any]) -> None:
    """Run the workers until standard input closes."""
    given = argparse.Namespace(manager=manager, token=token)
    leaf, gate, started = await leaf_of(manager), asyncio.Semaphore(4), Counter[str]()
    async with asyncio.TaskGroup() as group:
        running = []
        for number, size in enumerate(scene["nodes"]):
            worker = SceneWorker(number, given, leaf, Counts(), SceneTasks(scene, started))
            worker.size = size
            running.append(group.create_task(worker.run(gate)))
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
        for task in running:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(
        main(sys.argv[1], Path(sys.argv[2]).read_text(), json.loads(Path(sys.argv[3]).read_text()))
    )
