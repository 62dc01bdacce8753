"""The restricted profile: what a manager stores, and what a node refuses to run."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL, PROFILE_LABEL
from swarmd.cluster.access.profile import losses, restrict, violation
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.executor.privileges import check_profile

OWN = {NAMESPACE_LABEL: "a"}
NETWORKS = {
    name: api.Network(id=name, spec={"annotations": {"name": name, "labels": labels}})
    for name, labels in {"own": OWN, "other": {NAMESPACE_LABEL: "b"}, "proxy": {}}.items()
}
BIND_FLAGS = ("nonrecursive", "createmountpoint", "readonlynonrecursive", "readonlyforcerecursive")
CAPABILITIES = st.lists(st.sampled_from(["ALL", "net_raw", "CAP_NET_RAW", "Cap_Net_Raw", "KILL"]))
BIND_OPTIONS = st.fixed_dictionaries(
    {}, optional={"propagation": st.integers(0, 5), **dict.fromkeys(BIND_FLAGS, st.booleans())}
)
CONTAINERS = st.fixed_dictionaries(
    {
        "hostname": st.sampled_from(["", "db", "{{.Node.Hostname}}"]),
        "labels": st.dictionaries(st.just(PROFILE_LABEL), st.sampled_from(["", "none"])),
        "capability_add": CAPABILITIES,
        "capability_drop": CAPABILITIES,
        "mounts": st.lists(
            st.fixed_dictionaries(
                {"readonly": st.booleans()}, optional={"bind_options": BIND_OPTIONS}
            ),
            max_size=3,
        ),
    }
)
ATTACHMENTS = st.lists(
    st.fixed_dictionaries(
        {"target": st.sampled_from(sorted(NETWORKS)), "aliases": st.lists(st.just("db"))}
    ),
    max_size=3,
)


def spec_of(container: Any, networks: Any) -> api.ServiceSpec:
    task = {"container": container, "networks": networks}
    return api.ServiceSpec(annotations={"name": "a_web", "labels": OWN}, task=task)


def task_of(spec: api.ServiceSpec) -> api.Task:
    task = api.Task(service_annotations=spec.annotations, spec=spec.task)
    task.networks.add().network.spec.ingress = True
    for attachment in spec.task.networks:
        task.networks.add(network=NETWORKS[attachment.target], aliases=attachment.aliases)
    return task


@given(st.builds(spec_of, CONTAINERS, ATTACHMENTS))
def test_any_spec_is_restricted_once_and_for_all(spec: api.ServiceSpec) -> None:
    before = deepcopy(spec)
    stored = restrict(spec, NETWORKS, "own")
    assert spec == before and restrict(stored, NETWORKS, "own") == stored
    assert not violation(stored, NETWORKS) and not losses(stored, NETWORKS)
    check_profile(task_of(stored))

    container = stored.task.container
    assert container.labels[PROFILE_LABEL] == "restricted" and stored.task.networks
    assert "CAP_NET_RAW" in container.capability_drop
    assert set(container.capability_add) == set(spec.task.container.capability_add) & {
        "ALL",
        "KILL",
    }
    for mount in container.mounts:
        assert mount.bind_options.propagation <= 1 and not mount.bind_options.createmountpoint
        assert mount.bind_options.nonrecursive or not mount.readonly
    for old, new in zip(spec.task.networks, stored.task.networks, strict=False):
        assert list(new.aliases) == (list(old.aliases) if new.target == "own" else [])
    is_alone = all(attachment.target == "own" for attachment in stored.task.networks)
    assert container.hostname == (spec.task.container.hostname if is_alone else "")


@pytest.mark.parametrize(
    ("container", "networks"),
    [
        ({}, []),
        ({"capability_drop": []}, [{"target": "own"}]),
        ({"capability_add": ["NET_RAW"]}, [{"target": "own"}]),
        ({"mounts": [{"bind_options": {"propagation": "RSHARED"}}]}, [{"target": "own"}]),
        ({"mounts": [{"readonly": True}]}, [{"target": "own"}]),
        ({"hostname": "db"}, [{"target": "own"}, {"target": "proxy"}]),
        ({}, [{"target": "other", "aliases": ["db"]}]),
    ],
)
def test_node_refuses_a_task_that_only_has_the_label(container: Any, networks: Any) -> None:
    task = task_of(spec_of({"capability_drop": ["CAP_NET_RAW"]} | container, networks))
    check_profile(task)
    task.spec.container.labels[PROFILE_LABEL] = ""
    with pytest.raises(TaskFailed, match="restricted profile"):
        check_profile(task)


def test_node_refuses_the_default_bridge_beside_another_network() -> None:
    task = task_of(restrict(spec_of({}, []), NETWORKS, "own"))
    task.networks.add().network.spec.annotations.name = "bridge"
    with pytest.raises(TaskFailed, match="default bridge"):
        check_profile(task)
