"""The commands in progress: for each, the messages that wait for the node and for the client."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

from swarmd import api
from swarmd.base.errors import NotFound, ResourceExhausted, SwarmError
from swarmd.manager.outbox import Outbox

# Each exec uses two of the 250 streams that a worker's connection may have.
EXECS_PER_NODE_MAX = 64
# The same text for an id that does not exist and for one of another node.
UNKNOWN_EXEC = "unknown exec ID"

Stream = Literal["SendExecInput", "AcceptExec", "PublishExecOutput"]


class Exec:
    """One command, between the manager `caller_id` that serves the client and node `node_id`."""

    def __init__(self, spec: api.ExecSpec, caller_id: str, node_id: str) -> None:
        self.spec = spec
        self.caller_id = caller_id
        self.node_id = node_id
        self.input: Outbox[api.ExecInput] = Outbox()
        self.output: Outbox[api.ExecOutput] = Outbox()
        self.error: SwarmError | None = None
        """The first reason for which it was ended."""
        self.unopened: dict[Stream, str] = {
            "SendExecInput": caller_id,
            "AcceptExec": node_id,
            "PublishExecOutput": node_id,
        }
        """The streams that are still to come, each with the only node that may open it."""

    def end(self, error: SwarmError | None = None) -> None:
        """Close the node's stream. The client gets the buffered output, and then `error`."""
        self.error = self.error or error
        self.input.abandon()
        self.input.finish()
        self.output.finish()


class Execs:
    """All commands in progress, by id."""

    def __init__(self) -> None:
        self.by_id: dict[str, Exec] = {}
        self._counts: Counter[str] = Counter()

    @contextmanager
    def running(self, id: str, command: Exec) -> Iterator[None]:
        """Register a command for the duration of a `with` block. Raises `ResourceExhausted`."""
        if self._counts[command.node_id] >= EXECS_PER_NODE_MAX:
            raise ResourceExhausted(
                f"{EXECS_PER_NODE_MAX} commands already run on the task's node: end one of them"
            )
        self.by_id[id] = command
        self._counts[command.node_id] += 1
        try:
            yield
        finally:
            del self.by_id[id]
            self._counts -= Counter([command.node_id])
            command.output.abandon()
            command.end()

    def open(self, id: str, stream: Stream, node_id: str) -> Exec:
        """Return the command for which `node_id` opens a stream.

        Raises `NotFound` if that stream is not for this node, or was opened before.
        """
        command = self.by_id.get(id)
        if command is None or command.unopened.get(stream) != node_id:
            raise NotFound(UNKNOWN_EXEC)
        del command.unopened[stream]
        return command
