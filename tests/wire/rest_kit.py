"""An Engine API on a unix socket, with a simulated node behind it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeVar

from google.protobuf.message import Message

from swarmd import api
from swarmd.base.aio import Channel, ChannelClosed, Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.errors import NotFound, Unavailable
from swarmd.base.images import ImageReference
from swarmd.cluster.audit import StoredLog
from swarmd.cluster.audit.search import NodeLogs
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.store import Store, View
from swarmd.engineapi import (
    APIServer,
    EngineAPI,
    HostFacts,
    InitRequest,
    JoinRequest,
    LocalState,
    registry,
)
from swarmd.engineapi.audit import Auditor
from swarmd.engineapi.backend import (
    GossipNode,
    HTTPError,
    NetworkFinding,
    ObjectChange,
    TaskChange,
)
from swarmd.engineapi.engine import EngineClient, Head
from swarmd.engineapi.interfaces import Interface
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.manager.controlapi.scratch import scratch_control
from tests.harness.manager.controlapi import ControlHarness

T = TypeVar("T")
FIXTURES = Path(__file__).resolve().parents[1] / "fixtures"
NODE_ID = "38rnxpdn7t5jvo8jts0moqqes"
MANAGER = LocalState(
    state="active",
    node_id=NODE_ID,
    node_addr="10.77.30.2",
    is_manager=True,
    control_available=True,
    remotes=(Remote(NODE_ID, "10.77.30.2:2377"),),
)
WORKER = LocalState(
    state="active",
    node_id="zkziohsdlkum4ltv2sjj9ueir",
    node_addr="10.77.31.2",
    remotes=(Remote(NODE_ID, "10.77.30.2:2377"),),
)
LOCKED = LocalState(state="locked", node_addr="10.77.30.2")
PENDING = LocalState(
    state="pending", node_addr="10.77.31.2", remotes=(Remote("", "10.77.99.99:2377"),)
)
INACTIVE = LocalState()
HOST = HostFacts(server_version="28.5.2", hostname="se1", cpus=2, memory_bytes=1 << 30)


def recorded(name: str) -> Any:
    """Return a recording from tests/fixtures."""
    return json.loads((FIXTURES / name).read_text())


def an_interface(name: str, *addresses: str, kind: str = "device", up: bool = True) -> Interface:
    """Return an interface with these addresses."""
    return Interface(name, up, name == "lo", kind, tuple(ip_address(a) for a in addresses))


ONE_INTERFACE = [an_interface("lo", "127.0.0.1"), an_interface("eth0", "10.77.30.2")]


class FakeControl:
    """Answers manager calls from a table of responses, errors or functions."""

    def __init__(self) -> None:
        self.responses: dict[str, Any] = {}
        self.calls: list[tuple[str, Message]] = []

    async def unary(self, method: str, request: Message, **options: object) -> Any:
        """Answer one call from the table. A Get without an answer finds nothing."""
        self.calls.append((method, request))
        response = self.responses.get(method)
        if response is None:
            if method.startswith("Control/Get"):
                raise NotFound("not found")
            if method.startswith("Control/List"):
                return getattr(api, method.removeprefix("Control/") + "Response")()
            raise AssertionError(f"unexpected call {method}")
        if isinstance(response, Exception):
            raise response
        return response(request) if callable(response) else response

    async def server_stream(
        self, method: str, request: Message, **options: object
    ) -> AsyncIterator[Any]:
        """Yield the answers from the table. An error ends them."""
        self.calls.append((method, request))
        for response in self.responses[method]:
            if isinstance(response, Exception):
                raise response
            yield response

    def sent(self, method: str) -> Any:
        """Return the last request of that method."""
        return [request for name, request in self.calls if name == method][-1]


class FakeTasks:
    """Changes of tasks, made by the test."""

    def __init__(self, stored: list[api.Task], batches: Channel[list[TaskChange]]) -> None:
        self._stored = stored
        self._batches = batches

    def all(self) -> list[api.Task]:
        """Return the tasks that the test has stored."""
        return self._stored

    async def next(self) -> list[TaskChange]:
        """Return what the test has put into the channel next."""
        try:
            return await self._batches.get()
        except ChannelClosed:
            return []

    def close(self) -> None:
        """End the channel."""
        self._batches.close()


@dataclass
class FakeBackend:
    """A node in a state set by the test. It records the calls it gets."""

    state: LocalState = MANAGER
    client: Any = field(default_factory=FakeControl)
    asked: list[tuple[str, Any]] = field(default_factory=list)
    fails: dict[str, Exception] = field(default_factory=dict)
    messages: Channel[list[ObjectChange]] = field(default_factory=lambda: Channel(100))
    stored_tasks: list[api.Task] = field(default_factory=list)
    tasks: Channel[list[TaskChange]] = field(default_factory=lambda: Channel(100))
    becomes: LocalState | None = None
    stock_leader: str = ""
    store: Store = field(default_factory=Store)
    kept: StoredLog | None = None
    requests: RequestLog | None = None  # `serving` runs it, and records requests in it
    other_logs: Sequence[NodeLogs] = ()
    peers: Sequence[GossipNode] = ()
    overlay_warning: str = ""
    new_id: str = NODE_ID  # of the node after `init`

    def _do(self, name: str, value: Any) -> None:
        self.asked.append((name, value))
        if name in self.fails:
            raise self.fails[name]
        if self.becomes is not None:
            self.state = self.becomes

    async def init(self, request: InitRequest) -> str:
        """Record an init."""
        self._do("init", request)
        return self.new_id

    async def join(self, request: JoinRequest) -> list[str]:
        """Record a join."""
        self._do("join", request)
        return []

    async def leave(self, force: bool) -> None:
        """Record a leave."""
        self._do("leave", force)

    async def unlock(self, key: bytes) -> None:
        """Record an unlock."""
        self._do("unlock", key)

    async def audit(self, look: Callable[[StoredLog], T]) -> T:
        """Run `look` on the audit log set by the test."""
        self._do("audit", None)
        if self.kept is None:
            raise Unavailable("this manager keeps no audit log")
        return look(self.kept)

    async def search_audit(self, query: api.AuditQuery) -> Sequence[NodeLogs]:
        """Search the log of requests, if the test has set one."""
        self._do("search_audit", query)
        found = await self.requests.search(query, NODE_ID) if self.requests else ()
        return [NodeLogs(NODE_ID, "se1", found), *self.other_logs]

    def audit_warning(self) -> str:
        """Return the warning of the log of requests."""
        return self.requests.warning if self.requests else ""

    async def leader_without(self, service: str) -> str:
        """Return the leader set by the test."""
        return self.stock_leader

    def read(self, function: Callable[[View], T]) -> T:
        """Read the store set by the test."""
        return function(self.store.view())

    def scratch(self) -> tuple[Any, View]:
        """Return the real Control service on a scratch copy of the store set by the test."""
        return scratch_control(self.store, ControlHarness().control.needs)

    async def check_network(self, reference: str) -> Sequence[NetworkFinding]:
        """Return one fault."""
        self._do("check_network", reference)
        return [NetworkFinding("fault", "a port is closed", reference)]

    async def check_ports(self) -> Sequence[NetworkFinding]:
        """Return no fault."""
        return []

    async def gossip_peers(self) -> Sequence[GossipNode]:
        """Return the nodes set by the test."""
        self._do("gossip_peers", None)
        return self.peers

    def gossip_warning(self) -> str:
        """Return the warning set by the test."""
        return self.overlay_warning

    def local(self) -> LocalState:
        """Return the state set by the test."""
        return self.state

    def control(self) -> Any:
        """Return the simulated manager, if the state has one."""
        if not self.state.control_available:
            raise Unavailable("no manager here")
        return self.client

    async def events(self) -> AsyncIterator[list[ObjectChange]]:
        """Yield the messages that the test puts into `messages`."""
        while True:
            try:
                message = await self.messages.get()
            except ChannelClosed:
                return
            yield message

    @contextmanager
    def task_changes(self) -> Iterator[FakeTasks]:
        """Watch the changes that the test puts into `tasks`."""
        self._do("task_changes", None)
        yield FakeTasks(self.stored_tasks, self.tasks)


@dataclass
class Reply:
    """One HTTP reply."""

    status: int
    head: Head
    body: bytes

    @property
    def json(self) -> Any:
        """The decoded body."""
        return json.loads(self.body)

    @property
    def message(self) -> str:
        """The error message."""
        text: str = self.json["message"]
        return text


@dataclass
class Rest:
    """A running Engine API and a client of it."""

    backend: FakeBackend
    api: EngineAPI
    path: str
    clock: ManualClock

    async def call(
        self,
        method: str,
        target: str,
        body: Any = None,
        content_type: str = "application/json",
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        """Make one request on a new connection. `body` is sent as JSON unless it is bytes."""
        data = b""
        if body is not None:
            data = body if isinstance(body, bytes) else json.dumps(body).encode()
        kind = content_type if body is not None else ""
        async with asyncio.timeout(20):
            head, reply = await EngineClient(self.path).call(
                method, target, data, kind, headers=headers
            )
        return Reply(head.status, head, reply)

    async def get(self, target: str) -> Any:
        """Make a GET request that must succeed. Returns the decoded body."""
        reply = await self.call("GET", target)
        assert reply.status == 200, reply.body
        return reply.json


async def describe_local(image: ImageReference, auth: Mapping[str, str]) -> Any:
    """Ask a registry on loopback. Others would need a network."""
    if not image.domain.startswith("127."):
        raise HTTPError(503, "no network in tests")
    return await registry.describe(image, auth)


@asynccontextmanager
async def serving(
    tmp_path: Path,
    backend: FakeBackend | None = None,
    *,
    engine: str | Callable[[], str | None] | None = None,
    interfaces: Callable[[], list[Interface]] | Sequence[Interface] = ONE_INTERFACE,
    default_advertise: str = "",
) -> AsyncIterator[Rest]:
    """Serve the API while the block runs."""
    backend = backend or FakeBackend()
    clock = ManualClock()
    path = str(tmp_path / "api.sock")
    found = interfaces if callable(interfaces) else lambda: list(interfaces)
    app = EngineAPI(
        backend,
        HOST,
        clock,
        find_engine=engine if callable(engine) else lambda: engine,
        interfaces=found,
        default_advertise=default_advertise,
        describe_image=describe_local,
    )
    server = APIServer(app, unix_paths=[path], group="")
    ready = asyncio.Event()
    async with Tasks() as tasks:
        if backend.requests is not None:
            app.auditor = Auditor(app.context, backend.requests)
            tasks.spawn(backend.requests.run(asyncio.Event()), "request-log")
        tasks.spawn(server.run(ready), "server")
        async with asyncio.timeout(10):
            await ready.wait()
        yield Rest(backend, app, path, clock)
