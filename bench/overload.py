"""Do three managers keep their leader, and serve an admin, while a worker or users flood them?

    python -m bench.overload [--only worker,users] [--seconds 5] [--quick] [--json FILE]

Each flood goes to the leader and to a follower at once. Meanwhile an admin writes at all three
managers in turn. No manager may ever have 1 GB. Needs neither root nor an engine.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import ssl
import sys
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import count
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import aiohttp

from bench.figures import Figures, Target
from bench.managers import peak_bytes, rss_bytes, wait_until
from bench.program import Options, reported, status
from swarmctl.userfiles import new_key_and_csr
from swarmd.transport.connections.tls import load_pair
from swarmd.transport.rpc.tls import Credentials
from tests.harness.lab import workerflood
from tests.harness.lab.daemons import Daemon, daemon_place, free_port
from tests.harness.lab.rest import ApiError

USERS, REQUESTS_AT_ONCE = 20, 200  # at each of the two managers
RESPONSE_TIMEOUT_SECONDS = 60.0
TASKS, SERVICES = 3000, 100
LABELS = {"com.docker.stack.namespace": "shop"}


class User(NamedTuple):
    """The PEM texts with which a user connects."""

    root: str
    certificate: str
    key: str


def _service(name: str, replicas: int, env: Sequence[str] = ()) -> dict[str, Any]:
    container = {"Image": "example.com/web:1", "Labels": LABELS, "Env": env}
    template = {"ContainerSpec": container, "Placement": {"Constraints": ["node.id==none"]}}
    mode = {"Replicated": {"Replicas": replicas}}
    return {"Name": name, "Labels": LABELS, "TaskTemplate": template, "Mode": mode}


def _filtered(path: str, key: str) -> str:
    values = [f"{number:x}" for number in range(4096, 4696)]
    return f"{path}?filters={quote(json.dumps({key: values}, separators=(',', ':')), safe=',')}"


# Each level calls the one before it twice.
_TEMPLATE = '{{define "0"}}{{end}}' + "".join(
    f'{{{{define "{level + 1}"}}}}' + f'{{{{template "{level}"}}}}' * 2 + "{{end}}"
    for level in range(40)
)
# By name: method, path, body, and the status that the request gets.
REQUESTS: dict[str, tuple[str, str, Any, int]] = {
    "templates": (
        "POST",
        "/services/create",
        _service("shop_t", 0, ["A=" + _TEMPLATE + '{{template "40"}}']),
        403,  # a deployer may use only simple templates
    ),
    "task lists": ("GET", "/tasks", None, 200),
    "service lists": ("GET", "/services?status=true", None, 200),
    "task filters": ("GET", _filtered("/tasks", "name"), None, 200),
    "shells in no task": ("POST", "/swarmd/tasks/none/exec", None, 404),
}


async def flood_with_requests(name: str, url: str, users: Sequence[User], seconds: float) -> int:
    """Keep `REQUESTS_AT_ONCE` requests open. Returns how many got the expected response.

    The requests take turns at each of their steps, so the first may end late. The flood lasts until
    then, but at most `RESPONSE_TIMEOUT_SECONDS`, and continues for `seconds` after that response.
    """
    method, path, body, expected = REQUESTS[name]
    statuses, contexts = Counter[int](), []
    for user in users:
        contexts.append(ssl.create_default_context(cadata=user.root))
        load_pair(contexts[-1], user.certificate.encode(), user.key.encode())

    async def again_and_again(context: ssl.SSLContext) -> None:
        while True:
            with contextlib.suppress(aiohttp.ClientError):
                async with session.request(method, url + path, json=body, ssl=context) as response:
                    await response.read()
                    if not statuses and not end.expired():
                        end.reschedule(asyncio.get_running_loop().time() + seconds)
                    statuses[response.status] += 1

    async def connect(context: ssl.SSLContext) -> None:
        async with session.get(url + "/_ping", ssl=context, raise_for_status=True) as response:
            await response.read()

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        # The handshakes come first, or they would take most of `seconds`.
        await asyncio.gather(*map(connect, contexts * (REQUESTS_AT_ONCE // len(contexts))))
        with contextlib.suppress(TimeoutError):
            async with (
                asyncio.timeout(RESPONSE_TIMEOUT_SECONDS) as end,
                asyncio.TaskGroup() as group,
            ):
                for number in range(REQUESTS_AT_ONCE):
                    group.create_task(again_and_again(contexts[number % len(contexts)]))
    if statuses.keys() - {expected}:
        print(f"{name}: statuses {dict(statuses)}", file=sys.stderr)
    return statuses[expected]


def _run_all(flood: Callable[..., Coroutine[Any, Any, int]], calls: list[tuple[Any, ...]]) -> int:
    async def together() -> int:
        return sum(await asyncio.gather(*(flood(*arguments) for arguments in calls)))

    return asyncio.run(together())


class Swarm(NamedTuple):
    """The managers with the leader first, their REST addresses, and a worker's certificate."""

    managers: list[Daemon]
    urls: list[str]
    worker: Credentials


@contextlib.contextmanager
def swarm(place: Path, size: int = 3) -> Iterator[Swarm]:
    """Start `size` managers. A worker joins them, and its daemon is stopped again."""
    with contextlib.ExitStack() as stack:
        managers, urls = [Daemon(place / f"m{number}") for number in range(size)], []
        for manager in managers:
            addr = f"{manager.ip}:{free_port(manager.ip)}"
            manager.args += ["-H", f"unix://{manager.socket}", "-H", f"tcp://{addr}"]
            urls.append(f"https://{addr}")
            stack.enter_context(manager)
        leader = managers[0]
        leader.init()
        for manager in managers[1:]:
            manager.join(leader.token("Manager"), leader)
        with Daemon(place / "w") as worker:
            worker.join(leader.token(), leader)
            leader.wait_ready("w", *(manager.name for manager in managers), timeout=90)
            credentials = workerflood.credentials_in(worker.swarm_dir)
        yield Swarm(managers, urls, credentials)


def populate(leader: Daemon) -> list[User]:
    """Create services whose tasks wait for a node, and deployers for their stack."""
    users = []
    for number in range(USERS):
        key, csr = new_key_and_csr()
        wanted = {"Name": f"u{number}", "Role": "deployer", "Stacks": ["shop"], "CSR": csr}
        made = leader.post("/swarmd/users", wanted)
        users.append(User(made["CACertificate"], made["Certificate"], key))
    for number in range(SERVICES):
        leader.post("/services/create", _service(f"shop_{number}", TASKS // SERVICES))

    def all_wait() -> bool:
        return sum("Err" in task["Status"] for task in leader.get("/tasks")) == TASKS

    wait_until("all tasks wait for a node", all_wait, 120, pause=0.5)
    return users


class Floods:
    """Runs floods in another process, while an admin writes. Results are added to `figures`."""

    def __init__(self, managers: Sequence[Daemon], pool: ProcessPoolExecutor, figures: Figures):
        self._managers, self._pool, self._figures = managers, pool, figures
        self._numbers = count()

    def note(self, name: str, unit: str, value: float, most: float | None = None) -> None:
        """Add one value to a figure, whose target is `most`."""
        target = None if most is None else Target("ours", "<=", most)
        self._figures.of(name, unit, target).add("swarmd", value)

    def run(self, name: str, flood: Any, calls: list[tuple[Any, ...]]) -> None:
        """Call `flood` with each of `calls` at once, and note the admin's slowest write."""
        running, slowest = self._pool.submit(_run_all, flood, calls), 0.0
        while not running.done():
            number, begun = next(self._numbers), time.perf_counter()
            try:
                config = {"Name": f"c{number}", "Data": "eA=="}
                self._managers[number % len(self._managers)].post("/configs/create", config)
                slowest = max(slowest, time.perf_counter() - begun)
            except (ApiError, OSError):
                slowest = float("inf")
            time.sleep(0.1)
        self.note(f"{name}: slowest write of an admin", "s", slowest, 1)
        reached = Target("ours", ">=", 1)  # a flood that reaches nothing shows nothing
        figure = self._figures.of(f"{name}: connections or responses", "", reached)
        figure.add("swarmd", running.result())


def main() -> int:
    """Measure, print the table, and return the exit status."""
    parser = Options("bench.overload", __doc__)
    parser.add_names("--only", ("worker", "users"))
    parser.add_argument("--seconds", type=float, default=5.0, help="of each flood")
    options = parser.parse_args()
    seconds, figures = 1.0 if options.quick else options.seconds, Figures()
    with (
        reported(figures, options.json),
        daemon_place() as place,
        swarm(place) as (managers, urls, worker),
        ProcessPoolExecutor(1, get_context("spawn")) as pool,
    ):
        floods, victims = Floods(managers, pool, figures), managers[:2]
        logged = [len(manager.log) for manager in managers]
        before = [rss_bytes(manager.pid) for manager in victims]
        for name in workerflood.ATTACKS if "worker" in options.only else ():
            calls = [(name, manager.ip, manager.port, worker, seconds / 2) for manager in victims]
            floods.run(name, workerflood.flood, calls)
            for role, manager, rss in zip(("leader", "follower"), victims, before, strict=True):
                grown = (peak_bytes(manager.pid) - rss) / 1e6
                floods.note(f"{name}: {role} has grown by", "MB", grown, 32)
        users = populate(managers[0]) if "users" in options.only else []
        for name in REQUESTS if users else ():
            floods.run(name, flood_with_requests, [(name, url, users, seconds) for url in urls[:2]])
        lines = [m.log[known:].splitlines() for m, known in zip(managers, logged, strict=True)]
        elections = [line for own in lines for line in own if "raft" in line and "term" in line]
        figures.notes += elections[:10]
        floods.note("log lines about elections", "", len(elections), 0)
        peak = max(peak_bytes(manager.pid) for manager in managers)
        floods.note("largest memory of a manager", "MB", peak / 1e6, 1000)
    return status(figures, options.quick)


if __name__ == "__main__":
    sys.exit(main())
