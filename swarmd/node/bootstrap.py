"""Creates a cluster: root CA, this node's certificate, and the encryption key of the Raft log.

Blocks on the disk.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy, new_id
from swarmd.cluster.ca import envelope
from swarmd.cluster.ca.certificates import KeyPair, new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.ca.root import new_root, new_root_object
from swarmd.cluster.model.defaults import ClusterStart
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.node.keystore import KeyStore
from swarmd.node.options import NodeOptions
from swarmd.node.statedir import StateDir


def create_cluster(
    state: StateDir, keys: KeyStore, options: NodeOptions, clock: Clock, entropy: Entropy
) -> ClusterStart:
    """Create root CA, node certificate and log key on disk; return the store's first objects."""
    now = clock.now()
    root = new_root(now, entropy)
    cluster_id, node_id = new_id(entropy), new_id(entropy)
    key_pem, csr = new_key_and_csr()
    subject = Subject(node_id, cluster_id, (MANAGER_ROLE,))
    chain = sign(root, csr, subject, now=now, entropy=entropy)
    unlock_key = envelope.new_key(entropy) if options.autolock else b""
    state.prepare()
    state.save_root(root.pem)
    keys.write(KeyPair(chain, key_pem), KEK(unlock_key, 1) if unlock_key else None)
    ensure_log_key(keys, entropy)
    described = new_root_object(root, entropy)
    return ClusterStart(
        cluster_id=cluster_id,
        node_id=node_id,
        ca_cert=described.ca_cert,
        ca_key=described.ca_key,
        ca_cert_hash=described.ca_cert_hash,
        worker_token=described.join_tokens.worker,
        manager_token=described.join_tokens.manager,
        node_addr=options.node_addr,
        availability=options.availability,
        default_address_pool=options.default_address_pool,
        subnet_size=options.subnet_size,
        data_path_port=options.data_path_port,
        unlock_key=unlock_key,
    )


def ensure_log_key(keys: KeyStore, entropy: Entropy) -> None:
    """Give the key file a data encryption key for the Raft log, if it has none."""
    keys.update(lambda file: file if file.holds else replace(file, dek=envelope.new_key(entropy)))
