"""A swarm of Docker Engines or of swarmd nodes that runs every shape, and the world around it."""

from __future__ import annotations

import ipaddress
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Self

from tests.harness.lab.engines import Engine
from tests.harness.lab.lan import Host, wait_until
from tests.harness.lab.overlay import Lab, import_image
from tests.harness.lab.quorum import change, rest
from tests.harness.probe.shapes import ENGINE_OPTIONS, LAN_CONFIG, NETWORKS, SHAPES, SUBNETS, Shape
from tests.harness.probe.sockets import Servers

ECHO_PORT = 80
HOST_SERVICE_PORT = 7000
BRIDGE_SERVICE_PORT = 7001
METADATA_ADDRESS = "169.254.169.254"
HOST_ALIAS = "host.docker.internal"


@dataclass
class Container:
    """A running container of a shape."""

    shape: Shape
    inspected: dict[str, Any]
    links: list[dict[str, Any]]
    """The output of `ip -json address` without the loopback interface."""
    routes: list[dict[str, Any]]
    """The output of `ip -json route`."""

    @property
    def pid(self) -> int:
        """The id of its first process."""
        return int(self.inspected["State"]["Pid"])

    @property
    def addresses(self) -> dict[str, str]:
        """Its IPv4 addresses, with the names of their interfaces."""
        return {
            address["local"]: link["ifname"]
            for link in self.links
            for address in link["addr_info"]
            if address["family"] == "inet"
        }

    @property
    def default_route(self) -> dict[str, Any]:
        """Its IPv4 default route; empty if it has none."""
        return next((route for route in self.routes if route["dst"] == "default"), {})


def second_address(host: Host) -> str:
    """Return the second IPv4 address of a host."""
    return str(ipaddress.ip_address(host.ip) + 100)


def ipv6_address(host: Host) -> str:
    """Return the IPv6 address of a host."""
    return f"fd77::{host.ip.rpartition('.')[2]}"


def published_port(shape: Shape) -> int:
    """Return the port that a shape publishes, if it publishes any."""
    return 8000 + SHAPES.index(shape)


class Site(Lab):
    """One side of the comparison. Entering it starts the swarm, without any shape yet."""

    def __init__(self, *, swarmd: bool) -> None:
        super().__init__()
        self.is_swarmd = swarmd
        self.containers: dict[str, Container] = {}
        self.errors: dict[str, str] = {}
        """By shape, why it does not run."""
        self._labels: dict[str, str] = {}

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            self._start_outside()
            self._start_swarm()
        except BaseException:
            self.close()
            raise
        return self

    def _start_outside(self) -> None:
        """Start the hosts' router. It is also their DNS server and a cloud's metadata service."""
        self.outside = self.lan.host("outside")
        self.servers = self.enter_context(Servers())
        self._add_addresses(self.outside)
        pid = self.outside.holder
        for number, name in enumerate(("host's", "engine's", "container's"), 200):
            address = f"{self.lan.prefix}.{number}"
            self.outside.run(["ip", "address", "add", f"{address}/24", "dev", "eth0"])
            self.servers.add_dns(pid, name, address)
            self._labels[address] = f"the {name} DNS server"
        self.outside.run(["ip", "address", "add", METADATA_ADDRESS, "dev", "eth0"])
        self.servers.add_echo(pid, "outside", HOST_SERVICE_PORT)
        self.servers.add_echo(pid, "metadata", ECHO_PORT, METADATA_ADDRESS, ttl=2)

    def _add_addresses(self, host: Host) -> None:
        addresses = (f"{second_address(host)}/24", f"{ipv6_address(host)}/64 nodad")
        script = "".join(f"address add dev eth0 {address}\n" for address in addresses)
        if host is not self.outside:
            script += f"route add default via {self.outside.ip}\n"
            script += f"route add default via {ipv6_address(self.outside)}\n"
        host.run(["ip", "-batch", "-"], stdin=script)
        for address in (host.ip, second_address(host), ipv6_address(host)):
            self._labels[address] = host.name

    def _start_engine(self, host: Host) -> None:
        self._add_addresses(host)
        self.servers.add_echo(host.holder, host.name, HOST_SERVICE_PORT)
        resolver = f"nameserver {self.lan.prefix}.200\nsearch host.test\noptions attempts:3\n"
        replace = 'file=$(mktemp); cat >$file; chmod 644 $file; mount --bind $file "$0"; rm $file'
        host.run(["sh", "-ec", replace, "/etc/resolv.conf"], stdin=resolver)
        options = dict(ENGINE_OPTIONS[host.name])
        if " 20." in host.run(["dockerd", "--version"]).stdout:
            options.pop("default-network-opts", None)  # new in Docker Engine 24
        text = json.dumps(options).replace("{lan}", self.lan.prefix)
        host.run(["mount", "-t", "tmpfs", "none", "/mnt"])
        host.run(["tee", "/mnt/daemon.json"], stdin=text.replace("{second}", second_address(host)))
        engine = Engine(host.name, host=host, args=("--config-file", "/mnt/daemon.json"))
        self.engines[host.name] = self.enter_context(engine)
        import_image(engine)
        (bridge,) = json.loads(host.run(["ip", "-4", "-json", "address", "show", "docker0"]).stdout)
        address = bridge["addr_info"][0]["local"]
        self.servers.add_echo(host.holder, host.name, BRIDGE_SERVICE_PORT, address)

    def _start_swarm(self) -> None:
        hosts = [self.lan.host(name) for name in ENGINE_OPTIONS]
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._start_engine, hosts))
        for host in hosts:
            (self.node if self.is_swarmd else self.stock)(host.name)
        for name, options in NETWORKS.items():
            words = options.format(lan=self.lan.prefix).split()
            self.manager.docker("network", "create", *words, name)
        words = LAN_CONFIG.replace("FIRST", "240").format(lan=self.lan.prefix).split()
        self.nodes["other"].docker("network", "create", *words, "lan-config")

    def start_shapes(self, availability: str) -> None:
        """Give nodes this availability where shapes need it, and start those shapes."""
        shapes = [shape for shape in SHAPES if shape.starts_on == availability]
        for host in {
            shape.host for shape in SHAPES if shape.observed_on == availability != "active"
        }:
            change(self.manager, "update", "--availability", availability, host)
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(self._start_shape, shapes))
        for service in self.get("/services"):
            for virtual in service["Endpoint"].get("VirtualIPs", ()):
                if address := virtual.get("Addr", "").partition("/")[0]:
                    self._labels[address] = f"virtual IP of {service['Spec']['Name']}"

    def _start_shape(self, shape: Shape) -> None:
        values = {"lan": self.lan.prefix, "port": published_port(shape), "name": shape.name}
        second = second_address(self.lan.host(shape.host))
        options = shape.options.format(second=second, **values).split()
        node, alias = self.nodes[shape.host], f"{HOST_ALIAS}:host-gateway"
        if shape.steps:
            create = ["create", "--name", shape.name, "--add-host", alias, *options]
            commands = [[*create, "busybox", "sleep", "9999"]]
            commands += [[*step.format(**values).split(), shape.name] for step in shape.steps]
            for command in commands:
                if (done := node.docker(*command, check=False, timeout=120)).returncode:
                    self.errors[shape.name] = done.stderr
                    return
            container = shape.name
        else:
            options += ["--host", alias, "--restart-condition", "none"]
            self.service(shape.name, *options, on=shape.host, script="exec sleep 9999")
            status = wait_until(f"{shape.name} starts", lambda: self._outcome(shape), 120, 0.3)
            if status["State"] != "running":
                self.errors[shape.name] = status["Err"]
                return
            container = status["ContainerStatus"]["ContainerID"]
        inspected = rest(node, "GET", f"/containers/{container}/json")
        pid = inspected["State"]["Pid"]
        links = [link for link in _ip(pid, "address") if link["addr_info"] and link["ifindex"] > 1]
        self.containers[shape.name] = Container(shape, inspected, links, _ip(pid, "route"))
        self.servers.add_echo(pid, shape.name, ECHO_PORT)
        if "--dns 127.0.0.1" in shape.options:
            self.servers.add_dns(pid, "loopback", "127.0.0.1")

    def _outcome(self, shape: Shape) -> dict[str, Any] | None:
        for task in self.get(f'/tasks?filters={{"service":["{shape.name}"]}}'):
            status: dict[str, Any] = task["Status"]
            if status["State"] == "running" or "missing plugin" in status.get("Err", ""):
                return status
            if status["State"] in ("failed", "rejected"):
                return status
        return None

    def network_of(self, address: str) -> str:
        """Return the name of the network that an address of a container belongs to."""
        for subnet, name in SUBNETS.items():
            network = ipaddress.ip_network(subnet.format(lan=self.lan.prefix))
            if ipaddress.ip_address(address) in network:
                return name
        return "gateway network"

    def address_in(self, container: Container, network: str) -> str:
        """Return the address of a container in a network; "" if it is not connected to it."""
        return next((ip for ip in container.addresses if self.network_of(ip) == network), "")

    def describe(self, address: str, observer: Container) -> str:
        """Return what an address stands for, in words that are the same on both sides."""
        if address in observer.addresses:
            return f"itself in {self.network_of(address)}"
        if address == self.lan.host(observer.shape.host).ip:
            return "its host"
        if address.startswith(("192.0.2.", "2001:db8:")):
            return "outside record"
        if ipaddress.ip_address(address).is_loopback:
            return address
        if label := self._labels.get(address):
            is_virtual = label.startswith("virtual")
            label = label.replace(f"of {observer.shape.name}", "of itself")
            return f"{label} in {self.network_of(address)}" if is_virtual else label
        network = self.network_of(address)
        for name, container in self.containers.items():
            if address in container.addresses and network not in ("bridge", "gateway network"):
                return f"{name} in {network}"
        return f"an address in {network}"


def _ip(pid: int, subject: str) -> list[dict[str, Any]]:
    command = ["nsenter", "-t", str(pid), "-n", "ip", "-json", subject]
    found: list[dict[str, Any]] = json.loads(subprocess.check_output(command))
    return found
