"""A swarm in virtual time: the real control loops and Control service, with simulated workers.

There is no Raft and there are no sockets: changes are committed after a few milliseconds. Nodes and
tasks behave as the test says, see `SimWorker` and `Behaviour`. The dispatcher is simulated, too,
with the pauses of the real one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, TypeVar

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import Entropy, SeededEntropy
from swarmd.base.timestamps import timestamp
from swarmd.cluster.allocator import Allocator
from swarmd.cluster.controllers.cron import CronController
from swarmd.cluster.controllers.moves.autorebalance import AutoRebalancer
from swarmd.cluster.controllers.moves.mover import Mover
from swarmd.cluster.controllers.orphans import Orphans
from swarmd.cluster.controllers.volumes.binder import VolumeBinder
from swarmd.cluster.controllers.volumes.bindingreaper import BindingReaper
from swarmd.cluster.model.defaults import ingress_network
from swarmd.cluster.orchestrator import ConstraintEnforcer, Orchestrator, TaskReaper
from swarmd.cluster.planning import Planner
from swarmd.cluster.scheduler import Scheduler
from swarmd.cluster.store import Action, Batch, Event, Store, Transaction, edit
from swarmd.manager.controlapi import Control, ControlDeps
from swarmd.manager.dispatcher import dispatcher, leaderstate
from swarmd.manager.leader.reconciler import Reconciler
from tests.harness.manager.controlapi import FakeMembership
from tests.harness.services.watchedplanners import Twice, Watched
from tests.harness.virtual import LoopClock

T = TypeVar("T")

COMMIT_SECONDS = 0.001
DOWN_SECONDS = 3.0
# Seconds from the creation of a node until it registers.
JOIN_SECONDS = 0.03
# Seconds until nodes have found a new leader.
HELLO_SECONDS = 0.4

_State = api.TaskState
_Node = api.NodeStatus.State


class SimCommitter:
    """Commits changes one after the other, each a few milliseconds after its request."""

    def __init__(self, store: Store, clock: LoopClock) -> None:
        self._store = store
        self._clock = clock
        self._free_at = 0.0
        self.index = 10

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` after all earlier changes, and commit it."""
        loop = asyncio.get_running_loop()
        self._free_at = max(self._free_at, loop.time()) + COMMIT_SECONDS
        await asyncio.sleep(self._free_at - loop.time())
        return self.now(change)

    def now(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` and commit it immediately, without the simulated delay."""
        tx = self._store.begin(self.index, self._clock.now())
        result = change(tx)
        if tx.actions:
            self.index += 1
            self._store.commit(tx, self.index)
        return result


class MergingCommitter(SimCommitter):
    """Commits the changes of a few milliseconds together, as managers do.

    While a log entry is being committed, everybody still sees the state before it.
    """

    def __init__(self, store: Store, clock: LoopClock) -> None:
        super().__init__(store, clock)
        self._waiting: list[tuple[Callable[[Transaction], Any], asyncio.Future[Any]]] = []
        self._busy = False

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Run `change`, and commit it in one log entry with others of the same moment."""
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._waiting.append((change, result))
        self._go_on()
        return await result

    def _go_on(self) -> None:
        if self._waiting and not self._busy:
            self._busy = True
            asyncio.get_running_loop().call_later(COMMIT_SECONDS, self._propose)

    def _propose(self) -> None:
        waiting, self._waiting = self._waiting, []
        tx = self._store.begin(self.index, self._clock.now())
        answers: list[Callable[[], None]] = []
        for change, result in waiting:
            if result.cancelled():
                continue
            before = tx.savepoint()
            try:
                answers.append(partial(_respond, result, result.set_result, change(tx)))
            except Exception as error:  # the others are still made
                tx.rollback(before)
                answers.append(partial(_respond, result, result.set_exception, error))
        asyncio.get_running_loop().call_later(3 * COMMIT_SECONDS, self._commit, tx, answers)

    def _commit(self, tx: Transaction, answers: Iterable[Callable[[], None]]) -> None:
        for response in answers:
            response()
        if tx.actions:
            self.index += 1
            self._store.commit(tx, self.index)
        self._busy = False
        self._go_on()


def _respond(future: asyncio.Future[Any], give: Callable[[Any], None], value: object) -> None:
    if not future.cancelled():
        give(value)


class Behaviour:
    """Determines how simulated tasks behave: the first rule that matches a task applies.

    A rule can be limited to certain attempts, for example the first. Attempts are counted per slot
    and image.
    """

    def __init__(self, rules: Sequence[Mapping[str, Any]] = ()) -> None:
        self._rules = rules
        self._seen: dict[tuple[str, str, str], int] = {}

    def of(self, task: api.Task, node: str) -> Mapping[str, Any]:
        """Count an attempt of a task on a node, and return the rule for it; {} if none matches."""
        service, image = task.service_annotations.name, task.spec.container.image
        key = (service, str(task.slot or node), image)
        self._seen[key] = attempt = self._seen.get(key, 0) + 1
        facts = {"service": service, "slot": task.slot, "node": node, "image": image}
        for rule in self._rules:
            wanted = [(facts[name], rule[name]) for name in facts if name in rule]
            fits = all(
                fact == want or (isinstance(want, list) and fact in want) for fact, want in wanted
            )
            if fits and attempt in rule.get("attempt", [attempt]):
                return rule
        return {}


class SimWorker:
    """One simulated node. It reports the states of its tasks as a stock agent does."""

    def __init__(self, swarm: SimSwarm, node_id: str, name: str) -> None:
        self._swarm = swarm
        self.node_id = node_id
        self.name = name
        self.connected = False
        self._lives: dict[str, asyncio.Task[None]] = {}
        self._desired: dict[str, int] = {}
        self._changed: dict[str, asyncio.Event] = {}  # one for each running task
        self._known: dict[str, api.TaskStatus] = {}
        self._unheard: set[str] = set()

    async def go_on(self) -> None:
        """Continue the assigned tasks and report their states, after the node has connected."""
        for task in self._swarm.store.view().by(api.Task, "node", self.node_id):
            self.follow(task)
        for id in list(self._known):
            await self._swarm.report(id, self._known[id])

    def runs(self, id: str) -> bool:
        """Whether the task is running on this node, whatever the store says.

        False for tasks that the node had when it was disconnected: they may still run, but the
        managers may have replaced them.
        """
        known = self._known.get(id)
        return known is not None and known.state == _State.RUNNING and id not in self._unheard

    def vanish(self, *, with_tasks: bool = False) -> None:
        """Disconnect the node without telling the manager. `with_tasks`: its tasks end, too."""
        self.connected = False
        self._unheard.update(self._lives)
        if with_tasks:
            for life in self._lives.values():
                life.cancel()

    def follow(self, task: api.Task) -> None:
        """Start or stop a task as its assignment says."""
        if not self.connected or task.status.state < _State.ASSIGNED:
            return
        self._desired[task.id] = task.desired_state
        if task.id not in self._lives and task.status.state <= _State.RUNNING:
            self._changed[task.id] = asyncio.Event()
            self._lives[task.id] = self._swarm.tasks.spawn(self._live(task), f"sim-{task.id}")
        elif task.id in self._changed:
            self._changed[task.id].set()

    def forget(self, task: api.Task) -> None:
        """End a task whose assignment was removed, and forget its state."""
        life = self._lives.pop(task.id, None)
        if life is not None:
            life.cancel()
        self._known.pop(task.id, None)
        self._changed.pop(task.id, None)

    async def _live(self, task: api.Task) -> None:
        with suppress(asyncio.CancelledError):
            rule = self._swarm.behaviour.of(task, self.name)
            if await self._climb(task, rule):
                await self._until(task.id, _State.SHUTDOWN, rule.get("run"))
                if self._desired[task.id] < _State.SHUTDOWN:
                    await self.finish(task.id, rule.get("exit", 0))
                    return
                await asyncio.sleep(rule.get("stop", 0.1))
            known = self._known.get(task.id)
            if known is None or known.state < _State.COMPLETE:
                await self._tell(task.id, _State.SHUTDOWN, "shutdown")

    async def finish(self, id: str, code: int) -> None:
        """Report that the program of a task has ended with this exit code."""
        if code:
            await self._tell(id, _State.FAILED, "started", f"task: non-zero exit ({code})")
        else:
            await self._tell(id, _State.COMPLETE, "finished")

    async def _climb(self, task: api.Task, rule: Mapping[str, Any]) -> bool:
        """Report the states of a starting task, up to RUNNING.

        Returns False if the task ended or was stopped before.
        """
        if task.status.state == _State.RUNNING:  # it has been running since before the test
            self._known[task.id] = task.status
            return True
        if "reject" in rule:
            await self._tell(task.id, _State.REJECTED, "preparing", rule["reject"])
            return False
        if self._desired[task.id] == _State.READY:
            await self._tell(task.id, _State.READY, "prepared")
            await self._until(task.id, _State.RUNNING, None)
        if self._desired[task.id] < _State.SHUTDOWN:
            await self._until(task.id, _State.SHUTDOWN, rule.get("start", 0.1))
        if self._desired[task.id] >= _State.SHUTDOWN:
            return False
        if "fail" in rule:
            await self._tell(task.id, _State.FAILED, "starting", rule["fail"])
            return False
        if "health" in rule:  # seconds from the start of its container until it is healthy
            await self._tell(task.id, _State.STARTING, "starting")
            await self._until(task.id, _State.SHUTDOWN, rule["health"])
        await self._tell(task.id, _State.RUNNING, "started")
        return True

    async def _until(self, id: str, state: int, seconds: float | None) -> None:
        """Wait until a task's desired state is at least `state`, but at most `seconds`."""
        changed = self._changed[id]
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._desired[id] < state:
                    await changed.wait()
                    changed.clear()

    async def _tell(self, id: str, state: api.TaskState, message: str, err: str = "") -> None:
        status = api.TaskStatus(state=state, message=message, err=err)
        status.timestamp.CopyFrom(timestamp(self._swarm.clock.now()))
        self._known[id] = status
        if self.connected:
            await self._swarm.report(id, status)


class SimSwarm:
    """A simulated swarm with one leader and its workers. Use `running()` to start it."""

    def __init__(
        self,
        behaviour: Behaviour,
        tasks: Tasks,
        entropy: Entropy,
        committer: type[SimCommitter],
        *,
        twice: bool,
        strict: bool,
    ) -> None:
        self.clock = LoopClock()
        self.store = Store(strict=strict)
        self.committer = committer(self.store, self.clock)
        self.behaviour = behaviour
        self.twice = twice
        self.tasks = tasks
        self.entropy = entropy
        self.workers: dict[str, SimWorker] = {}
        self._task_changed_at = float("-inf")
        self._reports: list[tuple[str, api.TaskStatus]] = []
        self._written_at = 0.0
        self._unsent: dict[SimWorker, dict[str, Event]] = {}  # the last event of each task
        self._send_timers: dict[SimWorker, asyncio.TimerHandle] = {}
        needs = ControlDeps(
            store=self.store,
            committer=self.committer,
            members=FakeMembership().members,
            clock=self.clock,
            entropy=entropy,
        )
        self.control = Control(needs)
        self._leading: asyncio.Task[None] | None = None
        self._led = asyncio.Event()
        self.store.subscribe(self._assign)

    async def lead(self) -> None:
        """Start the control loops, as a new leader does."""
        planners: list[Planner] = [
            Allocator(),
            CronController(),
            Orchestrator(),
            VolumeBinder(),
            BindingReaper(),
            Scheduler(),
            ConstraintEnforcer(),
            TaskReaper(),
            Orphans(),
            Mover(),
            AutoRebalancer(),
        ]
        watched = Twice if self.twice else Watched
        planners = [watched(planner) for planner in planners]
        loops = Reconciler(planners, self.store, self.committer, self.clock, self.entropy)
        ready = asyncio.Event()
        self._led.set()
        self._leading = self.tasks.spawn(loops.run(ready), "leader")
        await ready.wait()

    async def change_leader(self) -> None:
        """Stop the control loops in the middle of their work; start new ones as another leader."""
        await self.kill_leader()
        await self.lead()

    async def kill_leader(self) -> None:
        """Stop the control loops in the middle of their work.

        Nodes keep their reports until `take_over`.
        """
        self._led.clear()
        if self._leading is not None:
            self._leading.cancel()
            with suppress(asyncio.CancelledError):
                await self._leading

    async def take_over(self) -> None:
        """Make another manager the leader. Nodes are unknown to it until they connect."""
        for node in self.store.view().all(api.Node):
            if node.status.state != _Node.DOWN:
                await self.set_node_states([node.id], _Node.UNKNOWN)
        await self.lead()
        await asyncio.sleep(HELLO_SECONDS)
        for worker in self.workers.values():
            if worker.connected:
                await self.connect(worker)
            else:
                self.tasks.spawn(self.lose(worker), "lose")

    async def set_history_limit(self, limit: int) -> None:
        """Change how many tasks are kept for each slot."""

        def change(tx: Transaction) -> None:
            cluster = edit(tx.all(api.Cluster)[0])
            cluster.spec.orchestration.task_history_retention_limit = limit
            tx.update(cluster)

        await self.committer.update(change)

    async def add_node(self, node: api.Node, name: str) -> SimWorker:
        """Add a node and connect it. `name` is its name in the rules of `Behaviour`."""
        node.status.state = _Node.UNKNOWN
        await self.committer.update(lambda tx: tx.create(node))
        await asyncio.sleep(JOIN_SECONDS)
        await asyncio.sleep(leaderstate.until_first_registration(self.store.view()))
        worker = self.workers[node.id] = SimWorker(self, node.id, name)
        await self.connect(worker)
        return worker

    async def connect(self, *workers: SimWorker) -> None:
        """Connect nodes to the leader. Returns when the store shows them as ready."""
        for worker in workers:
            worker.connected = True
        await self.set_node_states([worker.node_id for worker in workers], _Node.READY)
        for worker in workers:
            await worker.go_on()

    async def lose(self, *workers: SimWorker, with_tasks: bool = False) -> None:
        """Disconnect nodes together. After some seconds they count as down.

        `with_tasks`: their tasks end, too.
        """
        for worker in workers:
            worker.vanish(with_tasks=with_tasks)
        await asyncio.sleep(DOWN_SECONDS)
        ids = [worker.node_id for worker in workers if not worker.connected]
        await self.set_node_states(ids, _Node.DOWN, "heartbeat failure")

    async def set_node_states(
        self, ids: Iterable[str], state: api.NodeStatus.State, message: str = ""
    ) -> None:
        """Write the state of nodes, as the dispatcher does."""

        def change(tx: Transaction) -> None:
            for id in ids:
                node = tx.get(api.Node, id)
                if node is not None and node.status.state != state:
                    draft = edit(node)
                    draft.status.state, draft.status.message = state, message
                    tx.update(draft)

        await self.committer.update(change)

    async def report(self, id: str, status: api.TaskStatus) -> None:
        """Store the state of a task that a node has reported, as the dispatcher does.

        Reports that arrive at about the same time share a log entry.
        """
        self._reports.append((id, status))
        if len(self._reports) == 1:
            self.tasks.spawn(self._take_reports(), "reports")

    async def _take_reports(self) -> None:
        await self._led.wait()
        loop = asyncio.get_running_loop()
        await asyncio.sleep(
            leaderstate.until_next_write(self._written_at, self._task_changed_at, loop.time())
        )
        await self.committer.update(self._write_reports)
        self._written_at = loop.time()

    def _write_reports(self, tx: Transaction) -> None:
        reports, self._reports = self._reports, []
        for id, status in reports:
            task = tx.get(api.Task, id)
            if task is None or task.status.state > status.state:
                continue
            draft = edit(task)
            draft.status.CopyFrom(status)
            draft.status.applied_by = "leader"
            draft.status.applied_at.CopyFrom(timestamp(self.clock.now()))
            tx.update(draft)

    def _assign(self, batch: Batch) -> None:
        """Collect changed assignments until a node has had none for a moment."""
        loop = asyncio.get_running_loop()
        if api.Task in batch.kinds:
            self._task_changed_at = loop.time()
        pause = dispatcher.QUIET_SECONDS
        for event in batch.events:
            task = event.object
            worker = self.workers.get(task.node_id) if isinstance(task, api.Task) else None
            if worker is None or not _is_informative(event):
                continue
            unsent = self._unsent.setdefault(worker, {})
            unsent[task.id] = event
            if timer := self._send_timers.get(worker):
                timer.cancel()
            full = len(unsent) >= dispatcher.MODIFICATIONS_MAX
            self._send_timers[worker] = loop.call_later(0 if full else pause, self._send, worker)

    def _send(self, worker: SimWorker) -> None:
        for event in self._unsent.pop(worker).values():
            assert isinstance(event.object, api.Task)
            (worker.forget if event.action is Action.DELETE else worker.follow)(event.object)


def _is_informative(event: Event) -> bool:
    """Whether the dispatcher tells a task's node about this change of the task."""
    task, old = event.object, event.old
    assert isinstance(task, api.Task)
    if event.action is not Action.UPDATE or not isinstance(old, api.Task):
        return event.action is Action.DELETE or task.status.state >= _State.ASSIGNED
    if old.status.state < _State.ASSIGNED:
        return task.status.state >= _State.ASSIGNED
    return old.desired_state != task.desired_state


@asynccontextmanager
async def running(
    behaviour: Behaviour | None = None,
    seed: int = 1,
    *,
    twice: bool = False,
    strict: bool = True,
    ingress: str = "",
    committer: type[SimCommitter] = SimCommitter,
) -> AsyncIterator[SimSwarm]:
    """Start a swarm with its control loops, without nodes.

    `strict` makes the store look for objects that were edited in place, which takes long for
    thousands of them. `twice` lets the control loops make every plan twice, to compare the results.
    `ingress` is the subnet of the ingress network; if empty, it is taken from the default pool.
    """
    entropy = SeededEntropy(seed)
    async with Tasks() as tasks:
        behaviour = behaviour or Behaviour()
        swarm = SimSwarm(behaviour, tasks, entropy, committer, twice=twice, strict=strict)
        await swarm.committer.update(partial(_begin, ingress=ingress))
        await swarm.lead()
        yield swarm


def _begin(tx: Transaction, ingress: str) -> None:
    cluster = api.Cluster(id="cluster")
    cluster.spec.annotations.name = "default"
    cluster.spec.orchestration.task_history_retention_limit = 5
    tx.create(cluster)
    network = ingress_network("ingress")
    if ingress:
        network.spec.ipam.configs.add(subnet=ingress)
    tx.create(network)
