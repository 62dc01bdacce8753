"""The digest and platforms of images, from a registry or from the local engine."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
from base64 import urlsafe_b64encode
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base import images
from swarmd.base.aio import Tasks
from swarmd.engineapi import registry as registry_client
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.routes import distribution
from tests.harness.ca.tlsfiles import Authority
from tests.harness.fakes.fakeregistry import INDEX, MANIFEST, serving_registry
from tests.wire.rest_kit import MANAGER, FakeBackend, FakeControl, Rest, serving

ARM = {"architecture": "arm64", "os": "linux", "variant": "v8"}
PASSWORD = {"username": "me", "password": "pass:word"}


def header(**values: str) -> dict[str, str]:
    """Return the header with credentials, as clients send it."""
    return {"X-Registry-Auth": urlsafe_b64encode(json.dumps(values).encode()).decode()}


async def ask(rest: Rest, image: str, headers: dict[str, str]) -> tuple[int, Any]:
    """Look up an image. Returns status and decoded body."""
    reply = await rest.call("GET", f"/v1.41/distribution/{image}/json", headers=headers)
    return reply.status, reply.json


async def test_all_platforms_of_an_image_are_listed(tmp_path: Path) -> None:
    async with serving_registry() as registry, serving(tmp_path) as rest:
        manifests = [{"platform": ARM}, {"platform": {"architecture": "amd64", "os": "linux"}}]
        digest = registry.add("a/b", "1", {"manifests": manifests}, INDEX)
        for name in (f"{registry.host}/a/b:1", f"{registry.host}/a/b@{digest}"):
            status, found = await ask(rest, name, header(**PASSWORD))
            assert (status, found["Descriptor"]["digest"]) == (200, digest)
            assert found["Descriptor"]["mediaType"] == INDEX
            assert found["Platforms"] == [ARM, manifests[1]["platform"]]


@pytest.mark.parametrize(
    ("scheme", "auth"),
    [("Bearer", {"identitytoken": "identity"}), ("Basic", PASSWORD), ("Bearer", PASSWORD)],
)
async def test_an_images_config_names_its_platform(
    tmp_path: Path, scheme: str, auth: dict[str, str]
) -> None:
    async with serving_registry() as registry, serving(tmp_path) as rest:
        registry.scheme = scheme
        config = registry.add_blob("box", {**ARM, "history": [{"created_by": "x"}]})
        digest = registry.add("box", "latest", {"config": {"digest": config}})
        status, found = await ask(rest, f"{registry.host}/box", header(**auth))
        assert (status, found["Platforms"]) == (200, [ARM])
        assert found["Descriptor"] == {"mediaType": MANIFEST, "digest": digest, "size": 97}


async def test_another_process_asks_and_trusts_the_systems_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon's own aiohttp knows no root certificates."""
    authority = Authority(tmp_path / "ca")
    # This address also leads to this machine, but only loopback is trusted without TLS.
    files, tls = authority.issue("registry", "0.0.0.0"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.cert, files.key)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca))
    monkeypatch.setenv("NO_PROXY", "0.0.0.0")
    async with serving_registry(tls) as registry:
        registry.scheme = "Basic"
        digest = registry.add("box", "1", {})
        image = images.parse(f"0.0.0.0:{registry.host.rpartition(':')[2]}/box:1")
        assert image is not None
        found = await registry_client.describe_in_subprocess(image, PASSWORD)
        assert found["Descriptor"]["digest"] == digest
        with pytest.raises(HTTPError, match="manifest unknown"):
            await registry_client.describe_in_subprocess(image._replace(tag="2"), PASSWORD)


async def test_rejections_of_a_registry_are_shown(tmp_path: Path) -> None:
    async with serving_registry() as registry, serving(tmp_path) as rest:
        registry.add("box", "1", {"config": 5})
        box = f"{registry.host}/box"
        denied = {"message": "unauthorized: authentication required"}
        assert await ask(rest, f"{box}:1", {}) == (401, denied)
        assert await ask(rest, f"{box}:1", {"X-Registry-Auth": "?"}) == (401, denied)
        missing = {"message": "manifest unknown"}
        assert await ask(rest, f"{box}:2", header(**PASSWORD)) == (404, missing)
        assert (await ask(rest, "Box", {}))[0] == 400
    assert (await gone(tmp_path, box)) == 503


async def test_the_target_of_a_redirect_cannot_ask_for_the_login(tmp_path: Path) -> None:
    async with serving_registry() as own, serving_registry() as other, serving(tmp_path) as rest:
        own.redirect_to = other.host
        status, _ = await ask(rest, f"{own.host}/box:1", header(**PASSWORD))
        assert (status, other.seen) == (401, ["/v2/box/manifests/1"])


async def gone(tmp_path: Path, image: str) -> int:
    """Return the status for an image whose registry does not run."""
    async with serving(tmp_path) as rest:
        return (await ask(rest, image, {}))[0]


async def test_a_registry_cannot_return_another_manifest(tmp_path: Path) -> None:
    async with serving_registry() as registry, serving(tmp_path) as rest:
        digest = registry.add("box", "1", {"config": 5})
        registry.content[f"box/manifests/{digest}"] = (MANIFEST, b"{}")
        status, _ = await ask(rest, f"{registry.host}/box@{digest}", header(**PASSWORD))
        assert status == 503


async def test_a_slow_registry_does_not_delay_a_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(distribution, "LOOKUP_SECONDS_MAX", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host, port = silent.getsockname()
        async with serving(tmp_path) as rest:
            status, found = await ask(rest, f"{host}:{port}/box", {})
    assert (status, found["message"].split(" has")[0]) == (503, "no registry")


async def test_old_clients_get_services_with_a_digest(tmp_path: Path) -> None:
    control = FakeControl()
    control.responses["Control/CreateService"] = api.CreateServiceResponse()
    async with (
        serving_registry() as registry,
        serving(tmp_path, FakeBackend(MANAGER, control)) as rest,
    ):
        digest = registry.add("box", "1", {"config": 5})
        image = f"{registry.host}/box:1"
        spec = {"Name": "a", "TaskTemplate": {"ContainerSpec": {"Image": image}}}
        for version, sent in (("1.29", f"{image}@{digest}"), ("1.30", image)):
            reply = await rest.call(
                "POST", f"/v{version}/services/create", spec, headers=header(**PASSWORD)
            )
            assert reply.status == 201 and "Warnings" not in reply.json
            created = control.sent("Control/CreateService").spec.task.container
            assert created.image == sent


async def test_the_engine_of_the_node_is_asked_first(tmp_path: Path) -> None:
    asked: list[bytes] = []
    found = b'{"Descriptor":{"digest":"x"}}'

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(
            b"HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Length: %d\r\n\r\n" % len(found)
            + found
        )
        await writer.drain()
        writer.close()

    path = str(tmp_path / "engine.sock")
    listener = await asyncio.start_unix_server(serve, path)
    async with serving(tmp_path, engine=path) as rest:
        assert await ask(rest, "a/b:1", {"X-Registry-Auth": "e30="}) == (200, json.loads(found))
        assert b"GET /distribution/a/b:1/json " in asked[-1]
        assert b"X-Registry-Auth: e30=" in asked[-1]
        listener.close()
        await listener.wait_closed()
        async with serving_registry() as registry:
            registry.add("box", "1", {"config": 5})
            status, _ = await ask(rest, f"{registry.host}/box:1", header(**PASSWORD))
            assert status == 200


async def test_a_registry_cannot_keep_the_manager_busy() -> None:
    """It sends interim answers without end. They reach another process, which is killed."""
    gone = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        flooded.set()
        try:
            while True:
                writer.write(b"HTTP/1.1 103 E\r\n\r\n" * 4096)
                await writer.drain()
        except OSError:
            gone.set()

    flooded = asyncio.Event()
    listener = await asyncio.start_server(serve, "127.0.0.1")
    host, port = listener.sockets[0].getsockname()
    image = images.parse(f"{host}:{port}/box")
    assert image is not None
    async with Tasks() as tasks, asyncio.timeout(60):
        asking = tasks.spawn(registry_client.describe_in_subprocess(image, {}), "ask")
        await flooded.wait()
        asking.cancel()
        await gone.wait()
    listener.close()
