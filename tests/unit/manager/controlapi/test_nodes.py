"""Nodes: filters, manager status, demotion without losing the quorum, removal.

See docs/reference/behaviour.md#errors-of-nodes.
"""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.base.timestamps import seconds
from swarmd.cluster.ca.certificates import new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject
from swarmd.cluster.ca.root import root_from_api
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.cluster.store import edit
from tests.harness.manager.controlapi import (
    PEER,
    ControlHarness,
    FakeMember,
    a_cluster,
    a_node,
    told,
)

DAY = 86400
STATE = api.NodeStatus.State
ROLE = api.NodeRole


def demotion(harness: ControlHarness, id: str) -> api.UpdateNodeRequest:
    node = harness.there(api.Node, id)
    message = api.UpdateNodeRequest(node_id=id, node_version=node.meta.version, spec=node.spec)
    message.spec.desired_role = ROLE.WORKER
    return message


async def refused_update(
    harness: ControlHarness, message: api.UpdateNodeRequest
) -> tuple[str, str]:
    with pytest.raises(SwarmError) as caught:
        await harness.control.update_node(message, PEER)
    return told(caught.value)


async def refused_removal(harness: ControlHarness, id: str) -> tuple[str, str]:
    before = harness.committer.index
    with pytest.raises(SwarmError) as caught:
        await harness.control.remove_node(api.RemoveNodeRequest(node_id=id), PEER)
    assert harness.committer.index == before
    return told(caught.value)


async def test_manager_status_comes_from_the_member_list_and_is_not_stored() -> None:
    harness = ControlHarness()
    a_node(harness, "m1", manager=True)
    a_node(harness, "w1")
    harness.membership.listed = [
        FakeMember(1, "m1", "10.0.0.1:2377", leader=True),
        FakeMember(2, "gone", reachable=False),
    ]
    reply = await harness.control.get_node(api.GetNodeRequest(node_id="m1"), PEER)
    status = reply.node.manager_status
    reachable = api.RaftMemberStatus.Reachability.REACHABLE
    assert (status.raft_id, status.addr, status.leader) == (1, "10.0.0.1:2377", True)
    assert status.reachability == reachable
    listed = (await harness.control.list_nodes(api.ListNodesRequest(), PEER)).nodes
    assert [node.HasField("manager_status") for node in listed] == [True, False]
    assert not harness.there(api.Node, "m1").HasField("manager_status")
    harness.membership.listed = [FakeMember(1, "m1", reachable=False)]
    reply = await harness.control.get_node(api.GetNodeRequest(node_id="m1"), PEER)
    unreachable = api.RaftMemberStatus.Reachability.UNREACHABLE
    assert reply.node.manager_status.reachability == unreachable


@pytest.mark.parametrize(
    ("filters", "found"),
    [
        ({}, "a1 a2 b1 mute"),
        ({"names": ["alpha", "zeta"]}, "a1"),
        ({"names": ["Alpha"]}, ""),
        ({"name_prefixes": ["al"]}, "a1 a2"),
        ({"name_prefixes": [""]}, "a1 a2 b1"),
        ({"id_prefixes": ["a"]}, "a1 a2"),
        ({"id_prefixes": ["a1", "m"]}, "a1 mute"),
        ({"node_labels": {"zone": ""}}, "a1 b1"),
        ({"node_labels": {"zone": "west"}}, "b1"),
        ({"labels": {"disk": "ssd"}}, "a2"),
        ({"labels": {"zone": "west"}}, ""),
        ({"roles": [ROLE.MANAGER]}, "a1"),
        ({"roles": [ROLE.MANAGER, ROLE.WORKER]}, "a1 a2 b1 mute"),
        ({"memberships": [api.NodeSpec.Membership.PENDING]}, ""),
        ({"memberships": [api.NodeSpec.Membership.ACCEPTED]}, "a1 a2 b1 mute"),
        ({"name_prefixes": ["al"], "roles": [ROLE.WORKER]}, "a2"),
    ],
)
async def test_list_filters(filters: dict[str, object], found: str) -> None:
    harness = ControlHarness()
    a_node(harness, "a1", manager=True, hostname="alpha", labels={"zone": "east"})
    node = a_node(harness, "a2", hostname="alps")
    changed = api.Node()
    changed.CopyFrom(node)
    changed.description.engine.labels["disk"] = "ssd"
    harness.committer.write(lambda tx: tx.update(changed))
    a_node(harness, "b1", hostname="beta", labels={"zone": "west"})
    a_node(harness, "mute")
    message = api.ListNodesRequest(filters=api.ListNodesRequest.Filters(**filters))
    reply = await harness.control.list_nodes(message, PEER)
    assert " ".join(node.id for node in reply.nodes) == found


async def test_get_rejections() -> None:
    harness = ControlHarness()
    for id, response in (
        ("", ("INVALID_ARGUMENT", "invalid argument")),
        ("x", ("NOT_FOUND", "node x not found")),
    ):
        with pytest.raises(SwarmError) as caught:
            await harness.control.get_node(api.GetNodeRequest(node_id=id), PEER)
        assert told(caught.value) == response


async def test_update_replaces_the_spec_only() -> None:
    harness = ControlHarness()
    node = a_node(harness, "w1", hostname="alpha", labels={"old": "1"})
    message = api.UpdateNodeRequest(node_id="w1", node_version=node.meta.version)
    message.spec.annotations.labels["new"] = "2"
    message.spec.availability = api.NodeSpec.Availability.DRAIN
    reply = await harness.control.update_node(message, PEER)
    stored = harness.there(api.Node, "w1")
    assert reply.node == stored
    assert stored.spec == message.spec
    assert stored.description == node.description
    assert stored.meta.version.index > node.meta.version.index


async def test_update_rejections() -> None:
    harness = ControlHarness()
    a_node(harness, "w1")
    for field in ("node_id", "node_version", "spec"):
        message = demotion(harness, "w1")
        message.ClearField(field)
        assert await refused_update(harness, message) == ("INVALID_ARGUMENT", "invalid argument")
    message = demotion(harness, "w1")
    message.node_version.index += 5
    assert await refused_update(harness, message) == ("UNKNOWN", "update out of sequence")
    message.node_id = "nobody"
    assert await refused_update(harness, message) == ("NOT_FOUND", "node nobody not found")


async def test_the_last_manager_stays() -> None:
    harness = ControlHarness()
    a_node(harness, "m1", manager=True)
    harness.membership.listed = [FakeMember(1, "m1", leader=True)]
    assert await refused_update(harness, demotion(harness, "m1")) == (
        "FAILED_PRECONDITION",
        "attempting to demote the last manager of the swarm",
    )


async def test_a_manager_outside_raft_cannot_be_demoted() -> None:
    harness = ControlHarness()
    a_node(harness, "m1", manager=True)
    a_node(harness, "m2", manager=True)
    harness.membership.listed = [FakeMember(1, "m1", leader=True)]
    assert await refused_update(harness, demotion(harness, "m2")) == (
        "NOT_FOUND",
        "can't find manager in raft memberlist",
    )


@pytest.mark.parametrize(
    ("reachable", "who", "allowed"),
    [
        ("11", 2, True),
        ("10", 2, True),  # one of two is down: after its removal the other one is a majority
        ("10", 1, False),
        ("111", 2, True),
        ("110", 3, True),
        ("110", 2, False),
        ("0111", 2, True),  # a member counts itself as reachable, whatever the list says
        ("11100", 3, False),
        ("11100", 5, True),
        ("11110", 2, True),
    ],
)
async def test_demotion_needs_a_reachable_majority_of_the_rest(
    reachable: str, who: int, allowed: bool
) -> None:
    harness = ControlHarness()
    harness.membership.listed = [
        FakeMember(number, f"m{number}", reachable=mark == "1")
        for number, mark in enumerate(reachable, 1)
    ]
    for member in harness.membership.listed:
        a_node(harness, member.node_id, manager=True)
    message = demotion(harness, f"m{who}")
    if allowed:
        reply = await harness.control.update_node(message, PEER)
        assert reply.node.spec.desired_role == ROLE.WORKER
        assert reply.node.role == ROLE.MANAGER
        return
    assert await refused_update(harness, message) == (
        "FAILED_PRECONDITION",
        "can't remove member from the raft: this would result in a loss of quorum",
    )


async def test_promotion_is_always_accepted() -> None:
    harness = ControlHarness()
    node = a_node(harness, "w1")
    message = api.UpdateNodeRequest(node_id="w1", node_version=node.meta.version, spec=node.spec)
    message.spec.desired_role = ROLE.MANAGER
    reply = await harness.control.update_node(message, PEER)
    assert reply.node.spec.desired_role == ROLE.MANAGER and reply.node.role == ROLE.WORKER


async def test_removal_rejections() -> None:
    harness = ControlHarness()
    assert await refused_removal(harness, "") == ("INVALID_ARGUMENT", "invalid argument")
    assert await refused_removal(harness, "x") == ("NOT_FOUND", "node x not found")


async def test_removal_without_a_cluster_object_is_internal() -> None:
    harness = ControlHarness()
    a_node(harness, "w1", state=STATE.DOWN)
    assert await refused_removal(harness, "w1") == ("INTERNAL", "could not fetch cluster object")


@pytest.mark.parametrize(
    ("state", "force"),
    [
        (STATE.DOWN, False),
        (STATE.UNKNOWN, False),
        (STATE.DISCONNECTED, False),
        (STATE.READY, True),
    ],
)
async def test_removal_blacklists_and_deletes_in_one_entry(state: int, force: bool) -> None:
    harness = ControlHarness()
    cluster = a_cluster(harness)
    a_node(harness, "w1", state=state)
    _, csr = new_key_and_csr()
    expiry, now = 100 * DAY, harness.clock.now()
    subject = Subject("w1", "cluster1", (WORKER_ROLE,))
    root = root_from_api(cluster.root_ca, now)
    node = api.Node()
    node.CopyFrom(harness.there(api.Node, "w1"))
    node.certificate.certificate = sign(
        root, csr, subject, now=now, entropy=harness.entropy, expiry=expiry
    )
    harness.committer.write(lambda tx: tx.update(node))
    before = harness.committer.commits
    await harness.control.remove_node(api.RemoveNodeRequest(node_id="w1", force=force), PEER)
    assert harness.committer.commits == before + 1
    assert harness.get(api.Node, "w1") is None
    entry = harness.there(api.Cluster, "cluster1").blacklisted_certificates["w1"]
    assert seconds(entry.expiry) == pytest.approx(harness.clock.now() + expiry, abs=61)


@pytest.mark.parametrize("pem", [b"", b"junk", b"-----BEGIN CERTIFICATE-----\nAAAA\n"])
@pytest.mark.parametrize(("life_days", "kept_days"), [(0, 90), (1, 90), (400, 400)])
async def test_a_removed_node_is_listed_for_as_long_as_certificates_live(
    pem: bytes, life_days: int, kept_days: int
) -> None:
    """The newest certificate does not decide alone: an older one may be valid for longer."""
    harness = ControlHarness()
    cluster = a_cluster(harness)
    shortened = edit(cluster)
    shortened.spec.ca_config.node_cert_expiry.seconds = life_days * DAY
    harness.committer.write(lambda tx: tx.update(shortened))
    harness.add(api.Node(id="w1", certificate=api.Certificate(certificate=pem)))
    await harness.control.remove_node(api.RemoveNodeRequest(node_id="w1"), PEER)
    entry = harness.there(api.Cluster, "cluster1").blacklisted_certificates["w1"]
    assert seconds(entry.expiry) == pytest.approx(harness.clock.now() + kept_days * DAY)


async def test_a_demoted_manager_still_in_raft_can_be_removed() -> None:
    """The role manager removes it from raft (stock behaviour), if the others are a quorum."""
    harness = ControlHarness()
    a_cluster(harness)
    node = api.Node(id="m2", role=ROLE.MANAGER, status=api.NodeStatus(state=STATE.DOWN))
    harness.add(node)
    harness.membership.listed = [FakeMember(1, "m1"), FakeMember(2, "m2")]
    code, text = await refused_removal(harness, "m2")
    assert code == "FAILED_PRECONDITION" and "the quorum needs it" in text
    harness.membership.listed.append(FakeMember(3, "m3"))
    await harness.control.remove_node(api.RemoveNodeRequest(node_id="m2"), PEER)
    assert harness.get(api.Node, "m2") is None
