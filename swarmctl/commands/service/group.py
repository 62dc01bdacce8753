"""The group `swarmctl service`."""

from __future__ import annotations

from swarmctl.clickext import Group

service = Group(
    "service",
    lazy={
        "create": "swarmctl.commands.service.manage:create",
        "inspect": "swarmctl.commands.service.inspect:inspect",
        "logs": "swarmctl.commands.service.logs:logs",
        "ls": "swarmctl.commands.service.listing:ls",
        "ps": "swarmctl.commands.service.listing:ps",
        "rebalance": "swarmctl.commands.moves:rebalance",
        "rm": "swarmctl.commands.service.manage:rm",
        "rollback": "swarmctl.commands.service.manage:rollback",
        "run": "swarmctl.commands.service.manage:run",
        "scale": "swarmctl.commands.service.manage:scale",
        "update": "swarmctl.commands.service.manage:update",
    },
    help="Manage Swarm services.",
)
