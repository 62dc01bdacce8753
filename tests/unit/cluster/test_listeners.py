"""Which changes of the cluster object concern the gossip cluster and the manager port."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from swarmd import api
from swarmd.cluster.store import Action, Event
from swarmd.manager.removals import _changes_trust
from swarmd.node.gossip import _changes_keys


@pytest.mark.parametrize(
    ("change", "keys", "trust"),
    [
        (lambda new: new.network_bootstrap_keys.add(key=b"k"), True, False),
        (lambda new: setattr(new.root_ca, "ca_cert", b"root"), False, True),
        (lambda new: setattr(new.root_ca.root_rotation, "ca_cert", b"next"), False, True),
        (lambda new: new.blacklisted_certificates["n1"].SetInParent(), False, True),
        (lambda new: setattr(new.root_ca.join_tokens, "worker", "t"), False, False),
    ],
    ids=["gossip key", "root", "rotation", "removed node", "token"],
)
def test_only_their_own_fields_do(
    change: Callable[[api.Cluster], object], keys: bool, trust: bool
) -> None:
    new = api.Cluster()
    change(new)
    event = Event(Action.UPDATE, new, api.Cluster())
    assert (_changes_keys(event), _changes_trust(event)) == (keys, trust)
