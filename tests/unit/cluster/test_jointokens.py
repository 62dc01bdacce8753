"""Join tokens with limits: their stored form, the nodes they admit, and settings of such nodes."""

from __future__ import annotations

import json

import pytest
from google.protobuf.any_pb2 import Any as Payload
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster import jointokens
from swarmd.cluster.jointokens import Grant, absence_allowed, labels_of, name_rejection, rejection

NOW = 1_800_000_000.0
GRANT = Grant(secret_hash=jointokens.secret_hash("s" * 25), expires=NOW + 60, uses=50)
texts = st.text(max_size=20)
grants = st.builds(
    Grant,
    secret_hash=texts,
    root_hash=texts,
    role=st.sampled_from(["worker", "manager"]),
    expires=st.floats(0, 2e11),
    uses=st.integers(0, 2**32 - 1),
    used=st.integers(0, 2**32 - 1),
    networks=st.sampled_from([(), ("10.0.0.0/8", "fd00::/8")]),
    hostname=texts,
    labels=st.dictionaries(texts, texts, max_size=3),
    availability=st.sampled_from(["", "pause", "drain"]),
    ephemeral_seconds=st.integers(0, 10**9),
    description=texts,
)


@given(grants)
def test_a_token_is_read_as_it_was_stored(grant: Grant) -> None:
    assert jointokens.JOIN_TOKENS.decode(jointokens.JOIN_TOKENS.encode(grant)) == grant


@given(st.binary() | st.recursive(st.none() | st.integers(), st.lists).map(json.dumps))
def test_what_is_no_token_admits_nobody(stored: bytes | str) -> None:
    raw = stored if isinstance(stored, bytes) else stored.encode()
    grant = jointokens.JOIN_TOKENS.decode(Payload(value=raw))
    assert rejection(grant, NOW, "10.0.0.1") and not grant.is_for("")


@given(uses=st.integers(0, 20), asks=st.integers(0, 40))
def test_a_token_admits_as_many_nodes_as_it_says(uses: int, asks: int) -> None:
    grant, admitted = replace(GRANT, uses=uses), 0
    for _ in range(asks):
        if not rejection(grant, NOW, ""):
            grant, admitted = grant.spent(), admitted + 1
    assert admitted == (min(uses, asks) if uses else asks)


@pytest.mark.parametrize(
    ("grant", "address", "text"),
    [
        (GRANT, "", ""),
        (replace(GRANT, expires=0.0), "", ""),
        (replace(GRANT, expires=NOW), "", "expired at 2027-01-15 08:00:00 UTC"),
        (replace(GRANT, used=50), "", "has reached its limit of 50 nodes"),
        (replace(GRANT, uses=1, used=1), "", "has reached its limit of 1 node"),
        (replace(GRANT, uses=0, used=999), "", ""),
        (replace(GRANT, networks=("10.0.0.0/8", "fd00::/8")), "10.9.9.9", ""),
        (replace(GRANT, networks=("10.0.0.0/8", "fd00::/8")), "fd00::1", ""),
        (replace(GRANT, networks=("10.0.0.0/8",)), "::ffff:10.0.0.7", ""),
        (replace(GRANT, networks=("10.0.0.0/8",)), "11.0.0.7", "is not valid from 11.0.0.7"),
        (replace(GRANT, networks=("10.0.0.0/8",)), "", "is not valid from an unknown address"),
        (replace(GRANT, unknown=("moon",)), "", "has limits that the leader does not know: moon"),
    ],
)
def test_a_rejection_says_what_is_wrong(grant: Grant, address: str, text: str) -> None:
    assert rejection(grant, NOW, address) == (f"join token {text}" if text else "")


def test_a_limit_of_a_later_release_is_seen() -> None:
    payload = jointokens.JOIN_TOKENS.encode(GRANT)
    payload.value = json.dumps({**json.loads(payload.value), "moon": "full"}).encode()
    assert jointokens.JOIN_TOKENS.decode(payload).unknown == ("moon",)


def a_token_node(**labels: str) -> api.Node:
    node = api.Node(id="n")
    node.spec.annotations.labels.update(labels)
    return node


@pytest.mark.parametrize(
    ("hostname", "admitted"), [("web-1", True), ("WEB-1", True), ("db-1", False), ("", False)]
)
def test_the_host_name_counts_at_the_first_registration(hostname: str, admitted: bool) -> None:
    node = a_token_node(**labels_of("t1", replace(GRANT, hostname="web-*")))
    description = api.NodeDescription(hostname=hostname)
    assert (name_rejection(node, description) == "") is admitted
    assert name_rejection(node, None)
    node.description.hostname = "web-1"
    assert name_rejection(node, description) == ""
    assert name_rejection(a_token_node(), description) == ""


def test_what_a_token_gives_is_seen_in_the_labels() -> None:
    grant = replace(GRANT, labels={"zone": "a"}, ephemeral_seconds=90)
    assert labels_of("t1", grant) == {
        "zone": "a",
        "swarmd.join-token": "t1",
        "swarmd.ephemeral": "90s",
    }


STATE = api.NodeStatus.State


@pytest.mark.parametrize(
    ("label", "state", "seconds"),
    [
        ("90s", STATE.DOWN, 90),
        ("10m", STATE.DOWN, 600),
        ("2h", STATE.DOWN, 7200),
        ("2h", STATE.READY, None),
        ("2h", STATE.UNKNOWN, None),  # a new leader has not heard of the node yet
        ("soon", STATE.DOWN, None),
        ("", STATE.DOWN, None),
    ],
)
def test_an_ephemeral_node_may_be_down_for_a_while(
    label: str, state: api.NodeStatus.State, seconds: int | None
) -> None:
    node = a_token_node(**{"swarmd.ephemeral": label})
    node.description.hostname = "h"
    node.status.state = state
    assert absence_allowed(node) == seconds
    node.spec.desired_role = api.NodeRole.MANAGER
    assert absence_allowed(node) is None
