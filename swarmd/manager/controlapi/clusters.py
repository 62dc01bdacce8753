"""Calls for the cluster object: show it without keys; update tokens, autolock and root CA."""

from __future__ import annotations

from hashlib import sha256

from swarmd import api
from swarmd.base.errors import Conflict, Internal
from swarmd.cluster.ca.errors import CAError
from swarmd.cluster.ca.root import RootCheck
from swarmd.cluster.ca.rotation_start import start_root_rotation
from swarmd.cluster.ca.tokens import join_token
from swarmd.cluster.model.names import MANAGER_KEYS
from swarmd.cluster.store import Transaction, edit
from swarmd.manager.controlapi import redact
from swarmd.manager.controlapi.interfaces import ControlDeps
from swarmd.manager.controlapi.objects import ObjectCalls, find, require_fields
from swarmd.manager.controlapi.validate_cluster import check_cluster_spec

UNLOCK_KEY_BYTES = 32
# How many versions of the cluster that clients have read are kept, to check their updates against.
SHOWN_VERSIONS_MAX = 32


class ClusterCalls(ObjectCalls):
    """Implements GetCluster, ListClusters, UpdateCluster."""

    def __init__(self, needs: ControlDeps) -> None:
        super().__init__(needs)
        self._root_check = RootCheck()
        self._shown: dict[int, bytes] = {}  # the `_settings_digest` by version

    async def get_cluster(
        self, request: api.GetClusterRequest, peer: object
    ) -> api.GetClusterResponse:
        """Return one cluster without its keys."""
        require_fields(request, "cluster_id")
        response = api.GetClusterResponse()
        self._show(self.find(api.Cluster, request.cluster_id), response.cluster)
        return response

    async def list_clusters(
        self, request: api.ListClustersRequest, peer: object
    ) -> api.ListClustersResponse:
        """Return all clusters that match, without their keys. There is only one, named default."""
        response = api.ListClustersResponse()
        for cluster in self.matching(api.Cluster, request.filters):
            self._show(cluster, response.clusters.add())
        return response

    async def update_cluster(
        self, request: api.UpdateClusterRequest, peer: object
    ) -> api.UpdateClusterResponse:
        """Replace the spec; rotate tokens, unlock key and root CA as requested.

        Raises `Conflict` if one of these settings has changed since the caller read the cluster.
        Unlike in SwarmKit, other changes are no conflict. The leader itself writes new network keys
        three times after each `node rm`, which is when operators rotate the join tokens.
        """
        require_fields(request, "cluster_id", "cluster_version", "spec")
        check_cluster_spec(request.spec)
        current = self.find(api.Cluster, request.cluster_id)
        version = request.cluster_version.index
        digest = _settings_digest(current)
        is_up_to_date = version == current.meta.version.index or self._shown.get(version) == digest
        # This may call external CAs, so it cannot be part of the transaction.
        root_ca = await self._root_ca(current, request.spec)

        def change(tx: Transaction) -> None:
            stored = find(tx, api.Cluster, request.cluster_id)
            if not is_up_to_date or _settings_digest(stored) != digest:
                raise Conflict
            cluster = edit(stored)
            cluster.spec.CopyFrom(request.spec)
            cluster.root_ca.CopyFrom(root_ca)
            self._rotate_tokens(cluster, stored.root_ca.ca_cert, request.rotation)
            self._set_unlock_keys(cluster, request.rotation.manager_unlock_key)
            tx.update(cluster)

        with self.needs.asking(request.cluster_id, peer):
            await self.needs.committer.update(change)
        response = api.UpdateClusterResponse()
        # Read it again: another update in the same log entry gives the cluster the same version.
        self._show(self.find(api.Cluster, request.cluster_id), response.cluster)
        return response

    def _show(self, stored: api.Cluster, shown: api.Cluster) -> None:
        """Fill `shown` for a client, and remember which settings this version had."""
        redact.copy_cluster(stored, shown)
        self._shown[stored.meta.version.index] = _settings_digest(stored)
        if len(self._shown) > SHOWN_VERSIONS_MAX:
            del self._shown[min(self._shown)]

    async def _root_ca(self, cluster: api.Cluster, spec: api.ClusterSpec) -> api.RootCA:
        now = self.needs.clock.now()
        try:
            self._root_check.check(cluster.root_ca, now)
        except CAError as error:
            raise Internal("error loading cluster rootCA for update") from error
        return await start_root_rotation(
            cluster, spec, now, self.needs.entropy, self.needs.external_cas
        )

    def _rotate_tokens(
        self, cluster: api.Cluster, root_pem: bytes, rotation: api.KeyRotation
    ) -> None:
        """Replace the join tokens that `rotation` names. Each contains the digest of `root_pem`.

        While the root CA is being rotated, `root_pem` is the old root, which nodes still trust.
        """
        tokens, entropy = cluster.root_ca.join_tokens, self.needs.entropy
        if rotation.worker_join_token:
            tokens.worker = join_token(root_pem, entropy, cluster.fips)
        if rotation.manager_join_token:
            tokens.manager = join_token(root_pem, entropy, cluster.fips)

    def _set_unlock_keys(self, cluster: api.Cluster, rotate: bool) -> None:
        """Set the managers' unlock key: a new one if missing or `rotate`; none without autolock."""
        locked = cluster.spec.encryption_config.auto_lock_managers
        if not locked and not cluster.unlock_keys:
            return
        keys = [key for key in cluster.unlock_keys if locked or key.subsystem != MANAGER_KEYS]
        own = next((key for key in keys if key.subsystem == MANAGER_KEYS), None)
        if locked and own is None:
            keys.append(api.EncryptionKey(subsystem=MANAGER_KEYS, key=self._unlock_key()))
        elif locked and rotate and own is not None:
            own.key = self._unlock_key()
        kept = [key.SerializeToString() for key in keys]
        del cluster.unlock_keys[:]
        cluster.unlock_keys.extend(api.EncryptionKey.FromString(key) for key in kept)

    def _unlock_key(self) -> bytes:
        return self.needs.entropy.token(UNLOCK_KEY_BYTES)


def _settings_digest(cluster: api.Cluster) -> bytes:
    """Return a digest of the fields that `update_cluster` writes.

    A copy of these fields would keep keys and tokens in memory after they have been rotated.
    """
    settings = api.Cluster(
        spec=cluster.spec, root_ca=cluster.root_ca, unlock_keys=cluster.unlock_keys
    )
    return sha256(settings.SerializeToString(deterministic=True)).digest()
