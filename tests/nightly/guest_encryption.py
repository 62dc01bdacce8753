"""Encrypted networks between two network services. Needs a kernel with ESP."""

from __future__ import annotations

import asyncio
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import closing

import pytest

from swarmd.dataplane.plan.ipsec import spi
from tests.harness.lab.dataplane import (
    ServiceLab,
    ServiceNode,
    Wiretap,
    ask,
    at,
    frame,
    keys,
    open_socket,
    overlay,
    service_lab,
    task,
    udp_packet,
    who,
)
from tests.harness.lab.lan import wait_until

SECRET = overlay("secret", 1, encrypted=True)
PLAIN = overlay("plain", 2)
SECRET_VNI, PLAIN_VNI = 4097, 4098


@pytest.fixture(scope="module")
def lab() -> Iterator[ServiceLab]:
    with service_lab(SECRET, PLAIN) as made:
        for number, node in enumerate(made.add_nodes("a", "b")):
            attachments = at(SECRET, f"10.0.1.1{number}"), at(PLAIN, f"10.0.2.1{number}")
            node.start(task(f"on-{node.host.name}", *attachments))
        yield made


def wait_connected(lab: ServiceLab) -> None:
    client = lab.nodes[0].containers["on-a"]
    wait_until("both networks work", lambda: who(client, "10.0.1.11") and who(client, "10.0.2.11"))


def test_only_the_encrypted_network_is_encrypted(lab: ServiceLab) -> None:
    a, b = lab.nodes
    wait_connected(lab)
    with closing(Wiretap(a.host)) as tap:
        for udp in (False, True):
            assert ask(a.containers["on-a"], "10.0.1.11", udp=udp) == ("on-b", "10.0.1.10")
        b.containers["on-b"].run(["busybox", "ping", "-c1", "-s", str(1424 - 28), "10.0.1.10"])
        spis, vnis = tap.take()
        assert len(spis) == 2 and vnis <= {PLAIN_VNI}
        assert ask(a.containers["on-a"], "10.0.2.11")[0] == "on-b"
        assert tap.take()[1] == {PLAIN_VNI}


def test_keys_rotate_one_node_after_the_other(lab: ServiceLab) -> None:
    a, b = lab.nodes
    wait_connected(lab)
    ends = a.config.data_path_address, b.config.data_path_address
    for first in (5, 6):
        for node in (a, b):
            node.configure(ipsec_keys=keys(first, first + 1, first + 2))
            assert ask(a.containers["on-a"], "10.0.1.11", udp=True)[0] == "on-b"
        with closing(Wiretap(a.host)) as tap:
            ask(a.containers["on-a"], "10.0.1.11", udp=True)
            assert tap.take()[0] == {spi(*ends, first + 1), spi(*reversed(ends), first + 1)}
        assert a.host.run(["ip", "xfrm", "state"]).stdout.count("proto esp") == 4
        assert a.status().problems == ()


@pytest.mark.parametrize(
    "damage",
    [
        "nft flush ruleset",
        "ip xfrm state flush",
        "ip xfrm policy flush",
        "nft flush ruleset; ip xfrm policy deleteall action allow",
    ],
)
def test_no_plain_text_leaves_a_damaged_host(lab: ServiceLab, damage: str) -> None:
    a, _ = lab.nodes
    wait_connected(lab)
    with closing(Wiretap(a.host)) as tap:
        a.process.send_signal(signal.SIGSTOP)  # so that the damage lasts
        try:
            a.host.run(["sh", "-c", damage])
            who(a.containers["on-a"], "10.0.1.11", udp=True)
        finally:
            a.process.send_signal(signal.SIGCONT)
        wait_connected(lab)
        wait_until("the rules are back", lambda: "no-plain-text-in" in a.kernel_state()[0])
        assert tap.take()[1] == {PLAIN_VNI}


def test_plain_text_is_not_accepted(lab: ServiceLab) -> None:
    a, b = lab.nodes
    wait_connected(lab)
    responder = b.containers["on-b"].responder
    assert responder is not None
    with open_socket(lab.lan.host("outside"), socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, True)
        udp.bind((a.host.ip, 0))  # VXLAN from any address but a node's is dropped in both networks
        for vni, net in ((SECRET_VNI, 1), (PLAIN_VNI, 2)):
            packet = udp_packet(f"10.0.{net}.10", f"10.0.{net}.11", b"injected %d" % vni)
            inner = frame(f"02:42:0a:00:0{net}:0a", f"02:42:0a:00:0{net}:0b", packet)
            udp.sendto(struct.pack("!II", 0x08000000, vni << 8) + inner, (b.host.ip, 4789))
    wait_until("the control arrives", lambda: b"injected 4098" in responder.datagrams)
    assert b"injected 4097" not in responder.datagrams


def test_states_go_with_the_last_task_and_with_the_node(lab: ServiceLab) -> None:
    def xfrm(node: ServiceNode) -> str:
        return node.host.run(["sh", "-c", "ip xfrm state; ip xfrm policy"]).stdout

    (node,) = lab.add_nodes("c")
    node.put(task("one", at(SECRET, "10.0.1.20")))
    wait_until("states for both peers", lambda: xfrm(node).count("aead") == 8)
    node.remove("one")
    assert xfrm(node) == ""
    node.put(task("two", at(SECRET, "10.0.1.21")))
    asyncio.run(node.client.leave())
    assert xfrm(node) == ""
    wait_until("the others forget it", lambda: node.host.ip not in xfrm(lab.nodes[0]))
