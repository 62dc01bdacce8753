"""Which old versions of secrets and configs the leader removes, and when."""

from __future__ import annotations

from operator import methodcaller
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import Conflict
from swarmd.base.labels import NAMESPACE_LABEL, VERSION_OF_LABEL
from swarmd.cluster.controllers.releases.versions import ALL, UNUSED_SECONDS, VersionReaper
from swarmd.cluster.planning import Plan
from swarmd.cluster.store import Store
from swarmd.manager.leader.loops import control_loops
from tests.harness.services.planners import (
    StoreCommitter,
    a_context,
    carry_out,
    plan_twice,
    store_of,
)

KINDS = pytest.mark.parametrize("kind", [api.Secret, api.Config])
OF_DB = {VERSION_OF_LABEL: "db"}


def add(store: Store, *objects: Any) -> Store:
    """Create the objects one after the other."""
    committer = StoreCommitter(store)
    committer.version += 2 * len(store.view().all(api.Secret) or store.view().all(api.Config))
    for each in objects:
        committer.now(methodcaller("create", each))
    return store


def versions(kind: Any, labels_by_name: dict[str, dict[str, str]]) -> Store:
    """Return a store with these secrets or configs, the oldest first. Their ids are their names."""
    named = (api.Annotations(name=name, labels=labels) for name, labels in labels_by_name.items())
    return add(store_of(), *(kind(id=each.name, spec={"annotations": each}) for each in named))


def using(kind: Any, id: str) -> api.TaskSpec:
    spec = api.TaskSpec()
    if kind is api.Secret:
        spec.container.secrets.add(secret_id=id)
    else:
        spec.container.configs.add(config_id=id)
    return spec


def service(field: str, task: api.TaskSpec) -> api.Service:
    made = api.Service(id="s", spec=api.ServiceSpec(annotations=api.Annotations(name="web")))
    getattr(made, field).task.CopyFrom(task)
    return made


def plan_after_the_wait(store: Store) -> Plan:
    first = plan_twice(VersionReaper(), store, ALL, a_context(100))
    assert not first.changes and first.wake_at in (None, 100 + UNUSED_SECONDS)
    return plan_twice(VersionReaper(), store, ALL, a_context(first.wake_at or 100, memo=first.memo))


def test_a_leader_runs_the_loop() -> None:
    assert VersionReaper in map(type, control_loops(list))


@KINDS
@pytest.mark.parametrize(
    ("stored", "left"),
    [
        ({"db": {}, "db.v2": OF_DB, "db.v10": OF_DB}, {"db.v10"}),
        ({"db": {}, "db.v2": {}}, {"db", "db.v2"}),  # only named alike
        ({"db": {}, "db.v2": OF_DB | {NAMESPACE_LABEL: "sly"}}, {"db", "db.v2"}),
        ({"db.v3": OF_DB, "db": {}}, {"db", "db.v3"}),  # the name was given again
        ({"db.v3": OF_DB, "db.v2": OF_DB}, {"db.v2", "db.v3"}),  # a clock was wrong
    ],
)
def test_only_superseded_versions_go(kind: Any, stored: dict[str, Any], left: set[str]) -> None:
    store = versions(kind, stored)
    carry_out(store, plan_after_the_wait(store))
    assert {each.id for each in store.view().all(kind)} == left


@KINDS
@pytest.mark.parametrize("user", ["spec", "previous_spec", "task"])
def test_a_version_stays_while_it_is_needed(kind: Any, user: str) -> None:
    spec = using(kind, "db")
    needs = api.Task(id="t", spec=spec) if user == "task" else service(user, spec)
    plan = plan_after_the_wait(add(versions(kind, {"db": {}, "db.v2": OF_DB}), needs))
    assert not plan.changes
    assert (plan.wake_at is not None) == (user == "task"), "the end of a task causes no plan"


@KINDS
def test_a_version_stays_if_a_service_takes_it_after_the_plan(kind: Any) -> None:
    store = versions(kind, {"db": {}, "db.v2": OF_DB})
    plan = plan_after_the_wait(store)
    with pytest.raises(Conflict):
        carry_out(add(store, service("spec", using(kind, "db"))), plan)
