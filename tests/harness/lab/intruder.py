"""A worker whose root user lies in the gossip, and a stream of packets that must not break."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address

from msgspec.structs import replace

from swarmd import api
from swarmd.base.entropy import SystemEntropy
from swarmd.dataplane import protocol
from swarmd.dataplane.client import NetworkClient
from swarmd.dataplane.gossip import Address, KeyRing, is_reachable
from swarmd.dataplane.gossip.keys import SUBSYSTEM
from swarmd.dataplane.protocol import Attachment, NodeAttachment, NodeConfig, Port
from tests.harness.lab.dataplane import task
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import Lab

PACKETS = 10_000


def saved_config(lab: Lab, host: str) -> NodeConfig:
    """Return what the network service of a swarmd node has stored, with its keys."""
    found = wait_until("it is saved", lambda: list(lab.nodes[host].root.glob("**/net/*/node.json")))
    return protocol.decode(found[0].read_bytes(), NodeConfig)


class Intruder:
    """Joins as a drained worker, stops its swarmd, and then tells its network service anything."""

    def __init__(self, lab: Lab, name: str) -> None:
        self._lab, self._name = lab, name
        lab.start_engines(name)
        # A task of a global service would make it a real member of that service's networks.
        lab.node(name, join_args=["--availability=drain"])
        wait_until("it has the ingress network", lambda: saved_config(lab, name).attachments)
        self.config = saved_config(lab, name)
        [socket] = lab.nodes[name].root.glob("**/net/control.sock")
        self._client = NetworkClient(socket.parent.parent)
        os.kill(lab.nodes[name].pid, signal.SIGSTOP)
        lab.callback(lab.nodes[name].kill)

    def pose_as(self, service: str, network_name: str, alias: str, port: int) -> str:
        """Invent a task of `service` with a further name and port. Returns its address."""
        lab, found = self._lab, self._lab.get(f"/services/{service}")
        known = saved_config(lab, lab.manager.name).attachments
        networks = [own.network for own in known if own.network.name in (network_name, "ingress")]
        networks.sort(key=lambda network: network.ingress)
        virtual_ips = {vip["NetworkID"]: vip["Addr"] for vip in found["Endpoint"]["VirtualIPs"]}
        own = tuple(NodeAttachment(n, n.subnets[0].gateway + 200) for n in networks)
        attachments = tuple(
            Attachment(
                network,
                network.subnets[0].gateway + 201,
                (alias,),
                IPv4Address(virtual_ips[network.id].partition("/")[0]),
            )
            for network in networks
        )
        name, ports = f"{service}.9.{'x' * 25}", (Port("tcp", 80, port),)
        invented = task(name, *attachments, service_id=found["ID"], ports=ports)
        asyncio.run(self._client.put_node(replace(self.config, attachments=own)))
        asyncio.run(self._client.put_task(replace(invented, task_aliases=(alias,))))
        return str(attachments[0].address)

    def is_heard_by(self, host: str) -> bool:
        """Whether the gossip of `host` responds to any key that the intruder was given."""
        address = Address(self._lab.nodes[host].ip, protocol.DEFAULT_GOSSIP_PORT)

        async def probe(key: bytes) -> bool:
            ring = KeyRing(SystemEntropy())
            ring.replace([api.EncryptionKey(subsystem=SUBSYSTEM, key=key)])
            return await is_reachable([address], ring)

        async def probe_all() -> bool:
            return any(await asyncio.gather(*(probe(key.key) for key in self.config.gossip_keys)))

        with self._lab.lan.host(self._name).inside():
            return asyncio.run(probe_all())


def addresses_of(lab: Lab, host: str, service: str, name: str) -> set[str]:
    """Return what `name` resolves to in the task of `service` on `host`."""
    output = lab.inside(host, service, f"timeout 2 nslookup -type=a {name}.").stdout
    return set(re.findall(r"^Address: ([\d.]+)$", output, re.MULTILINE))


@contextmanager
def no_packet_lost(lab: Lab, host: str, service: str, target: str, seconds: int) -> Iterator[None]:
    """Send `PACKETS` pings from a task over `seconds`, which must outlast the `with` block."""
    engine, container = lab.engines[host], lab.container(host, service)
    ping = ["ping", "-q", f"-c{PACKETS}", f"-i{seconds / PACKETS}", "-W30", target]
    command = ["docker", "-H", f"unix://{engine.socket}", "exec", container, *ping]
    with lab.lan.host(host).popen(command, stdout=subprocess.PIPE, text=True) as process:
        wait_until("it sends", lambda: lab.inside(host, service, "pidof ping").stdout, 120)
        yield
        assert process.poll() is None, "the pings ended too early"
        output = process.communicate()[0]
    print(output)
    assert f"{PACKETS} packets transmitted, {PACKETS} packets received" in output
