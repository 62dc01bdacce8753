"""JSON that Go reads but Python or protobuf would not: half surrogate pairs, very long numbers."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote

import pytest

from swarmd import api
from swarmd.engineapi.call import encode_json
from tests.wire.rest_kit import FakeBackend, serving

VERSIONS = pytest.mark.parametrize("version", ["v1.41", "v1.44"])


def a_manager() -> FakeBackend:
    """Return a manager that accepts new configs."""
    backend = FakeBackend()
    created = api.CreateConfigResponse(config=api.Config(id="c"))
    backend.client.responses["Control/CreateConfig"] = created
    return backend


@VERSIONS
@pytest.mark.parametrize(
    ("sent", "stored"),
    [
        (r"\ud800", "\ufffd"),
        (r"a\uDC00\uD800b", "a\ufffd\ufffdb"),
        (r"\ud800\ud83d\uDE00\ude00", "\ufffd\U0001f600\ufffd"),
        (r"\\ud800", r"\ud800"),
        (r"\\\ud800\ud7ff", "\\\ufffd\ud7ff"),
    ],
)
async def test_half_a_surrogate_pair_in_a_body_is_replaced(
    tmp_path: Path, version: str, sent: str, stored: str
) -> None:
    async with serving(tmp_path, a_manager()) as rest:
        body = f'{{"Name": "x", "Labels": {{"{sent}": "{sent}"}}}}'.encode()
        assert (await rest.call("POST", f"/{version}/configs/create", body)).status == 201
        spec = rest.backend.client.sent("Control/CreateConfig").spec
        assert dict(spec.annotations.labels) == {stored: stored}


@pytest.mark.parametrize(("version", "status"), [("v1.41", 201), ("v1.44", 400)])
async def test_the_bytes_of_a_surrogate_are_invalid_utf8(
    tmp_path: Path, version: str, status: int
) -> None:
    async with serving(tmp_path, a_manager()) as rest:
        reply = await rest.call("POST", f"/{version}/configs/create", b'{"Name": "\xed\xa0\x80"}')
        assert reply.status == status


async def test_half_a_surrogate_pair_in_filters_is_replaced(tmp_path: Path) -> None:
    async with serving(tmp_path) as rest:
        assert await rest.get("/configs?filters=" + quote(r'{"name":["\ud800"]}')) == []
        assert list(rest.backend.client.sent("Control/ListConfigs").filters.name_prefixes) == [
            "\ufffd"
        ]


def test_a_reply_is_valid_utf8() -> None:
    assert encode_json({"message": "ü\udcff"}).decode() == '{"message":"ü\ufffd"}\n'


@VERSIONS
async def test_a_very_long_number_in_an_unknown_member_is_ignored(
    tmp_path: Path, version: str
) -> None:
    async with serving(tmp_path, a_manager()) as rest:
        begin = b'{"Name": "x", "Unknown": ' + b"9" * 5000
        assert (await rest.call("POST", f"/{version}/configs/create", begin + b"}")).status == 201
        assert (await rest.call("POST", f"/{version}/configs/create", begin + b",")).status == 400


@pytest.mark.parametrize("member", ["Parallelism", "MaxFailureRatio"])
@pytest.mark.parametrize("digits", [400, 5000])
async def test_a_very_long_number_in_a_known_member_is_refused(
    tmp_path: Path, member: str, digits: int
) -> None:
    async with serving(tmp_path) as rest:
        update = f'"UpdateConfig": {{"{member}": {"9" * digits}}}'
        body = f'{{"TaskTemplate": {{"ContainerSpec": {{"Image": "x"}}}}, {update}}}'.encode()
        reply = await rest.call("POST", "/services/create", body)
        assert reply.status == 400
        assert member in reply.message
