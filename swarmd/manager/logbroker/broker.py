"""The services Logs and LogBroker: clients ask for logs, nodes send them.

Both run on the leader and share one `Broker`. A client that reads slowly slows the nodes down
(nothing is dropped). A node that does not read its subscriptions is cut off.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TypeAlias

from swarmd import api
from swarmd.base.aio import Channel, ChannelClosed
from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import (
    Code,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    error_for,
)
from swarmd.cluster.store import Action, Batch, Store
from swarmd.manager.logbroker.routing import Routing, Subscription, check_selector
from swarmd.manager.outbox import Outbox
from swarmd.transport.rpc.peer import Peer

NOT_RUNNING = "broker is not running"
STOPPED = "context canceled"
MISSING_ID = "missing subscription ID"
UNKNOWN_ID = "unknown subscription ID"
DIFFERENT_IDS = "different subscription IDs in the same session"
TOO_SLOW = "too many log subscriptions wait to be read"

SUBSCRIPTIONS_WAITING_MAX = 1000
# Maximum details (attributes) in all lines of one message. The lines after that lose theirs.
DETAILS_PER_MESSAGE_MAX = 20_000
# Maximum lines in one message, and bytes of the three ids that say where a line comes from. More is
# refused. Nodes send few lines together, each with some 80 bytes of ids.
LINES_PER_MESSAGE_MAX = 4096
CONTEXT_BYTES_MAX = 512

# The log subscriptions to send to one node: each when it begins, and again if it ends before the
# node has sent all its logs.
Feed: TypeAlias = Channel[api.SubscriptionMessage]


class _Term:
    """The requests for service logs during one leadership, and the streams of clients and nodes."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.routing = Routing()
        self.outboxes: dict[str, Outbox[api.SubscribeLogsMessage]] = {}
        self.feeds: dict[str, dict[int, Feed]] = {}
        self.closed = False

    def notify(self, node_id: str, subscription: Subscription) -> None:
        for feed in self.feeds.get(node_id, {}).values():
            feed.put_nowait(subscription.message())

    def settle(self, subscription: Subscription) -> None:
        """End the client's stream if no more logs can come."""
        if subscription.complete and subscription.id in self.outboxes:
            self.outboxes[subscription.id].finish()

    def on_batch(self, batch: Batch) -> None:
        if not self.routing.subscriptions:
            return
        for event in batch.events:
            changed = event.object
            if event.action is Action.DELETE:
                continue
            if isinstance(changed, api.Task):
                for subscription in self.routing.on_task(changed):
                    self.notify(changed.node_id, subscription)
            elif isinstance(changed, api.Node) and _went_down(changed, event.old):
                for subscription in self.routing.lose(changed.id):
                    self.settle(subscription)

    def close(self) -> None:
        self.closed = True
        for feeds in self.feeds.values():
            for feed in feeds.values():
                feed.close()
        for outbox in self.outboxes.values():
            outbox.abandon()
            outbox.finish()


class Broker:
    """The requests for service logs, which the services Logs and LogBroker share.

    They only exist while this manager leads.
    """

    def __init__(self, store: Store, entropy: Entropy) -> None:
        self._store = store
        self._entropy = entropy
        self._term: _Term | None = None
        self.log_broker = LogBroker(self)
        self.logs = Logs(self)

    async def run(self, ready: asyncio.Event) -> None:
        """Serve log requests while this manager leads; cancel this when it loses leadership.

        Sets `ready` at once.
        """
        term = _Term(self._store)
        unsubscribe = self._store.subscribe(term.on_batch)
        self._term = term
        try:
            ready.set()
            await asyncio.Event().wait()
        finally:
            self._term = None
            unsubscribe()
            term.close()

    def require(self) -> _Term:
        """Return the state of this leadership.

        Raises SwarmError when this manager does not lead.
        """
        if self._term is None:
            raise SwarmError(NOT_RUNNING)
        return self._term

    def new_id(self) -> str:
        """Return an id for a subscription."""
        return new_id(self._entropy)


class Logs:
    """The gRPC service Logs, through which clients read logs."""

    SERVICE = "docker.swarmkit.v1.Logs"

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def subscribe_logs(
        self, request: api.SubscribeLogsRequest, peer: object
    ) -> AsyncIterator[api.SubscribeLogsMessage]:
        """Stream the logs that the selector names, as the nodes send them.

        Ends with SwarmError (code Unknown) if some of them are missing.
        """
        check_selector(request)
        term = self._broker.require()
        outbox: Outbox[api.SubscribeLogsMessage] = Outbox()
        subscription = term.routing.open(self._broker.new_id(), request, term.store.view())
        term.outboxes[subscription.id] = outbox
        try:
            for node_id in list(subscription.nodes):
                term.notify(node_id, subscription)
            term.settle(subscription)
            while (item := await outbox.get()) is not None:
                yield item
            if term.closed:
                raise SwarmError(STOPPED)
            if error := subscription.error():
                raise SwarmError(error)
        finally:
            del term.outboxes[subscription.id]
            outbox.abandon()
            for node_id in term.routing.close(subscription):
                term.notify(node_id, subscription)


class LogBroker:
    """The gRPC service LogBroker: tells nodes which logs to send, and receives them."""

    SERVICE = "docker.swarmkit.v1.LogBroker"

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def listen_subscriptions(
        self, request: api.ListenSubscriptionsRequest, peer: Peer
    ) -> AsyncIterator[api.SubscriptionMessage]:
        """Stream clients' requests for logs of tasks on the caller's node: open ones, then new.

        Raises `ResourceExhausted` if the caller reads too slowly.
        """
        term = self._broker.require()
        node_id = peer.node_id
        feed = Feed(SUBSCRIPTIONS_WAITING_MAX)
        for subscription in term.routing.connect(node_id):
            feed.put_nowait(subscription.message())
        feeds = term.feeds.setdefault(node_id, {})
        feeds[id(feed)] = feed
        try:
            while True:
                yield await feed.get()
        except ChannelClosed as error:
            if not term.closed:
                raise ResourceExhausted(TOO_SLOW) from error
        finally:
            del feeds[id(feed)]
            if not feeds:
                del term.feeds[node_id]
            for subscription in term.routing.disconnect(node_id):
                term.settle(subscription)

    async def publish_logs(
        self, requests: AsyncIterator[api.PublishLogsMessage], peer: Peer
    ) -> api.PublishLogsResponse:
        """Receive one node's logs for one subscription, until the node ends the stream."""
        term = self._broker.require()
        subscription: Subscription | None = None
        error = ""
        try:
            async for request in requests:
                subscription = _current(term, subscription, request.subscription_id)
                if request.close:
                    break
                _check_lines(request, peer.node_id)
                _drop_excess_details(request)
                outbox = term.outboxes.get(subscription.id)
                if outbox is not None:
                    await outbox.put(api.SubscribeLogsMessage(messages=request.messages))
                del request  # the next one may take hours
        except BaseException as failure:
            if not isinstance(failure, SwarmError):
                failure = error_for(Code.CANCELLED, STOPPED)
            error = failure.status_text
            raise
        finally:
            if subscription is not None:
                subscription.done(peer.node_id, error)
                term.settle(subscription)
        return api.PublishLogsResponse()


def _went_down(node: api.Node, old: object) -> bool:
    down = api.NodeStatus.State.DOWN
    before = old.status.state if isinstance(old, api.Node) else None
    return node.status.state == down != before


def _current(term: _Term, current: Subscription | None, id: str) -> Subscription:
    if not id:
        raise InvalidArgument(MISSING_ID)
    if current is not None:
        if current.id != id:
            raise InvalidArgument(DIFFERENT_IDS)
        return current
    found = term.routing.subscriptions.get(id)
    if found is None:
        raise NotFound(UNKNOWN_ID)
    return found


def _check_lines(request: api.PublishLogsMessage, node_id: str) -> None:
    if len(request.messages) > LINES_PER_MESSAGE_MAX:
        raise InvalidArgument(f"more than {LINES_PER_MESSAGE_MAX} log lines in one message")
    for message in request.messages:
        context = message.context
        if context.ByteSize() > CONTEXT_BYTES_MAX:
            raise InvalidArgument(f"the context of a log line is over {CONTEXT_BYTES_MAX} bytes")
        received = context.node_id
        if received != node_id:
            raise PermissionDenied(f"invalid NodeID: expected={node_id};received={received}")


def _drop_excess_details(request: api.PublishLogsMessage) -> None:
    """An empty detail takes two bytes, and each copy of the message takes time for it."""
    count = 0
    for message in request.messages:
        count += len(message.attrs)
        if count > DETAILS_PER_MESSAGE_MAX:
            message.ClearField("attrs")
