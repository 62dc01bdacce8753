"""What an operator of a small swarm feels: two hosts with 20 real containers.

    python -m bench.everyday [--only start,update,idle,lookups,logs,cp,build,exec,cli] [--rounds 5]

Two swarms take turns, one of swarmd nodes and one of Docker Engines. Each has a manager and a
worker. A host's daemons are dockerd and containerd, and with swarmd also swarmd and its network
service. Needs root and dockerd. A round takes about two minutes, half of it for `update`.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import dns.message

from bench import program
from bench.dataplane import IDLE, Namespace
from bench.figures import Figures, Target
from bench.managers import family_cpu_seconds, pss_bytes
from swarmd.dataplane.dns.resolvconf import EMBEDDED_RESOLVER, RESOLV_CONF, ResolvConf
from tests.harness.lab.engines import engine_major
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import Lab

HOSTS = ("manager", "worker")
NETWORK = ("--network", "back", "--endpoint-mode", "dnsrr")  # an engine's virtual IP needs IPVS
QUERIES_IN_FLIGHT = 64
SWARMCTL = (sys.executable, "-c", "import sys, swarmctl.__main__ as m; sys.exit(m.main())")
BARE_PYTHON = (sys.executable, "-c", "import click, http.client, json")
COMPLETES_SINCE = 23  # older docker commands leave completion to a shell script


@dataclass(frozen=True, slots=True)
class Sizes:
    """How much work a round does."""

    containers: int = 20
    idle_seconds: float = 20.0  # the longest period of a daemon's regular work
    lookup_seconds: float = 2.0
    log_lines: int = 100_000
    copy_megabytes: int = 300
    context_megabytes: int = 100


QUICK = Sizes(4, 2.0, 0.3, 1_000, 3, 1)


class Swarm:
    """A manager and a worker with the network `back`. `label` is "swarmd" or "engine"."""

    def __init__(self, lab: Lab, label: str) -> None:
        self.lab, self.label = lab, label
        lab.start_engines(*HOSTS)
        add = lab.node if label == "swarmd" else lab.stock
        for host in HOSTS:
            add(host, manager=host == "manager")
        self.docker = lab.manager.docker
        self.docker("network", "create", "-d", "overlay", "back")

    def daemons(self, *hosts: str) -> list[int]:
        """Return the process ids of the daemons of these hosts."""
        found = set()
        for host in hosts:
            engine = self.lab.engines[host]
            containerd = int((engine.root / "exec/containerd/containerd.pid").read_text())
            found |= {engine.pid, containerd, self.lab.nodes[host].pid}
            found |= set(self.lab.network_services(host)[:1])
        return sorted(found)

    def start(self, containers: int) -> None:
        """Create the service `web`, and wait until its tasks run."""
        self.lab.service("web", f"--replicas={containers}", *NETWORK, script=IDLE)
        self.lab.wait_running("web", containers, timeout=300)

    def remove(self) -> None:
        """Remove the service `web`, and wait until its containers are gone."""
        self.docker("service", "rm", "web")
        for engine in self.lab.engines.values():
            wait_until(
                "web is gone", lambda e=engine: not e.docker("ps", "-aq").stdout, 300, pause=0.3
            )

    def update(self) -> None:
        """Replace the tasks of `web` one by one, and wait until the last new one runs."""
        old = {task["ID"] for task in self.lab.tasks("web") if task["DesiredState"] == "running"}
        self.docker("service", "update", "--detach", "--force", "--no-resolve-image", "web")

        def is_replaced() -> bool:
            tasks = self.lab.tasks("web")
            running = {task["ID"] for task in tasks if task["Status"]["State"] == "running"}
            return len(running - old) == len(old)

        wait_until("all tasks are replaced", is_replaced, 600, pause=0.5)

    def seconds(self, command: Sequence[str], expected: str = "", **variables: str) -> float:
        """Return how long a client of the manager runs. Its output must contain `expected`."""
        manager = self.lab.manager
        env = manager.environment() | {"DOCKER_HOST": f"unix://{manager.socket}"} | variables
        begun = time.perf_counter()
        done = subprocess.run(command, env=env, capture_output=True, check=False)
        took = time.perf_counter() - begun
        if done.returncode or expected.encode() not in done.stdout:
            raise RuntimeError(f"{command}: {done.stdout[-500:]!r} {done.stderr[-2000:]!r}")
        return took

    def nameserver(self) -> str:
        """Return the server that the resolv.conf of a task names."""
        text = self.lab.inside("worker", "web", f"cat {RESOLV_CONF}").stdout
        return ResolvConf.parse(text).servers[0]

    def look_up(self, server: str, seconds: float) -> tuple[float, int]:
        """Ask for `tasks.web` from a container. Returns responses per second, and lost queries."""
        query = dns.message.make_query("tasks.web", "A").to_wire()
        with Namespace(self.lab, "worker", "web").inside():
            sock = socket.socket(type=socket.SOCK_DGRAM)
        sent = answered = 0
        begun = last = time.perf_counter()
        with sock, contextlib.suppress(TimeoutError):
            sock.settimeout(2)
            sock.connect((server, 53))
            while last < begun + seconds or answered < sent:
                while last < begun + seconds and sent - answered < QUERIES_IN_FLIGHT:
                    sock.send((sent % 65536).to_bytes(2, "big") + query[2:])
                    sent += 1
                response = sock.recv(4096)
                if response[6:8] == b"\0\0":
                    raise RuntimeError(f"no address: {dns.message.from_wire(response)}")
                answered, last = answered + 1, time.perf_counter()
        return answered / max(last - begun, seconds), sent - answered


@dataclass(frozen=True, slots=True)
class Run:
    """Both swarms, and a method for each name of `--only`."""

    swarms: Sequence[Swarm]
    figures: Figures
    rounds: int
    sizes: Sizes
    folder: Path

    def turns(self) -> Iterator[Swarm]:
        """Yield the swarms alternately, each once for a round."""
        for _ in range(self.rounds):
            yield from self.swarms

    @contextlib.contextmanager
    def timed(self, swarm: Swarm, name: str, bound: float | None = None) -> Iterator[None]:
        """Add the block's duration, and the processor time of all daemons in it, to the figures."""
        daemons = swarm.daemons(*HOSTS)
        before, begun = family_cpu_seconds(daemons), time.perf_counter()
        yield
        took, used = time.perf_counter() - begun, family_cpu_seconds(daemons) - before
        target = None if bound is None else Target("ratio", "<=", bound)
        self.figures.of(name, "s", target).add(swarm.label, took)
        self.figures.of(f"{name}: processor time", "s").add(swarm.label, used)

    def start(self) -> None:
        """Measure `service create`, on hosts on which the network is new."""
        for swarm in self.turns():
            swarm.remove()
            with self.timed(swarm, f"{self.sizes.containers} containers started", 1.0):
                swarm.start(self.sizes.containers)

    def update(self) -> None:
        """Measure a rolling update with Docker's default settings."""
        for swarm in self.turns():
            with self.timed(swarm, f"rolling update of {self.sizes.containers} containers", 1.0):
                swarm.update()

    def idle(self) -> None:
        """Measure processor time and memory while nothing happens, in both swarms at once."""
        hosts = [(swarm, host, swarm.daemons(host)) for host in HOSTS for swarm in self.swarms]
        time.sleep(self.sizes.idle_seconds / 2)  # for what follows the last start
        for _ in range(self.rounds):
            before = [family_cpu_seconds(daemons) for *_, daemons in hosts]
            time.sleep(self.sizes.idle_seconds)
            for (swarm, host, daemons), earlier in zip(hosts, before, strict=True):
                share = (family_cpu_seconds(daemons) - earlier) / self.sizes.idle_seconds
                busy = self.figures.of(f"idle {host}", "% of a core", Target("ratio", "<=", 1.5))
                busy.add(swarm.label, 100 * share)
                target = Target("ours", "<=", 150) if host == "worker" else None
                memory = self.figures.of(f"memory of the {host} (PSS)", "MB", target)
                memory.add(swarm.label, sum(map(pss_bytes, daemons)) / 1e6)

    def lookups(self) -> None:
        """Measure how many look-ups one container gets answered."""
        usual = self.figures.of("look-ups of tasks.NAME", "1/s", Target("ratio", ">=", 1.5))
        embedded = self.figures.of(f"look-ups of tasks.NAME at {EMBEDDED_RESOLVER}", "1/s")
        dropped = self.figures.of("look-ups dropped", "", Target("ours", "<=", 0))
        for swarm in self.turns():
            for rate, server in ((usual, swarm.nameserver()), (embedded, str(EMBEDDED_RESOLVER))):
                per_second, lost = swarm.look_up(server, self.sizes.lookup_seconds)
                rate.add(swarm.label, per_second)
                dropped.add(swarm.label, lost)

    def logs(self) -> None:
        """Measure `docker service logs` at the manager for a task on the worker."""
        lines = self.sizes.log_lines
        script, last = f"seq -w {lines} | sed 's/^/GET item /'; {IDLE}", f"item {lines}\n"
        for swarm in self.swarms:
            swarm.lab.service("talker", on="worker", script=script)
            swarm.lab.wait_running("talker")
            engine, container = swarm.lab.engines["worker"], swarm.lab.container("worker", "talker")
            wait_until(
                "all lines are written",
                lambda e=engine, c=container: last in e.docker("logs", "--tail=1", c).stdout,
                120,
            )
        for swarm in self.turns():
            with self.timed(swarm, f"docker service logs, {lines:,} lines", 1.2):
                swarm.seconds(["docker", "service", "logs", "talker"], last)

    def cp(self) -> None:
        """Measure `docker cp` into a container and out of it."""
        megabytes, file = self.sizes.copy_megabytes, self.folder / "data"
        file.write_bytes(os.urandom(10**6) * megabytes)
        for swarm in self.turns():
            container = swarm.lab.container("manager", "web")
            ways = {"in": (file, f"{container}:/data"), "out": (f"{container}:/data", file)}
            for way, paths in ways.items():
                with self.timed(swarm, f"docker cp, {megabytes} MB {way}", 1.2):
                    swarm.seconds(["docker", "cp", *map(str, paths)])
            swarm.docker("exec", container, "rm", "/data")

    def build(self) -> None:
        """Measure `docker build`, with the client's default builder and a new context each time."""
        megabytes, context = self.sizes.context_megabytes, self.folder / "context"
        context.mkdir()
        (context / "Dockerfile").write_text("FROM busybox\nCOPY data /\n")
        for swarm in self.turns():
            (context / "data").write_bytes(os.urandom(10**6) * megabytes)
            with self.timed(swarm, f"docker build, context of {megabytes} MB", 1.2):
                swarm.seconds(["docker", "build", "--quiet", "--tag=built", str(context)])
            swarm.docker("image", "rm", "built")

    def exec(self) -> None:
        """Measure `docker exec` of a command that ends at once."""
        figure = self.figures.of("docker exec", "ms", Target("ratio", "<=", 1.2))
        for swarm in self.turns():
            command = ["docker", "exec", swarm.lab.container("manager", "web"), "echo", "here"]
            figure.add(swarm.label, 1000 * swarm.seconds(command, "here"))

    def cli(self) -> None:
        """Measure `service ls` and the completion of a service's name: swarmctl against docker."""
        ours, theirs = self.swarms
        listing = self.figures.of("service ls", "ms")
        completion = self.figures.of("tab completion of a service's name", "ms")
        relative = self.figures.of(
            "swarmctl service ls / Python with click", "", Target("ours", "<=", 1.3)
        )
        tab = {
            "_SWARMCTL_COMPLETE": "bash_complete",
            "COMP_WORDS": "swarmctl service ps w",
            "COMP_CWORD": "3",
        }
        for _ in range(self.rounds):
            took = ours.seconds([*SWARMCTL, "service", "ls"], "web")
            relative.add(ours.label, took / ours.seconds(BARE_PYTHON))
            listing.add(ours.label, 1000 * took)
            listing.add(theirs.label, 1000 * theirs.seconds(["docker", "service", "ls"], "web"))
            completion.add(ours.label, 1000 * ours.seconds(SWARMCTL, "web", **tab))
            if engine_major() >= COMPLETES_SINCE:
                command = ["docker", "__complete", "service", "ps", "w"]
                completion.add(theirs.label, 1000 * theirs.seconds(command, ":"))


# In this order, so that memory is measured before the large transfers.
ROWS: dict[str, Callable[[Run], None]] = {
    row.__name__: row
    for row in (
        *(Run.start, Run.update, Run.idle, Run.lookups),
        *(Run.logs, Run.cp, Run.build, Run.exec, Run.cli),
    )
}


def main() -> int:
    """Measure and print. Returns the exit status."""
    parser = program.Options("bench.everyday", __doc__)
    parser.add_rounds(5)
    parser.add_names("--only", ROWS)
    args = parser.parse_args()
    program.require_managers("bench.everyday")
    figures = Figures()
    rounds, sizes = (1, QUICK) if args.quick else (args.rounds, Sizes())
    with (
        program.reported(figures, args.json),
        Lab() as ours,
        Lab() as theirs,
        TemporaryDirectory() as folder,
    ):
        swarms = [Swarm(ours, "swarmd"), Swarm(theirs, "engine")]
        for swarm in swarms:
            swarm.start(sizes.containers)
        run = Run(swarms, figures, rounds, sizes, Path(folder))
        for name, row in ROWS.items():
            if name in args.only:
                row(run)
    return program.status(figures, args.quick)


if __name__ == "__main__":
    sys.exit(main())
