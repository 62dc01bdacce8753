"""The speed of overlay networks on swarmd nodes, against those of stock engines.

    python -m bench.dataplane [--only stream,requests,start,lookup,spread,scale] [--rounds 5]

stream, requests, start, lookup: two swarms of two hosts with real engines take turns, one of
swarmd nodes and one of stock engines. The programs that measure are the host's (iperf3, wrk, nginx)
and run in the containers' network namespaces. spread, scale: network services without engines;
these have no stock counterpart. Needs root and dockerd. About five minutes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import re
import select
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from ipaddress import IPv4Address, IPv4Network
from statistics import median

import dns.message
from msgspec.structs import replace

from bench import program
from bench.figures import Figures, Target
from bench.managers import rss_bytes
from swarmd.dataplane.protocol import Network, Subnet, TaskConfig, TaskState
from tests.harness.lab.dataplane import INGRESS, ServiceNode, at, overlay, service_lab, task
from tests.harness.lab.lan import Host, wait_until
from tests.harness.lab.overlay import Lab

PROGRAMS = {"stream": ("iperf3",), "requests": ("wrk", "nginx")}
IDLE = "trap 'exit 0' TERM; sleep 1000000 & wait"
SERVERS = ("--network", "back", "--endpoint-mode", "dnsrr")  # a stock virtual IP needs IPVS
NGINX_CONF = """
daemon off; master_process off; pid {root}/nginx.pid; error_log stderr;
events {{}}
http {{ access_log off; keepalive_requests 100000000; server {{ listen 80; return 200 ok; }} }}
"""
LOOKUPS = 2_000
NODES = 8
SERVICES = 1_000


class Namespace(Host):
    """The network namespace of a container, to run the host's programs and open sockets in."""

    def __init__(self, lab: Lab, host: str, service: str) -> None:
        super().__init__(service)
        (found,) = lab.engines[host].json("inspect", lab.container(host, service))
        self.holder = found["State"]["Pid"]
        self.prefix = ["nsenter", "-t", str(self.holder), "-n"]


class Swarm:
    """Two hosts: the service `client` runs on the manager a, and `server` on the worker b."""

    def __init__(self, lab: Lab, label: str) -> None:
        self.lab, self.label = lab, label
        lab.start_engines("a", "b")
        add = lab.node if label == "swarmd" else lab.stock
        add("a", manager=True)
        add("b")
        lab.manager.docker("network", "create", "-d", "overlay", "back")
        lab.service("client", *SERVERS, on="a", script=IDLE)
        lab.service("server", *SERVERS[: 2 if label == "swarmd" else 4], on="b", script=IDLE)
        lab.wait_running("client")
        (running,) = lab.wait_running("server")
        self.client, self.server = Namespace(lab, "a", "client"), Namespace(lab, "b", "server")
        self.address = running["NetworksAttachments"][0]["Addresses"][0].partition("/")[0]
        (service,) = lab.manager.json("service", "inspect", "server")
        virtual_ips = service["Endpoint"].get("VirtualIPs") or [{"Addr": ""}]
        self.virtual_ip = virtual_ips[0]["Addr"].partition("/")[0]
        self._numbers = itertools.count()

    def serve(self, port: int, *command: str) -> None:
        """Start a server in the container `server`, and wait until `client` reaches it."""
        self.lab.lan.host("b").popen([*self.server.prefix, *command], stdout=subprocess.DEVNULL)

        def accepts(address: str) -> bool:
            with self.client.inside(), socket.socket() as sock:
                sock.settimeout(1)
                return sock.connect_ex((address, port)) == 0

        for address in filter(None, (self.address, self.virtual_ip)):
            wait_until(f"{command[0]} is reached", lambda one=address: accepts(one))

    def in_client(self, *command: str) -> str:
        """Run a program of the host in the container `client`, and return its output."""
        return self.lab.lan.host("a").run([*self.client.prefix, *command]).stdout

    def stream(self, address: str, seconds: int) -> float:
        """Return the Gbit/s of one TCP connection."""
        time.sleep(0.2)  # iperf3 closes its port for a moment between two clients
        result = json.loads(self.in_client("iperf3", "-J", "-c", address, "-t", str(seconds)))
        return float(result["end"]["sum_received"]["bits_per_second"]) / 1e9

    def requests(self, address: str, seconds: int) -> float:
        """Return the HTTP requests per second on 16 connections that are kept alive."""
        shown = self.in_client("wrk", "-t1", "-c16", f"-d{seconds}s", f"http://{address}/")
        if "Socket errors" in shown or "Non-2xx" in shown:
            raise RuntimeError(shown)
        return float(re.findall(r"Requests/sec:\s+([\d.]+)", shown)[0])

    def start(self, *, new_network: bool) -> float:
        """Return the ms from the creation of a task until it runs, by the task's own times."""
        name = network = f"s{next(self._numbers)}"
        if new_network:
            self.lab.manager.docker("network", "create", "-d", "overlay", network)
        options = ("--network", network if new_network else "back", *SERVERS[2:])
        self.lab.service(name, *options, on="b", script=IDLE)
        (running,) = self.lab.wait_running(name)
        created = datetime.fromisoformat(running["CreatedAt"])
        took = datetime.fromisoformat(running["Status"]["Timestamp"]) - created
        return took.total_seconds() * 1000

    def lookup(self, resolver: str) -> float:
        """Return the median ms in which the container `client` resolves the name `server`."""
        query, times = dns.message.make_query("server", "A").to_wire(), []
        with self.client.inside(), socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.settimeout(5)
            sock.connect((resolver, 53))
            for _ in range(LOOKUPS):
                begun = time.perf_counter()
                sock.send(query)
                response = sock.recv(512)
                times.append(time.perf_counter() - begun)
                if IPv4Address(self.virtual_ip or self.address).packed not in response:
                    raise RuntimeError(f"a wrong response: {dns.message.from_wire(response)}")
        return median(times) * 1000


def rates(
    figures: Figures,
    swarms: list[Swarm],
    rounds: int,
    names: tuple[str, str, float],
    measure: Callable[[Swarm, str], float],
) -> None:
    """Measure a rate directly in both swarms, and through our virtual IP.

    `names`: what is measured, its unit, and the target for the virtual IP.
    """
    what, unit, bound = names
    direct = figures.of(f"{what}, task to task", unit, Target("ratio", ">=", 0.95))
    share = figures.of(f"{what}, virtual IP / direct", "", Target("ours", ">=", bound))
    for _ in range(rounds):
        for swarm in swarms:
            rate = measure(swarm, swarm.address)
            direct.add(swarm.label, rate)
            if swarm.virtual_ip:
                share.add(swarm.label, measure(swarm, swarm.virtual_ip) / rate)


def with_engines(figures: Figures, only: list[str], rounds: int, seconds: int) -> None:
    """Measure all that is compared with stock engines."""
    with Lab() as ours, Lab() as theirs:
        swarms = [Swarm(ours, "swarmd"), Swarm(theirs, "engine")]
        if "stream" in only:
            for swarm in swarms:
                swarm.serve(5201, "iperf3", "-s")
            names = ("TCP stream", "Gbit/s", 0.75)
            rates(figures, swarms, rounds, names, lambda one, to: one.stream(to, seconds))
        if "requests" in only:
            for swarm in swarms:
                conf = swarm.lab.engines["b"].root / "nginx.conf"
                conf.write_text(NGINX_CONF.format(root=conf.parent))
                swarm.serve(80, "nginx", "-e", "stderr", "-c", str(conf))
            names = ("small requests", "1/s", 0.45)
            rates(figures, swarms, rounds, names, lambda one, to: one.requests(to, seconds))
        if "lookup" in only:
            # A container asks the engine's resolver, which passes the query on to ours.
            seen = figures.of("name look-up at 127.0.0.11", "ms", Target("ours", "<=", 0.3))
            own = figures.of("name look-up at the gateway, as with Podman", "ms")
            gateway = swarms[0].in_client("ip", "route", "show", "default").split()[2]
            for _ in range(rounds):
                for swarm in swarms:
                    seen.add(swarm.label, swarm.lookup("127.0.0.11"))
                own.add("swarmd", swarms[0].lookup(gateway))
        if "start" in only:
            for what, bound, is_new in (("in use", 1.1, False), ("new on the node", 0.7, True)):
                name = f"task created to running, network {what}"
                figure = figures.of(name, "ms", Target("ratio", "<=", bound))
                for _ in range(rounds):
                    for swarm in swarms:
                        figure.add(swarm.label, swarm.start(new_network=is_new))


@contextlib.contextmanager
def watching_rules(node: ServiceNode) -> Iterator[int]:
    """Yield a pipe on which `nft monitor` prints the changes in a node's router."""
    router = f"--net={node.run_dir}/net/state/router.ns"
    command = ["nsenter", router, "stdbuf", "-oL", "nft", "monitor"]
    monitor = node.host.popen(command, stdout=subprocess.PIPE)
    assert monitor.stdout is not None
    yield monitor.stdout.fileno()
    monitor.kill()


def spread(figures: Figures, rounds: int) -> None:
    """Measure the time from a task's being healthy until every node balances to it."""
    figure = figures.of(
        f"a change in force on all of {NODES} nodes", "s", Target("ours", "<=", 0.5)
    )
    back = overlay("back", 1)
    with service_lab(INGRESS, back) as lab, contextlib.ExitStack() as stack:
        nodes = lab.add_nodes(*(f"n{number}" for number in range(NODES)))
        for number, node in enumerate(nodes):
            node.put(task(f"web.{number}", at(back, f"10.0.1.{20 + number}", "10.0.1.250")))
        for node in nodes:
            wait_until("all meet", lambda n=node: len(n.status().networks["back"].peers) == NODES)
        pipes = [stack.enter_context(watching_rules(node)) for node in nodes]
        for number in range(rounds):
            address, node = f"10.0.1.{100 + number}", nodes[number % NODES]
            new = task(f"web.new{number}", at(back, address, "10.0.1.250"))
            node.put(replace(new, state=TaskState.PREPARED))
            time.sleep(1)  # as if its container started
            begun = time.perf_counter()
            node.put(new)
            waiting = dict.fromkeys(pipes, b"")
            while waiting:
                ready, _, _ = select.select(list(waiting), [], [], 30)
                if not ready:
                    raise TimeoutError(f"{len(waiting)} nodes do not balance to {address}")
                for pipe in ready:
                    waiting[pipe] += os.read(pipe, 1 << 16)
                    if f"dnat to {address}".encode() in waiting[pipe]:
                        del waiting[pipe]
            figure.add("swarmd", time.perf_counter() - begun)


def scale(figures: Figures, rounds: int, services: int) -> None:
    """Measure one change on a node that holds a task of each of many services."""
    subnet = Subnet(IPv4Network("10.1.0.0/16"), IPv4Address("10.1.0.1"), 5000)
    network = Network("big", "big", (subnet,))
    tasks = [
        task(f"s{n}.1", at(network, str(subnet.cidr[100 + n]), str(subnet.cidr[10_000 + n])))
        for n in range(services)
    ]

    async def put(node: ServiceNode, configs: list[TaskConfig]) -> float:
        begun = time.perf_counter()
        await asyncio.gather(*map(node.client.put_task, configs))
        return time.perf_counter() - begun

    name = f"one task changes among {services:,} services"
    figure = figures.of(name, "ms", Target("ours", "<=", 100))
    with service_lab(INGRESS, network) as lab:
        (node,) = lab.add_nodes("n")
        for first in range(0, services, 50):
            asyncio.run(put(node, tasks[first : first + 50]))
        for number in range(rounds):
            for state in (TaskState.DRAINING, TaskState.SERVING):
                time.sleep(0.3)
                changed = replace(tasks[number % services], state=state)
                figure.add("swarmd", asyncio.run(put(node, [changed])) * 1000)
        memory = figures.of("memory of that network service", "MB", Target("ours", "<=", 80))
        memory.add("swarmd", rss_bytes(node.status().pid) / 1e6)


def main() -> int:
    """Measure and print. Returns the exit status."""
    compared = ("stream", "requests", "start", "lookup")
    parser = program.Options("bench.dataplane", __doc__)
    parser.add_rounds(5)
    parser.add_names("--only", (*compared, "spread", "scale"))
    args = parser.parse_args()
    program.require_managers("bench.dataplane")
    needed = [one for name in args.only for one in PROGRAMS.get(name, ())]
    if missing := [one for one in needed if shutil.which(one) is None]:
        print(f"bench.dataplane: install {', '.join(missing)} first", file=sys.stderr)
        return program.CANNOT_MEASURE
    figures, rounds = Figures(), 1 if args.quick else args.rounds
    with program.reported(figures, args.json):
        if set(args.only) & set(compared):
            with_engines(figures, args.only, rounds, 1 if args.quick else 3)
        if "spread" in args.only:
            spread(figures, rounds)
        if "scale" in args.only:
            scale(figures, rounds, SERVICES)
    return program.status(figures, args.quick)


if __name__ == "__main__":
    sys.exit(main())
