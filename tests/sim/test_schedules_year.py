"""A year of schedules, with daylight saving time, changes of leader and clocks that jump.

The shipped `cron` and `orchestrator` loops plan on one store. Time moves from one of their timers
to the next, and tasks complete at once. The expected times are computed without cronsim.
"""

from __future__ import annotations

import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from zoneinfo import ZoneInfo

import pytest

from swarmd import api
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.base.schedule import TIMEZONE_LABEL
from swarmd.cluster.controllers.cron import CronController
from swarmd.cluster.model import schedules
from swarmd.cluster.orchestrator import Orchestrator
from swarmd.cluster.planning import Delete, Plan, PlanContext, Update, make_where_possible
from swarmd.cluster.store import Store, edit

HOUR, DAY = 3600, 86400
BEGIN = datetime(2027, 1, 1, 12, tzinfo=UTC).timestamp()
END = BEGIN + 365 * DAY
# Each time of day is skipped once a year, and repeated once a year.
DAILY = [
    ("Europe/Berlin", 2, 30),
    ("America/New_York", 1, 30),
    ("America/New_York", 2, 0),
    ("America/Santiago", 0, 0),
    ("Australia/Lord_Howe", 2, 15),
]
JUMPS_SECONDS = (2, 90, HOUR, 5 * HOUR, 3 * DAY, 400 * DAY)


class Year:
    """One scheduled job, and the clock of whoever leads."""

    def __init__(self, expression: str, zone: str) -> None:
        self.now = BEGIN
        self.starts: list[tuple[float, float]] = []  # the time that it is for, and the clock
        self.tasks: Counter[int] = Counter()  # by iteration
        self._store, self._numbers = Store(), count(1)
        job = api.Service(id="job")
        job.spec.annotations.labels.update({SCHEDULE_LABEL: expression, TIMEZONE_LABEL: zone})
        job.spec.replicated_job.max_concurrent = job.spec.replicated_job.total_completions = 1
        job.job_status.SetInParent()
        tx = self._store.begin(next(self._numbers), self.now)
        tx.create(job)
        self._store.commit(tx, next(self._numbers))

    def plan(self, skew: float = 0.0) -> Plan:
        return CronController().plan(self._store.view(), "job", self._context(skew))

    def _context(self, skew: float = 0.0) -> PlanContext:
        return PlanContext(self.now + skew, lambda: f"id{next(self._numbers)}")

    def commit(self, plan: Plan) -> None:
        tx = self._store.begin(next(self._numbers), self.now)
        make_where_possible(plan.changes, tx)
        if any(isinstance(event.object, api.Service) for event in tx.events):
            run = schedules.history_of(tx, "job").runs[0]
            assert run.scheduled_at is not None
            self.starts.append((run.scheduled_at, run.started_at))
        if tx.actions:
            self._store.commit(tx, next(self._numbers))

    def settle(self) -> float:
        """Plan until nothing is left to do. Returns the time of the next plan."""
        while True:
            plan = self.plan()
            self.commit(plan)
            self.commit(Orchestrator().plan(self._store.view(), "job", self._context()))
            if not self._complete_tasks() and not plan.acts:
                assert plan.wake_at is not None and plan.wake_at > self.now
                return plan.wake_at

    def _complete_tasks(self) -> bool:
        changes: list[Update | Delete] = []
        tasks = self._store.view().all(api.Task)
        for task in map(edit, tasks):
            if task.status.state != api.TaskState.COMPLETE:
                task.status.state = api.TaskState.COMPLETE
                self.tasks[task.job_iteration.index] += 1
                changes.append(Update(task))
            elif len(tasks) > 1:
                changes.append(Delete(api.Task, task.id, task.meta.version.index))
        self.commit(Plan(tuple(changes)))
        return bool(changes)

    def lead_for(self, seconds: float) -> None:
        end = self.now + seconds
        while (due := self.settle()) <= end:
            self.now = due
        self.now = end


def daily_times(zone: str, hour: int, minute: int, start: float, end: float) -> set[float]:
    """Return for each day the first moment at which the local clock shows that time or a later."""
    local, found = partial(datetime.fromtimestamp, tz=ZoneInfo(zone)), set()
    for days in range(-1, int((end - start) / DAY) + 2):
        wanted = local(start).replace(hour=hour, minute=minute, second=0, microsecond=0)
        wanted += timedelta(days=days)
        quarters = (wanted.timestamp() + 900 * step for step in range(-4, 1))
        found.add(next(at for at in quarters if local(at) >= wanted))
    return {at for at in found if start < at <= end}


@pytest.mark.parametrize(("zone", "hour", "minute"), DAILY)
def test_each_day_of_a_year_has_one_run(zone: str, hour: int, minute: int) -> None:
    year = Year(f"{minute} {hour} * * *", zone)
    year.lead_for(END - BEGIN)
    assert year.starts == [(at, at) for at in sorted(daily_times(zone, hour, minute, BEGIN, END))]
    assert len(year.starts) == 365


@pytest.mark.parametrize("seed", range(10))
def test_no_time_has_two_runs_whatever_leaders_and_clocks_do(seed: int) -> None:
    chance, daily = random.Random(seed), DAILY[seed % len(DAILY)]
    zone, hour, minute = daily
    year, reached = Year(f"{minute} {hour} * * *", zone), set[float]()

    def lead_for(seconds: float) -> None:
        reached.update(daily_times(*daily, year.now, year.now + seconds))
        year.lead_for(seconds)

    while year.now < END:
        lead_for(chance.uniform(0, 6 * DAY))
        year.now = year.settle() + chance.choice((-1, 0, 0.5, 60))  # trouble comes at a run's time
        match chance.choice(("failover", "two leaders", "outage", "jump")):
            case "failover":  # the last plan is committed or lost; the next clock differs
                if chance.random() < 0.5:
                    year.commit(year.plan())
                year.now += chance.uniform(-5, 5)
            case "two leaders":
                for plan in [year.plan(), year.plan(skew=chance.uniform(-5, 5))]:
                    year.commit(plan)
            case "outage":
                year.now += chance.choice((30, HOUR / 2, 2 * HOUR, 2 * DAY))
            case _:  # the clock is wrong for a while, and is then set right
                year.settle()
                error = chance.choice(JUMPS_SECONDS) * chance.choice((-1, 1))
                year.now += error
                year.lead_for(chance.uniform(0, 2 * DAY))
                year.now -= error
    year.settle()
    times = Counter(time for time, _ in year.starts)
    assert max(times.values()) == 1
    assert times.keys() <= daily_times(*daily, BEGIN - 410 * DAY, END + 420 * DAY)
    assert all(0 <= started - time <= HOUR for time, started in year.starts)
    assert year.tasks == Counter(range(1, len(year.starts) + 1))
    assert len(reached) > 150
    assert reached <= times.keys(), "with a leader and a right clock, no time is left out"
