"""A manager's log and store with concurrent writers, in a process that can be killed at any time.

`python -m tests.harness.raft.crashwriter` reads commands from standard input. For each line
(`<directory> <seed>`) it forks a child, which opens the directory, reports what it found and writes
until it is killed. Forking makes the start cheap, because everything is imported only once.

Lines on standard output, each written in one piece:

    pid <pid>                   the child of this command
    found <writer> <first> <last> <version>   one per writer: its objects are complete
    broken <text>               the state that was found contradicts itself
    ready                       the writers start
    ack <writer> <number> <version>                    this write was acknowledged
    gone <status>               the child has ended; no more lines of it follow

Writer `w` creates the configs `w-1`, `w-2`, ... one after the other. In the same change it deletes
the config KEPT numbers before, so its objects are always a sequence without gaps. If a create is
applied twice, the store refuses it, and the count of dropped entries shows that.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import sys
import traceback
from collections.abc import Callable
from pathlib import Path

from swarmd import api
from swarmd.base import metrics
from swarmd.base.aio import Tasks
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.cluster.ca.envelope import decryptor, secretbox
from swarmd.cluster.store import Store, Transaction, edit
from swarmd.manager.commit import Committer
from swarmd.manager.raft.node import MemberFiles, RaftNode

WRITERS = 4
KEPT = 8
KEY = b"k" * 32
SEGMENT_BYTES = 32_768  # small, so that some kills happen while a segment is closed
SNAPSHOT_INTERVAL = 40  # and while a snapshot is written
OLD_ENTRIES = 10


def say(line: str) -> None:
    """Write one line to standard output, with a single call so that a kill cannot split it."""
    os.write(1, line.encode() + b"\n")


def data_of(writer: int, number: int) -> bytes:
    """Return the data of object `number` of a writer: from a few bytes to several disk sectors."""
    seed = f"{writer}-{number}".encode()
    return hashlib.shake_128(seed).digest(20 + number * 977 % 3000)


def check(store: Store) -> list[int]:
    """Print the objects found and any contradiction. Returns the last number of each writer."""
    reached = []
    for writer in range(WRITERS):
        objects = {
            int(config.id.split("-")[1]): config
            for config in store.view().all(api.Config)
            if config.id.startswith(f"{writer}-")
        }
        last = max(objects, default=0)
        first = max(1, last - KEPT + 1)
        if sorted(objects) != list(range(first, last + 1)):
            say(f"broken writer {writer} has {sorted(objects)}")
        for number, config in objects.items():
            if config.spec.data != data_of(writer, number):
                say(f"broken {config.id} holds something else")
        version = objects[last].meta.version.index if last else 0
        say(f"found {writer} {first} {last} {version}")
        reached.append(last)
    dropped = metrics.registry.get_sample_value("swarmd_raft_entries_dropped_total")
    if dropped:
        say(f"broken {dropped:.0f} entries were refused")
    return reached


def one_write(writer: int, number: int) -> Callable[[Transaction], api.Config]:
    """Return the change that creates object `number` of a writer."""

    def change(tx: Transaction) -> api.Config:
        made = api.Config(id=f"{writer}-{number}")
        made.spec.annotations.name = made.id
        made.spec.data = data_of(writer, number)
        if number > KEPT:
            tx.delete(api.Config, f"{writer}-{number - KEPT}")
        return tx.create(made)

    return change


def begin(tx: Transaction) -> None:
    """Create the cluster object if it is missing. Its settings make Raft snapshots frequent."""
    if tx.cluster() is None:
        cluster = api.Cluster(id="c")
        cluster.spec.annotations.name = "default"
        cluster.spec.raft.snapshot_interval = SNAPSHOT_INTERVAL
        cluster.spec.raft.log_entries_for_slow_followers = OLD_ENTRIES
        tx.create(edit(cluster))


async def write(committer: Committer, writer: int, number: int) -> None:
    """Create configs and report the acknowledged ones, until the process is killed.

    `number` is that of the first config.
    """
    while True:
        number += 1
        config = await committer.update(one_write(writer, number))
        say(f"ack {writer} {number} {config.meta.version.index}")


async def child(directory: Path) -> None:
    """Open the directory, report its content, and write until killed."""
    store, clock, entropy = Store(), SystemClock(), SystemEntropy()
    where = MemberFiles(
        directory,
        "node",
        "127.0.0.1:2377",
        secretbox(KEY, entropy),
        decryptor(KEY),
        segment_bytes=SEGMENT_BYTES,
    )
    node = RaftNode(where, store, clock, entropy)
    committer = Committer(store, node, clock)
    ready = asyncio.Event()
    async with Tasks() as tasks:
        run = tasks.spawn(node.run(ready), "node")
        await ready.wait()
        reached = check(store)
        await committer.update(begin)
        say("ready")
        for writer, number in enumerate(reached):
            tasks.spawn(write(committer, writer, number), f"writer {writer}")
        await run


def main() -> None:
    """Fork a child for each command on standard input, until the input ends."""
    for line in sys.stdin:
        pid = os.fork()
        if pid == 0:
            say(f"pid {os.getpid()}")  # printed by the child, because the parent may be slower
            try:
                asyncio.run(child(Path(line.split()[0])))
            except BaseException:
                say("broken " + traceback.format_exc().replace("\n", " | "))
            os._exit(1)
        say(f"gone {os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])}")


if __name__ == "__main__":
    main()
