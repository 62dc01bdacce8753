"""One container may ask swarmd's resolver at least as much as Docker Engine's own.

Both swarms get the same questions. The test prints what each has answered (`pytest -rP`).
"""

from __future__ import annotations

import resource
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import dns.message
import pytest

from tests.harness.lab.engines import require_engine
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.probe.sockets import open_socket

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

RESOLVER = ("127.0.0.11", 53)
LOOK_UPS, WINDOW = 5000, 32
WAITING = 1000  # Docker Engine forwards 1,024 queries at a time
CONNECTIONS = 1000
SLOW_SECONDS = 2.0
_SO_RCVBUFFORCE = 33


def udp_socket(pid: int) -> socket.socket:
    sock = open_socket(pid, RESOLVER[0], socket.SOCK_DGRAM)
    sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 4 << 20)
    sock.settimeout(6)
    return sock


def query(name: str, number: int) -> bytes:
    return dns.message.make_query(name, "A", id=number).to_wire()


def succeeded(response: bytes) -> bool:
    return len(response) > 3 and response[3] & 0x0F == 0


def respond_slowly(sock: socket.socket) -> None:
    """Respond to `WAITING` queries, each after `SLOW_SECONDS`."""

    def respond(data: bytes, client: tuple[str, int]) -> None:
        with suppress(OSError):
            sock.sendto(data[:2] + b"\x81\x80" + data[4:], client)

    with suppress(OSError):
        for _ in range(WAITING):
            threading.Timer(SLOW_SECONDS, respond, sock.recvfrom(512)).start()


def look_ups(pid: int, total: int = LOOK_UPS) -> int:
    """Ask for a service's name as fast as the responses come, and return how many came."""
    answered, wire = 0, query("web", 0)[2:]
    with udp_socket(pid) as sock, suppress(TimeoutError):
        for number in range(total + WINDOW):
            if number >= WINDOW:
                answered += succeeded(sock.recv(512))
            if number < total:
                sock.sendto(number.to_bytes(2) + wire, RESOLVER)
    return answered


def waiting_look_ups(pid: int) -> int:
    """Ask for outside names within the time that one takes, and return how many were answered."""
    answered, queries = 0, [query(f"n{number}.test", number) for number in range(WAITING)]
    with udp_socket(pid) as sock, suppress(TimeoutError):
        for wire in queries:
            sock.sendto(wire, RESOLVER)
            time.sleep(0.001)  # the socket of the engine's resolver holds only a few hundred
        for _ in queries:
            answered += succeeded(sock.recv(512))
    return answered


def connections(pid: int) -> int:
    """Ask once on each of many connections, which stay open. Returns how many got an answer."""
    answered, wire = 0, query("web", 1)
    with ExitStack() as stack, suppress(OSError):
        for _ in range(CONNECTIONS):
            sock = stack.enter_context(open_socket(pid, RESOLVER[0], socket.SOCK_STREAM))
            sock.settimeout(6)
            sock.connect(RESOLVER)
            sock.sendall(len(wire).to_bytes(2) + wire)
            answered += succeeded(sock.recv(512)[2:])
    return answered


@pytest.fixture(params=["Docker Engine", "swarmd"])
def swarm(request: pytest.FixtureRequest) -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Lab() as lab:
        (lab.node if request.param == "swarmd" else lab.stock)("m", manager=True)
        yield lab


def test_no_look_up_is_dropped(swarm: Lab) -> None:
    outside, docker = swarm.lan.host("outside"), swarm.manager.docker
    docker("network", "create", "--driver=overlay", "back")
    swarm.service("web", "--network=back", "--endpoint-mode=dnsrr", f"--dns={outside.ip}")
    swarm.wait_running("web")
    pid = int(docker("inspect", "--format={{.State.Pid}}", swarm.container("m", "web")).stdout)
    wait_until("the service has its name", lambda: look_ups(pid, 1))
    began = time.monotonic()
    answered = [look_ups(pid)]
    print(f"{answered[0] / (time.monotonic() - began):.0f} look-ups per second")
    with udp_socket(outside.holder) as server:
        server.bind((outside.ip, 53))
        thread = threading.Thread(target=respond_slowly, args=(server,))
        thread.start()
        answered.append(waiting_look_ups(pid))
        thread.join()
    answered.append(connections(pid))
    print(f"answered (fast, waiting, over TCP): {answered}")
    assert answered == [LOOK_UPS, WAITING, CONNECTIONS]
