"""One simulated swarm: its hosts and network, what is replaced in the nodes, and its record."""

from __future__ import annotations

import itertools
import logging
import random
import traceback
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

from swarmd.manager.caserver import NodeCA
from tests.harness.nodesim import hosts
from tests.harness.nodesim.network import Network, Port
from tests.harness.virtual import LoopClock


class World(logging.Handler):
    """What all parts of a run share. `lines` also has the log of every daemon."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng = random.Random(seed)
        self.clock = LoopClock()
        self.network = Network(self.rng, self.clock)
        self.hosts = self.network.hosts
        self.tally: Counter[str] = Counter()
        self.lines: list[str] = []
        self.failure = ""
        self._addrs = itertools.count(1)

    def new_addr(self) -> str:
        """Return an unused address. On loopback addresses managers do not look for gossip."""
        return f"127.0.1.{next(self._addrs)}:2377"

    def note(self, text: str) -> None:
        process = hosts.PROCESS.get(None)
        if not self.failure and (process is None or process.alive):
            name = process.host.name if process else "-"
            self.lines.append(f"{self.clock.monotonic():8.3f} {name} {text}")

    def tell(self, kind: str, *details: object) -> None:
        """Count and note an event of the scenario."""
        self.tally[kind] += 1
        self.note(" ".join(map(str, ("==", kind, *filter(None, details)))))

    def demand(self, holds: object, guarantee: str, otherwise: str) -> None:
        """Count a check. It raises nothing, because the daemon that calls it could catch that."""
        self.tally[guarantee] += 1
        if not holds:
            self.failure = self.failure or f"{guarantee}: {otherwise}"

    def crashed(self, error: BaseException) -> None:
        self.note("".join(traceback.format_exception(error)))
        self.demand(False, "bug", repr(error))

    def emit(self, record: logging.LogRecord) -> None:
        process = hosts.PROCESS.get(None)
        if process is None or process.alive:
            self.note(record.getMessage())
            if record.exc_info and (error := record.exc_info[1]):
                self.crashed(error)

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Replace what would leave the process, or differ between two runs of a seed."""
        # A node's id is derived from its key, which no seed decides. So requests are numbered.
        numbers: dict[bytes, bytes] = defaultdict(partial(self.rng.randbytes, 8))
        joining_id = NodeCA._joining_id
        replaced = {
            "swarmd.transport.rpc.server.TlsListener": partial(Port, self.network),
            "swarmd.manager.manager.dial": self.network.dial,
            "swarmd.base.aio.SerialExecutor.run": hosts.run_inline,
            "socket.socket.connect": lambda _, to: self.demand(False, "bug", f"a socket to {to}"),
            "os.fsync": hosts.sync,
            "os.fdatasync": hosts.sync,
            "os.posix_fallocate": hosts.allocate,
            "swarmd.manager.caserver.NodeCA._joining_id": lambda ca, csr: joining_id(
                ca, numbers[csr]
            ),
            # Certificates age by a jump of the clock, which is otherwise seen after half an hour.
            "swarmd.node.renewer.RECHECK_SECONDS": 5.0,
        }
        with ExitStack() as stack:
            for name, value in replaced.items():
                stack.enter_context(patch(name, value))
            for log in map(logging.getLogger, ("swarmd", "asyncio")):
                stack.enter_context(patch.multiple(log, handlers=[self], propagate=False))
                stack.callback(log.setLevel, log.level)
                log.setLevel(logging.INFO)
            yield
