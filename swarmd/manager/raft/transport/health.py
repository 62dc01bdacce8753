"""Asks another manager whether it serves Raft, before it counts as reachable."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.transport.rpc.peer import RpcClient

_Status = api.HealthCheckResponse.ServingStatus
# gRPC's standard health protocol has one more status value than SwarmKit's.
_NAMES: dict[int, str] = {number: name for name, number in _Status.items()}


async def check_health(client: RpcClient, timeout: float) -> None:
    """Return if the manager behind `client` serves Raft; raises `SwarmError` if not.

    `timeout` is in seconds.
    """
    request = api.HealthCheckRequest(service="Raft")
    response = await client.unary("Health/Check", request, timeout=timeout)
    if response.status != _Status.SERVING:
        raise SwarmError(
            f"health check returned status {_NAMES.get(response.status, response.status)}"
        )
