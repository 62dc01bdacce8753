"""A job that waits for its next run is never left to a Docker Engine leader, which would run it."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.errors import FailedPrecondition
from swarmd.base.labels import SCHEDULE_LABEL, SKIP_RUN_LABEL
from swarmd.cluster.model.jobs import job_size
from swarmd.cluster.model.nodes import VERSION_LABEL
from swarmd.cluster.model.revisions import recorded_spec
from swarmd.cluster.model.schedules import is_waiting_job
from swarmd.cluster.store import edit
from tests.harness.manager.controlapi import PEER, ControlHarness, FakeMember, a_service_spec
from tests.harness.manager.controlservices import create, refused, update, update_of, update_refused

SCHEDULED, RESTORED = {SCHEDULE_LABEL: "@yearly"}, {SKIP_RUN_LABEL: "true"}
WAITING = pytest.mark.parametrize("labels", [SCHEDULED, RESTORED], ids=["scheduled", "restored"])


def global_job(labels: dict[str, str]) -> api.ServiceSpec:
    spec = a_service_spec("sweep", global_job=api.GlobalJob())
    spec.annotations.labels.update(labels)
    return spec


def add_node(harness: ControlHarness, traits: str) -> api.Node:
    node = api.Node(id="other")
    if "docker" in traits:
        node.description.engine.engine_version = "26.1.5"
    if "swarmd" in traits:
        node.description.engine.labels[VERSION_LABEL] = "0.2.0"
    if "manager" in traits:
        node.spec.desired_role = api.NodeRole.MANAGER
    if "ready" in traits:
        node.status.state = api.NodeStatus.State.READY
    if "member" in traits:
        harness.membership.listed.append(FakeMember(2, node.id))
    return harness.add(node)


@WAITING
@pytest.mark.parametrize(
    "traits",
    [
        "docker manager member ready",
        "docker manager member",  # down
        "docker manager ready",  # being promoted
        "docker member ready",  # being demoted
        "manager member",  # has just joined
    ],
)
async def test_global_job_cannot_wait_where_a_docker_engine_may_lead(
    labels: dict[str, str], traits: str
) -> None:
    harness = ControlHarness()
    add_node(harness, traits)
    error = await refused(harness, global_job(labels))
    assert "the global job sweep at once" in error[1] and "node demote other" in error[1]
    request = update_of(harness, (await create(harness, global_job({}))).id)
    request.spec.annotations.labels.update(labels)
    assert await update_refused(harness, request) == error


@pytest.mark.parametrize(
    "traits", ["swarmd manager member ready", "docker ready", "docker manager"]
)
async def test_global_job_waits_beside_other_nodes(traits: str) -> None:
    harness = ControlHarness()
    add_node(harness, traits)
    assert await create(harness, global_job(SCHEDULED))


@WAITING
async def test_docker_engine_is_promoted_only_without_waiting_jobs(labels: dict[str, str]) -> None:
    harness = ControlHarness()
    node, job = add_node(harness, "docker ready"), await create(harness, global_job(labels))
    spec = api.NodeSpec(desired_role=api.NodeRole.MANAGER)
    promotion = api.UpdateNodeRequest(node_id=node.id, node_version=node.meta.version, spec=spec)
    with pytest.raises(FailedPrecondition, match=r"waiting jobs \(sweep\)"):
        await harness.control.update_node(promotion, PEER)
    await harness.control.remove_service(api.RemoveServiceRequest(service_id=job.id), PEER)
    await harness.control.update_node(promotion, PEER)


@pytest.mark.parametrize(
    ("before", "after"), [({}, RESTORED), (RESTORED, RESTORED), (SCHEDULED, {})], ids=str
)
async def test_replicated_job_has_no_completions_while_it_waits(
    before: dict[str, str], after: dict[str, str]
) -> None:
    def job(labels: dict[str, str]) -> api.ServiceSpec:
        size = api.ReplicatedJob(max_concurrent=2, total_completions=3)
        spec = a_service_spec("migrate", replicated_job=size)
        spec.annotations.labels.update(labels)
        return spec

    async def update_to(labels: dict[str, str]) -> api.Service:
        request = update_of(harness, created.id)
        request.spec.CopyFrom(job(labels))
        return await update(harness, request)

    harness = ControlHarness()
    add_node(harness, "docker manager member ready")
    created = await create(harness, job(before))
    waiting = await update_to(after)
    assert (waiting.spec.replicated_job.total_completions, job_size(waiting.spec)) == (0, (2, 3))
    assert recorded_spec(waiting.spec, harness.store.view().get) == job({})
    running = await update_to({})
    assert (running.spec, running.spec_version) == (job({}), waiting.spec_version)


async def test_job_that_a_docker_engine_updated_without_a_run_waits_for_its_next_update() -> None:
    harness = ControlHarness()
    spec = a_service_spec("migrate", replicated_job=api.ReplicatedJob(total_completions=1))
    spec.annotations.labels.update(RESTORED)
    job = edit(await create(harness, spec))
    job.ClearField("update_status")  # as SwarmKit does with each update
    assert is_waiting_job(harness.committer.write(lambda tx: tx.update(job)))
    assert not is_waiting_job(await update(harness, update_of(harness, job.id)))
