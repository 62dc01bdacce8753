"""The cluster object: hidden secrets, validation, tokens, autolock, root CA.

See docs/reference/behaviour.md#errors-of-cluster-specs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from google.protobuf.duration_pb2 import Duration

from swarmd import api
from swarmd.base.errors import Conflict, SwarmError
from swarmd.cluster.ca.root import new_root
from swarmd.cluster.ca.tokens import parse_token
from swarmd.cluster.model.names import MANAGER_KEYS
from swarmd.cluster.store import Transaction, edit
from swarmd.manager.controlapi.clusters import SHOWN_VERSIONS_MAX
from tests.harness.manager.controlapi import PEER, ControlHarness, a_cluster, told


def spec_of(harness: ControlHarness) -> api.ClusterSpec:
    spec = api.ClusterSpec()
    spec.CopyFrom(harness.there(api.Cluster, "cluster1").spec)
    return spec


def request(
    harness: ControlHarness, spec: api.ClusterSpec | None = None
) -> api.UpdateClusterRequest:
    stored = harness.there(api.Cluster, "cluster1")
    return api.UpdateClusterRequest(
        cluster_id=stored.id, cluster_version=stored.meta.version, spec=spec or stored.spec
    )


async def update(harness: ControlHarness, message: api.UpdateClusterRequest) -> api.Cluster:
    return (await harness.control.update_cluster(message, PEER)).cluster


async def refused(harness: ControlHarness, message: api.UpdateClusterRequest) -> tuple[str, str]:
    before = harness.committer.index
    with pytest.raises(SwarmError) as caught:
        await harness.control.update_cluster(message, PEER)
    assert harness.committer.index == before
    return told(caught.value)


async def test_no_key_ever_leaves() -> None:
    harness = ControlHarness()
    a_cluster(harness, fips=True)
    spec = spec_of(harness)
    spec.encryption_config.auto_lock_managers = True
    spec.ca_config.force_rotate = 1
    updated = await update(harness, request(harness, spec))
    stored = harness.there(api.Cluster, "cluster1")
    keys = [stored.root_ca.ca_key, stored.root_ca.root_rotation.ca_key]
    keys += [key.key for key in (*stored.unlock_keys, *stored.network_bootstrap_keys)]
    assert len(keys) == 4 and all(keys)
    got = await harness.control.get_cluster(api.GetClusterRequest(cluster_id="cluster1"), PEER)
    listed = await harness.control.list_clusters(api.ListClustersRequest(), PEER)
    for shown in (updated, got.cluster, listed.clusters[0]):
        wire = shown.SerializeToString()
        assert not any(key in wire for key in keys)
        assert b"PRIVATE KEY" not in wire
        assert shown.root_ca.root_rotation.cross_signed_ca_cert
        assert not shown.fips and not shown.encryption_key_lamport_clock
        assert shown.root_ca.join_tokens == stored.root_ca.join_tokens


async def test_signing_certificate_and_key_are_cleared_from_the_shown_spec() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    other = new_root(harness.clock.now(), harness.entropy)
    assert other.signer is not None
    spec = spec_of(harness)
    spec.ca_config.signing_ca_cert = other.pem
    spec.ca_config.signing_ca_key = other.signer.key_pem
    shown = await update(harness, request(harness, spec))
    stored = harness.there(api.Cluster, "cluster1")
    assert stored.spec.ca_config.signing_ca_key and stored.root_ca.root_rotation.ca_cert
    assert not shown.spec.ca_config.signing_ca_cert
    assert not shown.spec.ca_config.signing_ca_key


@pytest.mark.parametrize(
    ("pool", "size", "port", "shown"),
    [
        ([], 0, 0, (["10.0.0.0/8"], 24, 4789)),
        ([], 26, 4800, (["10.0.0.0/8"], 24, 4800)),
        (["10.20.0.0/16"], 26, 0, (["10.20.0.0/16"], 26, 4789)),
    ],
)
async def test_default_pool_is_shown_only_when_none_was_given(
    pool: list[str], size: int, port: int, shown: tuple[list[str], int, int]
) -> None:
    harness = ControlHarness()
    a_cluster(harness, defaultAddressPool=pool, subnetSize=size, VXLANUDPPort=port)
    reply = await harness.control.get_cluster(api.GetClusterRequest(cluster_id="cluster1"), PEER)
    cluster = reply.cluster
    assert (list(cluster.defaultAddressPool), cluster.subnetSize, cluster.VXLANUDPPort) == shown
    assert list(harness.there(api.Cluster, "cluster1").defaultAddressPool) == pool


async def test_get_cluster_rejections() -> None:
    harness = ControlHarness()
    with pytest.raises(SwarmError) as caught:
        await harness.control.get_cluster(api.GetClusterRequest(), PEER)
    assert told(caught.value) == ("INVALID_ARGUMENT", "invalid argument")
    with pytest.raises(SwarmError) as caught:
        await harness.control.get_cluster(api.GetClusterRequest(cluster_id="x"), PEER)
    assert told(caught.value) == ("NOT_FOUND", "cluster x not found")


@pytest.mark.parametrize(
    ("filters", "found"),
    [
        ({}, True),
        ({"names": ["default"]}, True),
        ({"names": ["Default"]}, False),
        ({"name_prefixes": ["def"]}, True),
        ({"id_prefixes": ["cl", "x"]}, True),
        ({"id_prefixes": ["x"]}, False),
        ({"labels": {"a": ""}}, True),
        ({"labels": {"a": "1"}}, True),
        ({"labels": {"a": "2"}}, False),
        ({"labels": {"b": ""}}, False),
        ({"names": ["default"], "id_prefixes": ["x"]}, False),
    ],
)
async def test_list_filters(filters: dict[str, object], found: bool) -> None:
    harness = ControlHarness()
    a_cluster(harness)
    spec = spec_of(harness)
    spec.annotations.labels["a"] = "1"
    await update(harness, request(harness, spec))
    message = api.ListClustersRequest()
    message.filters.CopyFrom(api.ListClustersRequest.Filters(**filters))
    reply = await harness.control.list_clusters(message, PEER)
    assert bool(reply.clusters) is found


BAD_SPECS = [
    (
        {"ca_config": {"node_cert_expiry": Duration(seconds=3599)}},
        "minimum certificate expiry time is: 1h0m0s",
    ),
    ({"ca_config": {"node_cert_expiry": Duration(seconds=10**12)}}, "invalid argument"),
    (
        {"acceptance_policy": {"policies": [{"secret": {"alg": "md5"}}]}},
        "hashing algorithm is not supported: md5",
    ),
    (
        {"dispatcher": {"heartbeat_period": Duration(seconds=-1)}},
        "heartbeat time period cannot be a negative duration",
    ),
    ({"annotations": {"name": "other"}}, "modification of cluster name is not allowed"),
    (
        {"ca_config": {"signing_ca_key": b"k"}},
        "if a signing CA key is provided, the signing CA cert must also be provided",
    ),
]


@pytest.mark.parametrize(("fields", "text"), BAD_SPECS)
async def test_bad_specs(fields: dict[str, object], text: str) -> None:
    harness = ControlHarness()
    a_cluster(harness)
    spec = api.ClusterSpec(**{"annotations": {"name": "default"}, **fields})
    assert await refused(harness, request(harness, spec)) == ("INVALID_ARGUMENT", text)


async def test_bcrypt_policies_and_exactly_one_hour_pass() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    spec = spec_of(harness)
    spec.acceptance_policy.policies.add().secret.alg = "BCrypt"
    spec.ca_config.node_cert_expiry.seconds = 3600
    spec.dispatcher.heartbeat_period.seconds = 0
    await update(harness, request(harness, spec))
    assert harness.there(api.Cluster, "cluster1").spec == spec


async def test_incomplete_requests() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    for field in ("cluster_id", "cluster_version", "spec"):
        message = request(harness)
        message.ClearField(field)
        assert await refused(harness, message) == ("INVALID_ARGUMENT", "invalid argument")
    message = request(harness)
    message.cluster_id = "other"
    assert await refused(harness, message) == ("NOT_FOUND", "cluster other not found")


async def test_stale_version_is_refused_with_code_unknown() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    message = request(harness)
    message.cluster_version.index -= 1
    assert await refused(harness, message) == ("UNKNOWN", "update out of sequence")


async def test_tokens_rotate_one_by_one_and_keep_the_digest() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    before = harness.there(api.Cluster, "cluster1").root_ca.join_tokens
    message = request(harness)
    message.rotation.worker_join_token = True
    after = (await update(harness, message)).root_ca.join_tokens
    assert after.worker != before.worker and after.manager == before.manager
    assert parse_token(after.worker).digest == parse_token(before.worker).digest
    message = request(harness)
    message.rotation.manager_join_token = True
    last = (await update(harness, message)).root_ca.join_tokens
    assert last.worker == after.worker and last.manager != after.manager
    assert not parse_token(last.manager).fips


async def test_tokens_of_a_fips_cluster_say_so() -> None:
    harness = ControlHarness()
    a_cluster(harness, fips=True)
    message = request(harness)
    message.rotation.worker_join_token = True
    worker = (await update(harness, message)).root_ca.join_tokens.worker
    assert worker.startswith("SWMTKN-2-1-") and parse_token(worker).fips


async def test_unlock_key_lives_and_dies_with_autolock() -> None:
    harness = ControlHarness()
    a_cluster(harness)

    async def step(locked: bool, rotate: bool = False) -> bytes:
        spec = spec_of(harness)
        spec.encryption_config.auto_lock_managers = locked
        message = request(harness, spec)
        message.rotation.manager_unlock_key = rotate
        await update(harness, message)
        keys = harness.there(api.Cluster, "cluster1").unlock_keys
        assert all(key.subsystem == MANAGER_KEYS and len(key.key) == 32 for key in keys)
        assert len(keys) == int(locked)
        return keys[0].key if keys else b""

    assert await step(False, rotate=True) == b""
    first = await step(True)
    assert await step(True) == first
    second = await step(True, rotate=True)
    assert second != first
    assert await step(False) == b""
    assert await step(True) not in (first, second)


async def test_keys_of_other_subsystems_stay() -> None:
    harness = ControlHarness()
    other = api.EncryptionKey(subsystem="other", key=b"o")
    a_cluster(harness, unlock_keys=[other])
    spec = spec_of(harness)
    spec.encryption_config.auto_lock_managers = True
    await update(harness, request(harness, spec))
    assert other in harness.there(api.Cluster, "cluster1").unlock_keys
    spec.encryption_config.auto_lock_managers = False
    await update(harness, request(harness, spec))
    assert list(harness.there(api.Cluster, "cluster1").unlock_keys) == [other]


async def test_forced_rotation_starts_once_per_number() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    old = harness.there(api.Cluster, "cluster1").root_ca
    spec = spec_of(harness)
    spec.ca_config.force_rotate = 3
    first = await update(harness, request(harness, spec))
    assert first.root_ca.last_forced_rotation == 3
    assert first.root_ca.ca_cert == old.ca_cert
    assert first.root_ca.root_rotation.ca_cert not in (b"", old.ca_cert)
    assert first.root_ca.join_tokens == old.join_tokens
    again = await update(harness, request(harness, spec))
    assert again.root_ca.root_rotation == first.root_ca.root_rotation


async def test_the_present_root_aborts_a_rotation() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    root = harness.there(api.Cluster, "cluster1").root_ca
    cert, key = root.ca_cert, root.ca_key
    spec = spec_of(harness)
    spec.ca_config.force_rotate = 1
    await update(harness, request(harness, spec))
    spec.ca_config.signing_ca_cert, spec.ca_config.signing_ca_key = cert, key
    shown = await update(harness, request(harness, spec))
    assert not shown.root_ca.HasField("root_rotation")
    assert harness.there(api.Cluster, "cluster1").root_ca.ca_key == key


async def test_a_cluster_without_key_and_external_ca_cannot_be_updated() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    cluster = api.Cluster()
    cluster.CopyFrom(harness.there(api.Cluster, "cluster1"))
    cluster.root_ca.ca_key = b""
    harness.committer.write(lambda tx: tx.update(cluster))
    assert await refused(harness, request(harness)) == (
        "INVALID_ARGUMENT",
        "there must be at least one valid, reachable external CA corresponding to the current "
        "CA certificate",
    )


async def test_an_unreadable_root_is_an_internal_error() -> None:
    harness = ControlHarness()
    cluster = api.Cluster(
        id="cluster1", spec=api.ClusterSpec(annotations=api.Annotations(name="default"))
    )
    harness.add(cluster)
    assert await refused(harness, request(harness)) == (
        "INTERNAL",
        "error loading cluster rootCA for update",
    )


async def request_after_reading(harness: ControlHarness) -> api.UpdateClusterRequest:
    """Read the cluster as the docker CLI does, and return a request to rotate the worker token."""
    (shown,) = (await harness.control.list_clusters(api.ListClustersRequest(), PEER)).clusters
    return api.UpdateClusterRequest(
        cluster_id=shown.id,
        cluster_version=shown.meta.version,
        spec=shown.spec,
        rotation=api.KeyRotation(worker_join_token=True),
    )


def write_meanwhile(harness: ControlHarness, fields: dict[str, Any], moment: str) -> None:
    """Merge `fields` into the stored cluster, now or just before the next transaction."""

    def write() -> None:
        cluster = edit(harness.there(api.Cluster, "cluster1"))
        cluster.MergeFrom(api.Cluster(**fields))
        harness.committer.write(lambda tx: tx.update(cluster))

    if moment == "before the call":
        write()
    else:
        harness.committer.before = write


AT_BOTH_MOMENTS = pytest.mark.parametrize("moment", ["before the call", "during the call"])


@AT_BOTH_MOMENTS
async def test_new_network_keys_and_removed_nodes_are_no_conflict(moment: str) -> None:
    harness = ControlHarness()
    before = a_cluster(harness)
    message = await request_after_reading(harness)
    fields = {
        "network_bootstrap_keys": [{"key": b"new"}],
        "blacklisted_certificates": {"removed": api.BlacklistedCertificate()},
    }
    write_meanwhile(harness, fields, moment)
    await update(harness, message)
    stored = harness.there(api.Cluster, "cluster1")
    assert stored.root_ca.join_tokens.worker != before.root_ca.join_tokens.worker
    assert stored.network_bootstrap_keys[-1].key == b"new"
    assert "removed" in stored.blacklisted_certificates


@AT_BOTH_MOMENTS
@pytest.mark.parametrize(
    "fields",
    [
        {"spec": {"orchestration": {"task_history_retention_limit": 9}}},
        {"root_ca": {"join_tokens": {"manager": "another"}}},
        {"unlock_keys": [{"subsystem": MANAGER_KEYS, "key": b"another"}]},
    ],
)
async def test_changed_settings_are_a_conflict(fields: dict[str, Any], moment: str) -> None:
    harness = ControlHarness()
    a_cluster(harness)
    message = await request_after_reading(harness)
    write_meanwhile(harness, fields, moment)
    with pytest.raises(Conflict):
        await update(harness, message)


async def test_a_version_that_another_leader_showed_must_be_the_latest() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    message = request(harness)
    write_meanwhile(harness, {"encryption_key_lamport_clock": 78}, "before the call")
    assert await refused(harness, message) == ("UNKNOWN", "update out of sequence")


async def test_only_the_newest_versions_that_clients_have_read_are_remembered() -> None:
    harness = ControlHarness()
    a_cluster(harness)
    messages = []
    for clock in range(SHOWN_VERSIONS_MAX + 1):
        write_meanwhile(harness, {"encryption_key_lamport_clock": 100 + clock}, "before the call")
        messages.append(await request_after_reading(harness))
    before = harness.there(api.Cluster, "cluster1").root_ca.join_tokens.worker
    assert await refused(harness, messages[0]) == ("UNKNOWN", "update out of sequence")
    assert (await update(harness, messages[1])).root_ca.join_tokens.worker != before


async def test_the_response_includes_later_changes_of_the_same_log_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They have the same version, so a client that sent an earlier state back would undo them."""
    harness = ControlHarness()
    a_cluster(harness)
    commit = harness.committer.update

    def then_lock(change: Callable[[Transaction], Any], tx: Transaction) -> Any:
        result = change(tx)
        cluster = edit(tx.cluster())
        cluster.spec.encryption_config.auto_lock_managers = True
        tx.update(cluster)
        return result

    monkeypatch.setattr(
        harness.committer, "update", lambda change: commit(partial(then_lock, change))
    )
    assert (await update(harness, request(harness))).spec.encryption_config.auto_lock_managers
