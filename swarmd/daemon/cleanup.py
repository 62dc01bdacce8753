"""`swarmd --cleanup`: removes all that a stopped node has on its host, except its state.

Each step may be repeated, and one that fails does not keep the others from running.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import subprocess
from contextlib import ExitStack
from functools import partial

from swarmd.base.clock import SystemClock
from swarmd.base.errors import SwarmError
from swarmd.base.programs import find_program
from swarmd.cluster.model.networks import original_of
from swarmd.daemon.config import DaemonConfig, is_root
from swarmd.daemon.engine import find_engine
from swarmd.daemon.handover import UNIT_NAMESPACE, UNIT_RUN_DIR, listener_of
from swarmd.daemon.run import locked
from swarmd.dataplane import protocol
from swarmd.dataplane.requirements import missing_programs
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.agent.describe import host_description
from swarmd.worker.engine.ownership import Records
from swarmd.worker.executor import EngineConnector, EngineExecutor, MemoryFiles
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.inspection import endpoints_of
from swarmd.worker.networks.netservice import ServiceProcess
from swarmd.worker.networks.tasknetworks import TaskNetworks

log = logging.getLogger(__name__)


def clean_up(config: DaemonConfig) -> None:
    """Remove the containers of tasks, the engine networks, and all devices and rules.

    The node stays a member of its swarm, and its named volumes stay. Raises `SwarmError` if the
    daemon runs, or if something is left.
    """
    if not is_root():
        raise SwarmError("--cleanup removes devices and rules: run it as root")
    advice = "stop it first, as with `systemctl stop swarmd swarmd-net`"
    # Devices belong to the run directory. Its daemon may have locked another state directory.
    if listener_of(config.run_dir / "swarmd.sock"):
        raise SwarmError(f"another swarmd uses {config.run_dir}: {advice}")
    with ExitStack() as stack:
        # A new lock file would belong to root, and the unit's user could not open it.
        if (lock := config.state_dir / "swarmd.lock").exists():
            try:
                stack.enter_context(locked(lock))
            except SwarmError as error:
                raise SwarmError(f"{error.message}: {advice}") from None
        failures = []
        for what, step in (
            ("containers and networks on the engine", _clean_engine),
            ("devices and rules", _clean_kernel),
        ):
            try:
                asyncio.run(step(config))
            except (SwarmError, HTTPError, OSError, subprocess.CalledProcessError) as error:
                failures.append(f"{what} may be left: {error}")
    if failures:
        raise SwarmError(f"{'; '.join(failures)}; fix that, and run `swarmd --cleanup` again")
    log.info("removed all tasks, networks, devices and rules; kept %s", config.state_dir)


async def _clean_engine(config: DaemonConfig) -> None:
    engine = EngineConnector(partial(find_engine, config.engine))
    records, run_dir = config.state_dir / "tasks", config.run_dir
    task_ids = list(Records(records).all())
    if engine.find() is None and not task_ids:
        return
    networks = TaskNetworks(engine, Endpoints.without_service(), config.state_dir)
    files = MemoryFiles([run_dir / "tasks"], run_dir / "secrets")
    host = partial(host_description, config.hostname)
    executor = EngineExecutor(engine, host, files, records, SystemClock(), networks=networks)
    await asyncio.gather(*map(executor.remove, task_ids))
    shutil.rmtree(run_dir / "tasks", ignore_errors=True)  # `files` leaves the unit's user's alone
    for control_socket in run_dir.glob("api*/keeper"):
        control_socket.unlink()  # ends the process that keeps the Docker socket of tasks open
    for container in await engine.calls().get("/containers/json", all=True) or []:
        if any(endpoint.network_id for endpoint in endpoints_of(container)):
            name = container["Names"][0].lstrip("/")
            log.warning("the container %s loses its swarm networks: create it again", name)
    await networks.leave()
    names = (network["Name"] for network in await engine.calls().get("/networks") or [])
    if left := sorted(filter(original_of, names)):
        raise SwarmError(f"containers still use {', '.join(left)}")


async def _clean_kernel(config: DaemonConfig) -> None:
    process = ServiceProcess(config.run_dir.resolve())
    if config.network_service == "none" or (missing_programs() and not process.has_run):
        return
    # Only the network service knows which devices it owns, so it is started if necessary.
    config.run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    # With a saved node it would first rejoin the gossip, and try to create the devices again.
    (protocol.service_directory(config.run_dir) / protocol.SAVED_NODE).unlink(missing_ok=True)
    await process.find_or_start()
    await process.leave()
    if config.run_dir.resolve() == UNIT_RUN_DIR and UNIT_NAMESPACE.exists():
        command = [find_program("ip") or "ip", "netns", "delete", UNIT_NAMESPACE.name]
        await asyncio.to_thread(subprocess.run, command, check=True)
