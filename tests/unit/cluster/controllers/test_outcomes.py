"""The outcome of a revision whose task gets no node from the scheduler."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.labels import DEPENDS_ON_LABEL
from swarmd.cluster.controllers.releases.outcomes import STUCK_SECONDS, judged
from swarmd.cluster.model.revisions import Outcome, Revision, pack, recorded_spec
from swarmd.cluster.orchestrator.tasks import task_template
from swarmd.cluster.scheduler import Scheduler
from tests.harness.services.planners import settle, store_of

NOW = 1000.0


@pytest.mark.parametrize(
    ("labels", "outcome"),
    [({DEPENDS_ON_LABEL: "db"}, Outcome.DEPLOYING), ({}, Outcome.FAILED)],
    ids=["waits for a dependency", "fits no node"],
)
def test_an_unplaced_task_fails_a_revision_unless_it_waits_for_another(
    labels: dict[str, str], outcome: Outcome
) -> None:
    service = api.Service(id="web")
    service.spec.annotations.CopyFrom(api.Annotations(name="web", labels=labels))
    service.spec.task.container.image = "web:1"
    service.spec.replicated.replicas = 1
    task = task_template(service, None, NOW)
    task.id, task.slot = "task", 1
    task.status.state, task.desired_state = api.TaskState.PENDING, api.TaskState.RUNNING
    store = store_of(service, task)
    settle(Scheduler(), store, now=NOW)

    view = store.view()
    assert view.all(api.Task)[0].status.err
    specs = pack({"web": recorded_spec(service.spec, view.get)})
    revision = Revision("shop", 1, NOW, "admin", "deploy", specs)
    assert judged(view, revision, NOW + STUCK_SECONDS).outcome is outcome
