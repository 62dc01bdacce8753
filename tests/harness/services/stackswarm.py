"""swarmctl, the REST API and a simulated swarm in one process, for tests of `swarmctl stack`.

Commands run in threads, in real time. Compose is left out: a test gives the model that it prints.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

from swarmctl.__main__ import main
from swarmctl.stack import compose
from swarmd import api
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.controllers.releases.revisions import RevisionKeeper
from swarmd.cluster.controllers.releases.versions import VersionReaper
from swarmd.engineapi.authentication import acting_as
from swarmd.manager.leader.reconciler import Reconciler
from swarmd.transport.http.server import RawServer
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.services.layouts import a_node
from tests.harness.services.simswarm import Behaviour, SimSwarm, running
from tests.harness.services.watchedplanners import Watched

Json = dict[str, Any]
ADMIN = Principal("root", Role.ADMIN)
WAIT_SECONDS = 90.0
RULES: list[Json] = [
    {"image": "web:bad", "fail": "it cannot start"},
    {"image": "migrate:bad", "run": 0.01, "exit": 1},
    {"image": ["migrate:1", "migrate:2"], "run": 0.01},
]


def shop(web: str = "1", migrate: str = "1", password: str = "old", **more: Json) -> Json:
    """Return the model of a database, its migration, and a web service, which share a secret."""

    def service(image: str, **fields: Any) -> Json:
        config = {"monitor": "100ms", "failure_action": "rollback"}
        deploy = {"update_config": config, "rollback_config": {"monitor": "100ms"}}
        uses = {"networks": {"default": None}, "secrets": [{"source": "password"}]}
        return {"image": image, "deploy": deploy, **uses, **fields}

    def after(name: str, condition: str) -> Json:
        return {name: {"condition": f"service_{condition}", "required": True}}

    services = {
        "db": service("db:1"),
        "migrate": service(
            f"migrate:{migrate}", restart="no", deploy={}, depends_on=after("db", "healthy")
        ),
        "web": service(f"web:{web}", depends_on=after("migrate", "completed_successfully")),
    }
    for key, fields in more.items():
        services[key] = services.get(key, service(f"{key}:1")) | fields
    return {"services": services, "password": password}


class StackSwarm:
    """The swarm, and the means to run commands against it."""

    def __init__(self, sim: SimSwarm, rest: Any, stack: AsyncExitStack) -> None:
        self.sim, self.rest, self._stack = sim, rest, stack
        self.models: list[Json] = []
        self._numbers = itertools.count()
        self._threads = ThreadPoolExecutor(64)
        stack.callback(self._threads.shutdown, wait=False)  # a command ends with its connection
        self._loops: asyncio.Task[None] | None = None

    async def listen(self, principal: Principal = ADMIN) -> str:
        """Return the path of a new socket, on which each client is `principal`."""
        server = await RawServer.of(self.rest.api.application())
        path = f"{self.rest.path}{next(self._numbers)}"
        loop = asyncio.get_running_loop()
        listener = await loop.create_unix_server(acting_as(server, principal), path)
        self._stack.push_async_callback(server.shut_down)
        self._stack.callback(listener.close)
        return path

    async def run(self, *words: str, socket: str = "") -> int:
        """Run `swarmctl WORDS`, and return its exit status."""
        arguments = ["-H", f"unix://{socket or self.rest.path}", *words]
        return await asyncio.get_running_loop().run_in_executor(self._threads, main, arguments)

    async def deploy(self, model: Json, *flags: str, name: str = "shop", socket: str = "") -> int:
        """Run `swarmctl stack deploy` with a result of `shop` as its file."""
        self.models.append(model)
        words = ("stack", "deploy", "--resolve-image=never", f"-c{len(self.models) - 1}")
        return await self.run(*words, *flags, name, socket=socket)

    def load(self, source: compose.Source, name: str, **_: object) -> compose.Project:
        """Stand in for `compose.load`."""
        given = copy.deepcopy(self.models[int(source.files[0])])
        model = {
            "name": name,
            "services": given["services"],
            "networks": {"default": {"name": f"{name}_default"}},
            "secrets": {"password": {"name": f"{name}_password"}},
        }
        return compose.Project(name, model, {("secret", "password"): given["password"].encode()})

    async def change_leader(self) -> None:
        """Stop all control loops in the middle of their work, and start new ones."""
        await self.stop_loops()
        await self.sim.change_leader()
        sim, ready = self.sim, asyncio.Event()
        planners: list[Any] = [Watched(RevisionKeeper()), Watched(VersionReaper())]
        loops = Reconciler(planners, sim.store, sim.committer, sim.clock, sim.entropy)
        self._loops = sim.tasks.spawn(loops.run(ready), "revisions")
        await ready.wait()

    async def stop_loops(self) -> None:
        """Stop the loops for revisions and old versions."""
        if self._loops is not None:
            self._loops.cancel()
            with suppress(asyncio.CancelledError):
                await self._loops

    async def history(self, name: str = "shop") -> Json:
        """Return the stack as `GET /swarmd/stacks/NAME` shows it."""
        return dict(await self.rest.get(f"/swarmd/stacks/{name}"))

    async def outcomes(self, name: str = "shop") -> list[str]:
        """Return the outcomes of a stack's revisions, once none is still deploying."""
        async with asyncio.timeout(WAIT_SECONDS):
            while True:
                found = [shown["Outcome"] for shown in (await self.history(name))["Revisions"]]
                if "deploying" not in found:
                    return found
                await asyncio.sleep(0.1)

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until `condition` returns something true."""
        async with asyncio.timeout(WAIT_SECONDS):
            while True:
                if condition():
                    return
                await asyncio.sleep(0.05)

    def services(self, name: str = "shop") -> dict[str, tuple[str, str]]:
        """Return the image and the secret's value of each service of a stack, by its key."""
        view, found = self.sim.store.view(), {}
        for service in view.all(api.Service):
            stack, _, key = service.spec.annotations.name.partition("_")
            container = service.spec.task.container
            if stack == name and (secret := view.get(api.Secret, container.secrets[0].secret_id)):
                found[key] = container.image, secret.spec.data.decode()
        return found

    def objects(self) -> list[Any]:
        """Return all that a deploy can write."""
        kinds: tuple[Any, ...] = (api.Service, api.Secret, api.Config, api.Network, api.Resource)
        return [stored for kind in kinds for stored in self.sim.store.view().all(kind)]


@asynccontextmanager
async def stack_swarm(tmp_path: Path, backend: Any, serving: Any) -> AsyncIterator[StackSwarm]:
    """Start a swarm with one node. `backend` and `serving` are those of `tests.wire.rest_kit`."""
    async with running(Behaviour(RULES), strict=False) as sim:
        node = a_node("n1")
        node.description.engine.plugins.add(type="Network", name="overlay")
        await sim.add_node(node, "n1")
        backend.client, backend.store = InProcess([sim.control], Peer(local=True), None), sim.store
        async with serving(tmp_path, backend) as rest, AsyncExitStack() as stack:
            rest.api.context.clock = sim.clock
            swarm = StackSwarm(sim, rest, stack)
            stack.enter_context(patch.object(compose, "load", swarm.load))
            await swarm.change_leader()
            yield swarm
