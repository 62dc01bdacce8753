"""Secrets and configs, with the same tests for both.

See docs/reference/behaviour.md#errors-of-secrets-and-configs.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import SwarmError
from tests.harness.manager.controlapi import PEER, ControlHarness, a_service_spec, told

DATA = b"never to be seen again"


@dataclass(frozen=True)
class Kind:
    """The messages of one of the two kinds."""

    word: str
    type: Any
    limit: int

    def message(self, verb: str, **fields: object) -> Any:
        plural = "s" if verb == "List" else ""
        return getattr(api, f"{verb}{self.word.capitalize()}{plural}Request")(**fields)

    async def call(self, harness: ControlHarness, verb: str, **fields: object) -> Any:
        plural = "s" if verb == "List" else ""
        method = getattr(harness.control, f"{verb.lower()}_{self.word}{plural}")
        reply = await method(self.message(verb, **fields), PEER)
        return getattr(reply, self.word + plural, None)

    async def make(
        self, harness: ControlHarness, name: str = "one", data: bytes = DATA, **more: Any
    ) -> Any:
        spec = {"annotations": {"name": name, **more}, "data": data}
        return await self.call(harness, "Create", spec=spec)

    async def rejection(
        self, harness: ControlHarness, verb: str, **fields: object
    ) -> tuple[str, str]:
        before = harness.committer.commits
        with pytest.raises(SwarmError) as caught:
            await self.call(harness, verb, **fields)
        assert harness.committer.commits == before
        return told(caught.value)


SECRET = Kind("secret", api.Secret, 512000)
CONFIG = Kind("config", api.Config, 1024000)
both = pytest.mark.parametrize("kind", [SECRET, CONFIG], ids=["secret", "config"])
NAME_TEXT = (
    "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character "
    "must be [a-zA-Z0-9]"
)


@both
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("", "name must be provided"),
        ("-a", NAME_TEXT),
        ("a.", NAME_TEXT),
        ("a b", NAME_TEXT),
        ("a\n", NAME_TEXT),
        ("ä", NAME_TEXT),
        ("a" * 65, NAME_TEXT),
    ],
)
async def test_bad_names(kind: Kind, name: str, text: str) -> None:
    spec = {"annotations": {"name": name}, "data": b"x"}
    assert await kind.rejection(ControlHarness(), "Create", spec=spec) == ("INVALID_ARGUMENT", text)


@both
@pytest.mark.parametrize("name", ["a", "a.b", "A-_.z", "0", "a" * 64])
async def test_good_names(kind: Kind, name: str) -> None:
    assert (await kind.make(ControlHarness(), name)).spec.annotations.name == name


@both
async def test_sizes(kind: Kind) -> None:
    harness = ControlHarness()
    text = f"{kind.word} data must be larger than 0 and less than {kind.limit} bytes"
    for size in (0, kind.limit, kind.limit + 1):
        spec = {"annotations": {"name": "a"}, "data": b"x" * size}
        assert await kind.rejection(harness, "Create", spec=spec) == ("INVALID_ARGUMENT", text)
    await kind.make(harness, "small", b"x")
    await kind.make(harness, "large", b"x" * (kind.limit - 1))


@both
async def test_names_are_unique_without_regard_to_case(kind: Kind) -> None:
    harness = ControlHarness()
    await kind.make(harness)
    spec = {"annotations": {"name": "ONE"}, "data": b"x"}
    response = await kind.rejection(harness, "Create", spec=spec)
    assert response == ("ALREADY_EXISTS", f"{kind.word} ONE already exists")


@both
async def test_empty_requests(kind: Kind) -> None:
    harness = ControlHarness()
    bad = ("INVALID_ARGUMENT", "invalid argument")
    assert await kind.rejection(harness, "Create") == bad
    no_id = ("INVALID_ARGUMENT", f"{kind.word} ID must be provided")
    assert await kind.rejection(harness, "Get") == no_id
    assert await kind.rejection(harness, "Remove") == no_id
    id = {f"{kind.word}_id": "x"}
    version = {f"{kind.word}_version": {"index": 1}}
    assert await kind.rejection(harness, "Update", **version, spec={}) == bad
    assert await kind.rejection(harness, "Update", **id, spec={}) == bad
    assert await kind.rejection(harness, "Update", **id, **version) == bad
    missing = ("NOT_FOUND", f"{kind.word} x not found")
    assert await kind.rejection(harness, "Get", **id) == missing
    assert await kind.rejection(harness, "Update", **id, **version, spec={}) == missing
    response = await kind.rejection(harness, "Remove", **id)
    assert response == ("NOT_FOUND", f"could not find {kind.word} x")


@both
async def test_only_labels_can_be_updated(kind: Kind) -> None:
    harness = ControlHarness()
    made = await kind.make(harness, labels={"old": "1"})
    stored = harness.there(kind.type, made.id)

    def fields(**spec: object) -> dict[str, object]:
        version = harness.version(stored)
        return {f"{kind.word}_id": made.id, f"{kind.word}_version": version, "spec": spec}

    only = ("INVALID_ARGUMENT", "only updates to Labels are allowed")
    renamed = fields(annotations={"name": "two"})
    assert await kind.rejection(harness, "Update", **renamed) == only
    assert await kind.rejection(harness, "Update", **fields(annotations={"name": "One"})) == only
    changed = fields(annotations={"name": "one"}, data=b"other")
    assert await kind.rejection(harness, "Update", **changed) == only
    stale = fields(annotations={"name": "one"})
    stale[f"{kind.word}_version"] = {"index": 3}
    assert await kind.rejection(harness, "Update", **stale) == ("UNKNOWN", "update out of sequence")
    same = fields(annotations={"name": "one", "labels": {"new": "2"}}, data=DATA)
    reply = await kind.call(harness, "Update", **same)
    assert dict(reply.spec.annotations.labels) == {"new": "2"}
    without = fields(annotations={"name": "one"}, templating={"name": "golang"})
    await kind.call(harness, "Update", **without)
    last = harness.there(kind.type, made.id).spec
    assert last.data == DATA and not last.annotations.labels
    assert not last.HasField("templating")


@both
async def test_removal_names_the_users(kind: Kind) -> None:
    harness = ControlHarness()
    made = await kind.make(harness)
    for number in (1, 2):
        spec = a_service_spec(f"web{number}")
        reference = getattr(spec.task.container, f"{kind.word}s").add()
        setattr(reference, f"{kind.word}_id", made.id)
        harness.add(api.Service(id=f"s{number}", spec=spec))
    id = {f"{kind.word}_id": made.id}
    response = await kind.rejection(harness, "Remove", **id)
    text = f"{kind.word} 'one' is in use by the following services: web1, web2"
    assert response == ("INVALID_ARGUMENT", text)
    harness.committer.write(lambda tx: tx.delete(api.Service, "s1"))
    response = await kind.rejection(harness, "Remove", **id)
    text = f"{kind.word} 'one' is in use by the following service: web2"
    assert response == ("INVALID_ARGUMENT", text)
    harness.committer.write(lambda tx: tx.delete(api.Service, "s2"))
    await kind.call(harness, "Remove", **id)
    assert harness.get(kind.type, made.id) is None


@both
@pytest.mark.parametrize(
    ("filters", "names"),
    [
        ({}, "Beta alpha alps"),
        ({"names": ["beta"]}, "Beta"),
        ({"name_prefixes": ["AL"]}, "alpha alps"),
        ({"names": ["beta"], "name_prefixes": ["alp"]}, "Beta alpha alps"),
        ({"labels": {"x": "1"}}, "alpha"),
        ({"name_prefixes": ["b"], "labels": {"x": ""}}, ""),
        ({"id_prefixes": ["nothing"]}, ""),
    ],
)
async def test_lists(kind: Kind, filters: dict[str, object], names: str) -> None:
    harness = ControlHarness()
    await kind.make(harness, "alpha", labels={"x": "1"})
    await kind.make(harness, "alps")
    made = await kind.make(harness, "Beta")
    listed = await kind.call(harness, "List", filters=filters)
    assert " ".join(sorted(entry.spec.annotations.name for entry in listed)) == names
    listed = await kind.call(harness, "List", filters={"id_prefixes": [made.id[:12]]})
    assert [entry.id for entry in listed] == [made.id]


async def test_no_reply_carries_secret_data() -> None:
    harness = ControlHarness()
    made = await SECRET.make(harness)
    version = harness.version(harness.there(api.Secret, made.id))
    spec = {"annotations": {"name": "one"}, "data": DATA}
    replies = [
        made,
        await SECRET.call(harness, "Get", secret_id=made.id),
        *(await SECRET.call(harness, "List")),
        await SECRET.call(harness, "Update", secret_id=made.id, secret_version=version, spec=spec),
    ]
    assert len(replies) == 4
    assert all(DATA not in reply.SerializeToString() for reply in replies)
    assert harness.there(api.Secret, made.id).spec.data == DATA


async def test_config_data_is_shown() -> None:
    harness = ControlHarness()
    made = await CONFIG.make(harness)
    assert (await CONFIG.call(harness, "Get", config_id=made.id)).spec.data == DATA
    assert (await CONFIG.call(harness, "List"))[0].spec.data == DATA


async def test_internal_secrets_are_not_listed() -> None:
    harness = ControlHarness()
    spec = api.SecretSpec(annotations=api.Annotations(name="x"), data=b"x")
    harness.add(api.Secret(id="s", spec=spec, internal=True))
    assert not await SECRET.call(harness, "List")
    assert (await SECRET.call(harness, "Get", secret_id="s")).id == "s"


async def test_secret_drivers() -> None:
    harness = ControlHarness()
    spec = {"annotations": {"name": "a"}, "driver": {}}
    response = await SECRET.rejection(harness, "Create", spec=spec)
    assert response == ("INVALID_ARGUMENT", "secret driver must have a name")
    spec["driver"] = {"name": "vault"}
    response = await SECRET.rejection(harness, "Create", spec=spec)
    assert response == ("UNKNOWN", 'plugin "vault" not found')
