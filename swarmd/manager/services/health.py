"""The service Health: before managers trust a new member, they call it and ask here.

`Raft` is ready once this manager accepts Raft messages. The empty name stands for the server
itself, which is ready if it responds. A manager that knows the name `swarmd.join-token` accepts
join tokens with limits; SwarmKit managers refuse them. One that knows `swarmd.rebalance` moves
tasks for drains and rebalances, one that knows `swarmd.schedule` starts the runs of jobs, and one
that knows `swarmd.revision` judges the revisions of stacks.

See docs/reference/protocol.md#members.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import NotFound

UNKNOWN_SERVICE = "unknown service"


class HealthService:
    """Tells whether each named service is ready."""

    SERVICE = "docker.swarmkit.v1.Health"

    def __init__(self, *names: str) -> None:
        """`names`: the known services. None of them is ready yet."""
        self._serving = dict.fromkeys(names, False)

    def set(self, name: str, serving: bool) -> None:
        """Note whether the service `name` is ready."""
        self._serving[name] = serving

    async def check(self, request: api.HealthCheckRequest, peer: object) -> api.HealthCheckResponse:
        """Return whether a service is ready. Raises NotFound for an unknown name."""
        name = request.service
        if name and name not in self._serving:
            raise NotFound(UNKNOWN_SERVICE)
        serving = not name or self._serving[name]
        return api.HealthCheckResponse(
            status=api.HealthCheckResponse.SERVING
            if serving
            else api.HealthCheckResponse.NOT_SERVING
        )
