"""The engine's events show the names that networks have in the swarm."""

from __future__ import annotations

import pytest

from swarmd.cluster.model.networks import OVERLAY_PREFIX, engine_name
from swarmd.engineapi.localnetworks import show_event

NAME = OVERLAY_PREFIX + engine_name("back", "n" * 25)


@pytest.mark.parametrize(
    ("kind", "attributes", "shown"),
    [
        ("network", {"name": NAME, "type": "macvlan"}, {"name": "back", "type": "overlay"}),
        ("network", {"name": "", "network": NAME}, {"name": "", "network": "back"}),  # Podman 5
        ("container", {"name": NAME}, {"name": NAME}),
    ],
)
def test_an_event_names_the_network(kind: str, attributes: dict[str, str], shown: object) -> None:
    actor = {"ID": "e1", "Attributes": dict(attributes)}
    show_event({"Type": kind, "Actor": actor})
    assert actor["Attributes"] == shown
