"""Decide from services and tasks whether a deploy has succeeded, failed or is running. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import NamedTuple

from swarmctl.commands.service.schedule import is_scheduled, waiting_text
from swarmctl.commands.service.task_failure import split_cause
from swarmctl.stack.compose import Json
from swarmd.base.labels import NAMESPACE_LABEL, dependencies_of
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time

MONITOR_SECONDS = 5.0  # how long tasks must keep running, unless the service says otherwise
FAILURES_MAX = 3
# How long services may be stuck after all others are ready. Applications often crash until their
# database is there, and need one more restart then.
STUCK_SECONDS = 15.0
_FAILED = ("failed", "rejected")
_ROLLBACKS = {
    "rollback_started": "update is being rolled back",
    "rollback_paused": "update failed, and so did its rollback",
    "rollback_completed": "update rolled back",
}


class State(Enum):
    """The state of a service. A STUCK one may still recover; a FAILED one needs a change."""

    READY = "ready"
    STARTING = "starting"
    STUCK = "stuck"
    FAILED = "failed"


class Status(NamedTuple):
    """A service's state, and a human-readable text: its progress, or the reason of its task."""

    state: State
    text: str
    task: Json | None = None  # the failed task whose reason is in the text


def _state(task: Json) -> str:
    return str(task["Status"]["State"])


def _is_wanted(task: Json) -> bool:
    ended = _state(task) in ("complete", "shutdown", *_FAILED)
    return task["DesiredState"] not in ("shutdown", "remove") and not ended


def _is_serving(task: Json) -> bool:
    return _state(task) == "running" and _is_wanted(task)


def _time(holder: Json, field: str) -> int:
    return parse_time(holder.get(field, "")) or 0


def _of_this_run(service: Json, tasks: Iterable[Json]) -> list[Json]:
    def iteration(holder: Json | None) -> int:
        return int(((holder or {}).get("JobIteration") or {}).get("Index", 0))

    own = (task for task in tasks if task["ServiceID"] == service["ID"])
    found = [task for task in own if iteration(task) == iteration(service.get("JobStatus"))]
    return sorted(found, key=lambda task: task["Version"]["Index"])


def _last_tasks(tasks: Sequence[Json]) -> list[Json]:
    """Return the newest task of each slot or node where none is meant to run any more."""
    places = defaultdict(list)
    for task in tasks:
        places[task.get("Slot") or task.get("NodeID")].append(task)
    last = (held[-1] for held in places.values() if not any(map(_is_wanted, held)))
    return [task for task in last if task["DesiredState"] != "remove"]


def _wanted_count(service: Json, tasks: Sequence[Json]) -> int | None:
    mode = service["Spec"]["Mode"]
    if "Replicated" in mode:
        return int(mode["Replicated"].get("Replicas", 0))
    if "ReplicatedJob" in mode:
        return int(mode["ReplicatedJob"].get("TotalCompletions", 0))
    # Nodes that are down, drained or no longer fit have only old tasks.
    ended = (task for task in _last_tasks(tasks) if _state(task) in ("complete", *_FAILED))
    return len({task.get("NodeID") for task in (*filter(_is_wanted, tasks), *ended)}) or None


def has_failed_permanently(service: Json, tasks: Iterable[Json]) -> bool:
    """Whether tasks of a service have failed, and none runs or is going to."""
    own = _of_this_run(service, tasks)
    return not any(map(_is_wanted, own)) and any(_state(t) in _FAILED for t in _last_tasks(own))


class Readiness:
    """Follows the services of one deploy. Times are seconds on any steady clock."""

    def __init__(self, changed: Iterable[str], reason_of: Callable[[Json], str]) -> None:
        """`changed` has the names of the services that the deploy has created or updated.

        `reason_of` returns a line with the name and the error of a failed task.
        """
        self._changed, self._reason_of = set(changed), reason_of
        self._earlier: dict[str, set[str]] = {}  # ids of tasks that had ended before the deploy
        self._running: dict[str, tuple[set[str], float]] = {}
        self._failures: dict[str, dict[str, Json]] = defaultdict(dict)
        self._stuck_since: float | None = None

    def update(
        self, services: Sequence[Json], tasks: Sequence[Json], others: Sequence[Json], now: float
    ) -> dict[str, Status]:
        """Return the status of each service by name.

        `tasks` are those of the current specs. `others` are those of other specs: the old ones
        during an update, and the new ones after it was rolled back.
        """
        found = {
            service["Spec"]["Name"]: self._status(
                service, _of_this_run(service, tasks), _of_this_run(service, others), now
            )
            for service in services
        }
        awaited = {
            service["Spec"]["Name"]: _awaited(service, found[service["Spec"]["Name"]].text)
            for service in services
        }
        # A waiting service gets the state of the last service in its chain of dependencies.
        for name in awaited:
            chain = [name]
            while (other := awaited.get(chain[-1])) and other not in chain:
                chain.append(other)
            state = found[chain[-1]].state if chain[-1] in found else State.STUCK
            if len(chain) > 1 and found[name].state is State.STARTING:
                # A service that is ready but still awaited has ended, and will not become healthy.
                found[name] = Status(
                    State.STUCK if state is State.READY else state, found[name].text
                )
        return found

    def is_over(self, statuses: Iterable[Status], now: float) -> bool:
        """Whether waiting longer is of no use."""
        states = {status.state for status in statuses}
        if State.STARTING in states or State.STUCK not in states:
            self._stuck_since = None
            return State.STARTING not in states
        self._stuck_since = now if self._stuck_since is None else self._stuck_since
        return now - self._stuck_since >= STUCK_SECONDS

    def _status(self, service: Json, tasks: list[Json], others: list[Json], now: float) -> Status:
        name, update = service["Spec"]["Name"], service.get("UpdateStatus") or {}
        if is_scheduled(service):
            return Status(State.READY, waiting_text(service))
        if "JobStatus" in service and update.get("State") == "completed":
            is_restored = update.get("Message", "").startswith("restored")  # by `stack rollback`
            return Status(State.READY, update["Message"] if is_restored else "no longer scheduled")
        earlier = self._ended_earlier(service, [*tasks, *others])
        failures = self._failures[name]
        failures |= {t["ID"]: t for t in tasks if _state(t) in _FAILED and t["ID"] not in earlier}
        undone = update.get("State", "").startswith("rollback") and name in self._changed
        if undone or update.get("State") == "paused":
            return self._failed_update(service, tasks, others)
        job, wanted = "JobStatus" in service, _wanted_count(service, tasks)
        live = [task for task in tasks if _is_wanted(task)]
        last = _last_tasks([*tasks, *filter(_is_wanted, others)])
        running = {task["ID"] for task in live if _state(task) == "running"}
        restart = (service["Spec"]["TaskTemplate"].get("RestartPolicy") or {}).get(
            "Condition", "any"
        )
        finished = tasks if job else last if restart != "any" else []
        done = sum(_state(task) == "complete" for task in finished)
        count = done if job else done + len(running)
        text = f"{count}/{wanted or 0} {'complete' if job or (done and not live) else 'running'}"
        if old := 0 if job else sum(map(_is_serving, others)):
            text = f"{old + len(running)} running, {count}/{wanted or old} updated"
        updating = not job and update.get("State") == "updating"
        if wanted is not None and count >= wanted and not updating:
            if job or self._is_stable(service, running, now):
                return Status(State.READY, text)
            status = Status(State.STARTING, f"{text}, verifying")
        else:
            self._running.pop(name, None)
            status = _waiting(text, live, wanted, update if updating else None)
            if (ended := [t for t in last if _state(t) in _FAILED]) and len(live) < (wanted or 0):
                # Jobs get their next task a moment later; services get it in the same step.
                state = State.FAILED if restart == "none" else State.STUCK
                return Status(state, self._reason_of(ended[-1]), ended[-1])
        if len(failures) >= FAILURES_MAX:
            *_, failed = failures.values()
            return Status(State.STUCK, self._reason_of(failed), failed)
        completed = sum(_state(t) == "complete" and t["ID"] not in earlier for t in tasks)
        if completed >= FAILURES_MAX and not job:
            return Status(State.STUCK, 'its tasks end and are started again: set restart: "no"')
        return status

    def _ended_earlier(self, service: Json, tasks: list[Json]) -> set[str]:
        """Return the ids of the service's tasks that had ended before this deploy.

        The first poll decides. All times are the leader's, so the client's clock does not matter.
        """
        name = service["Spec"]["Name"]
        if name not in self._earlier:
            began = _time(service.get("UpdateStatus") or {}, "StartedAt")
            began = began or _time(service, "UpdatedAt")
            self._earlier[name] = {
                task["ID"]
                for task in tasks
                if _state(task) in ("complete", *_FAILED)
                and (name not in self._changed or _time(task, "UpdatedAt") < began)
            }
        return self._earlier[name]

    def _failed_update(self, service: Json, tasks: list[Json], others: list[Json]) -> Status:
        """Return the status of a service whose update was paused or rolled back, with the cause."""
        name, update = service["Spec"]["Name"], service["UpdateStatus"]
        message, blamed = split_cause(update.get("Message", "update paused"))
        text = _ROLLBACKS.get(update["State"], message)
        text += f" ({sum(map(_is_serving, (*tasks, *others)))} running)"
        known = self._failures[name] | {task["ID"]: task for task in (*others, *tasks)}
        ended = [task for task in known.values() if _state(task) in ("complete", *_FAILED)]
        recent = [task for task in ended if task["ID"] not in self._earlier[name]]
        task = known.get(blamed) or max(recent, key=lambda t: t["Version"]["Index"], default=None)
        return Status(State.FAILED, f"{text}: {self._reason_of(task)}" if task else text, task)

    def _is_stable(self, service: Json, running: set[str], now: float) -> bool:
        name = service["Spec"]["Name"]
        if not running or (name not in self._changed and not self._failures[name]):
            return True
        known, since = self._running.get(name, (set(), now))
        self._running[name] = running, since if running <= known else now
        monitor = (service["Spec"].get("UpdateConfig") or {}).get("Monitor", 0) / SECOND
        return now - self._running[name][1] >= min(monitor or MONITOR_SECONDS, MONITOR_SECONDS)


def _waiting(text: str, live: Sequence[Json], wanted: int | None, update: Json | None) -> Status:
    if update is not None and not any(task["Status"].get("Err") for task in live):
        awaited = update.get("Message", "").partition("; ")[2]
        return Status(State.STARTING, f"{text}, {awaited or 'update in progress'}")
    if wanted is None:
        return Status(State.STUCK, "no node is available that meets its constraints")
    slow = [task for task in live if _state(task) != "running"]
    errors = [task["Status"]["Err"] for task in slow if task["Status"].get("Err")]
    if not errors:
        return Status(State.STARTING, f"{text}, {_state(slow[0])}" if slow else text)
    waits = len(errors) < len(slow) or errors[0].startswith("waiting for ")
    return Status(State.STARTING if waits else State.STUCK, f"{text}, {errors[0]}")


def _awaited(service: Json, text: str) -> str:
    """Return the name of the dependency that a status text names, or ""."""
    labels = service["Spec"]["Labels"]
    prefix = f"{labels.get(NAMESPACE_LABEL)}_"
    names = (dependency.service for dependency in dependencies_of(labels))
    return next((n for n in names if f"waiting for {n.removeprefix(prefix)} to " in text), "")
