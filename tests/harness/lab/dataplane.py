"""Network services on the hosts of a `Lan`, without swarmd and without an engine.

The test plays swarmd through the real client, and a namespace with macvlan interfaces stands in for
a container. Each responds on `PORT`, over TCP and UDP, with its name and the address that it saw.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import selectors
import socket
import struct
import subprocess
import threading
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from swarmd.base.errors import Unavailable
from swarmd.base.programs import PROGRAMS, find_program
from swarmd.dataplane.client import NetworkClient
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.protocol import (
    Attachment,
    ContainerInterface,
    DataplaneStatus,
    Network,
    NetworkKey,
    NodeAttachment,
    NodeConfig,
    Subnet,
    TaskConfig,
    TaskResult,
    TaskState,
)
from swarmd.dataplane.requirements import command_line
from tests.harness.lab.daemons import daemon_place
from tests.harness.lab.engines import gate, require_netns
from tests.harness.lab.lan import Host, Lan, wait_until

PORT = 80
_ETH_P_ALL, _ETH_P_IP, _SO_RCVBUFFORCE = 3, 0x800, 33


def overlay(name: str, *numbers: int, **options: Any) -> Network:
    """Return a network with the subnet 10.0.N.0/24 and the VXLAN id 4096 + N for each number."""
    subnets = tuple(
        Subnet(IPv4Network(f"10.0.{n}.0/24"), IPv4Address(f"10.0.{n}.1"), 4096 + n) for n in numbers
    )
    return Network(name, name, subnets, **options)


INGRESS = overlay("ingress", 0, ingress=True)


def keys(*times: int) -> tuple[NetworkKey, ...]:
    """Return a key for each Lamport time."""
    return tuple(NetworkKey(time, bytes([time]) * 16) for time in times)


def at(network: Network, address: str, virtual_ip: str = "") -> Attachment:
    """Return a task's attachment."""
    return Attachment(
        network, IPv4Address(address), virtual_ip=IPv4Address(virtual_ip) if virtual_ip else None
    )


def task(name: str, *attachments: Attachment, **fields: Any) -> TaskConfig:
    """Return a serving task. Its service is the part of `name` before the dot."""
    service = name.partition(".")[0]
    fields = {"state": TaskState.SERVING, "service_id": service, "service_name": service, **fields}
    return TaskConfig(id=name, container_name=name, attachments=attachments, **fields)


def open_socket(host: Host, kind: int, timeout: float = 10, ipv6: bool = False) -> socket.socket:
    """Return a socket of `host`."""
    with host.inside():
        made = socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, kind)
    made.settimeout(timeout)
    return made


def exchange(connection: socket.socket, size: int = 1) -> tuple[str, str]:
    """Send a request, and return who answered and which source address it saw."""
    connection.sendall(b"?" * size)
    name, source = connection.recv(65536).decode().split()[:2]
    return name, source


def ask(
    client: Host, address: str, port: int = PORT, udp: bool = False, timeout: float = 10
) -> tuple[str, str]:
    """Make one `exchange` on a new connection. Raises `OSError`."""
    kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM
    with open_socket(client, kind, timeout, ":" in address) as connection:
        connection.connect((address, port))
        return exchange(connection, 4000 if udp else 1)


def who(client: Host, address: str, port: int = PORT, udp: bool = False) -> str:
    """Return the name of whoever answers within half a second, or ""."""
    try:
        return ask(client, address, port, udp, timeout=0.5)[0]
    except OSError:
        return ""


def udp_packet(source: str, destination: str, payload: bytes, source_port: int = 5555) -> bytes:
    """Return an IPv4 packet to `PORT`."""
    addresses = IPv4Address(source).packed + IPv4Address(destination).packed
    header = struct.pack("!BBHIBBH", 0x45, 0, 28 + len(payload), 0, 64, 17, 0) + addresses
    checksum = 0xFFFF - sum(struct.unpack("!10H", header)) % 0xFFFF
    udp = struct.pack("!HHHH", source_port, PORT, 8 + len(payload), 0)
    return header[:10] + struct.pack("!H", checksum) + header[12:] + udp + payload


def frame(source_mac: str, destination_mac: str, packet: bytes) -> bytes:
    """Return an Ethernet frame."""
    return bytes.fromhex((destination_mac + source_mac).replace(":", "") + "0800") + packet


class Responder:
    """Answers on `PORT` of a host from a thread of the test, and keeps the datagrams it got."""

    def __init__(self, host: Host, port: int = PORT) -> None:
        self.datagrams: list[bytes] = []
        self._name = host.name
        self._selector = selectors.DefaultSelector()
        self._stop, stopped = socket.socketpair()
        self._selector.register(stopped, selectors.EVENT_READ)
        for kind, handler in ((socket.SOCK_STREAM, self._accept), (socket.SOCK_DGRAM, self._reply)):
            server = open_socket(host, kind)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            server.bind(("", port))
            if kind == socket.SOCK_STREAM:
                server.listen(128)
            self._selector.register(server, selectors.EVENT_READ, handler)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop answering, and close all connections."""
        self._stop.close()
        self._thread.join()
        for key in list(self._selector.get_map().values()):
            assert isinstance(key.fileobj, socket.socket)
            key.fileobj.close()
        self._selector.close()

    def _serve(self) -> None:
        while True:
            for key, _ in self._selector.select():
                if key.data is None:
                    return
                with contextlib.suppress(OSError):
                    key.data(key.fileobj)

    def _accept(self, server: socket.socket) -> None:
        self._selector.register(server.accept()[0], selectors.EVENT_READ, self._respond)

    def _respond(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if connection.recv(65536):
                connection.sendall(f"{self._name} {connection.getpeername()[0]}".encode())
                return
        self._selector.unregister(connection)
        connection.close()

    def _reply(self, server: socket.socket) -> None:
        data, sender = server.recvfrom(65536)
        self.datagrams.append(data)
        server.sendto(f"{self._name} {sender[0]} ".encode().ljust(len(data)), sender)


class StandIn(Host):
    """A namespace that is connected as an engine would connect a container."""

    def connect(self, node: Host, interfaces: Sequence[ContainerInterface]) -> None:
        """Add the interfaces, with the default route on the first, and begin to answer."""
        inside = []
        for number, one in enumerate(interfaces):
            where = f"link {one.parent} address {one.mac} netns {self.holder}"
            node.run(
                f"ip link add new{number} {where} type macvlan mode {one.macvlan_mode}".split()
            )
            # Older kernels would find the name eth0 taken in the node.
            inside.append(f"link set new{number} name eth{number}")
            inside.append(f"address add {one.address}/{one.subnet.prefixlen} dev eth{number}")
            inside.append(f"link set eth{number} up")
        inside.append(f"route add default via {interfaces[0].gateway}")
        self.run(["ip", "-batch", "-"], stdin="\n".join(inside) + "\n")
        with self.inside():
            Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("2")
        self.responder: Responder | None = Responder(self)

    def close(self) -> None:
        """Stop answering, and remove the interfaces at once: a namespace ends only in a while."""
        if responder := getattr(self, "responder", None):
            self.responder = None
            responder.close()
            self.run(
                ["ip", "-force", "-batch", "-"], stdin="link del eth0\nlink del eth1\n", check=False
            )
        super().close()


class ServiceNode:
    """A host with its network service."""

    def __init__(self, host: Host, run_dir: Path, config: NodeConfig) -> None:
        self.host = host
        self.run_dir = run_dir
        self.config = config
        self.client = NetworkClient(run_dir)
        self.layout = Layout.of(str(run_dir))
        self.containers: dict[str, StandIn] = {}
        self.process: subprocess.Popen[bytes]

    def spawn(self) -> None:
        """Start the process. It logs to the test's standard error."""
        self.process = self.host.popen(command_line(self.run_dir))

    def wait_ready(self) -> None:
        """Wait until the process answers."""

        def responds() -> bool:
            assert self.process.poll() is None, "the network service has ended"
            with contextlib.suppress(Unavailable):
                return bool(self.status())
            return False

        wait_until("the network service answers", responds, timeout=120)

    def kill(self) -> None:
        """End the process with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def status(self) -> DataplaneStatus:
        """Return the service's status."""
        return asyncio.run(self.client.status())

    def configure(self, **changes: Any) -> None:
        """Change the node's configuration, and send it."""
        self.config = replace(self.config, **changes)
        asyncio.run(self.client.put_node(self.config))

    def put(self, config: TaskConfig) -> TaskResult:
        """Send a task, without a container."""
        return asyncio.run(self.client.put_task(config))

    def start(self, config: TaskConfig) -> StandIn:
        """Prepare a task, connect a stand-in for its container, and give the task its state."""
        result = self.put(replace(config, state=TaskState.PREPARED))
        container = self.containers[config.id] = StandIn(config.id).__enter__()
        container.connect(self.host, result.interfaces)
        self.put(config)
        return container

    def remove(self, task_id: str) -> None:
        """Remove a task and its container."""
        if container := self.containers.pop(task_id, None):
            container.close()
        asyncio.run(self.client.delete_task(task_id))

    def remove_all(self) -> None:
        """Remove every task."""
        for task_id in {*asyncio.run(self.client.tasks()), *self.containers}:
            self.remove(task_id)

    def in_router(self, command: str) -> str:
        """Run a shell command in the router's namespace."""
        namespace = self.run_dir / "net/state/router.ns"
        return self.host.run(["nsenter", f"--net={namespace}", "sh", "-c", command]).stdout

    def kernel_state(self) -> tuple[str, str]:
        """Return what the host and the router hold, as the programs list it."""
        script = (
            "ip -4 -brief address; ip -oneline link | cut -d: -f2; ip neighbour show nud permanent;"
            "ip -4 route show table all; ip rule; bridge fdb | grep dst; ip xfrm policy;"
            "nft list ruleset"
        )
        return self.host.run(["sh", "-c", script]).stdout, self.in_router(script)

    def devices(self) -> list[str]:
        """Return the names of the host's devices."""
        links = json.loads(self.host.run(["ip", "-json", "link"]).stdout)
        return sorted(link["ifname"] for link in links if link["link_type"] == "ether")


class ServiceLab:
    """Nodes of one swarm. Node number N (from 0) has the address .(N + 2) in every network."""

    def __init__(self, lan: Lan, directory: Path, networks: Sequence[Network]) -> None:
        self.lan = lan
        self.nodes: list[ServiceNode] = []
        self._directory = directory
        self._networks = networks
        self._numbers = itertools.count()

    def add_nodes(self, *names: str, **fields: Any) -> list[ServiceNode]:
        """Start a node on each of the hosts `names`; `fields` go into its `NodeConfig`."""
        added = []
        for name in names:
            host, number = self.lan.host(name), next(self._numbers)
            address = IPv4Address(host.ip)
            config = NodeConfig(
                node_id=f"node{number}",
                advertise_address=address,
                data_path_address=address,
                gossip_keys=keys(1, 2, 3),
                ipsec_keys=keys(4, 5, 6),
                managers=(self.nodes[0].config.advertise_address if self.nodes else address,),
                attachments=tuple(
                    NodeAttachment(network, network.subnets[0].gateway + 1 + number)
                    for network in self._networks
                ),
            )
            node = ServiceNode(host, self._directory / config.node_id, replace(config, **fields))
            node.spawn()
            self.nodes.append(node)
            added.append(node)
        for node in added:
            node.wait_ready()
            node.configure()
        return added


@contextlib.contextmanager
def service_lab(*networks: Network) -> Iterator[ServiceLab]:
    """Return a lab without nodes. Skips the test where namespaces or programs are missing."""
    require_netns()
    gate(next((f"{name} is not installed" for name in PROGRAMS if not find_program(name)), None))
    with daemon_place() as directory, Lan() as lan:
        lab = ServiceLab(lan, directory, networks)
        try:
            yield lab
        finally:
            for node in lab.nodes:
                for container in node.containers.values():
                    container.close()


class Wiretap:
    """Sorts the IPv4 packets that pass a host's eth0 by whether they are encrypted."""

    def __init__(self, host: Host) -> None:
        with host.inside():
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 16 << 20)
        self._socket.bind(("eth0", _ETH_P_ALL))
        self._socket.setblocking(False)

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()

    def take(self) -> tuple[set[int], set[int]]:
        """Return the SPIs of ESP packets, and the ids of plain VXLAN, since the last call."""
        spis, vnis = set(), set()
        with contextlib.suppress(BlockingIOError):
            while True:
                packet, (_, kind, *_) = self._socket.recvfrom(64)
                if kind != _ETH_P_IP:
                    continue
                if packet[9] == socket.IPPROTO_ESP:
                    spis.add(int.from_bytes(packet[20:24]))
                elif packet[9] == socket.IPPROTO_UDP and int.from_bytes(packet[22:24]) == 4789:
                    vnis.add(int.from_bytes(packet[32:35]))
        return spis, vnis
