"""Limits that several packages use. The numbers are those of docker's managers unless noted."""

from __future__ import annotations

MIB = 1 << 20

# Maximum bytes of a marshalled store request in one Raft entry (1.5 MiB). One batch of changes may
# fill three quarters of it.
ENTRY_BYTES_MAX = 3 * MIB // 2
BATCH_BYTES_MAX = ENTRY_BYTES_MAX * 3 // 4
# SwarmKit managers begin a new entry at 200 changes. Each entry has costs of its own (a
# transaction, a disk write, a response to every waiting loop), which thousands of task changes
# multiply.
CHANGES_PER_ENTRY_MAX = 2048

# Maximum bytes of one gRPC message that a manager receives. SwarmKit managers split snapshots into
# pieces of at most 4 MiB.
RECEIVE_BYTES_MAX = 8 * MIB
CHUNK_BYTES_MAX = 4 * MIB

# Not a SwarmKit limit: how many tasks a service may ask for. A number with too many zeros would
# fill the memory of all managers.
TASKS_PER_SERVICE_MAX = 100_000

# Not a SwarmKit limit: the size of a service's spec. Each task has a copy, and must fit into a
# batch together with its status; else it could never be reported as running or ended.
SERVICE_SPEC_MAX_BYTES = MIB

# Not a SwarmKit limit: how many events a slow watcher may fall behind before it is disconnected.
WATCH_EVENTS_MAX = 10_000
