"""Leads the look-ups of containers to swarmd's resolver (docs/decisions/0083-names.md).

`dnsoptions.py` and `containerrules.py` decide. This module acts, through the request that creates
a container, through a task's resolv.conf, and through the helper container.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from swarmd.base.mounts import mount_targets
from swarmd.dataplane.dns.resolvconf import EMBEDDED_RESOLVER, RESOLV_CONF, ResolvConf
from swarmd.dataplane.protocol import TaskConfig, TaskResult
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.dialect import Dialect
from swarmd.worker.engine.helper import HelperContainer
from swarmd.worker.networks import dnsoptions
from swarmd.worker.networks.containerrules import NO_RULES, ContainerRules, knows_all_names, script
from swarmd.worker.networks.inspection import Endpoint, Inspection, RunState, inspect_container
from swarmd.worker.networks.networks import LocalEndpoint, resolver_address
from swarmd.worker.networks.resolvfiles import ResolvFiles

log = logging.getLogger(__name__)

RETRY_SECONDS = 300.0
_SYSTEMD_RESOLV_CONF = "/run/systemd/resolve/resolv.conf"  # the servers behind 127.0.0.53


class _Defaults(NamedTuple):
    """The engine's DNS settings. They hold until the engine restarts or `host` changes."""

    settings: ResolvConf
    dialect: Dialect  # A new object after each restart of the engine.
    host: ResolvConf
    expires_at: float = math.inf  # By the event loop's clock.


class _Installed(NamedTuple):
    """A script. It holds until the container or the engine restarts, or interfaces change."""

    script: str
    started_at: str
    endpoints: tuple[Endpoint, ...]
    dialect: Dialect


class ContainerDns:
    """The DNS settings, rules and routes of this node's containers."""

    def __init__(self, engine: EngineConnector, files: ResolvFiles) -> None:
        self._engine = engine
        self.files = files
        self._helper = HelperContainer(engine)
        self._asking = asyncio.Lock()
        self._defaults: _Defaults | None = None
        self._installed: dict[str, _Installed] = {}  # by the task's id or the container's key
        self.warning = ""
        """Why the engine's DNS servers are unknown; empty if they are known."""

    async def engine_defaults(self) -> ResolvConf:
        """Return what the engine gives containers; without servers if these are the host's.

        The API does not report these settings, so a helper container reads them. Raises
        `Unreachable`.
        """
        async with self._asking:
            dialect, host = await self._engine.dialect(), _read(RESOLV_CONF)
            known, now = self._defaults, asyncio.get_running_loop().time()
            if known and known.dialect is dialect and known.host == host and now < known.expires_at:
                return known.settings
            self._defaults = await self._ask_engine(dialect, host, now)
            return self._defaults.settings

    async def _ask_engine(self, dialect: Dialect, host: ResolvConf, now: float) -> _Defaults:
        try:
            found = ResolvConf.parse(await self._helper.run(f"cat {RESOLV_CONF}", "host"))
        except Unreachable:
            raise
        except HTTPError as error:
            self.warning = (
                "containers in overlay networks may ask this host's DNS servers, not those "
                f"of the engine's option `dns`, which cannot be read: {error.message}"
            )
            log.warning("%s", self.warning)
            assumed = self._defaults.settings if self._defaults else replace(host, servers=())
            return _Defaults(assumed, dialect, host, now + RETRY_SECONDS)
        self.warning = ""
        # The resolver follows changes of the host's file by itself.
        is_hosts = [*dict.fromkeys(found.servers)] == [*dict.fromkeys(host.servers)]
        return _Defaults(replace(found, servers=()) if is_hosts else found, dialect, host)

    # Before a container exists

    async def for_creation(self, *, has_bridge: bool) -> ResolvConf | None:
        """Return `engine_defaults`; None if the engine would not obey a container's field `Dns`.

        `has_bridge` says whether the container is in a named bridge network.
        """
        defaults, dialect = await self.engine_defaults(), await self._engine.dialect()
        return defaults if dialect.obeys_dns(defaults.servers, has_bridge=has_bridge) else None

    async def with_resolver(
        self,
        host: Json,
        endpoints: Sequence[LocalEndpoint],
        defaults: ResolvConf,
        task_id: str = "",
    ) -> Json:
        """Return a HostConfig with which a new container in an overlay network asks the resolver.

        A task also gets its resolv.conf. A standalone container does not, because it may outlast
        this node's state directory.
        """
        gateway = resolver_address(endpoints)
        settings = dnsoptions.requested_settings(host, defaults)
        embedded = (await self._engine.dialect()).has_embedded_dns
        host = host | {"Dns": [str(gateway)]}
        if not (task_id and embedded):
            return host | dnsoptions.fields_for_engine_file(settings, has_embedded_dns=embedded)
        if RESOLV_CONF not in mount_targets(host):
            only_overlays = all(endpoint.interface for endpoint in endpoints)
            server = gateway if only_overlays else EMBEDDED_RESOLVER
            path = self.files.write(task_id, server, dnsoptions.with_default_ndots(settings))
            if path is None:
                return host | dnsoptions.fields_with_search_domain(settings)
            mount = {"Type": "bind", "Source": str(path), "Target": RESOLV_CONF}
            host["Mounts"] = [*host["Mounts"], mount | {"ReadOnly": host["ReadonlyRootfs"]}]
        return host | dnsoptions.fields_without_ndots(settings)

    # While it runs

    async def apply(
        self,
        key: str,
        container: Inspection,
        rules: ContainerRules,
        applied: tuple[TaskConfig, TaskResult] | None = None,
    ) -> None:
        """Give a running container these rules, unless it has them. Raises `HTTPError`.

        `applied` is what the network service holds for it; None without an overlay network.
        """
        if container.state is not RunState.RUNNING:
            self.forget(key)
            return
        router = None
        if applied:
            config, result = applied
            router = result.node_address
            self.files.choose_server(container, direct=knows_all_names(config, container))
        known = self._installed.get(key)
        if known is None and rules == NO_RULES:
            return
        dialect = await self._engine.dialect()
        wanted = _Installed(
            script(rules, router), container.started_at, container.endpoints, dialect
        )
        if known is None or known != wanted or known.dialect is not dialect:
            await self._run_in(container, wanted.script)
            self._installed[key] = wanted

    def forget(self, key: str) -> None:
        """Note that a container has ended, and its rules with it."""
        self._installed.pop(key, None)

    async def _run_in(self, container: Inspection, text: str) -> None:
        try:
            await self._helper.run(text, f"container:{container.id}")
        except Unreachable:
            raise
        except HTTPError as error:
            # A run that has ended meanwhile needs no rules, and the next one gets its own.
            now = await inspect_container(self._engine.calls(), container.id)
            if now and now.state is RunState.RUNNING and now.started_at == container.started_at:
                problem = f"{container.name} lacks names or routes of its networks: {error.message}"
                raise HTTPError(error.status, problem) from error


def host_servers() -> tuple[str, ...]:
    """Return this host's DNS servers, followed by those that systemd-resolved asks."""
    return _read(RESOLV_CONF).servers + _read(_SYSTEMD_RESOLV_CONF).servers


def _read(path: str) -> ResolvConf:
    try:
        return ResolvConf.parse(Path(path).read_text(errors="replace"))
    except OSError:
        return ResolvConf()
