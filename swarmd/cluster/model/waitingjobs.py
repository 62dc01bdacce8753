"""Keeps Docker Engine managers apart from the jobs that they would run unasked. Pure.

Any manager may become the leader, and SwarmKit creates tasks for every job that lacks completed
ones. See docs/decisions/0090-scheduled-jobs.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.base.errors import FailedPrecondition
from swarmd.cluster.model.nodes import is_docker_engine, swarmd_version
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.model.schedules import is_waiting_job, was_restored

_RISK = "a Docker Engine that becomes the leader would run {} at once"


def would_run_unasked(service: api.Service) -> bool:
    """True for a job that waits for its next run, but would get tasks from a Docker Engine."""
    spec = service.spec
    has_work = spec.HasField("global_job") or spec.replicated_job.total_completions > 0
    return has_work and is_waiting_job(service)


def check_job(service: api.Service, nodes: Iterable[api.Node], members: Iterable[Member]) -> None:
    """Raise `FailedPrecondition` for a job that `would_run_unasked`, if Docker could lead."""
    followers = {member.node_id for member in members if not member.leader}
    managers = [
        node
        for node in nodes
        # A member that has only just joined has not yet said what it runs.
        if (node.id in followers and not swarmd_version(node))
        or (is_docker_engine(node) and _is_promoted(node))
    ]
    if managers:
        way_out = "Roll back with --run-jobs" if was_restored(service) else "Use a replicated job"
        risk = _RISK.format(f"the global job {service.spec.annotations.name}")
        raise FailedPrecondition(f"{risk}. {way_out}, or {_demotion(managers)}")


def check_docker_manager(services: Iterable[api.Service]) -> None:
    """Raise `FailedPrecondition` if a Docker Engine must not become a manager of `services`."""
    if risk := _risk(services):
        raise FailedPrecondition(
            f"{risk}. Use this node as a worker, run swarmd on it, or remove those jobs first"
        )


def conflict_warnings(services: Iterable[api.Service], nodes: Iterable[api.Node]) -> list[str]:
    """Return a warning if a swarm has both, since only current swarmd leaders refuse that.

    `nodes` have their `manager_status`, as the control API lists them.
    """
    managers = [n for n in nodes if n.HasField("manager_status") and is_docker_engine(n)]
    risk = _risk(services) if managers else ""
    return [f"WARNING: {risk}. Remove those jobs, or {_demotion(managers)}"] if risk else []


def _is_promoted(node: api.Node) -> bool:
    """A node whose join as a manager was refused keeps that role, but is not ready."""
    is_ready = node.status.state == api.NodeStatus.State.READY
    return is_ready and node.spec.desired_role == api.NodeRole.MANAGER


def _risk(services: Iterable[api.Service]) -> str:
    names = sorted(job.spec.annotations.name for job in services if would_run_unasked(job))
    return _RISK.format(f"the waiting jobs ({', '.join(names)})") if names else ""


def _demotion(managers: Iterable[api.Node]) -> str:
    names = " ".join(sorted(node.description.hostname or node.id for node in managers))
    return f"demote the managers that are not known to run swarmd: `swarmctl node demote {names}`"
