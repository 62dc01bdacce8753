"""Limits how many addresses the tasks of a service can hold while they have no node.

Docker Engine managers expect a task to have its addresses before it is scheduled. So tasks beyond
the limit stay in the state NEW, from which both swarmd and Docker Engine can continue.
"""

from __future__ import annotations

from collections import Counter

from swarmd import api
from swarmd.cluster.allocator.reservations import Reservations
from swarmd.cluster.store import View
from swarmd.cluster.store.kinds import number

# This many unplaced tasks may always hold addresses, so that a few tasks which wait for particular
# nodes do not block the others.
UNPLACED_MIN = 8
# Beyond that minimum, a service's unplaced tasks may hold one address per this many free ones.
FREE_PER_UNPLACED = 8
WAITING = "gets its addresses when the service's pending tasks have found a node"


class Backlog:
    """The tasks with addresses and without a node, during one plan.

    Each version of a service counts by itself, so that an update can replace tasks that are stuck.
    """

    def __init__(self, view: View, reservations: Reservations) -> None:
        self._reservations = reservations
        self._counts: Counter[tuple[str, int]] = Counter()
        self._networks: dict[tuple[str, int], list[str]] = {}
        self._stuck: set[tuple[str, int]] = set()
        for task in view.by(api.Task, "waiting", number(api.TaskState.PENDING)):
            self.add(task)

    def add(self, task: api.Task) -> None:
        """Count a pending task."""
        if task.service_id and not task.node_id and task.networks:
            version = _version(task)
            self._counts[version] += 1
            if version not in self._networks:
                self._networks[version] = [use.network.id for use in task.networks if use.addresses]
            if task.status.err:
                self._stuck.add(version)

    def must_wait(self, task: api.Task) -> bool:
        """True if a new task gets no addresses yet."""
        count = self._counts[_version(task)]
        return count >= UNPLACED_MIN and any(
            count * FREE_PER_UNPLACED > self._reservations.free_addresses(network_id)
            for network_id in self._networks[_version(task)]
        )

    def reason(self, task: api.Task) -> str:
        """Return the error for a task that must wait, or "" if the scheduler is only lagging."""
        return WAITING if _version(task) in self._stuck else ""


def _version(task: api.Task) -> tuple[str, int]:
    return task.service_id, task.spec_version.index
