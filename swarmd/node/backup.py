"""Writes a backup of a manager's state, and restores it on another machine.

A backup holds what the cluster needs to continue as the same cluster: the Raft state at one index
(all objects, including the root CA's key and the join tokens), this manager's certificate and key,
and its settings. It does not hold the data encryption key: restored state is encrypted with a new
one. Calls block on the disk.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from swarmd import VERSION, api
from swarmd.base import archive
from swarmd.base.archive import ArchiveError, Damaged
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarmd.cluster.ca import chains, envelope, keyfile
from swarmd.cluster.ca.certificates import KeyPair, identity
from swarmd.cluster.ca.keyfile import KEK, KeyFile
from swarmd.manager.raft.node import MemberFiles
from swarmd.manager.raft.node.checkpoint import Checkpoint, Restored, decode, write_log
from swarmd.node.autolock import unlock_key_of
from swarmd.node.bootstrap import ensure_log_key
from swarmd.node.keystore import KeyStore
from swarmd.node.statedir import NodeSettings, StateDir

SNAPSHOT = "raft/snapshot"
ROOT = "certificates/swarm-root-ca.crt"
CERT = "certificates/swarm-node.crt"
KEY = "certificates/swarm-node.key"
SETTINGS = "docker-state.json"
NAMES = (SNAPSHOT, ROOT, CERT, KEY, SETTINGS)

_KINDS = tuple(field.name for field in api.StoreSnapshot.DESCRIPTOR.fields)


class Source(Struct, frozen=True):
    """The manager to back up: its state directory, opened key file, settings and host name."""

    state: StateDir
    keys: KeyStore
    settings: NodeSettings
    hostname: str


def create_backup(source: Source, checkpoint: Checkpoint, clock: Clock, entropy: Entropy) -> bytes:
    """Return a backup, not encrypted, of the Raft state `checkpoint` and the files of `source`.

    Raises `FailedPrecondition` if there is no cluster yet.
    """
    cluster = next(iter(checkpoint.store.clusters), None)
    if cluster is None:
        raise FailedPrecondition("this manager has not received the cluster's state yet")
    with_keys = source.keys.identity()
    opened = source.keys.file()
    # The raft keys are left out, and so is the unlock key, which is also in the cluster object.
    clear = KeyFile(opened.key_pem, KEK(b"", opened.kek.version))
    files = {
        SNAPSHOT: checkpoint.encode(),
        ROOT: source.keys.trusted_roots(),
        CERT: with_keys.pair.cert_pem,
        KEY: keyfile.write(clear, entropy),
        SETTINGS: source.settings.to_json(),
    }
    created = datetime.fromtimestamp(clock.now(), UTC)
    facts = {
        "Created": created.isoformat(timespec="seconds").replace("+00:00", "Z"),
        "SwarmdVersion": VERSION,
        "ClusterID": cluster.id,
        "NodeID": with_keys.node_id,
        "Hostname": source.hostname,
        "RaftID": f"{checkpoint.raft_id:x}",
        "RaftIndex": checkpoint.index,
        "RaftTerm": checkpoint.term,
        "Autolock": bool(unlock_key_of(cluster).key),
        "Managers": [
            {"NodeID": member.node_id, "Addr": member.addr} for member in checkpoint.members.members
        ],
        "Objects": {kind: len(getattr(checkpoint.store, kind)) for kind in _KINDS},
    }
    return archive.pack(facts, files)


class BackupContents(Struct, frozen=True):
    """The contents of a valid backup."""

    raft_id: int
    pair: KeyPair
    node_id: str
    root_pem: bytes
    kek: KEK
    settings: NodeSettings
    restored: Restored


def read(data: bytes, clock: Clock) -> BackupContents:
    """Decode a backup and check all of it. Raises `InvalidArgument`; nothing is written."""
    try:
        bundle = archive.unpack(data)
        missing = [name for name in NAMES if name not in bundle.files]
        if missing:
            raise Damaged(f"{missing[0]} is missing")
        return _parse_contents(bundle.manifest, bundle.files, clock)
    except ArchiveError as error:
        raise InvalidArgument(error.message) from error
    except SwarmError as error:
        raise InvalidArgument(f"the backup cannot be used: {error.message}") from error


def _parse_contents(
    manifest: Mapping[str, Any], files: Mapping[str, bytes], clock: Clock
) -> BackupContents:
    restored = decode(files[SNAPSHOT])
    cluster = restored.cluster
    if cluster is None:
        raise Damaged("it holds no cluster")
    pair = KeyPair(files[CERT], keyfile.read(files[KEY]).key_pem)
    chains.verify(pair.cert_pem, files[ROOT], clock.now(), allow_expired=True)
    who = identity(pair)
    if not who.is_manager or who.organization != cluster.id:
        raise Damaged("its certificate is not that of a manager of its cluster")
    try:
        raft_id = int(str(manifest["RaftID"]), 16)
    except (KeyError, ValueError):
        raise Damaged("it names no raft member") from None
    settings = NodeSettings.from_json(files[SETTINGS], SETTINGS)
    kek = unlock_key_of(cluster)
    return BackupContents(raft_id, pair, who.node_id, files[ROOT], kek, settings, restored)


def restore_backup(
    state: StateDir, contents: BackupContents, settings: NodeSettings, entropy: Entropy
) -> tuple[KeyStore, NodeSettings]:
    """Restore the files in a backup, so that this node continues as the manager that made it.

    `settings` has this machine's addresses; the other settings come from the backup. The settings
    are written last. Returns the open key file and the settings.
    """
    state.prepare()
    state.save_root(contents.root_pem)
    keys = KeyStore(state, entropy)
    keys.write(contents.pair, contents.kek if contents.kek.key else None)
    ensure_log_key(keys, entropy)
    dek = keys.file().dek
    member_files = MemberFiles(
        directory=state.raft,
        node_id=contents.node_id,
        addr=settings.advertise_addr,
        encryptor=envelope.secretbox(dek, entropy),
        decryptor=envelope.decryptor(dek),
    )
    restored = contents.restored
    restored.snapshot.data = restored.state.SerializeToString()
    write_log(member_files, contents.raft_id, restored, entropy)
    kept = replace(
        settings,
        default_address_pool=contents.settings.default_address_pool,
        subnet_size=contents.settings.subnet_size,
        data_path_port=contents.settings.data_path_port,
    )
    state.save_remotes(())
    state.save_settings(kept)
    return keys, kept
