"""Connections to a task's own address, as with `--endpoint-mode dnsrr`, when its host fails."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest

from tests.harness.lab.dataplane import (
    INGRESS,
    PORT,
    at,
    exchange,
    open_socket,
    overlay,
    service_lab,
    task,
    who,
)
from tests.harness.lab.lan import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.timeout(400)]

WIDE = overlay("wide", 4, 5)
SERVER = "10.0.4.10"


def test_direct_connections_are_reset_until_the_address_is_used_again() -> None:
    with service_lab(INGRESS, WIDE) as lab, ExitStack() as stack:
        near, failing, spare = lab.add_nodes("near", "failing", "spare")
        failing.start(task("old", at(WIDE, SERVER)))
        addresses = {"busy": "10.0.4.50", "idle": "10.0.4.51", "other-subnet": "10.0.5.50"}
        clients = {name: near.start(task(name, at(WIDE, ip))) for name, ip in addresses.items()}

        def all_reach(name: str) -> bool:
            return all(who(client, SERVER) == name for client in clients.values())

        wait_until("the task responds", lambda: all_reach("old"), 90)
        streams = [
            stack.enter_context(open_socket(client, socket.SOCK_STREAM, 90))
            for client in clients.values()
        ]
        for stream in streams:
            stream.connect((SERVER, PORT))
            assert exchange(stream)[0] == "old"

        failing.host.unplug()
        wait_until("its record is gone", lambda: SERVER not in near.in_router("ip neighbour"), 90)
        clients["idle"].run(["ip", "neighbour", "flush", "all"])
        for stream in streams:
            with pytest.raises(ConnectionResetError):
                exchange(stream)

        spare.start(task("new", at(WIDE, SERVER)))
        wait_until("the address leads to the new task", lambda: all_reach("new"), 90)
        assert near.status().problems == ()


def test_direct_connections_survive_a_short_partition() -> None:
    with service_lab(INGRESS, WIDE) as lab:
        near, far = lab.add_nodes("near", "far")
        far.start(task("server", at(WIDE, SERVER)))
        client = near.start(task("client", at(WIDE, "10.0.4.50")))
        wait_until("the task responds", lambda: who(client, SERVER) == "server", 90)
        with open_socket(client, socket.SOCK_STREAM, 90) as stream:
            stream.connect((SERVER, PORT))
            far.host.unplug()
            wait_until("its record is gone", lambda: SERVER not in near.in_router("ip neigh"), 90)
            stream.settimeout(2)
            with pytest.raises(TimeoutError):
                exchange(stream)
            far.host.plug()
            stream.settimeout(90)
            assert stream.recv(100).startswith(b"server")
