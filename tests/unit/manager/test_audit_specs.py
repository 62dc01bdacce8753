"""What the audit log says about an update of a service."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.audit.specs import describe_change


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ({"image": "a:1"}, {"image": "a:1"}, ""),
        ({"image": f"a:1@sha256:{'1' * 64}"}, {"image": "a:2"}, "image a:1 to a:2"),
        (
            {"image": f"a@sha256:{'1' * 64}"},
            {"image": f"a@sha256:{'2' * 64}"},
            f"image a@sha256:{'1' * 12} to a@sha256:{'2' * 12}",
        ),
        ({"env": ["A=1", "B=2", "C=3"]}, {"env": ["D=4", "B=5", "A=1"]}, "variables B, -C, +D"),
        ({}, {"env": list("ABCDEFG")}, "variables +A, +B, +C, +D, +E and 2 more"),
        (
            {"secrets": [{"secret_name": "pw"}]},
            {"secrets": [{"secret_name": "pw.v2"}]},
            "secrets -pw, +pw.v2",
        ),
        (
            {},
            {"args": ["--password=x"], "pull_options": {"registry_auth": "x"}},
            "command; registry login",
        ),
    ],
)
def test_only_images_have_values(old: Any, new: Any, text: str) -> None:
    specs = (api.ServiceSpec(task={"container": container}) for container in (old, new))
    assert describe_change(*specs) == text
