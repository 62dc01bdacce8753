"""Wait for the services of a deploy, and show their progress."""

from __future__ import annotations

import sys
import time
from collections.abc import Collection
from functools import partial
from typing import NamedTuple

from swarmctl.client import Client
from swarmctl.commands.service.task_failure import reason_of, with_log
from swarmctl.commands.task_table import Names
from swarmctl.options import filter_query
from swarmctl.progress import ProgressLines
from swarmctl.stack.compose import Json
from swarmctl.stack.convert import Stack
from swarmctl.stack.readiness import Readiness, State, Status
from swarmd.base.labels import NAMESPACE_LABEL

POLL_SECONDS = 0.3


class Outcome(NamedTuple):
    """Which services of a deploy have come up. Names are the full ones, such as `shop_web`."""

    ready: list[str]
    failed: dict[str, str]  # the reason by name; it may have several lines

    def failure_lines(self) -> list[str]:
        """Return a message for each service that did not come up."""
        return [f"service {name} did not come up: {text}" for name, text in self.failed.items()]


def wait(
    client: Client, stack: Stack, changed: Collection[str], *, quiet: bool, timeout_seconds: float
) -> Outcome:
    """Show each service's progress until all are ready, or waiting longer is of no use.

    `changed` has the names of the services that the deploy wrote. A timeout of 0 is none.
    """
    names = {spec["Name"] for spec in stack.services.values()}
    label = ("label", f"{NAMESPACE_LABEL}={stack.name}")
    progress = ProgressLines(sys.stdout, quiet=quiet)
    readiness = Readiness(changed, partial(reason_of, names=Names(client, resolve=True)))
    shown: dict[str, Status] = {}
    start = time.monotonic()
    while True:
        listed = client.get("/services", filter_query([label])).json() or []
        services = [service for service in listed if service["Spec"]["Name"] in names]
        tasks = client.get("/tasks", filter_query([label, ("_up-to-date", "true")])).json() or []
        tasks, others = _with_other_tasks(client, services, tasks, changed)
        now = time.monotonic()
        statuses = dict.fromkeys(sorted(names), Status(State.FAILED, "the service was removed"))
        statuses |= readiness.update(services, tasks, others, now)
        for name, status in statuses.items():
            if name not in shown or shown[name].text != status.text:
                progress.line(name, status.text)
        shown = statuses
        if readiness.is_over(statuses.values(), now) or 0 < timeout_seconds <= now - start:
            break
        time.sleep(POLL_SECONDS)
    return Outcome(
        [name for name, status in shown.items() if status.state is State.READY],
        {
            name: with_log(client, status.text, status.task)
            for name, status in shown.items()
            if status.state is not State.READY
        },
    )


def _with_other_tasks(
    client: Client, services: list[Json], up_to_date: list[Json], changed: Collection[str]
) -> tuple[list[Json], list[Json]]:
    """Return the tasks that have their service's spec, and the others of the changed services.

    A service's states come from one response. Otherwise a slot whose new task takes over between
    two requests would seem to have no running task.
    """
    chosen = [
        ("service", service["ID"])
        for service in services
        if service["Spec"]["Name"] in changed
        and service.keys() & {"PreviousSpec", "UpdateStatus"}
        and (service.get("UpdateStatus") or {}).get("State") != "completed"
    ]
    tasks = client.get("/tasks", filter_query(chosen)).json() or [] if chosen else []
    others = {task["ID"]: task for task in tasks}
    current = [others.pop(task["ID"], task) for task in up_to_date]
    return current, list(others.values())
