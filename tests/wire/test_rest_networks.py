"""/networks and /events: those of the cluster and of a small fake engine, merged."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from aiohttp import web

from swarmd import api
from swarmd.base.errors import FailedPrecondition
from swarmd.cluster.model.networks import engine_name
from swarmd.engineapi import texts
from swarmd.engineapi.backend import ObjectChange
from swarmd.engineapi.engine import Connection, EngineClient, Head
from tests.harness.services.planners import store_of
from tests.wire.rest_kit import (
    INACTIVE,
    NODE_ID,
    WORKER,
    FakeBackend,
    Rest,
    recorded,
    serving,
)

OVERLAY = recorded("rest/network-overlay.json")
BRIDGE = {
    "Name": "bridge",
    "Id": "b" * 64,
    "Scope": "local",
    "Driver": "bridge",
    "IPAM": {"Config": [{"Subnet": "10.77.0.0/16"}]},
}
NET1 = "g870g5m08i926ww4urp9taen2"


class StockEngine:
    """An engine of API 1.41 with its own networks and events."""

    def __init__(self) -> None:
        self.networks: list[dict[str, Any]] = [BRIDGE]
        self.version: dict[str, Any] = {"Version": "20.10.24", "ApiVersion": "1.41"}
        self.seen: list[str] = []
        self.bodies: list[Any] = []
        self.lines: asyncio.Queue[bytes | None] = asyncio.Queue()
        self.past: list[bytes] | None = None
        self.gone = asyncio.Event()
        self.swarm_drivers: set[str] = set()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request."""
        self.seen.append(f"{request.method} {request.raw_path}")
        path = request.path.removeprefix("/v1.41")
        if path == "/_ping":
            headers = {"Api-Version": "1.41", "Server": "Docker/20.10.24 (linux)"}
            headers |= {"Builder-Version": "2", "Docker-Experimental": "true"}
            return web.Response(text="OK", headers=headers)
        if path == "/version":
            return web.json_response(self.version)
        if path == "/info":
            body = {"Containers": 3, "Swarm": {"LocalNodeState": "inactive"}, "Warnings": ["w"]}
            return web.json_response(body)
        if path == "/events":
            return await self.events(request)
        if path in ("/networks", "/networks/"):
            return web.json_response(self.networks)
        if path == "/networks/create":
            self.bodies.append(await request.json())
            if self.bodies[-1]["Driver"] in self.swarm_drivers:
                return web.json_response({"message": texts.NOT_IN_SWARM_MANAGER_CALL}, status=500)
            return web.json_response({"Id": "new", "Warning": ""}, status=201)
        fixed: dict[str, Any] = {
            "/plugins": [{"Name": "net-plugin:latest"}],
            "/networks/prune": {"NetworksDeleted": ["local1"]},
        }
        if path in fixed:
            return web.json_response(fixed[path])
        for network in self.networks:
            if path == f"/networks/{network['Id']}":
                if request.method == "DELETE":
                    return web.Response(status=204)
                return web.json_response({**network, "Containers": {"c": {}}})
        return web.json_response({"message": "page not found"}, status=404)

    async def events(self, request: web.BaseRequest) -> web.StreamResponse:
        """Send past events, or a stream of the lines that the test adds."""
        if self.past is not None and "until" in request.query:
            return web.Response(body=b"".join(self.past), content_type="application/json")
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        response.enable_chunked_encoding()
        await response.prepare(request)
        try:
            while (line := await self.lines.get()) is not None:
                await response.write(line)
        finally:
            self.gone.set()
        return response


@asynccontextmanager
async def both(
    tmp_path: Path, backend: FakeBackend | None = None
) -> AsyncIterator[tuple[Rest, StockEngine]]:
    """Run our API with the fake engine."""
    engine = StockEngine()
    server = web.Server(engine.handle, handler_cancellation=True)
    path = str(tmp_path / "engine.sock")
    listener = await asyncio.get_running_loop().create_unix_server(server, path)
    try:
        async with serving(tmp_path, backend or a_manager(), engine=path) as rest:
            yield rest, engine
    finally:
        listener.close()
        await server.shutdown(1)


def a_network(id: str, name: str, **labels: str) -> api.Network:
    """Return a network of the cluster."""
    network = api.Network(id=id)
    network.spec.annotations.name = name
    network.spec.annotations.labels.update(labels)
    network.driver_state.name = "overlay"
    network.meta.created_at.seconds = 1_600_000_000
    return network


def a_manager() -> FakeBackend:
    """Return a manager of a cluster with two networks and a predefined one."""
    networks = [
        a_network(NET1, "net1", l="1"),
        a_network("rhshi4c22goeui4a9hyvivm47", "ingress"),
        a_network("predefined", "host", **{"com.docker.swarm.predefined": "true"}),
    ]
    networks[1].spec.ingress = True
    backend = FakeBackend()

    def listed(request: api.ListNetworksRequest) -> api.ListNetworksResponse:
        names, prefixes = list(request.filters.names), list(request.filters.id_prefixes)
        found = [n for n in networks if not names or n.spec.annotations.name in names]
        found = [n for n in found if not prefixes or n.id.startswith(prefixes[0])]
        return api.ListNetworksResponse(networks=found)

    created = api.CreateNetworkResponse(network=api.Network(id="created1"))
    backend.client.responses |= {
        "Control/ListNetworks": listed,
        "Control/CreateNetwork": created,
        "Control/RemoveNetwork": api.RemoveNetworkResponse(),
    }
    return backend


def names(networks: list[dict[str, Any]]) -> list[str]:
    """Return the names of networks."""
    return [network["Name"] for network in networks]


async def test_the_list_is_the_same_with_a_trailing_slash(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, _):
        assert names(await rest.get("/v1.41/networks/")) == ["net1", "ingress", "bridge"]


async def test_without_engine_the_cluster_is_all_there_is(tmp_path: Path) -> None:
    async with serving(tmp_path, a_manager()) as rest:
        assert names(await rest.get("/networks")) == ["net1", "ingress"]
        filters = quote(json.dumps({"label": {"l=1": True}}))
        assert names(await rest.get(f"/networks?filters={filters}")) == ["net1"]
        assert (await rest.get("/networks/net1"))["Id"] == NET1
        assert (await rest.get("/networks/g870"))["Id"] == NET1
        assert (await rest.get("/networks/net1?scope=swarm"))["Id"] == NET1
        for path in ("nosuch", "net1?scope=local"):
            assert (await rest.call("GET", f"/networks/{path}")).status == 404
        rest.backend.state = WORKER
        assert await rest.get("/networks") == []
        reply = await rest.call("POST", "/networks/create", {"Name": "x", "Driver": "bridge"})
        assert (reply.status, reply.message) == (503, texts.NO_ENGINE)


async def test_ambiguous_and_bad_questions(tmp_path: Path) -> None:
    backend = a_manager()
    twins = [a_network("aa1", "x"), a_network("aa2", "x")]
    backend.client.responses["Control/ListNetworks"] = api.ListNetworksResponse(networks=twins)
    async with serving(tmp_path, backend) as rest:
        reply = await rest.call("GET", "/networks/x")
        text = "2 matches found based on name: network x is ambiguous"
        assert (reply.status, reply.message) == (400, text)
        reply = await rest.call("DELETE", "/networks/aa")
        text = "network aa is ambiguous (2 matches found based on ID prefix)"
        assert (reply.status, reply.message) == (400, text)
        reply = await rest.call("GET", "/networks/x?verbose=maybe")
        text = 'strconv.ParseBool: parsing "maybe": invalid syntax'
        assert (reply.status, reply.message) == (400, f"invalid value for verbose: maybe: {text}")
        reply = await rest.call("GET", "/networks?filters=%7B%22foo%22%3A%5B%22a%22%5D%7D")
        assert (reply.status, reply.message) == (400, "Invalid filter 'foo'")


async def test_lists_are_merged_and_the_cluster_wins(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, engine):
        engine.networks.append({**OVERLAY["net1"], "Containers": {"c": {}}})
        listed = await rest.get("/v1.41/networks?filters=%7B%7D")
        assert names(listed) == ["net1", "ingress", "bridge"]
        assert listed[0]["Containers"] is None
        assert "GET /v1.41/networks?filters=%7B%7D" in engine.seen


async def test_only_a_worker_shows_what_is_left_of_a_removed_network(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, engine):
        for name in ("net1", "removed"):
            local = engine_name(name, name[0] * 25)
            engine.networks.append({"Name": local, "Id": name[0] * 64, "Scope": "local"})
        assert names(await rest.get("/networks")) == ["net1", "ingress", "bridge"]
        assert (await rest.get("/networks/net1"))["Id"] == NET1
        assert (await rest.call("GET", "/networks/removed")).status == 404
        rest.backend.state = WORKER
        assert names(await rest.get("/networks")) == ["bridge", "net1", "removed"]


async def test_inspection_prefers_what_the_engine_knows(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, engine):
        assert (await rest.get("/networks/bridge"))["Containers"] == {"c": {}}
        assert (await rest.get("/networks/net1"))["Containers"] is None
        engine.networks.append(OVERLAY["net1"])
        for term in ("net1", NET1, "g870"):
            shown = await rest.get(f"/v1.41/networks/{term}?verbose=true")
            assert shown["Containers"] == {"c": {}}
            assert engine.seen[-1] == f"GET /v1.41/networks/{NET1}?verbose=true"


async def test_creates_go_where_the_driver_says(tmp_path: Path) -> None:
    create = recorded("rest/network.json")["network-create-min"]["exchanges"][1]
    async with both(tmp_path) as (rest, engine):
        reply = await rest.call("POST", "/v1.41/networks/create", create["request"]["body"])
        assert (reply.status, reply.json) == (201, {"Id": "created1", "Warning": ""})
        sent = rest.backend.client.sent("Control/CreateNetwork").spec
        assert (sent.annotations.name, sent.driver_config.name) == ("net0", "overlay")
        assert sent.ipam.driver.name == "default" and not sent.ipam.configs
        local = {"Name": "lb1", "Driver": "bridge", "Labels": {"ü": "\n"}}
        reply = await rest.call("POST", "/v1.41/networks/create", local)
        assert (reply.status, reply.json["Id"]) == (201, "new")
        assert engine.bodies == [local]
        scoped = {"Name": "mv", "Driver": "macvlan", "Scope": "swarm"}
        assert (await rest.call("POST", "/networks/create", scoped)).json["Id"] == "created1"
        taken = {"Name": "bridge", "Driver": "overlay"}
        reply = await rest.call("POST", "/networks/create", taken)
        assert reply.status == 403
        engine.networks.append({**BRIDGE, "Name": "mine", "Id": "c" * 64})
        overlay = {"Name": "mine", "Driver": "overlay"}
        reply = await rest.call("POST", "/networks/create", overlay | {"CheckDuplicate": True})
        text = "network with name mine already exists"
        assert (reply.status, reply.message) == (409, text)
        reply = await rest.call("POST", "/v1.41/networks/create", overlay)
        assert (reply.status, reply.json["Id"]) == (201, "created1")


@pytest.mark.parametrize(("driver", "kind"), [("weave", "legacy"), ("net-plugin", "managed")])
async def test_a_plugin_whose_networks_belong_to_a_swarm_is_refused(
    tmp_path: Path, driver: str, kind: str
) -> None:
    async with both(tmp_path) as (rest, engine):
        engine.swarm_drivers = {"weave", "net-plugin"}
        reply = await rest.call("POST", "/networks/create", {"Name": "n", "Driver": driver})
        text = f"{kind} plugin {driver} of type NetworkDriver is not supported in swarm mode"
        wanted = f"rpc error: code = InvalidArgument desc = {text}"
        assert (reply.status, reply.message) == (400, wanted)


async def test_newer_clients_are_told_how_many_addresses_are_left(tmp_path: Path) -> None:
    network = api.Network(id=NET1)
    network.ipam.configs.add(subnet="10.0.1.0/24", gateway="10.0.1.1")
    network.driver_state.name = "overlay"
    async with serving(tmp_path) as rest:
        rest.backend.store = store_of(network)
        rest.backend.client.responses["Control/GetNetwork"] = api.GetNetworkResponse(
            network=network
        )
        assert "Status" not in await rest.get(f"/v1.51/networks/{NET1}")
        status = (await rest.get(f"/v1.52/networks/{NET1}"))["Status"]
    counts = {"IPsInUse": 3, "DynamicIPsAvailable": 253}
    assert status == {"IPAM": {"Subnets": {"10.0.1.0/24": counts}}}


async def test_removals_go_where_the_network_is(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, engine):
        assert (await rest.call("DELETE", "/networks/net1")).status == 204
        assert rest.backend.client.sent("Control/RemoveNetwork").network_id == NET1
        reply = await rest.call("DELETE", f"/networks/{'b' * 64}")
        assert reply.status == 204
        assert engine.seen[-1] == f"DELETE /networks/{'b' * 64}"
        assert (await rest.call("DELETE", "/networks/nosuch")).status == 404


async def test_pruning_covers_both_and_skips_what_is_used(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, _):
        reply = await rest.call("POST", "/networks/prune")
        assert reply.json == {"NetworksDeleted": ["local1", "net1"]}
        removed = [m for m, _ in rest.backend.client.calls if m == "Control/RemoveNetwork"]
        assert len(removed) == 1
        used = FailedPrecondition(f"network {NET1} is in use by service x")
        rest.backend.client.responses["Control/RemoveNetwork"] = used
        reply = await rest.call("POST", "/networks/prune")
        assert reply.json == {"NetworksDeleted": ["local1"]}
        for filters in ({"label": ["other"]}, {"label!": ["l=1"]}, {"until": ["1500000000"]}):
            calls = len(rest.backend.client.calls)
            target = f"/networks/prune?filters={quote(json.dumps(filters))}"
            assert (await rest.call("POST", target)).json == {"NetworksDeleted": ["local1"]}
            assert len(rest.backend.client.calls) == calls + 1


async def test_the_engine_limits_the_version_and_lends_its_headers(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, _):
        ping = (await rest.call("HEAD", "/_ping")).head
        expected = {
            "Api-Version": "1.41",
            "Builder-Version": "2",
            "Docker-Experimental": "true",
            "Server": "Docker/20.10.24 (linux)",
        }
        assert {key: ping.header(key) for key in expected} == expected
        assert ping.header("Swarm") is None
        reply = await rest.call("GET", "/v1.42/nodes")
        text = "client version 1.42 is too new. Maximum supported API version is 1.41"
        assert (reply.status, reply.message) == (400, text)
        version = await rest.get("/version")
        assert (version["Version"], version["ApiVersion"]) == ("20.10.24", "1.41")
        assert [part["Name"] for part in version["Components"]] == ["swarmd"]
        info = await rest.get("/info")
        assert (info["Containers"], info["Warnings"]) == (3, ["w"])
        assert info["Swarm"]["NodeID"] == NODE_ID


async def test_an_engine_that_is_gone_is_said_so(tmp_path: Path) -> None:
    gone = str(tmp_path / "gone.sock")
    async with serving(tmp_path, a_manager(), engine=gone) as rest:
        reply = await rest.call("GET", "/containers/json")
        assert reply.status == 503 and "No such file or directory" in reply.message
        assert (await rest.call("GET", "/_ping")).status == 200
        assert await rest.get("/nodes") == []
        assert (await rest.get("/networks/net1"))["Id"] == NET1
        rest.backend.state = INACTIVE
        assert (await rest.call("POST", "/swarm/leave")).status == 503


class Stream:
    """A client of GET /events."""

    def __init__(self, connection: Connection, head: Head) -> None:
        self.connection = connection
        self.head = head
        self._pieces = connection.body()
        self._kept = b""

    async def next(self) -> Any:
        """Return the next event."""
        async with asyncio.timeout(10):
            while b"\n" not in self._kept:
                self._kept += await anext(self._pieces)
            line, _, self._kept = self._kept.partition(b"\n")
            return json.loads(line)

    async def ended(self) -> bool:
        """Wait for the end of the stream. Returns whether it ended."""
        async with asyncio.timeout(10):
            return [piece async for piece in self._pieces] == [] and not self._kept


@asynccontextmanager
async def listening(rest: Rest, query: str = "") -> AsyncIterator[Stream]:
    """Read GET /events while the block runs."""
    connection = await EngineClient(rest.path).open()
    connection.send_head("GET", f"/v1.41/events{query}", [("Host", "docker")])
    try:
        yield Stream(connection, await connection.head())
    finally:
        connection.abort()


def created(kind: str, name: str, seconds: int) -> list[ObjectChange]:
    """Return the changes of a log entry that created one object."""
    obj = getattr(api, kind.capitalize())(id=f"id-{name}")
    obj.meta.created_at.seconds = seconds
    obj.spec.annotations.name = name
    return [ObjectChange("create", obj)]


async def test_events_are_followed_filtered_and_kept(tmp_path: Path) -> None:
    async with serving(tmp_path) as rest:
        query = "?filters=" + quote(json.dumps({"type": {"network": True}}))
        async with listening(rest) as everything, listening(rest, query) as networks:
            assert everything.head.header("Content-Type") == "application/json"
            for kind, name in (("secret", "s1"), ("network", "n1"), ("config", "c1")):
                rest.backend.messages.put_nowait(created(kind, name, 1795278433))
            seen = [await everything.next() for _ in range(3)]
            assert [event["Type"] for event in seen] == ["secret", "network", "config"]
            assert await networks.next() == seen[1]
        async with listening(rest, "?since=1&until=1800000000") as past:
            rest.clock.advance(0)
            assert [await past.next() for _ in range(3)] == seen
        async with listening(rest, "?since=1795278434&until=1") as wrong:
            assert wrong.head.status == 400
        rest.clock.advance(1_000_000_000)
        async with listening(rest, "?until=1795278433") as past:
            assert [(await past.next())["Type"] for _ in range(3)] == [
                "secret",
                "network",
                "config",
            ]
            assert await past.ended()
        async with listening(rest, "?since=1795278434&until=1795278435") as past:
            assert await past.ended()


@pytest.mark.parametrize(
    ("filters", "count"),
    [
        ({"event": ["create"]}, 1),
        ({"event": ["remove"]}, 0),
        ({"network": ["n1"]}, 1),
        ({"network": ["id-n"]}, 1),
        ({"network": ["other"]}, 0),
        ({"scope": ["swarm"]}, 1),
        ({"scope": ["local"]}, 0),
        ({"label": ["name=n1"]}, 1),
        ({"label": ["x"]}, 0),
        ({"image": ["bb"]}, 0),
    ],
)
async def test_event_filters(tmp_path: Path, filters: dict[str, Any], count: int) -> None:
    async with serving(tmp_path) as rest:
        async with listening(rest) as all_events:
            rest.backend.messages.put_nowait(created("network", "n1", 1795278433))
            await all_events.next()
        rest.clock.advance(1_000_000_000)
        query = f"?until=1795278434&filters={quote(json.dumps(filters))}"
        async with listening(rest, query) as past:
            for _ in range(count):
                assert (await past.next())["Actor"]["ID"] == "id-n1"
            assert await past.ended()


async def test_bad_event_times(tmp_path: Path) -> None:
    async with serving(tmp_path) as rest:
        reply = await rest.call("GET", "/events?since=yesterday")
        text = "invalid value for 'since': invalid timestamp \"yesterday\""
        assert (reply.status, reply.message) == (400, text)


async def test_engine_events_come_in_between(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, engine):
        async with listening(rest, "?filters=%7B%7D") as stream:
            await engine.lines.put(b'{"Type":"container",')
            rest.backend.messages.put_nowait(created("network", "n1", 1795278433))
            assert (await stream.next())["Type"] == "network"
            await engine.lines.put(b'"status":"start"}\n{"Type":"image"}\n')
            assert await stream.next() == {"Type": "container", "status": "start"}
            assert await stream.next() == {"Type": "image"}
            assert engine.seen[-1] == "GET /v1.41/events?filters=%7B%7D"
        # The client has disconnected, so our request to the engine must end too.
        async with asyncio.timeout(10):
            await engine.gone.wait()
        swarm_only = "?filters=" + quote(json.dumps({"scope": ["swarm"]}))
        async with listening(rest, swarm_only) as stream:
            rest.backend.messages.put_nowait(created("network", "n2", 1795278433))
            assert (await stream.next())["Actor"]["ID"] == "id-n2"
            assert swarm_only not in engine.seen[-1]


async def test_the_end_of_the_engines_events_is_the_end(tmp_path: Path) -> None:
    async with both(tmp_path) as (rest, engine), listening(rest) as stream:
        await engine.lines.put(None)
        assert await stream.ended()
