"""A swarm whose nodes really run containers, each node on a host of its own.

    with Lab() as lab:
        m, w = lab.node("m", manager=True), lab.node("w")
        m.docker("network", "create", "-d", "overlay", "back")
        lab.service("web", "--network", "back", "--replicas", "2")
        lab.wait_running("web", 2)

Every engine has the image `busybox`. The hosts have no route out of their private network.
"""

from __future__ import annotations

import io
import os
import shutil
import signal
import subprocess
import tarfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.harness.lab.engines import BUSYBOX, Engine
from tests.harness.lab.lan import Lan, wait_until
from tests.harness.lab.podman import Podman
from tests.harness.lab.process import ROOT, DaemonProcess
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

PROGRAMS = ("busybox", "nft", "conntrack", "bridge", "iptables")
# In tests/fixtures/stacks. They need the networks edge (overlay), left and right (bridge).
CASES = (
    "default-network",
    "proxy-network",
    "two-networks",
    "routing-mesh",
    "manager-socket",
    "two-bridges",
)
# Port 80 responds with the container's host name; /cgi-bin/peer with the client's address.
WEB = (
    "mkdir -p /site/cgi-bin; hostname > /site/index.html; "
    "printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' > /site/cgi-bin/peer; chmod +x /site/cgi-bin/*; "
    "exec httpd -f -p 0.0.0.0:80 -h /site"
)


def import_image(engine: Engine, name: str = "busybox") -> None:
    """Give `engine` an image of this machine's busybox, with a link for each of its commands."""
    image = engine.root / "busybox.tar"
    write_image(image)
    engine.docker("import", "--change", "ENV PATH=/bin", str(image), f"{name}:latest")


def write_image(image: Path) -> None:
    """Write the files of the image of `import_image` as a tar file, for `docker import`."""
    listed = subprocess.run([BUSYBOX, "--list"], capture_output=True, text=True, check=True)
    with tarfile.open(image, "w") as tar:

        def add(path: str, kind: bytes, link: str = "", data: bytes = b"") -> None:
            entry = tarfile.TarInfo(path)
            entry.type, entry.mode, entry.linkname, entry.size = kind, 0o755, link, len(data)
            tar.addfile(entry, io.BytesIO(data))

        for folder in ("bin", "tmp", "etc", "run", "var"):
            add(folder, tarfile.DIRTYPE)
        add("var/run", tarfile.SYMTYPE, "../run")
        add("bin/busybox", tarfile.REGTYPE, data=BUSYBOX.read_bytes())
        for command in sorted(set(listed.stdout.split()) - {"busybox"}):
            add(f"bin/{command}", tarfile.SYMTYPE, "busybox")
        for library in {*_libraries_of("docker"), *_libraries_of("sh")}:  # for mounted programs
            add(library.lstrip("/"), tarfile.REGTYPE, data=Path(library).read_bytes())


def _command_line(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


def _libraries_of(program: str) -> list[str]:
    listed = subprocess.run(["ldd", shutil.which(program) or ""], capture_output=True, text=True)
    return [word for word in listed.stdout.split() if word.startswith("/")]


class Lab(ExitStack):
    """Hosts with engines, and the swarm on them. The first manager starts the swarm."""

    def __init__(self) -> None:
        super().__init__()
        self.lan = Lan()
        self.engines: dict[str, Engine] = {}
        self.nodes: dict[str, DaemonProcess] = {}
        """By host name, what clients talk to: swarmd, or the engine of a stock node."""

    def __enter__(self) -> Self:
        super().__enter__()
        self.enter_context(self.lan)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for node in self.nodes.values():  # a fixture is not told that its test has failed
            if isinstance(node, Swarmd):
                lines = [line for line in node.log.splitlines() if "pulling" not in line]
                print(f"--- log of {node.name}", *lines[-40:], sep="\n")
        super().__exit__(kind, error, trace)

    @property
    def manager(self) -> DaemonProcess:
        """The node that started the swarm."""
        return next(iter(self.nodes.values()))

    def start_engines(self, *names: str, kind: type[Engine] = Engine) -> None:
        """Start the engines of these hosts side by side, with Docker's own firewall rules."""
        engines = [kind(name, lan=self.lan, args=()) for name in names if name not in self.engines]

        def start(engine: Engine) -> None:
            self.engines[engine.name] = self.enter_context(engine)
            import_image(engine)

        with ThreadPoolExecutor() as pool:
            list(pool.map(start, engines))

    def node(
        self,
        name: str,
        *,
        manager: bool = False,
        podman: bool = False,
        args: Sequence[str] = (),
        join_args: Sequence[str] = (),
    ) -> Swarmd:
        """Add a host with swarmd and an engine to the swarm."""
        self.start_engines(name, kind=Podman if podman else Engine)
        options = ("--engine", f"unix://{self.engines[name].socket}", *args)
        daemon = self.enter_context(Swarmd(name, lan=self.lan, args=options))
        self.callback(self.lan.host(name).kill_all, str(daemon.root))  # its helper processes, too
        self.enter_swarm(daemon, manager, *join_args)
        return daemon

    def stock(self, name: str, *, manager: bool = False) -> Engine:
        """Add a stock engine to the swarm."""
        self.start_engines(name)
        self.enter_swarm(self.engines[name], manager)
        return self.engines[name]

    def enter_swarm(self, node: DaemonProcess, manager: bool, *join_args: str) -> None:
        """Let a running daemon join the swarm, or start it."""
        if self.nodes:
            role = "manager" if manager else "worker"
            token = self.manager.docker("swarm", "join-token", "-q", role).stdout.strip()
            command = ["join", *join_args, "--token", token, f"{self.manager.ip}:2377"]
        else:
            command = ["init", "--dispatcher-heartbeat", "20s"]  # test machines are busy
        node.docker("swarm", *command, "--advertise-addr", node.ip)
        self.nodes[node.name] = node

    def remove_node(self, name: str) -> None:
        """Remove a worker from the swarm, and wait until no task is meant to run there.

        A node that has only left counts as ready for another minute, and still gets tasks.
        """
        node_id = self.get(f"/nodes/{name}")["ID"]
        self.manager.docker("node", "rm", "--force", node_id)

        def has_tasks() -> bool:
            there = (task for task in self.get("/tasks") if task.get("NodeID") == node_id)
            return any(task["DesiredState"] == "running" for task in there)

        wait_until(f"{name} has no tasks", lambda: not has_tasks())

    def service(
        self, name: str, *options: str, on: str = "", script: str = WEB, image: str = "busybox"
    ) -> None:
        """Create a service that runs a shell script, on the host `on` if given. Does not wait."""
        place = ("--constraint", f"node.hostname=={on}") if on else ()
        fixed = ("--detach", "--no-resolve-image", "--stop-grace-period", "1s", "--name", name)
        command = (image, "sh", "-c", script)
        self.manager.docker("service", "create", *fixed, *place, *options, *command)

    def tasks(self, service: str) -> list[dict[str, Any]]:
        """Return the tasks of a service as the REST API lists them."""
        service_id = self.get(f"/services/{service}")["ID"]
        return [task for task in self.get("/tasks") if task.get("ServiceID") == service_id]

    def error_of(self, service: str, state: str) -> str:
        """Return the error of a task of the service that is in this state; "" without one."""
        statuses = (task["Status"] for task in self.tasks(service))
        return next((one.get("Err", "") for one in statuses if one["State"] == state), "")

    def get(self, path: str) -> Any:
        """Ask the first manager's REST API."""
        with Rest(self.manager.socket, 40) as rest:
            return rest.call("GET", path)

    def network_services(self, host: str) -> list[int]:
        """Return the process ids of the network services on a host: none or one."""
        own = self.lan.host(host).processes("swarmd.dataplane")
        return [pid for pid in own if b"swarmd.dataplane" in _command_line(pid)]

    def kill_network_service(self, host: str) -> None:
        """Kill the network service of a host (SIGKILL)."""
        os.kill(self.network_services(host)[0], signal.SIGKILL)

    def power_off(self, name: str) -> None:
        """End all processes of a host, and forget what is in its memory."""
        node, engine, host = self.nodes[name], self.engines[name], self.lan.host(name)
        node.kill()
        engine.kill()
        host.kill_all()
        if isinstance(engine, Podman):
            host.run(["umount", "-l", *engine.RUN_DIRECTORIES])
        script = f"""
            grep -oE '({engine.root}|{node.root})[^ ]*' /proc/mounts | sort -r |
                xargs -rn1 umount -l
            rm -rf {engine.root}/exec {engine.root}/pid {node.root}/run
            rm -rf {engine.root}/tmp  # by which Podman notices a reboot
            for link in $(ip -br link | cut -d' ' -f1 | cut -d@ -f1 | grep -vxE 'lo|eth0'); do
                ip link delete $link
            done
            nft flush ruleset; conntrack -F
        """
        host.run(["sh", "-c", script], check=False)

    def wait_running(
        self, service: str, count: int = 1, timeout: float = 90
    ) -> list[dict[str, Any]]:
        """Wait until exactly `count` tasks of the service run and are meant to; return them."""
        found: list[dict[str, Any]] = []

        def running() -> bool:
            tasks = self.tasks(service)
            found[:] = [t for t in tasks if t["Status"]["State"] == t["DesiredState"] == "running"]
            return len(found) == count

        try:
            wait_until(f"{count} tasks of {service} run", running, timeout, pause=0.2)
        except TimeoutError as error:
            error.add_note(self.manager.docker("service", "ps", "--no-trunc", service).stdout)
            raise
        return found

    def deploy(self, case: str) -> None:
        """Deploy a file of tests/fixtures/stacks as a stack of the same name."""
        text = (ROOT / "tests/fixtures/stacks" / f"{case}.yml").read_text()
        if self.manager.run(["docker", "--version"]).stdout.startswith("Docker version 20."):
            text = f'version: "3.9"\n{text}'  # the docker CLI of Debian 12 requires a version
        docker = ["docker", "-H", f"unix://{self.manager.socket}", "stack", "deploy"]
        command = [*docker, "--resolve-image", "never", "-c", "-", case]
        self.manager.run(["env", f"CASE_DOCKER={shutil.which('docker')}", *command], stdin=text)

    def verdict(self, case: str) -> str:
        """Wait until the service `check` of a deployed stack has ended; return its last line."""
        name = f"{case}_check"

        def ended() -> list[dict[str, Any]]:
            states = ("complete", "failed", "rejected")
            return [task for task in self.tasks(name) if task["Status"]["State"] in states]

        [task] = wait_until(f"{name} has ended", ended, 240, pause=0.3)
        lines = self.manager.docker("service", "logs", "--raw", name).stdout.splitlines()
        return lines[-1] if lines else str(task["Status"])

    def container(self, host: str, service: str) -> str:
        """Return the id of a running container of the service on this host."""
        label = f"label=com.docker.swarm.service.name={service}"
        return self.engines[host].docker("ps", "-q", "-f", label).stdout.split()[0]

    def inside(self, host: str, service: str, script: str) -> subprocess.CompletedProcess[str]:
        """Run a shell script in a container of the service on this host. It may fail."""
        container = self.container(host, service)
        return self.engines[host].docker("exec", container, "sh", "-c", script, check=False)
