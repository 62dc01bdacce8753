"""The metrics of services for Prometheus."""

from __future__ import annotations

from swarmd import api
from swarmd.daemon.collector import replicas, waiting
from tests.harness.manager.controlapi import a_service_spec
from tests.harness.services.planners import store_of

STATE = api.TaskState


def a_task(id: str, state: api.TaskState, err: str = "") -> api.Task:
    status = api.TaskStatus(state=state, err=err)
    return api.Task(id=id, service_id="s1", desired_state=STATE.RUNNING, status=status)


def test_services_and_waiting_tasks_are_counted() -> None:
    spec = a_service_spec("web")
    spec.replicated.replicas = 5
    view = store_of(
        api.Service(id="s1", spec=spec),
        a_task("t1", STATE.RUNNING),
        a_task("t2", STATE.PENDING, "no suitable node (insufficient resources on 2 nodes)"),
        a_task("t3", STATE.PENDING, "no suitable node (insufficient resources on 1 node)"),
        a_task("t4", STATE.NEW),
    ).view()
    told = {tuple(sample.labels.values()): sample.value for sample in replicas(view).samples}
    assert told == {("web", "desired"): 5, ("web", "running"): 1}
    told = {sample.labels["reason"]: sample.value for sample in waiting(view).samples}
    assert told == {"no suitable node (insufficient resources on N)": 2, "none yet": 1}
