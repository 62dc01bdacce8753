"""The network service's gossip member beside a stock engine: each uses the other's records."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
import uvloop
from msgspec.structs import replace

from swarmd.base.aio import Tasks, cancel_and_wait
from swarmd.dataplane.member import GossipMember
from swarmd.dataplane.protocol import (
    Attachment,
    Network,
    NetworkKey,
    NodeAttachment,
    NodeConfig,
    Subnet,
    TaskConfig,
    TaskState,
)
from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

BOX = "/bin/busybox"
SUBNET = IPv4Network("10.0.9.0/24")


def test_records_pass_both_ways_and_outlive_a_restart(lan: Lan, tmp_path: Path) -> None:
    with Engine("stock", lan=lan, args=("--iptables=false",)) as engine:
        import_busybox(engine)
        engine.docker("swarm", "init", "--advertise-addr", engine.ip)
        create = (
            "network",
            "create",
            "-d",
            "overlay",
            "--attachable",
            f"--subnet={SUBNET}",
            "back",
        )
        network_id = engine.docker(*create).stdout.strip()
        engine.docker("run", "-d", "--name=c1", "--network=back", "box", BOX, "sleep", "300")
        # Engines log their gossip keys.
        key = bytes(map(int, re.findall(r"Keys:\[\[([\d ]+)\]", engine.log)[0].split()))
        host = lan.host("ours")
        network = Network(network_id, "back", (Subnet(SUBNET, SUBNET[1], 4097),))
        node = NodeConfig(
            "node",
            IPv4Address(host.ip),
            IPv4Address(host.ip),
            gossip_keys=(NetworkKey(1, key),),
            managers=(IPv4Address(engine.ip),),
            attachments=(NodeAttachment(network, SUBNET[200]),),
        )
        with host.inside():
            uvloop.run(exchange(engine, node, tmp_path / "gossip"))
        assert not re.search("Unexpected update|Invalid endpoint|Bulk sync to", engine.log)


async def exchange(engine: Engine, node: NodeConfig, state: Path) -> None:
    network = node.attachments[0].network
    attachment = Attachment(network, SUBNET[201], ("alias",))
    task = TaskConfig("t", TaskState.SERVING, "web.1.t", (attachment,), "serviceid", "web")

    async def until(what: str, check: Callable[[], object]) -> None:
        await asyncio.to_thread(wait_until, what, check, 15)

    def resolves(name: str) -> bool:
        ping = ("exec", "c1", BOX, "timeout", "1", BOX, "nslookup", "-type=a", name)
        return str(SUBNET[201]) in engine.docker(*ping, check=False).stdout

    def is_listed() -> bool:
        (shown,) = json.loads(engine.docker("network", "inspect", "-v", "back").stdout)
        tasks = shown["Services"].get("web", {}).get("Tasks", [])
        return [one["Info"]["Host IP"] for one in tasks] == [str(node.data_path_address)]

    def names() -> list[str]:
        return [one.name for one in member.records()[network.id].endpoints]

    async with Tasks() as tasks:
        member = GossipMember(state, lambda: None)
        running = tasks.spawn(member.run(), "first")
        member.update(node, [task])
        await member.wait_synced([network.id])
        await until("the engine's records arrive", lambda: "c1" in names())
        assert len(member.records()[network.id].peers) == 4, "two balancers, two containers"
        await until("ours arrive", lambda: resolves("alias") and is_listed())
        member.update(node, [replace(task, state=TaskState.DRAINING)])
        await until("a draining task has no name", lambda: not resolves("web"))
        member.update(node, [task])
        await until("it serves again", lambda: resolves("web"))

        await cancel_and_wait(running)
        member = GossipMember(state, lambda: None)
        member.update(node, [task])
        assert "c1" in names(), "from the saved state"
        tasks.spawn(member.run(), "second")
        await until("it is a member again", lambda: len(member.members(network.id)) == 2)
        run = ("run", "-d", "--name=c2", "--network=back", "box", BOX, "sleep", "300")
        await asyncio.to_thread(engine.docker, *run)
        await until("a new container arrives", lambda: "c2" in names())
        await asyncio.to_thread(engine.docker, "rm", "-f", "c2")
        await until("and goes", lambda: "c2" not in names())
        assert await asyncio.to_thread(resolves, "web")
        assert "NodeFailed" not in engine.log and "NodeLeft" not in engine.log

        member.update(node, [])
        await until("a deleted task has no name", lambda: not resolves("web"))
        member.update(node, [task])
        await until("the same key is used again", lambda: resolves("web"))
        member.leave()
        await until("the records of a node that left go", lambda: not resolves("web"))
