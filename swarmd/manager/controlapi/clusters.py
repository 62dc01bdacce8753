"""Calls for the cluster object: show it without keys; update tokens, autolock and root CA."""

from __future__ import annotations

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
# Maximum attempts of an update that has to ask an external CA first, if the cluster changes
# meanwhile. After the last one the update fails.
ATTEMPTS_MAX = 5


class _ClusterChanged(Exception):
    """The cluster object changed while its new root CA was computed: compute the CA again."""


class ClusterCalls(ObjectCalls):
    """Implements GetCluster, ListClusters, UpdateCluster."""

    def __init__(self, needs: ControlDeps) -> None:
        super().__init__(needs)
        self._root_check = RootCheck()

    async def get_cluster(
        self, request: api.GetClusterRequest, peer: object
    ) -> api.GetClusterResponse:
        """Return one cluster without its keys."""
        require_fields(request, "cluster_id")
        response = api.GetClusterResponse()
        redact.copy_cluster(self.find(api.Cluster, request.cluster_id), response.cluster)
        return response

    async def list_clusters(
        self, request: api.ListClustersRequest, peer: object
    ) -> api.ListClustersResponse:
        """Return all clusters that match, without their keys. There is only one, named default."""
        response = api.ListClustersResponse()
        for cluster in self.matching(api.Cluster, request.filters):
            redact.copy_cluster(cluster, response.clusters.add())
        return response

    async def update_cluster(
        self, request: api.UpdateClusterRequest, peer: object
    ) -> api.UpdateClusterResponse:
        """Replace the spec; rotate tokens, unlock key and root CA as requested.

        The new root CA is computed before the transaction, because external CAs may have to be
        asked. The transaction checks that the cluster has not changed since, and raises `Conflict`
        otherwise.
        """
        require_fields(request, "cluster_id", "cluster_version", "spec")
        check_cluster_spec(request.spec)
        for _ in range(ATTEMPTS_MAX):
            cluster = self.find(api.Cluster, request.cluster_id)
            seen = cluster.meta.version.index
            root_ca = await self._root_ca(cluster, request.spec)

            def change(
                tx: Transaction, seen: int = seen, root_ca: api.RootCA = root_ca
            ) -> api.Cluster:
                return self._updated(tx, request, seen, root_ca)

            try:
                with self.needs.asking(request.cluster_id, peer):
                    updated = await self.needs.committer.update(change)
            except _ClusterChanged:
                continue
            response = api.UpdateClusterResponse()
            redact.copy_cluster(updated, response.cluster)
            return response
        raise Conflict

    async def _root_ca(self, cluster: api.Cluster, spec: api.ClusterSpec) -> api.RootCA:
        now = self.needs.clock.now()
        try:
            self._root_check.check(cluster.root_ca, now)
        except CAError as error:
            raise Internal("error loading cluster rootCA for update") from error
        return await start_root_rotation(
            cluster, spec, now, self.needs.entropy, self.needs.external_cas
        )

    def _updated(
        self,
        tx: Transaction,
        request: api.UpdateClusterRequest,
        seen: int,
        root_ca: api.RootCA,
    ) -> api.Cluster:
        stored = find(tx, api.Cluster, request.cluster_id)
        if stored.meta.version.index != request.cluster_version.index:
            raise Conflict
        if stored.meta.version.index != seen:
            raise _ClusterChanged
        cluster = edit(stored)
        cluster.spec.CopyFrom(request.spec)
        cluster.root_ca.CopyFrom(root_ca)
        self._rotate_tokens(cluster, stored.root_ca.ca_cert, request.rotation)
        self._set_unlock_keys(cluster, request.rotation.manager_unlock_key)
        return tx.update(cluster)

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
