"""Open connections while a host is away, with real network services and without an engine."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from ipaddress import IPv4Address

import pytest

from swarmd.dataplane.protocol import (
    AllocatedNetwork,
    AttachedNode,
    IngressPort,
    NamedService,
    Port,
)
from tests.harness.lab.dataplane import (
    INGRESS,
    PORT,
    ServiceLab,
    ServiceNode,
    ask,
    at,
    exchange,
    open_socket,
    overlay,
    service_lab,
    task,
    who,
)
from tests.harness.lab.lan import Host, wait_until

pytestmark = [pytest.mark.netns, pytest.mark.timeout(400)]

WIDE = overlay("wide", 4, 5)
SERVER, VIP = "10.0.4.10", "10.0.4.100"
OLD, NEW = (f"db.1.{letter * 25}" for letter in "ab")


class Outage:
    """A server on the node `far`, with a connection from the node `near` in each possible way."""

    def __init__(self, lab: ServiceLab, stack: ExitStack) -> None:
        self.near, self.far, self.spare = self.nodes = lab.add_nodes("near", "far", "spare")
        self.report(down=None)
        self.server = self.start_server(self.far, OLD)
        self.client = self.near.start(task("client", at(WIDE, "10.0.4.50")))
        self.ways = [
            (self.client, SERVER, PORT),
            (self.client, VIP, PORT),
            (self.near.start(task("other-subnet", at(WIDE, "10.0.5.50"))), SERVER, PORT),
            (lab.lan.host("outside"), self.near.host.ip, 8080),
        ]
        self.wait_for(OLD)
        self.streams = []
        for host, address, port in self.ways:
            self.streams.append(stack.enter_context(open_socket(host, socket.SOCK_STREAM, 30)))
            self.streams[-1].connect((address, port))
            assert exchange(self.streams[-1])[0] == OLD

    def start_server(self, node: ServiceNode, name: str) -> Host:
        attachments = at(INGRESS, "10.0.0.10"), at(WIDE, SERVER, VIP)
        return node.start(task(name, *attachments, ports=(Port("tcp", PORT, 8080),)))

    def wait_for(self, name: str) -> None:
        wait_until(f"all reach {name}", lambda: all(who(*way) == name for way in self.ways), 90)

    def report(self, down: ServiceNode | None) -> None:
        """Tell the nodes what the managers would. The one that is down hears nothing."""
        networks = tuple(
            AllocatedNetwork(
                network.id,
                nodes=tuple(
                    AttachedNode(n.config.attachments[i].address, IPv4Address(n.host.ip), n is down)
                    for n in self.nodes
                ),
            )
            for i, network in enumerate((INGRESS, WIDE))
        )
        services = (
            NamedService(INGRESS.id, ("db",), None, "db", ports=(IngressPort("tcp", PORT, 8080),)),
            NamedService(WIDE.id, ("db",), IPv4Address(VIP), "db"),
        )
        for node in self.nodes:
            if node is not down:
                node.configure(networks=networks, services=services)

    def unplug(self, node: ServiceNode) -> None:
        node.host.unplug()
        ends = (self.near, self.far)
        wait_until(
            "they drop each other",
            lambda: all(len(end.status().networks[WIDE.id].peers) == 1 for end in ends),
            90,
            0.3,
        )

    def sessions(self) -> list[str]:
        return self.server.run(["ss", "-Htn", "state", "established"]).stdout.splitlines()

    def expect_resets(self) -> None:
        *inside, outside = self.streams
        for stream in inside:
            with pytest.raises(ConnectionResetError):
                stream.recv(1)  # it has only waited
        with pytest.raises(ConnectionResetError):
            exchange(outside)


@pytest.fixture
def outage() -> Iterator[Outage]:
    with service_lab(INGRESS, WIDE) as lab, ExitStack() as stack:
        yield Outage(lab, stack)
        assert [node.status().problems for node in lab.nodes] == [()] * 3


def test_a_suspicion_steers_only_new_connections(outage: Outage) -> None:
    outage.unplug(outage.far)
    for stream in outage.streams:
        stream.settimeout(1)
        with pytest.raises(TimeoutError):
            exchange(stream)
    with pytest.raises(ConnectionRefusedError):
        ask(outage.client, VIP)
    outage.far.host.plug()
    outage.wait_for(OLD)
    for stream in outage.streams:
        stream.settimeout(90)
        assert stream.recv(100).startswith(OLD.encode())
        assert exchange(stream)[0] == OLD


def test_clients_are_reset_until_the_address_is_used_again(outage: Outage) -> None:
    outage.unplug(outage.far)
    outage.near.configure()
    outage.near.process.terminate()  # the next process must know whom this one has suspected
    outage.near.process.wait()
    outage.near.spawn()
    outage.near.wait_ready()
    outage.client.run(["ip", "neighbour", "flush", "all"])
    outage.report(down=outage.far)
    outage.expect_resets()
    outage.start_server(outage.spare, NEW)
    outage.wait_for(NEW)


def test_server_is_reset_when_it_returns(outage: Outage) -> None:
    outage.unplug(outage.far)
    outage.report(down=outage.far)
    outage.expect_resets()
    assert len(outage.sessions()) == len(outage.streams)
    outage.far.host.plug()
    wait_until("the server has no session", lambda: not outage.sessions(), 30, 0.3)


def test_server_is_reset_at_once_and_its_clients_when_they_return(outage: Outage) -> None:
    outage.unplug(outage.near)
    assert len(outage.sessions()) == len(outage.streams)
    outage.report(down=outage.near)
    wait_until("the server has no session", lambda: not outage.sessions(), 30, 0.3)
    outage.near.host.plug()
    outage.expect_resets()


def test_clients_that_end_during_an_outage_leave_no_session(outage: Outage) -> None:
    outage.unplug(outage.near)
    outage.near.remove("client")
    outage.near.host.plug()
    wait_until("two sessions are left", lambda: len(outage.sessions()) == 2, 40, 0.3)
    assert [exchange(stream)[0] for stream in outage.streams[2:]] == [OLD, OLD]
