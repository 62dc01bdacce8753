"""Convert the cluster object for GET /swarm and /info, and its spec in both directions."""

from __future__ import annotations

import base64

from swarmd import api
from swarmd.base.timestamps import duration
from swarmd.cluster.jointokens import DENY, permanent_tokens
from swarmd.engineapi import texts
from swarmd.engineapi.convert.codecs import PEM, PLAIN_DURATION, Codec, enum
from swarmd.engineapi.convert.common import Json, numbers, put
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.issuer import issuer
from swarmd.engineapi.convert.parts import ANNOTATIONS, META
from swarmd.engineapi.convert.table import Field, Table
from swarmd.gocompat.times import ZERO_TIME


def _tls_info(root: api.RootCA) -> Json:
    out: Json = {}
    put(out, "TrustRoot", root.ca_cert.decode("utf-8", "replace"))
    wanted = root.root_rotation.ca_cert if root.HasField("root_rotation") else root.ca_cert
    found = issuer(wanted)
    if found is not None:
        out["CertIssuerSubject"] = base64.b64encode(found[0]).decode()
        out["CertIssuerPublicKey"] = base64.b64encode(found[1]).decode()
    return out


_PROTOCOL = enum(numbers(api.ExternalCA.CAProtocol), "invalid protocol: {quoted}", default=None)
_EXTERNAL_CA = Table(
    api.ExternalCA,
    Field("Protocol", "protocol", _PROTOCOL),
    Field("URL", "url", always=True),
    Field("Options", "options"),
    Field("CACert", "ca_cert", PEM, always=True),
)
# The signing certificate is left out: a client that sends it back without its key would make the
# update fail.
_CA_CONFIG = Table(
    api.CAConfig,
    Field("NodeCertExpiry", "node_cert_expiry", PLAIN_DURATION),
    Field("ExternalCAs", "external_cas", _EXTERNAL_CA),
    Field("ForceRotate", "force_rotate"),
)
_ORCHESTRATION = Table(
    api.OrchestrationConfig,
    Field("TaskHistoryRetentionLimit", "task_history_retention_limit", always=True),
)
_RAFT = Table(
    api.RaftConfig,
    Field("SnapshotInterval", "snapshot_interval"),
    Field("KeepOldSnapshots", "keep_old_snapshots", always=True),
    Field("LogEntriesForSlowFollowers", "log_entries_for_slow_followers"),
    Field("ElectionTick", "election_tick", always=True),
    Field("HeartbeatTick", "heartbeat_tick", always=True),
)
_DISPATCHER = Table(
    api.DispatcherConfig, Field("HeartbeatPeriod", "heartbeat_period", PLAIN_DURATION)
)
_ENCRYPTION = Table(
    api.EncryptionConfig, Field("AutoLockManagers", "auto_lock_managers", always=True)
)
# This table is for output only. A request is merged into the stored spec: see `merge_spec`.
_SPEC = Table(
    api.ClusterSpec,
    *ANNOTATIONS,
    Field("Orchestration", "orchestration", _ORCHESTRATION, always=True),
    Field("Raft", "raft", _RAFT, always=True),
    Field("Dispatcher", "dispatcher", _DISPATCHER, always=True),
    Field("CAConfig", "ca_config", _CA_CONFIG, always=True),
    Field("TaskDefaults", show=lambda spec: {}),  # Docker Engine never shows them
    Field("EncryptionConfig", "encryption_config", _ENCRYPTION, always=True),
)
_CLUSTER = Table(
    api.Cluster,
    *META,
    Field("Spec", "spec", _SPEC, always=True),
    Field("TLSInfo", "root_ca", Codec(_tls_info), always=True),
    Field("RootRotationInProgress", show=lambda cluster: cluster.root_ca.HasField("root_rotation")),
    Field("DefaultAddrPool", "defaultAddressPool", null=True),
    Field("SubnetSize", "subnetSize", always=True),
    Field("DataPathPort", "VXLANUDPPort", always=True),
)

cluster_json = _CLUSTER.show  # without the join tokens, as /info shows it


def swarm_json(cluster: api.Cluster) -> Json:
    """Return a cluster with its join tokens, as GET /swarm shows it."""
    out = cluster_json(cluster)
    tokens = cluster.root_ca.join_tokens
    if permanent_tokens(cluster) == DENY:
        tokens = api.JoinTokens(worker=texts.PERMANENT_DENIED, manager=texts.PERMANENT_DENIED)
    out["JoinTokens"] = {"Worker": tokens.worker, "Manager": tokens.manager}
    return out


def empty_cluster_json() -> Json:
    """Return the zero values that Docker Engine's /info shows if it cannot read the cluster."""
    return {
        "ID": "",
        "Version": {},
        "CreatedAt": ZERO_TIME,
        "UpdatedAt": ZERO_TIME,
        "Spec": {
            "Labels": None,
            "Orchestration": {},
            "Raft": {"ElectionTick": 0, "HeartbeatTick": 0},
            "Dispatcher": {},
            "CAConfig": {},
            "TaskDefaults": {},
            "EncryptionConfig": {"AutoLockManagers": False},
        },
        "TLSInfo": {},
        "RootRotationInProgress": False,
        "DefaultAddrPool": None,
        "SubnetSize": 0,
        "DataPathPort": 0,
    }


def merge_forced(fields: Fields, base: api.ClusterSpec) -> api.ClusterSpec:
    """Return `base` with the changes in `fields`, for a forced new cluster.

    Unlike in `merge_spec`, absent fields change nothing. The docker CLI then sends neither
    ForceRotate nor AutoLockManagers. A Docker Engine reads that as 0 and false: the changed number
    starts a rotation of the root CA, which waits for managers that no longer exist, and autolock is
    turned off.
    """
    spec = merge_spec(fields, base)
    spec.ca_config.force_rotate = spec.ca_config.force_rotate or base.ca_config.force_rotate
    spec.encryption_config.auto_lock_managers |= base.encryption_config.auto_lock_managers
    return spec


def merge_spec(fields: Fields, base: api.ClusterSpec) -> api.ClusterSpec:
    """Return `base` with the changes in `fields`. Zero and absent fields keep the value of `base`.

    ForceRotate and AutoLockManagers are always taken from `fields`.
    """
    spec = api.ClusterSpec()
    spec.CopyFrom(base)
    name = fields.text("Name")
    if name:
        spec.annotations.name = name
    labels = fields.mapping("Labels")
    if labels:
        spec.annotations.labels.clear()
        spec.annotations.labels.update(labels)
    limit = fields.child("Orchestration").maybe_number("TaskHistoryRetentionLimit")
    if limit is not None:
        spec.orchestration.task_history_retention_limit = limit
    _merge_raft(fields.child("Raft"), spec.raft)
    period = fields.child("Dispatcher").number("HeartbeatPeriod")
    if period:
        spec.dispatcher.heartbeat_period.CopyFrom(duration(period))
    fields.child("TaskDefaults")  # not used, but refused if it is not an object
    _merge_ca(fields.child("CAConfig"), spec.ca_config)
    encryption = fields.child("EncryptionConfig")
    spec.encryption_config.auto_lock_managers = encryption.flag("AutoLockManagers")
    return spec


def cluster_spec(fields: Fields) -> api.ClusterSpec:
    """Return a complete spec from a request. Absent fields become zero, not their defaults."""
    return merge_spec(fields, api.ClusterSpec())


def _merge_raft(fields: Fields, raft: api.RaftConfig) -> None:
    interval = fields.number("SnapshotInterval", "uint64")
    if interval:
        raft.snapshot_interval = interval
    kept = fields.maybe_number("KeepOldSnapshots", "uint64")
    if kept is not None:
        raft.keep_old_snapshots = kept
    entries = fields.number("LogEntriesForSlowFollowers", "uint64")
    if entries:
        raft.log_entries_for_slow_followers = entries
    # The message has 32 bits. Go cuts off the higher bits of a larger number without an error.
    heartbeat = fields.number("HeartbeatTick", "int")
    if heartbeat:
        raft.heartbeat_tick = heartbeat & 0xFFFFFFFF
    election = fields.number("ElectionTick", "int")
    if election:
        raft.election_tick = election & 0xFFFFFFFF


def _merge_ca(fields: Fields, config: api.CAConfig) -> None:
    expiry = fields.number("NodeCertExpiry")
    if expiry:
        config.node_cert_expiry.CopyFrom(duration(expiry))
    certificate = fields.text("SigningCACert")
    if certificate:
        config.signing_ca_cert = certificate.encode()
    key = fields.text("SigningCAKey")
    if key:
        config.signing_ca_key = key.encode()
    config.force_rotate = fields.number("ForceRotate", "uint64")
    config.external_cas.extend(_EXTERNAL_CA.read_all(fields, "ExternalCAs"))
