"""`swarm manage` with engines that send invalid answers: the other engines are served as before."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from swarmd.base.aio import ChannelClosed
from swarmd.classic.api.system import event_line
from swarmd.classic.engines.schemas import CONTAINER, NETWORK, fitted, objects
from tests.harness.fakes.fakeengine import fake_engines
from tests.harness.waiting import eventually
from tests.unit.classic.test_manage import managing

ID = "e" * 64
TIME = "2023-11-14T22:10:00Z"
INFO = {"ID": "ODD", "Name": "odd", "NCPU": 4, "MemTotal": 4 << 30, "Labels": []}
LINE = {"Id": ID, "Names": ["/odd"], "Image": "box", "Created": 1, "Labels": {}, "Ports": []}
INSPECTION = {"Id": ID, "Created": TIME, "Config": {}, "State": {"Running": True}}
HEAD = b"HTTP/1.1 200 OK\r\n"
USUAL = {
    "/_ping": b"OK",
    "/version": {"Version": "20.10", "ApiVersion": "1.41", "MinAPIVersion": "1.12"},
    "/info": INFO,
    "/containers/json": [LINE],
    f"/containers/{ID}/json": INSPECTION,
    "/images/json": [],
    "/networks": [],
    "/volumes": {"Volumes": []},
    "/events": b"",
}
LONG_CHUNK = HEAD + b"Transfer-Encoding: chunked\r\n\r\n" + b"1" * 600_000
DIGITS = b"HTTP/1.1 " + b"2" * 5000 + b" OK\r\n\r\n"
LENGTH = HEAD + b"Content-Length: " + b"2" * 5000 + b"\r\n\r\n{}"
DEEP = b'[{"Id":"a","x":' + b'{"a":' * 700 + b"1" + b"}" * 700 + b"}]"
ODD: list[tuple[str, Any]] = [
    *((path, raw) for path in ("/_ping", "/events", "/info") for raw in (LONG_CHUNK, DIGITS)),
    ("/events", LENGTH),
    ("/events", b"9" * 5000 + b"\n"),
    ("/events", {"Type": "x", "Actor": 5, "Action": "a"}),
    ("/events", {"Type": "x", "Actor": {"Attributes": 5}, "Action": "a"}),
    ("/events", {"Type": ["x"], "Actor": {}, "Action": {"a": 1}}),
    ("/version", {"Version": "1", "ApiVersion": "1.²"}),
    ("/info", {**INFO, "Name": "\ud800"}),
    ("/info", {**INFO, "NCPU": float("inf")}),
    ("/info", {**INFO, "MemTotal": 10**4200}),
    *(
        ("/containers/json", [{**LINE, key: value}])
        for key, value in [
            *(("Names", [5]), ("Names", {"a": 1}), ("Created", "x"), ("Created", None)),
            *(("Labels", 5), ("Ports", 5), ("Ports", [5]), ("Status", 5), ("SizeRw", 1e300)),
            ("NetworkSettings", {"Networks": 5}),
        ]
    ),
    *(
        (f"/containers/{ID}/json", {**INSPECTION, key: value})
        for key, value in [
            *(("Config", 5), ("State", 5), ("HostConfig", 5), ("HostConfig", {"Memory": "x"})),
            *(("Mounts", [5]), ("State", {"Health": 5}), ("Config", {"Labels": {"a": 5}})),
            ("Config", {"Labels": {"com.docker.swarm.id": 5}}),
        ]
    ),
    (f"/containers/{ID}/json", [1]),
    ("/images/json", [{"Id": "a", "RepoTags": 5}]),
    ("/images/json", [{"Id": "a", "Created": "x"}]),
    ("/images/json", [{"RepoTags": ["no:id"]}]),
    ("/images/json", DEEP),
    ("/networks", [{"Id": "a", "Name": 5}]),
    ("/networks", [{"Id": "a"}]),
    ("/networks", [{"Id": "a", "Name": "a", "Containers": 5}]),
    ("/networks", [{"Id": "a", "Name": "a", "Created": "yesterday"}]),
    ("/volumes", {"Volumes": [{"Name": 5}]}),
    ("/volumes", {"Volumes": [{"Name": "a", "Driver": {}, "Labels": 6}]}),
]


@asynccontextmanager
async def odd_engine(odd_path: str, odd: Any) -> AsyncIterator[str]:
    """Run an engine that answers `odd` at one path. Yields its address.

    If `odd` begins like an HTTP response, it is sent unchanged.
    """

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        path = head.split()[1].decode().partition("?")[0]
        path = "/" + path.split("/", 2)[2] if path.startswith("/v1.") else path
        told = odd if path == odd_path else USUAL.get(path, {})
        body = told if isinstance(told, bytes) else json.dumps(told).encode()
        writer.write(body if body.startswith(b"HTTP") else HEAD + b"\r\n" + body)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


def refuse(constant: str) -> None:
    raise AssertionError(f"{constant} is no JSON")


@pytest.mark.parametrize(("path", "odd"), ODD, ids=[str(n) for n in range(len(ODD))])
async def test_an_odd_response_costs_only_its_engine(path: str, odd: Any) -> None:
    async with (
        fake_engines("good") as (good,),
        managing(good) as it,
        odd_engine(path, odd) as address,
    ):
        good.add("web")
        channel, leave = it.cluster.listen()
        it.members.addresses.append(address)
        await eventually(lambda: address in it.cluster.engines)
        engine = it.cluster.engines[address]
        await eventually(lambda: bool(engine.error) or engine.healthy)
        await good.tell("container", "start", next(iter(good.containers)))
        while (event := await channel.get()).engine.name != "good":
            event_line(event)
        leave()
        with pytest.raises(ChannelClosed):
            while True:
                event_line(await channel.get())
        for target in ("/info", "/containers/json?all=1", "/images/json", "/networks", "/volumes"):
            head, respond = await it.client.call("GET", target)
            assert head.status == 200, (target, respond)
            json.loads(respond, parse_constant=refuse)
        assert "/good/web" in await it.names()
        assert "internal error" not in engine.error


def test_a_response_is_taken_without_what_the_api_does_not_know() -> None:
    line = {"Id": "a", "id": 5, "Labels": None, "Names": [None], "x": {"deep": []}}
    assert objects([line], CONTAINER, "Id") == [{"Id": "a", "Labels": None, "Names": [""]}]
    assert objects(None, CONTAINER) == []
    network = {"Id": "a", "Created": "2023-11-14T22:10:00.123456789+01:00", "Internal": True}
    assert fitted(network, NETWORK) == network
    for port, good in ((0, True), (65535, True), (65536, False), (-1, False), (True, False)):
        ports = {"Ports": [{"PublicPort": port}]}
        if good:
            assert fitted(ports, CONTAINER) == ports
        else:
            with pytest.raises(TypeError, match="where Port is expected"):
                fitted(ports, CONTAINER)
