"""The group `swarmctl service`."""

from __future__ import annotations

from swarmctl.clickext import Group
from swarmctl.commands.moves import rebalance
from swarmctl.commands.service import inspect, listing, logs, manage

service = Group(
    "service",
    [
        inspect.inspect,
        listing.ls,
        listing.ps,
        logs.logs,
        manage.create,
        manage.rm,
        manage.rollback,
        manage.run,
        manage.scale,
        manage.update,
        rebalance,
    ],
    help="Manage Swarm services.",
)
