"""The files of the Raft log: segments and snapshots in the format of SwarmKit managers."""

from swarmd.manager.raft.wal.disk import LoadedState, RaftDisk
from swarmd.manager.raft.wal.errors import DiskDamaged, DiskFailed
from swarmd.manager.raft.wal.segments import Damage

__all__ = ["Damage", "DiskDamaged", "DiskFailed", "LoadedState", "RaftDisk"]
