"""Creates all parts of the daemon, connects them, and runs them until a signal arrives."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import gc
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import uvloop

from swarmd import COMMIT, VERSION
from swarmd.base.aio import Tasks, first_of
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import SwarmError
from swarmd.classic.discovery.server import DiscoveryServer, parse_listen
from swarmd.daemon.backend import NodeBackend, settings_at_start
from swarmd.daemon.backups.scheduler import BackupScheduler
from swarmd.daemon.collector import all_metrics
from swarmd.daemon.config import DaemonConfig, Discovery
from swarmd.daemon.engine import DockerEngine, find_engine
from swarmd.daemon.idfiles import daemon_id, pidfile
from swarmd.daemon.localnetworks import NodeLocalNetworks
from swarmd.daemon.metrics import MetricsServer
from swarmd.daemon.notify import is_host_stopping, notify
from swarmd.daemon.reload import Reloader
from swarmd.daemon.stackdump import write_stacks
from swarmd.daemon.tasksocket import TaskSockets
from swarmd.daemon.ui import serve_ui
from swarmd.engineapi.app import EngineAPI
from swarmd.engineapi.audit import Auditor
from swarmd.engineapi.host import read_host_facts
from swarmd.engineapi.interfaces import system_interfaces
from swarmd.engineapi.listenertls import TcpListen
from swarmd.engineapi.server import APIServer
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.node.dependencies import NodeDeps
from swarmd.node.formertasks import FormerTasks
from swarmd.node.network import SUBJECT, TURNED_OFF, NodeNetwork
from swarmd.node.statedir import StateDir
from swarmd.node.swarm import SwarmNode
from swarmd.node.swarmstate import LocalNodeState
from swarmd.transport.connections.descriptors import raise_limit
from swarmd.transport.rpc.client import dial
from swarmd.worker.agent.describe import host_description
from swarmd.worker.engine.ownership import Records
from swarmd.worker.executor import EngineConnector, EngineExecutor, MemoryFiles
from swarmd.worker.networks.netservice import ServiceProcess

log = logging.getLogger("swarmd")

# The first signal starts an orderly stop. A second one ends the process, in case the stop hangs.
SIGNALS = (signal.SIGINT, signal.SIGTERM)


def main(config: DaemonConfig, reload_config: Callable[[], DaemonConfig]) -> None:
    """Run the daemon; returns after a clean stop. Raises `SwarmError` or `OSError`.

    `reload_config` returns the settings that hold after a SIGHUP.
    """
    raise_limit()
    with contextlib.ExitStack() as stack:
        prepare_directories(config)
        stack.enter_context(locked(config.state_dir / "swarmd.lock"))
        if config.pidfile is not None:
            stack.enter_context(pidfile(config.pidfile))
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            try:
                runner.run(serve(config, reload_config))
            except BaseExceptionGroup as group:
                raise first_of(group) from group


async def serve(config: DaemonConfig, reload_config: Callable[[], DaemonConfig]) -> None:
    """Run the node, the REST API and the metrics endpoint until a signal arrives."""
    stop, hangup = asyncio.Event(), asyncio.Event()
    handle_signals(config, stop, hangup)
    sockets = TaskSockets(config.run_dir, partial(find_engine, config.engine), unix_paths(config))
    for task_socket in sockets.by_role.values() if config.engine != "none" else ():
        task_socket.open()
    requests = RequestLog(config.state_dir / "audit", SystemClock())
    node, rest_api, engine = build(config, sockets, requests)
    node_ready, api_ready, hub_ready, ui_ready = (asyncio.Event() for _ in range(4))
    backups = BackupScheduler(node, config.backup, config.state_dir, SystemClock())
    rest_api.api.context.backups = backups.summary
    metrics = MetricsServer(partial(all_metrics, node, backups))
    # Nested, so that requests in progress are answered before the node stops.
    async with Tasks() as below, contextlib.aclosing(metrics), Tasks() as above:
        below.spawn(requests.run(asyncio.Event()), "request-log")
        for task_socket in sockets.by_role.values():
            below.spawn(task_socket.run(), "task-socket")
        below.spawn(node.run(node_ready), "node")
        await node_ready.wait()
        await metrics.listen(config.metrics_addr)
        above.spawn(
            reload_on_hangup(hangup, Reloader(config, reload_config, metrics, backups)), "reload"
        )
        above.spawn(backups.run(), "backups")
        if config.discovery is not None:
            above.spawn(serve_discovery(config, config.discovery, hub_ready), "discovery")
            await hub_ready.wait()
        if config.ui is not None:
            listen = config.tcp_listen(config.ui.listen)
            above.spawn(serve_ui(config.ui, listen, rest_api.api, ui_ready), "page")
            await ui_ready.wait()
        # The REST API starts last: scripts take its first response as a sign that the whole daemon
        # is ready.
        above.spawn(rest_api.run(api_ready), "rest-api")
        await api_ready.wait()
        log.info("swarmd %s is ready on %s", VERSION, ", ".join(config.hosts))
        notify("READY=1")
        if node.local_state is LocalNodeState.LOCKED:
            log.warning("this manager is locked and does not serve: run `swarmctl unlock`")
        if node.local_state is not LocalNodeState.INACTIVE:
            # Warns of an engine that is in a swarm too. The agent would do so, but it does not
            # start if that engine has taken the manager's port.
            above.spawn(engine.describe(), "engine-check")
        gc.freeze()  # modules live as long as the process, so the collector need not check them
        await stop.wait()
        log.info("stopping")
        notify("STOPPING=1")
        if node.runtime is not None and not await is_host_stopping():
            await node.runtime.host.agent.announce_stop()
        await node.hand_over()


def handle_signals(config: DaemonConfig, stop: asyncio.Event, hangup: asyncio.Event) -> None:
    """Set `hangup` at SIGHUP, and `stop` at the signals that end the daemon.

    SIGUSR1 writes the stacks of all threads and tasks, even while the event loop is blocked.
    """
    loop = asyncio.get_running_loop()
    for number in SIGNALS:
        loop.add_signal_handler(number, _on_signal, stop)
    loop.add_signal_handler(signal.SIGHUP, hangup.set)
    clock = SystemClock()
    signal.signal(signal.SIGUSR1, lambda *_: write_stacks(config.run_dir, loop, clock.now()))


async def reload_on_hangup(hangup: asyncio.Event, reloader: Reloader) -> None:
    """Reload the settings whenever `hangup` is set, which happens at SIGHUP."""
    while True:
        await hangup.wait()
        hangup.clear()
        await reloader.reload()


def build(
    config: DaemonConfig, sockets: TaskSockets, requests: RequestLog
) -> tuple[SwarmNode, APIServer, DockerEngine]:
    """Create the node, the REST API and the local engine's describer, with all that they need."""
    clock, entropy = SystemClock(), SystemEntropy()
    find = partial(find_engine, config.engine)
    engine, own_id = DockerEngine(find, config.allow_privileges), daemon_id(config.state_dir)
    obstacle = partial(network_obstacle, config, engine)
    process, client = ServiceProcess(config.run_dir), EngineConnector(find)
    network = NodeNetwork(
        process, client, config.state_dir, obstacle, config.gossip_listen, on_leave=sockets.release
    )
    payload_dirs = [config.run_dir / "tasks"]
    if os.geteuid() != 0 and (private := os.environ.get("XDG_RUNTIME_DIR")):
        payload_dirs.append(Path(private, f"swarmd-{own_id}"))
    files = MemoryFiles(payload_dirs, config.run_dir / "secrets")
    records = config.state_dir / "tasks"
    host = partial(host_description, config.hostname)
    executor = EngineExecutor(
        client,
        host,
        files,
        records,
        clock,
        networks=network.tasks,
        api_sockets=sockets.by_role,
        allowed_privileges=config.allow_privileges,
    )
    deps = NodeDeps(
        clock,
        entropy,
        dial,
        config.hostname,
        engine,
        lambda: executor,
        network=network,
        requests=requests,
        volumes=executor.local_data,
        former_tasks=FormerTasks(client, Records(records)),
    )
    readdress = partial(settings_at_start, config.advertise_addr, system_interfaces)
    node = SwarmNode(StateDir(config.state_dir / "swarm"), deps, readdress)
    facts = read_host_facts(
        VERSION,
        git_commit=COMMIT,
        id=own_id,
        hostname=config.hostname,
        root_dir=str(config.state_dir),
    )
    app = EngineAPI(
        NodeBackend(node, engine, network, requests),
        facts,
        clock,
        find_engine=find,
        is_task=Records(records).is_task,
        default_advertise=config.advertise_addr,
    )
    app.auditor = Auditor(app.context, requests)
    app.authenticator.roles = config.tls_roles
    app.context.local_data = executor.local_data
    app.context.networks = NodeLocalNetworks(network)
    listeners = sockets.listeners()
    paths, tcp = unix_paths(config), tcp_listeners(config)
    return node, APIServer(app, unix_paths=paths, listeners=listeners, tcp=tcp), engine


def network_obstacle(config: DaemonConfig, engine: DockerEngine) -> str:
    """Return which option, or what about the engine, rules out the network service; or ""."""
    if config.network_service == "none":
        return f"{TURNED_OFF}--network-service none"
    if config.gossip_listen == "none":
        return f"{TURNED_OFF}--gossip-listen none"
    return engine.overlay_obstacle and f"{SUBJECT} {engine.overlay_obstacle}"


def unix_paths(config: DaemonConfig) -> list[str]:
    """Return the paths of the unix sockets on which the REST API listens."""
    return [host.removeprefix("unix://") for host in config.hosts if host.startswith("unix://")]


async def serve_discovery(config: DaemonConfig, options: Discovery, ready: asyncio.Event) -> None:
    """Run Swarm v1's discovery service, with its file in the state directory."""
    listen = parse_listen(
        options.listen, str(options.cert or ""), str(options.key or ""), insecure=options.insecure
    )
    path = config.state_dir / "discovery.db"
    await DiscoveryServer(listen, path, SystemClock(), SystemEntropy()).run(ready)


def tcp_listeners(config: DaemonConfig) -> list[TcpListen]:
    """Return the TCP addresses on which the REST API listens, with their TLS settings."""
    addresses = [host.removeprefix("tcp://") for host in config.hosts if host.startswith("tcp://")]
    return [config.tcp_listen(address) for address in addresses]


def prepare_directories(config: DaemonConfig) -> None:
    """Create the state directory (0700) and the run directory. Raises `SwarmError`."""
    for option, path, mode in (
        ("--state-dir", config.state_dir, 0o700),
        ("--run-dir", config.run_dir, 0o755),
    ):
        try:
            path.mkdir(mode=mode, parents=True, exist_ok=True)
        except OSError as error:
            raise SwarmError(f"cannot create {path}: {error.strerror} ({option})") from error


@contextlib.contextmanager
def locked(path: Path) -> Iterator[None]:
    """Lock the state directory for this process until the block ends.

    Raises `SwarmError` when another process has locked it.
    """
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SwarmError(f"another swarmd uses {path.parent}") from None
        yield
    finally:
        os.close(fd)


def _on_signal(stop: asyncio.Event) -> None:
    if stop.is_set():
        log.warning("second signal: exiting immediately")
        sys.stderr.flush()
        os._exit(1)
    stop.set()
