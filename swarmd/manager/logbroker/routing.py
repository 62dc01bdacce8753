"""Decides which nodes a log subscription concerns, and when it is complete. Pure.

The rules are those of a SwarmKit manager. A subscription that does not follow ends when all its
nodes have sent their logs. One that follows never ends by itself, and includes more nodes as tasks
start on them.

See docs/reference/protocol.md#logs.
"""

from __future__ import annotations

from msgspec import Struct, field

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.cluster.store import View

SELECTOR_MISSING = "log selector must be provided"
SELECTOR_EMPTY = "log selector must not be empty"
INCOMPLETE = (
    "warning: incomplete log stream. some logs could not be retrieved for the following reasons: "
)

RUNNING = api.TaskState.RUNNING
# Maximum number of errors kept per subscription. A node may fail again and again while a client
# follows; further errors are dropped.
ERRORS_MAX = 1000


def check_selector(request: api.SubscribeLogsRequest) -> None:
    """Raise InvalidArgument if the request selects no logs."""
    if not request.HasField("selector"):
        raise InvalidArgument(SELECTOR_MISSING)
    selector = request.selector
    if not (selector.service_ids or selector.task_ids or selector.node_ids):
        raise InvalidArgument(SELECTOR_EMPTY)


class Subscription(Struct, eq=False):
    """One client's request for logs."""

    id: str
    selector: api.LogSelector
    options: api.LogSubscriptionOptions
    # The nodes whose logs are not complete. A subscription that follows keeps all its nodes.
    nodes: dict[str, None] = field(default_factory=dict)
    pending_tasks: dict[str, None] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    closed: bool = False

    @property
    def follow(self) -> bool:
        """Whether the client also wants later logs, until it ends the subscription."""
        return self.options.follow

    @property
    def complete(self) -> bool:
        """Whether no more logs can come."""
        return not self.follow and not self.nodes

    def message(self) -> api.SubscriptionMessage:
        """Return the message that tells nodes about this subscription.

        Its options are always set: Docker Engine workers rely on that.
        """
        return api.SubscriptionMessage(
            id=self.id, selector=self.selector, options=self.options, close=self.closed
        )

    def error(self) -> str:
        """Return why logs are missing; empty if they are complete."""
        reasons = list(self.errors)
        reasons += [f"task {id} has not been scheduled" for id in self.pending_tasks]
        return INCOMPLETE + ", ".join(reasons) if reasons else ""

    def done(self, node_id: str, error: str = "") -> None:
        """Note that a node has sent all its logs, or has failed with `error`."""
        if error and len(self.errors) < ERRORS_MAX:
            self.errors.append(error)
        if not self.follow:
            self.nodes.pop(node_id, None)

    def add(self, task: api.Task) -> bool:
        """Add a task whose logs are wanted; True if its node must be asked for them now."""
        if not task.node_id:
            self.pending_tasks[task.id] = None
            return False
        self.pending_tasks.pop(task.id, None)
        if task.node_id in self.nodes:
            return False
        self.nodes[task.node_id] = None
        return True

    def match(self, view: View) -> None:
        """Find the nodes that must send logs for this subscription now."""
        for node_id in self.selector.node_ids:
            self.nodes[node_id] = None
        for task_id in self.selector.task_ids:
            task = view.get(api.Task, task_id)
            if task is not None:
                self.add(task)
        for service_id in self.selector.service_ids:
            for task in view.by(api.Task, "service", service_id):
                # A task that has not run yet has no logs, so only a client that follows waits for
                # it.
                if self.follow or task.status.state >= RUNNING:
                    self.add(task)

    def concerns(self, task: api.Task) -> bool:
        """Whether the client asked for this task's logs."""
        return task.id in self.selector.task_ids or task.service_id in self.selector.service_ids


class Routing:
    """The requests for service logs during one leadership, and the nodes that listen for them."""

    def __init__(self) -> None:
        self.subscriptions: dict[str, Subscription] = {}
        self._listening: dict[str, int] = {}  # number of streams per node

    def open(self, id: str, request: api.SubscribeLogsRequest, view: View) -> Subscription:
        """Register a client's request for logs.

        Nodes that are down or do not listen for requests count as done, with an error.
        """
        check_selector(request)
        subscription = Subscription(id, request.selector, request.options)
        subscription.match(view)
        self.subscriptions[id] = subscription
        for node_id in list(subscription.nodes):
            node = view.get(api.Node, node_id)
            down = node is not None and node.status.state == api.NodeStatus.State.DOWN
            if down or node_id not in self._listening:
                subscription.done(node_id, f"node {node_id} is not available")
        return subscription

    def close(self, subscription: Subscription) -> list[str]:
        """End a subscription; return the nodes that must be told."""
        self.subscriptions.pop(subscription.id, None)
        subscription.closed = True
        return list(subscription.nodes)

    def connect(self, node_id: str) -> list[Subscription]:
        """Note that a node listens; return the subscriptions to send it first."""
        self._listening[node_id] = self._listening.get(node_id, 0) + 1
        return [s for s in self.subscriptions.values() if node_id in s.nodes]

    def disconnect(self, node_id: str) -> list[Subscription]:
        """Note that a stream of a node has ended.

        If it was the last one, return the subscriptions that needed the node.
        """
        self._listening[node_id] -= 1
        if self._listening[node_id]:
            return []
        del self._listening[node_id]
        return self.lose(node_id)

    def lose(self, node_id: str) -> list[Subscription]:
        """Note that a node cannot send logs any more; return the subscriptions that needed it.

        The stream of a host that lost its power or network may look open for a quarter of an hour.
        """
        lost = [s for s in self.subscriptions.values() if node_id in s.nodes]
        for subscription in lost:
            subscription.done(node_id, f"node {node_id} disconnected unexpectedly")
        return lost

    def on_task(self, task: api.Task) -> list[Subscription]:
        """Handle a created or changed task; return the subscriptions that now concern its node."""
        return [
            s for s in self.subscriptions.values() if s.follow and s.concerns(task) and s.add(task)
        ]
