"""Brings every assigned task to its desired state, with one runner for each task.

A runner inspects its container, gets a step from `lifecycle.decide`, performs it, and inspects
again. It needs no state from before, so after a restart of the program running containers are kept.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import Tasks, first_of, race, until
from swarmd.base.backoff import Backoff
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError, Unavailable
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.model.volumes import EXCLUSIVE_VOLUMES_LABEL, labelled_volumes
from swarmd.worker.agent.lifecycle import Action, Step, decide, failed, status_after
from swarmd.worker.agent.tasks import AssignedTasks
from swarmd.worker.engine.base import Container, Executor, Health, Phase, TaskFailed

log = logging.getLogger(__name__)

RETRY = Backoff(base_seconds=0.5, cap_seconds=10.0)
# Seconds after which a container is inspected again without an event.
RECHECK_SECONDS = 30.0
# Seconds to wait before the executor is asked to repeat the same step.
REPEAT_SECONDS = 1.0
# Seconds without a response of the container engine, after which a task has failed. Managers then
# replace it on another node, as they do when a Docker Engine is away.
ENGINE_SECONDS_MAX = 30.0
ENGINE_UNAVAILABLE = "the container engine of this node does not answer"
# A sweep also finds what an engine has created after its client had given up.
SWEEP_INTERVAL_SECONDS = 60.0
WORK = (Action.PREPARE, Action.START, Action.STOP)


class Worker:
    """Runs the tasks of this node. Call `run` once, and `sync` after each change of `assigned`."""

    def __init__(
        self,
        assigned: AssignedTasks,
        executor: Executor,
        clock: Clock,
        entropy: Entropy,
        reported: Callable[[], None],
        engine_changed: Callable[[], None] = lambda: None,
    ) -> None:
        """`assigned`: the assigned tasks. `reported` is called when a task there has a new status.

        `engine_changed` is called when the container engine may have come or gone.
        """
        self.assigned = assigned
        self.executor = executor
        self.clock = clock
        self.entropy = entropy
        self._reported = reported
        self._engine_changed = engine_changed
        self._tasks: Tasks | None = None
        self._runners: dict[str, Runner] = {}
        self._watchers: dict[int, asyncio.Event] = {}
        self._sweep_due = asyncio.Event()  # the engine may be back

    async def run(self) -> None:
        """Work until cancelled. Containers keep running afterwards."""
        try:
            async with Tasks() as self._tasks:
                self._tasks.spawn(self._follow(), "worker-events")
                self.sync()
                await asyncio.Event().wait()
        finally:
            self._tasks = None
            self._runners.clear()

    def sync(self) -> None:
        """Adapt to changed assignments: start runners for new tasks, and notify all others."""
        for task_id in self.assigned.tasks:
            self._start(task_id)
        for runner in list(self._runners.values()):
            runner.on_assignment()
        self._notify_watchers()

    def sweep(self, node_id: str) -> None:
        """From now on, remove containers whose tasks are not assigned to this node.

        Call it once, when `assigned` has the complete list of tasks.
        """
        if self._tasks is not None:
            self._tasks.spawn(self._sweep(node_id), "worker-sweep")

    def report(self, task_id: str, status: api.TaskStatus) -> None:
        """Store a task's new status, and tell the agent that there is one to send."""
        self.assigned.report(task_id, status)
        self._reported()
        self._notify_watchers()

    @contextmanager
    def watched(self) -> Iterator[asyncio.Event]:
        """Provide an event, within a `with` block, that is set whenever any task changes."""
        event = asyncio.Event()
        self._watchers[id(event)] = event
        try:
            yield event
        finally:
            del self._watchers[id(event)]

    def _notify_watchers(self) -> None:
        for event in self._watchers.values():
            event.set()

    def _start(self, task_id: str) -> None:
        if task_id in self._runners or self._tasks is None:
            return
        runner = self._runners[task_id] = Runner(self, task_id)
        self._tasks.spawn(self._run(runner), f"task-{task_id}")

    async def _run(self, runner: Runner) -> None:
        while True:
            try:
                await runner.run()
                break
            except Exception:  # raised while it handled another error; the daemon must go on
                log.exception("task %s", runner.id)
                await asyncio.sleep(RETRY.cap_seconds)
        self._runners.pop(runner.id, None)

    async def _follow(self) -> None:
        attempt = 0
        while True:
            began = self.clock.monotonic()
            try:
                await self.executor.follow(self._on_event)
            except SwarmError as error:
                log.debug("no events of containers: %s", error)
            except Exception:  # no response of an engine may end the daemon
                log.exception("following the events of containers")
            self._on_container("")
            attempt = 0 if self.clock.monotonic() - began > RETRY.cap_seconds else attempt + 1
            await asyncio.sleep(RETRY.delay(attempt, self.entropy))

    def _on_event(self, task_id: str) -> None:
        if not task_id:
            self._engine_changed()
            self._sweep_due.set()
        self._on_container(task_id)

    def _on_container(self, task_id: str) -> None:
        chosen = [self._runners.get(task_id)] if task_id else list(self._runners.values())
        for runner in chosen:
            if runner is not None:
                runner.changed.set()

    async def _sweep(self, node_id: str) -> None:
        attempt = 0
        while True:
            self._sweep_due.clear()
            try:
                for task_id in await self.executor.tasks(node_id):
                    if task_id not in self._runners:
                        log.info("removing the container of task %s, no longer assigned", task_id)
                        self._start(task_id)
                attempt, pause = 0, SWEEP_INTERVAL_SECONDS
            except Exception as error:  # no response of an engine may end the daemon
                log.debug("leftover containers cannot be listed: %r", error)
                attempt, pause = attempt + 1, RETRY.delay(attempt, self.entropy)
            await until(self._sweep_due, pause)


class Runner:
    """Runs one task through its states, until it is removed and its container deleted."""

    def __init__(self, worker: Worker, task_id: str) -> None:
        self.id = task_id
        self.changed = asyncio.Event()  # inspect again
        self._ended = asyncio.Event()  # the task should end: cancel its preparation
        self._worker = worker
        self._executor = worker.executor
        self._desired = 0
        self._unhealthy = False
        self._last: Action | None = None

    def on_assignment(self) -> None:
        """Called when assignments have changed. Wakes the runner if its task is among them."""
        task = self._worker.assigned.tasks.get(self.id)
        if task is not None and task.desired_state == self._desired:
            return
        self.changed.set()
        if task is None or task.desired_state >= api.TaskState.SHUTDOWN:
            self._ended.set()

    async def run(self) -> None:
        """Perform steps until the task is removed.

        If a step fails, the task fails, not the runner.
        """
        attempt = 0
        away_since: float | None = None
        while True:
            self.changed.clear()
            self._ended.clear()
            task = self._worker.assigned.tasks.get(self.id)
            try:
                if task is not None:
                    await self._advance(task)
                elif await self._clear():
                    return
                attempt, away_since = 0, None
                continue
            except SwarmError as error:
                failure = error
            except Exception as error:  # a bug in this program fails one task; the others continue
                log.exception("task %s", self.id)
                failure = TaskFailed(f"{type(error).__name__}: {error}")
            if isinstance(failure, Unavailable):
                now = self._worker.clock.monotonic()
                away_since = now if away_since is None else away_since
                if now - away_since >= ENGINE_SECONDS_MAX:
                    failure = TaskFailed(ENGINE_UNAVAILABLE)
            ended = task is None or task.status.state > api.TaskState.RUNNING
            if task is not None and not ended and isinstance(failure, TaskFailed):
                await self._fail(task, failure)
                continue
            if task is not None and ended:  # erase secrets even if the engine is unavailable
                self._executor.erase_secrets(self.id)
            log.log(logging.DEBUG if attempt else logging.WARNING, "task %s: %s", self.id, failure)
            await until(self._ended, RETRY.delay(attempt, self._worker.entropy))
            attempt += 1

    async def _clear(self) -> bool:
        """Remove the container of a removed task.

        Returns False if the task was assigned again meanwhile.
        """
        await self._executor.remove(self.id)
        return self.id not in self._worker.assigned.tasks

    async def _advance(self, task: api.Task) -> None:
        self._desired = task.desired_state
        if task.status.state < api.TaskState.ACCEPTED and self._desired < api.TaskState.SHUTDOWN:
            await self._executor.check(task)
        seen = await self._inspect(task)
        step = decide(task, seen)
        if step.act is self._last and step.act in WORK:
            await until(self.changed, REPEAT_SECONDS)  # done, but not visible yet
        self._last = step.act
        match step.act:
            case Action.REPORT:
                self._report(task, step, seen)
            case Action.PREPARE:
                await self._unless_ended(
                    self._executor.prepare(task, self._worker.assigned.payloads)
                )
            case Action.START:
                if not await self._is_volume_held(task):
                    await self._executor.start(task)
            case Action.STOP:
                await self._executor.stop(task)
            case Action.WATCH:
                await until(self.changed, RECHECK_SECONDS)
            case Action.REST:
                if task.status.state > api.TaskState.RUNNING:
                    self._executor.erase_secrets(self.id)
                await self.changed.wait()

    async def _is_volume_held(self, task: api.Task) -> bool:
        """True if a container that has to stop still has one of the task's exclusive volumes.

        Managers do not know of a task that they have deleted or orphaned while this node was away.
        """
        for volume in labelled_volumes(task, EXCLUSIVE_VOLUMES_LABEL):
            for task_id in await self._executor.tasks_using(volume):
                other = self._worker.assigned.tasks.get(task_id)
                if other is None or not is_wanted(other) or has_ended(other):
                    log.debug("task %s waits: task %s still has %s", self.id, task_id, volume)
                    return True
        return False

    async def _inspect(self, task: api.Task) -> Container | None:
        """Return the state of the task's container.

        If the container was unhealthy when it ended, it still counts as unhealthy. Engines do not
        keep that information.
        """
        seen = await self._executor.inspect(task)
        if seen is None:
            return None
        if seen.phase is Phase.RUNNING:
            self._unhealthy = seen.health is Health.UNHEALTHY
        elif self._unhealthy:
            return replace(seen, health=Health.UNHEALTHY)
        return seen

    async def _fail(self, task: api.Task, error: TaskFailed) -> None:
        """Report that the task has failed. Raises nothing, whatever the text or the engine says."""
        step = failed(task.status.state, error.message)
        log.warning("task %s failed: %s", self.id, step.error)
        if self._last is Action.START and error.message != ENGINE_UNAVAILABLE:
            with suppress(Exception):  # the engine has given the container an exit code
                self._report(task, step, await self._executor.inspect(task))
                return
        self._report(task, step, None)

    async def _unless_ended(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work`, and cancel it if the task is told to stop meanwhile."""
        try:
            await race(work, self._ended)
        except BaseExceptionGroup as group:
            raise first_of(group) from None

    def _report(self, task: api.Task, step: Step, seen: Container | None) -> None:
        status = status_after(task.status, step, seen, self._worker.clock.now())
        self._worker.report(self.id, status)
