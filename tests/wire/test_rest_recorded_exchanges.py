"""The recorded requests of every docker command for swarms.

Each command runs on a cluster with the objects that it was shown, and must get the responses of the
stock engine.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.model.defaults import DEFAULT_POOL
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import FakeMember, a_service_spec
from tests.wire.replay_kit import Replay, state_of
from tests.wire.rest_kit import (
    INACTIVE,
    LOCKED,
    MANAGER,
    NODE_ID,
    WORKER,
    FakeBackend,
    Reply,
    recorded,
    serving,
)

CASES = {
    name: case["exchanges"]
    for file in ("network", "node", "secret-config", "service", "stack", "swarm")
    for name, case in recorded(f"rest/{file}.json").items()
}
# Members that differ between two runs, or that control loops fill in.
MOVING = (
    *("Version", "CreatedAt", "UpdatedAt", "Created", "ServiceStatus", "Containers", "Peers"),
    *("JoinTokens", "TLSInfo", "ManagerStatus"),
)
# The state of the node before commands that it carries out itself.
STATES = {
    "swarm-init": INACTIVE,
    "swarm-init-autolock": INACTIVE,
    "swarm-join-worker": INACTIVE,
    "swarm-join-manager": INACTIVE,
    "swarm-leave-worker": WORKER,
    "unlock-ok": LOCKED,
}
# Commands that make another unlock key and show it.
NEW_KEYS = ("swarm-update-autolock", "unlock-key-rotate")
# Shown to all clients since API 1.44.
NEWER = ("NoNewPrivileges",)


def still(body: Any, *moving: str) -> Any:
    """Return a response without the members that differ between runs."""
    if isinstance(body, list):
        return [still(item, *moving) for item in body]
    if isinstance(body, dict):
        if "DefaultAddrPool" in body:  # shown at once, not after a restart
            body = {**body, "DefaultAddrPool": body["DefaultAddrPool"] or [DEFAULT_POOL]}
        return {key: still(value, *moving) for key, value in body.items() if key not in moving}
    return body


def shown(reply: Reply, wanted: Any) -> Any:
    """Return the body of a reply in the form of the recordings."""
    if "_hex" in wanted:
        return {"_hex": reply.body.hex()}
    if "_note" in wanted:  # a part of a longer answer
        return {**wanted, **{key: reply.json[key] for key in wanted if key in reply.json}}
    return reply.json


@pytest.mark.parametrize("name", sorted(CASES))
async def test_recorded_exchange(tmp_path: Path, name: str) -> None:
    replay = Replay(CASES[name])
    if name == "service-rm":
        replay.harness.add(api.Service(id="s", spec=a_service_spec("fg")))
    if name == "node-rm":
        replay.harness.add(api.Node(id=CASES[name][1]["request"]["path"].rpartition("/")[2]))
    if name == "node-demote":
        members = enumerate((NODE_ID, CASES[name][1]["response"]["body"]["ID"]))
        replay.harness.membership.listed = [FakeMember(number, id) for number, id in members]
    control = InProcess(replay.services(), Peer(local=True), None)
    backend = FakeBackend(STATES.get(name, MANAGER), control, becomes=MANAGER)
    async with serving(tmp_path, backend) as rest:
        for exchange in CASES[name]:
            request, response = exchange["request"], exchange["response"]
            wanted = response.get("body")
            if request["path"] == "/v1.41/swarm/init":
                backend.new_id = wanted
            if request["path"] == "/v1.41/info":
                backend.state = state_of(wanted["Swarm"])
                replay.add_nodes(wanted["Swarm"])
            target, body = replay.target(request["path"]), replay.ours(request.get("body"))
            reply = await rest.call(request["method"], target, body)
            assert reply.status == response["status"], (target, reply.body)
            if reply.status == 201:
                key = "ID" if "ID" in wanted else "Id"
                replay.note_made(wanted[key], reply.json[key])
                if name == "service-create-full":  # Docker Engine does not warn of volumes
                    [warning] = reply.json["Warnings"]
                    assert "each node has its own copy of the volume" in warning
                    wanted = wanted | {"Warnings": [warning]}
                assert list(reply.json) == list(wanted)
            elif name in NEW_KEYS and "UnlockKey" in (wanted or ()):
                assert list(reply.json) == list(wanted) and reply.json != wanted
            elif wanted is not None:
                moving = (*MOVING, *NEWER, "Endpoint") if replay.ids else (*MOVING, *NEWER)
                found = still(shown(reply, wanted), *moving)
                assert json.dumps(found) == json.dumps(still(replay.ours(wanted), *moving))
            kind = response["headers"].get("Content-Type")
            if request["method"] != "HEAD" and kind is not None:
                assert reply.head.header("Content-Type") == kind
