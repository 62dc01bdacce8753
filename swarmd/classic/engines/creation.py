"""Creating one container: choose a node, reserve its place, create, pull the image if needed.

When an engine refuses, other nodes are tried.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from swarmd.base.errors import AlreadyExists
from swarmd.classic.engines.cluster import Cluster
from swarmd.classic.engines.engine import Engine
from swarmd.classic.engines.lookups import find_network
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.names import image_matches, split_reference
from swarmd.classic.scheduler.node import EngineContainer
from swarmd.transport.http.errors import HTTPError

log = logging.getLogger("classic")

_CONFLICT = (
    "Conflict: The name {name} is already assigned. You have to delete (or rename) that container "
    "to be able to assign {name} to a container again."
)


class ImageMissing(HTTPError):
    """The engine has no such image and could not pull it."""


class ContainerCreator:
    """Creates containers in a cluster."""

    def __init__(self, cluster: Cluster, retries: int = 0) -> None:
        """`retries` is how many further engines are tried when one refuses."""
        self._cluster = cluster
        self._retries = retries

    async def create(self, config: ContainerConfig, name: str, auth: str) -> tuple[Engine, str]:
        """Create the container and return its engine and id.

        `auth` is the client's X-Registry-Auth. Raises `NoNode`, `AlreadyExists` or the engine's own
        error (`HTTPError`).
        """
        retries = self._retries
        while True:
            try:
                return await self._try_create(config, name, auth, near_image=False)
            except ImageMissing:
                # Another node may have the image even if this one cannot pull it.
                if config.has_node_constraint() or not self._any_engine_has(config.image):
                    raise
                return await self._try_create(config, name, auth, near_image=True)
            except HTTPError as error:
                if retries <= 0:
                    raise
                retries -= 1
                log.warning("Failed to create container: %s, retrying", error.message)

    def _any_engine_has(self, image: str) -> bool:
        return any(
            image_matches(known, image)
            for engine in self._cluster.members()
            for known in engine.engine_state.images
        )

    async def _try_create(
        self, config: ContainerConfig, name: str, auth: str, *, near_image: bool
    ) -> tuple[Engine, str]:
        cluster = self._cluster
        if cluster.name_is_taken(name):
            raise AlreadyExists(name_conflict(name))
        if not config.swarm_id:
            config.set_swarm_id(cluster.entropy.token(32).hex())
        self._settle_network(config)
        asked = config.copy()
        if near_image:
            asked.add("affinities", f"image=={config.image}")
        # No await between here and `pending`: two requests must not get the same place.
        engine = cluster.select(asked)[0]
        names = [f"/{name.removeprefix('/')}"] if name else []
        cluster.pending[config.swarm_id] = EngineContainer(
            engine.id, engine.name, config, {"Id": "", "Names": names, "Labels": config.labels}
        )
        try:
            id = await self._on(engine, config, name, auth)
            await engine.refresh_container(id)
        finally:
            del cluster.pending[config.swarm_id]
        return engine, id

    def _settle_network(self, config: ContainerConfig) -> None:
        """If the container's network exists on one node only, add a constraint for that node."""
        found = find_network(self._cluster, config.network_mode)
        if found is None or found.network.get("Scope") != "local":
            return
        if not config.has_node_constraint():
            config.add("constraints", f"node==~{found.engine.name}")
        config.host["NetworkMode"] = found.network["Name"]

    async def _on(self, engine: Engine, config: ContainerConfig, name: str, auth: str) -> str:
        body = self._bare_names(config).for_engine(engine.engine_state.cpus)
        try:
            return await self._post(engine, body, name)
        except HTTPError as error:
            if error.status != 404 or "image" not in error.message.lower():
                raise
        await self._pull(engine, config.image, auth)
        return await self._post(engine, body, name)

    async def _post(self, engine: Engine, body: dict[str, Any], name: str) -> str:
        async with engine.checked() as calls:
            made = await calls.post("/containers/create", body, name=name or None)
        return str(made["Id"])

    async def _pull(self, engine: Engine, image: str, auth: str) -> None:
        try:
            async with aclosing(pull_lines(engine, image, auth)) as lines:
                async for line in lines:
                    if line.get("error"):
                        raise ImageMissing(404, str(line["error"]))
        except ImageMissing:
            raise
        except HTTPError as error:
            raise ImageMissing(error.status, error.message) from error
        await engine.refresh_images()

    def _bare_names(self, config: ContainerConfig) -> ContainerConfig:
        """Replace NODE/NAME by ids in references to other containers, as the engine expects."""
        config = config.copy()
        for key in ("VolumesFrom", "Links"):
            if config.host.get(key):
                config.host[key] = [self._bare(str(item)) for item in config.host[key]]
        mode = config.network_mode
        if mode.startswith("container:"):
            config.host["NetworkMode"] = "container:" + self._bare(mode.removeprefix("container:"))
        return config

    def _bare(self, reference: str) -> str:
        name, colon, rest = reference.partition(":")
        if "/" not in name.lstrip("/"):
            return reference
        found = self._cluster.container(name)
        return reference if found is None else f"{found[1].id}{colon}{rest}"


def name_conflict(name: str) -> str:
    """Return the error text for a name that is taken."""
    return _CONFLICT.format(name=name)


def pull_lines(engine: Engine, image: str, auth: str) -> AsyncGenerator[dict[str, Any], None]:
    """Let `engine` pull `image`, and yield the progress that it reports. Raises `HTTPError`."""
    name, tag = split_reference(image)
    target = engine.calls.target("/images/create", fromImage=name, tag=tag or "latest")
    return engine.calls.lines("POST", target, {"X-Registry-Auth": auth} if auth else None)
