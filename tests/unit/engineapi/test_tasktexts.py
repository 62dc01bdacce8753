"""The cache for lists of tasks as JSON."""

from __future__ import annotations

import json

import pytest

from swarmd import api
from swarmd.engineapi import taskcache
from swarmd.engineapi.convert.task import task_json
from swarmd.engineapi.taskcache import TaskJsonCache

V41, V42 = (1, 41), (1, 42)


def a_task(id: str, version: int = 1, second: int = 1, image: str = "app:1") -> api.Task:
    task = api.Task(id=id)
    task.meta.version.index = version
    task.meta.updated_at.seconds = second
    task.spec.container.image = image
    return task


async def test_a_list_is_what_its_tasks_are() -> None:
    tasks = [a_task("a"), a_task("b", image="app:2"), a_task("c")]
    texts = TaskJsonCache()
    for version in (V41, V42, V41):
        shown = b"".join(await texts.of(tasks, version, now=0))
        assert shown.endswith(b"]\n")
        assert json.loads(shown) == [task_json(task, version) for task in tasks]
    assert b"".join(await texts.of([], V41, now=0)) == b"[]\n"


@pytest.mark.parametrize("change", [{"version": 2}, {"second": 2}])
async def test_a_task_that_changed_is_shown_anew(change: dict[str, int]) -> None:
    texts = TaskJsonCache()
    await texts.of([a_task("a")], V41, now=0)
    shown = json.loads(b"".join(await texts.of([a_task("a", image="app:2", **change)], V41, now=0)))
    assert shown[0]["Spec"]["ContainerSpec"]["Image"] == "app:2"


def test_no_more_texts_are_kept_than_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(taskcache, "TEXTS_MAX", 10)
    texts = TaskJsonCache()
    common = texts.each(a_task("asked for each time"), V41, {}, now=0)
    rare = {}
    for number in range(50):
        rare[number] = texts.each(a_task(f"t{number}"), V41, {}, now=0)
        assert texts.each(a_task("asked for each time"), V41, {}, now=0) is common
    kept = [n for n in reversed(rare) if texts.each(a_task(f"t{n}"), V41, {}, now=0) is rare[n]]
    assert 0 < len(kept) < 10


def test_texts_of_deleted_tasks_are_dropped_long_before_the_cache_is_full() -> None:
    now = 0.0
    texts = TaskJsonCache()
    listed, deleted = (texts.each(a_task(id), V41, {}, now) for id in ("listed", "deleted"))
    for number in range(2):
        now += taskcache.GENERATION_SECONDS
        texts.each(a_task(f"new{number}"), V41, {}, now)
        assert texts.each(a_task("listed"), V41, {}, now) is listed
    assert texts.each(a_task("deleted"), V41, {}, now) is not deleted
