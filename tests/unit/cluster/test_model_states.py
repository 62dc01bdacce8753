"""Which changes of a node make the control loops look at its tasks again."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.model.states import fits_same_tasks
from swarmd.cluster.store import edit


@pytest.mark.parametrize(
    ("change", "same"),
    [
        ({"spec": {"annotations": {"labels": {"zone": "a"}}}}, False),
        ({"role": "MANAGER"}, False),
        ({"status": {"addr": "192.0.2.1"}}, False),
        ({"description": {"hostname": "other"}}, False),
        ({"description": {"platform": {"os": "windows"}}}, False),
        ({"description": {"resources": {"nano_cpus": 1}}}, False),
        ({"description": {"engine": {"plugins": [{"name": "nfs"}]}}}, False),
        ({"description": {"csi_info": [{"plugin_name": "disks"}]}}, False),
        ({"description": {"tls_info": {"trust_root": b"new"}}}, True),
        ({"status": {"state": "READY"}}, True),
        ({"attachments": [{"addresses": ["10.0.0.2/24"]}]}, True),
    ],
)
def test_only_what_tasks_can_demand_is_compared(change: dict[str, Any], same: bool) -> None:
    old = api.Node(description={"engine": {}})
    new = edit(old)
    new.MergeFrom(api.Node(**change))
    assert fits_same_tasks(old, new) == same


def test_a_node_that_lost_its_engine_has_changed() -> None:
    assert not fits_same_tasks(api.Node(description={"engine": {}}), api.Node(description={}))
