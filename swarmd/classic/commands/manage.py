"""`swarm manage`: the Docker Remote API over all engines that discovery names."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from typing import Any

import click

from swarmd.base.aio import Tasks
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import InvalidArgument, Unimplemented
from swarmd.classic.api.app import ClassicAPI
from swarmd.classic.api.server import ClassicServer
from swarmd.classic.commands.arguments import GoCommand
from swarmd.classic.commands.settings import (
    discovery_argument,
    discovery_settings,
    discovery_url,
    duration_option,
    heartbeat_of,
    hub_options,
    refusing,
    run,
)
from swarmd.classic.commands.tls import contexts
from swarmd.classic.discovery.backends import backend_for
from swarmd.classic.engines.cluster import Cluster
from swarmd.classic.engines.creation import ContainerCreator
from swarmd.classic.engines.engine import EngineSettings
from swarmd.classic.engines.enginestate import DEFAULT_OVERCOMMIT
from swarmd.classic.engines.watchdog import Watchdog
from swarmd.classic.scheduler.filters import FILTERS
from swarmd.classic.scheduler.select import ContainerScheduler
from swarmd.classic.scheduler.strategies import STRATEGIES
from swarmd.transport.connections.descriptors import raise_limit

SOCKET_NAME = "swarm-manage.sock"


class HostType(click.types.StringParamType):
    """The click type of a listen address.

    Swarm v1 splits the environment variable at commas, but never the value of a flag.
    """

    def split_envvar_value(self, rv: str) -> list[str]:
        """Split the environment variable's value into addresses."""
        return [part.strip() for part in rv.split(",")]


@click.command(cls=GoCommand)
@click.option("--strategy", default="spread", help=f"placement strategy [{', '.join(STRATEGIES)}]")
@click.option("--filter", "-f", "filters", multiple=True, help=f"filters [{', '.join(FILTERS)}]")
@click.option(
    "--host",
    "-H",
    "hosts",
    multiple=True,
    type=HostType(),
    envvar="SWARM_HOST",
    help="ip/socket to listen on (default: a unix socket for this user alone); the variable takes "
    "a comma-separated list",
)
@click.option("--tls", is_flag=True, help="use TLS; implied by --tlsverify")
@click.option("--tlsverify", is_flag=True, help="use TLS and verify the remote")
@click.option("--tlscacert", default="", help="trust only remotes with a certificate of this CA")
@click.option("--tlscert", default="", help="path to TLS certificate file")
@click.option("--tlskey", default="", help="path to TLS key file")
@click.option("--engine-refresh-min-interval", default="30s", show_default=True)
@click.option("--engine-refresh-max-interval", default="60s", show_default=True)
@click.option("--engine-failure-retry", type=int, default=3, show_default=True)
@click.option("--heartbeat", default="1s", show_default=True, help="period between look-ups")
@click.option("--api-enable-cors", "--cors", "cors", is_flag=True, help="enable CORS headers")
@click.option("--cluster-driver", "-c", default="swarm", help="cluster driver to use [swarm]")
@click.option("--cluster-opt", multiple=True, help="swarm.overcommit=0.05, swarm.createretry=0")
@click.option("--replication", is_flag=True, hidden=True)
@click.option("--advertise", "--addr", "addr", default="", envvar="SWARM_ADVERTISE", hidden=True)
@hub_options
@discovery_argument
def manage(**options: Any) -> None:
    """Manage a docker cluster"""
    with refusing():
        if options["cluster_driver"] != "swarm":
            raise InvalidArgument(f'unsupported cluster "{options["cluster_driver"]}"')
        if options["replication"]:
            raise Unimplemented(
                "Leader election is only supported with consul, etcd and zookeeper discovery."
            )
        url = discovery_url(options["discovery"], "manage")
        overcommit, retries = cluster_options(options["cluster_opt"])
        settings = engine_settings(options, overcommit)
        heartbeat = heartbeat_of(options["heartbeat"])
        found = discovery_settings(options["hub_url"], options["discovery_opt"])
        backend = backend_for(url, found)
        entropy = SystemEntropy()
        scheduler = ContainerScheduler(
            entropy, options["strategy"], options["filters"] or tuple(FILTERS)
        )
        secure = contexts(
            tls=options["tls"],
            verify=options["tlsverify"],
            ca=options["tlscacert"],
            cert=options["tlscert"],
            key=options["tlskey"],
        )
        cluster = Cluster(
            backend,
            scheduler,
            SystemClock(),
            entropy,
            context=secure.client,
            settings=settings,
            heartbeat_seconds=heartbeat,
        )
        creator = ContainerCreator(cluster, retries)
        api = ClassicAPI(cluster, creator, cors=options["cors"])
        server = ClassicServer(api, options["hosts"] or (default_host(),), secure.server)
        raise_limit()
        run(lambda: serve(cluster, creator, server))


def default_host() -> str:
    """Return the default socket: in /run for root, else in the user's runtime or home directory.

    Swarm v1 listens on 127.0.0.1:2375, where every local user controls the engines.
    """
    if os.geteuid() == 0:
        return f"unix:///run/{SOCKET_NAME}"
    directory = os.environ.get("XDG_RUNTIME_DIR") or os.path.expanduser("~")
    return f"unix://{directory}/{SOCKET_NAME}"


def cluster_options(options: Sequence[str]) -> tuple[float, int]:
    """Read the --cluster-opt values: the overcommit, and how often a creation is tried again.

    With an overcommit of 0.05, containers may reserve 5 % more than an engine has. Raises
    `InvalidArgument`.
    """
    values = dict(option.partition("=")[::2] for option in options)
    try:
        overcommit = float(values.get("swarm.overcommit") or DEFAULT_OVERCOMMIT)
        retries = int(values.get("swarm.createretry") or 0)
    except ValueError as error:
        raise InvalidArgument(f"--cluster-opt: {error}") from error
    if overcommit <= -1:
        raise InvalidArgument(f"swarm.overcommit should be larger than -1, {overcommit} is invalid")
    if retries < 0:
        raise InvalidArgument(f"swarm.createretry can not be negative, {retries} is invalid")
    return overcommit, retries


def engine_settings(options: dict[str, Any], overcommit: float) -> EngineSettings:
    """Make the settings from the command's options and `overcommit`. Raises `InvalidArgument`."""
    name = "engine-refresh-{}-interval"
    low = duration_option(name.format("min"), options["engine_refresh_min_interval"])
    high = duration_option(name.format("max"), options["engine_refresh_max_interval"])
    if low <= 0:
        raise InvalidArgument("min refresh interval should be a positive number")
    if high < low:
        raise InvalidArgument("max refresh interval cannot be less than min refresh interval")
    if options["engine_failure_retry"] <= 0:
        raise InvalidArgument("invalid failure retry count")
    return EngineSettings(low, high, options["engine_failure_retry"], overcommit)


async def serve(cluster: Cluster, creator: ContainerCreator, server: ClassicServer) -> None:
    """Run the watchdog, the cluster and the API server of `swarm manage`. Never returns."""
    cluster_ready, watchdog_ready, server_ready = (asyncio.Event() for _ in range(3))
    async with Tasks() as tasks:
        tasks.spawn(Watchdog(cluster, creator).run(watchdog_ready), "watchdog")
        await watchdog_ready.wait()
        tasks.spawn(cluster.run(cluster_ready), "cluster")
        await cluster_ready.wait()
        await server.run(server_ready)
