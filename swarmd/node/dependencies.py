"""What a node needs from its machine. The daemon passes it in; tests replace parts of it."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.node.formertasks import FormerTasks
from swarmd.node.identity import Dial
from swarmd.node.network import NodeNetwork
from swarmd.worker.agent import LocalEngine
from swarmd.worker.executor import Executor
from swarmd.worker.volumes.localdata import LocalData


class NodeDeps(Struct, frozen=True):
    """What a runtime needs from its machine: clock, network, container engine, and others."""

    clock: Clock
    entropy: Entropy
    dial: Dial
    hostname: str  # if empty, the host's current name is used
    engine: LocalEngine | None = None
    # Creates the executor that runs this node's tasks.
    executor: Callable[[], Executor] | None = None
    tick_seconds: float = 1.0
    network: NodeNetwork | None = None
    requests: RequestLog | None = None  # other managers search it through this node's manager
    volumes: LocalData | None = None
    former_tasks: FormerTasks | None = None
