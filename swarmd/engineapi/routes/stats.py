"""GET /swarmd/stats: the current CPU and memory usage of nodes and tasks. A swarmd extension."""

from __future__ import annotations

from typing import Any

from aiohttp import web

from swarmd import api
from swarmd.base.errors import Unimplemented
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.lookups import NODE, SERVICE, find
from swarmd.engineapi.routes import Table

STOCK_LEADER = (
    "stats need a leader that runs this version of swarmd, and the leader is a Docker Engine or "
    "an older swarmd: use `docker stats` on the nodes"
)


async def stats(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the usage of all nodes and tasks, optionally filtered by `?service=` and `?node=`.

    See docs/reference/exec.md. Raises `HTTPError` (501) under a Docker Engine leader.
    """
    control, query = context.control(), call.query
    services = [(await find(control, SERVICE, name)).id for name in query.getall("service", ())]
    nodes = [(await find(control, NODE, name)).id for name in query.getall("node", ())]
    try:
        response = await control.get_stats(service_ids=services, node_ids=nodes)
    except Unimplemented:
        raise HTTPError(501, STOCK_LEADER) from None
    return call.replies.json(
        {
            "Nodes": [_node(node) for node in response.nodes],
            "Tasks": [_task(task, node) for node in response.nodes for task in node.tasks],
        }
    )


def _node(node: api.NodeStats) -> dict[str, Any]:
    return {
        "ID": node.node_id,
        "Hostname": node.hostname,
        **({} if node.error else _usage(node.usage)),
        "Capacity": _usage(node.capacity),
        "Error": node.error,
    }


def _task(task: api.TaskStats, node: api.NodeStats) -> dict[str, Any]:
    return {
        "ID": task.task_id,
        "Name": task.name,
        "ServiceID": task.service_id,
        "NodeID": node.node_id,
        **_usage(task.usage),
        "Limits": _usage(task.limits),
        "Pids": task.usage.pids,
    }


def _usage(usage: api.Usage) -> dict[str, int]:
    return {"NanoCPUs": usage.nano_cpus, "MemoryBytes": usage.memory_bytes}


ROUTES: Table = {("GET", "/swarmd/stats"): stats}
