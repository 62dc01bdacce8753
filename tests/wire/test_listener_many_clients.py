"""Many nodes at the same address connect at the same time and stay connected."""

from __future__ import annotations

import asyncio
import resource
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import Any

import pytest
import uvloop
from msgspec.structs import replace

from swarmd import api
from swarmd.transport.connections.descriptors import raise_limit
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.limits import Limits, within_open_files
from swarmd.transport.rpc.tls import Credentials
from tests.wire.rpc_kit import HEARTBEAT, Root, dummy_services, serving

NODES = 1000
NEVER_SECONDS = 3600.0  # pytest ends a test that hangs
FILES = 16_384
"""A low limit of open files, from which the port's connection limits follow."""


def few_files() -> Limits:
    """Return the port's limits for a system that allows `FILES` open files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (FILES, hard))
    try:
        return within_open_files(Limits())
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def all_at_once(root: Root, nodes: list[Credentials], method: str, request: Any) -> int:
    """Connect all, make a call on each connection, and keep it.

    Returns how many remain connected.
    """
    # The limits on numbers are under test. How long a thousand handshakes take, with both ends in
    # one process, depends on the machine; the limits on time have tests of their own.
    limits = few_files()
    limits = replace(
        limits,
        handshake_seconds=NEVER_SECONDS,
        preface_seconds=NEVER_SECONDS,
        anonymous=replace(limits.anonymous, age_seconds=NEVER_SECONDS),
    )
    manager = root.issue("m1", "swarm-manager")
    async with (
        serving(dummy_services([]), manager, limits=limits) as server,
        AsyncExitStack() as stack,
    ):

        async def come(credentials: Credentials) -> None:
            client = await dial(f"127.0.0.1:{server.port}", credentials, timeout=NEVER_SECONDS)
            stack.push_async_callback(client.close)
            await client.unary(method, request, timeout=NEVER_SECONDS)

        async with asyncio.TaskGroup() as group:
            for credentials in nodes:
                group.create_task(come(credentials))
        return len(server.clients)


def on_uvloop(work: Coroutine[Any, Any, int]) -> int:
    """Run work on uvloop, as the daemon does.

    It accepts one connection at a time between handshakes.
    """
    raise_limit()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(work)


@pytest.mark.timeout(900)  # it needs much processor time, of which a busy machine gives little
@pytest.mark.extended
def test_a_thousand_nodes_of_one_address_come_back_at_once() -> None:
    """This happens after a restart of their manager, or of the NAT in front of them."""
    root = Root()
    nodes = [root.issue(f"w{number}") for number in range(NODES)]
    assert on_uvloop(all_at_once(root, nodes, "Dispatcher/Heartbeat", HEARTBEAT)) == NODES


def test_a_hundred_nodes_of_one_address_join_at_once() -> None:
    root = Root()
    nodes = [Credentials(root.pem)] * 100
    request = api.GetRootCACertificateRequest()
    assert on_uvloop(all_at_once(root, nodes, "CA/GetRootCACertificate", request)) == len(nodes)
