"""Which versions of a secret a deploy uses and removes, and where secrets' values come from."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmctl import __main__ as program
from swarmctl.stack import compose
from swarmctl.stack.compose import Json, Project, Source
from swarmctl.stack.convert import Stack, convert
from swarmctl.stack.plan import Stored, plan
from swarmctl.versions import references
from swarmd.base.labels import NAMESPACE_LABEL, VERSION_OF_LABEL
from tests.harness.lab.compose import require_compose

EXTERNAL = {"name": "key", "external": True}


def stack_with(**secrets: Json) -> Stack:
    uses = [{"source": key} for key in secrets]
    service = {"image": "busybox", "network_mode": "none", "secrets": uses}
    model = {"name": "shop", "services": {"web": service}, "secrets": secrets}
    return convert(Project("shop", model, {("secret", key): b"x" for key in secrets}), (1, 50))


def stored_with(owners: dict[str, str]) -> Stored:
    """Return versions of the secret `key`, oldest first. `owners` has the stack of each by name."""
    secrets = [
        {
            "ID": name,
            "CreatedAt": f"2026-01-0{day}T00:00:00Z",
            "Spec": {"Name": name, "Labels": {NAMESPACE_LABEL: owner, VERSION_OF_LABEL: "key"}},
        }
        for day, (name, owner) in enumerate(owners.items(), 1)
    ]
    return Stored(files={"secret": secrets, "config": []})


def used(stack: Stack, stored: Stored) -> list[str]:
    [spec] = [step.spec for step in plan(stack, stored) if step.kind == "service"]
    return [use["SecretName"] for use in references("secret", spec)]


@pytest.mark.parametrize(
    ("owners", "expected"),
    [
        ({"key": "a", "key.v2": "b"}, "key"),
        ({"key": "", "key.v2": "b"}, "key"),
        ({"key": "a", "key.v2": "a", "key.v3": "b"}, "key.v2"),
        ({"key.v2": "a", "key.v3": "a"}, "key.v3"),
    ],
)
def test_an_external_secret_follows_only_its_owner(owners: dict[str, str], expected: str) -> None:
    assert used(stack_with(key=EXTERNAL), stored_with(owners)) == [expected]


def test_another_stack_cannot_pose_as_the_successor_of_a_named_version() -> None:
    stored = stored_with({"key.v2": "a", "bait": "b"})
    stored.files["secret"][1]["Spec"]["Labels"][VERSION_OF_LABEL] = "key.v2"
    assert used(stack_with(key=EXTERNAL | {"name": "key.v2"}), stored) == ["key.v2"]


def test_an_external_secret_without_a_clear_owner_is_refused() -> None:
    stack = stack_with(key=EXTERNAL)
    plan(stack, stored_with({"key.v2": "b", "key.v3": "a"}))
    [error] = stack.report.errors
    assert "key.v2, key.v3" in error


def test_a_version_that_is_named_leaves_other_uses_alone() -> None:
    stack = stack_with(a={"name": "key"}, b={"name": "key.v2"})
    stored = stored_with({"key.v2": "shop"})
    stored.unchanged.add("key.v2")
    assert used(stack, stored) == ["key.v2", "key.v2.v2"]


@pytest.mark.parametrize(
    ("state", "removed"), [("completed", ["key"]), ("paused", []), ("rollback_paused", [])]
)
def test_the_last_good_version_outlasts_a_paused_update(state: str, removed: list[str]) -> None:
    stored = stored_with({"key": "shop", "key.v2": "shop"})
    stored.unchanged.add("key.v2")
    [step] = [s for s in plan(stack_with(key={"name": "key"}), stored) if s.kind == "service"]
    stored.services.append({"Spec": step.spec, "UpdateStatus": {"State": state}})
    steps = plan(stack_with(key={"name": "key"}), stored)
    assert [step.name for step in steps if step.action == "remove"] == removed


@pytest.fixture
def including(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Enter a project whose included file has a secret from its own `.env`."""
    require_compose()
    monkeypatch.chdir(tmp_path)
    (tmp_path / "db").mkdir()
    (tmp_path / "compose.yaml").write_text("name: shop\ninclude: [db/compose.yaml]\n")
    (tmp_path / "db/.env").write_text("DB_KEY='quince$$\n\n medlar'\n")
    (tmp_path / "db/compose.yaml").write_text(
        "services: {db: {image: busybox, secrets: [key]}}\nsecrets: {key: {environment: DB_KEY}}\n"
    )


@pytest.mark.usefixtures("including")
def test_variables_come_from_the_env_of_an_included_file() -> None:
    assert compose.load(Source()).contents == {("secret", "key"): b"quince$$\n\n medlar"}


@pytest.mark.usefixtures("including")
@pytest.mark.parametrize("flags", [[], ["--skip-interpolation"]])
def test_config_prints_no_secret(flags: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert program.main(["stack", "config", *flags]) == 0
    printed = capsys.readouterr().out
    assert "environment: DB_KEY" in printed
    assert "image: busybox" in printed
    assert "quince" not in printed
    assert "medlar" not in printed
