"""The executor touches only what it made, and no task ends the worker."""

from __future__ import annotations

import asyncio
import os
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarmd import api
from swarmd.worker.agent import worker as worker_module
from swarmd.worker.executor import MemoryFiles, remove_abandoned
from swarmd.worker.executor.payloads import File
from tests.harness.waiting import eventually
from tests.unit.worker.executor.test_worker_engine import NAME, Place, S, a_place, a_task

OUTSIDE = "task: stopped from outside the swarm, as by a restart of its engine or host"
ID = "a" * 25


def add_container(place: Place, name: str, task_id: str) -> str:
    """Add a container as `docker run` makes it from an image with the labels of a task."""
    labels = {
        "com.docker.swarm.node.id": "n1",
        "com.docker.swarm.task.id": task_id,
        "com.docker.swarm.task.name": name,
    }
    id = place.engine.add(name, Labels=labels)
    place.engine.containers[id]["State"] = {"Status": "running"}
    return id


async def leave(place: Place) -> None:
    await place.executor.abandon("n1")
    assert await remove_abandoned(place.executor) == ""


async def test_labels_lead_to_no_path_and_no_removal(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.mkdir()
    async with a_place(tmp_path) as place:
        (place.memory / ID).mkdir()
        labels = [str(victim), f"../../..{victim}", "..", ID, "app"]
        ids = {add_container(place, f"c{n}.app", label) for n, label in enumerate(labels)}
        ids.add(add_container(place, f"web.1.{ID}", ID))
        place.engine.container(f"web.1.{ID}")["Name"] = f"/copy-of-web.1.{ID}"
        await leave(place)
        assert set(place.engine.containers) == ids
        assert victim.exists() and (place.memory / ID).exists()


async def test_a_copy_of_a_task_is_neither_adopted_nor_removed(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        copy = add_container(place, "copy", "t1")
        place.assign(a_task())
        assert (await place.reaches(S.RUNNING)).container.container_id != copy
        place.remove(a_task())
        await eventually(lambda: len(place.engine.containers) < 2)
        await leave(place)
        assert place.engine.container(copy)["State"]["Status"] == "running"


@pytest.mark.parametrize("lost", ["name", "records"])
async def test_a_leftover_is_found_by_its_record_or_its_name(tmp_path: Path, lost: str) -> None:
    async with a_place(tmp_path) as place:
        task = a_task()
        task.id = ID
        await place.executor.prepare(task, place.assigned.payloads)
        if lost == "name":
            place.engine.container(f"web.1.{ID}")["Name"] = "/other"
        else:
            shutil.rmtree(tmp_path / "records")
        place.worker.sweep("n1")
        await eventually(lambda: not place.engine.containers)


async def test_a_task_removed_during_the_creation_leaves_no_container(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.engine.creating = asyncio.Event()
        place.assign(a_task())
        await eventually(lambda: ("POST", "/containers/create") in place.engine.asked)
        place.remove(a_task())
        await place.executor.tasks("n1")  # a round trip, in which the runner sees the removal
        place.engine.creating.set()
        await eventually(lambda: any(method == "DELETE" for method, _ in place.engine.asked))
        await eventually(lambda: not place.engine.containers)


async def test_a_container_that_appears_late_is_swept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_module, "SWEEP_INTERVAL_SECONDS", 0.02)
    async with a_place(tmp_path) as place:
        place.worker.sweep("n1")
        await eventually(lambda: place.engine.asked.count(("GET", "/containers/json")) > 1)
        add_container(place, f"web.1.{ID}", ID)
        await eventually(lambda: not place.engine.containers)


@pytest.mark.parametrize("name", [b"p\xe4sswort", b"\x1b[2J", "\u20ac".encode() * 100_000], ids=len)
async def test_the_error_of_a_template_is_short_and_printable(tmp_path: Path, name: bytes) -> None:
    async with a_place(tmp_path) as place:
        config = api.Config(id="y", spec=api.ConfigSpec(data=b'{{ secret "%s" }}' % name))
        config.spec.templating.name = "golang"
        task = a_task()
        task.spec.container.configs.add(config_id="y", file=api.FileTarget(name="page"))
        place.assign(task, api.Assignment(config=config))
        error = (await place.reaches(S.REJECTED)).err
        assert error.startswith("failed to expand templated config y") and error.endswith("found")
        assert error.isprintable() and len(error.encode()) <= 1024


async def test_a_failure_tells_of_memory_and_of_the_health_check(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task(healthcheck=api.HealthConfig(test=["CMD", "x"])))
        await eventually(lambda: any(path.endswith("/start") for _, path in place.engine.asked))
        await eventually(lambda: place.engine.listeners == 1)
        checks = [{"ExitCode": 1, "Output": "old"}, {"ExitCode": 1, "Output": "no\nroute\ud800\n"}]
        health = {"Status": "unhealthy", "Log": checks}
        await place.engine.becomes(NAME, "health_status", Health=health, OOMKilled=True)
        assert (await place.reaches(S.FAILED)).err == (
            "task: non-zero exit (137): out of memory: dockerexec: unhealthy container: "
            "no route\ufffd"
        )


async def run_with_secret(place: Place) -> Path:
    """Run a task with a secret. Returns the secret's file on the host."""
    task = a_task()
    task.spec.container.secrets.add(secret_id="x", file=api.FileTarget(name="word", mode=0o444))
    place.assign(task, api.Assignment(secret=api.Secret(id="x", spec=api.SecretSpec(data=b"hush"))))
    await place.reaches(S.RUNNING)
    await eventually(lambda: place.engine.listeners == 1)
    path = Path(place.engine.container(NAME)["HostConfig"]["Mounts"][0]["Source"])
    assert await asyncio.to_thread(path.read_bytes) == b"hush"
    return path


@pytest.mark.parametrize("end", ["exit", "shutdown", "engine away"])
async def test_secrets_are_erased_when_the_task_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    monkeypatch.setattr(worker_module, "ENGINE_SECONDS_MAX", 0)
    async with a_place(tmp_path) as place:
        with (await run_with_secret(place)).open("rb", buffering=0) as held_by_a_mount:
            if end == "exit":
                await place.engine.ends(NAME, 0)
            elif end == "shutdown":
                place.assign(a_task(S.SHUTDOWN))
            else:
                await place.engine.stop()
            await eventually(lambda: not os.pread(held_by_a_mount.fileno(), 9, 0))


async def test_leaving_without_an_engine_is_finished_after_a_restart(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        secret = await run_with_secret(place)
        place.found = None
        await place.executor.abandon("")  # a locked manager does not know its id
        assert await remove_abandoned(place.executor) != ""
        assert not secret.exists()
        restarted = Place(tmp_path)
        restarted.memory.rmdir()
        assert await remove_abandoned(restarted.executor) == ""
        assert not place.engine.containers and not restarted.executor.abandoned()


@pytest.mark.parametrize(
    ("history", "state"),
    [
        ("by itself", S.COMPLETE),
        ("signal 1", S.COMPLETE),
        ("signal 15", S.FAILED),
        ("signal 10", S.FAILED),
        ("signal 15 before a restart", S.COMPLETE),
        ("engine restarted", S.FAILED),
        ("events displaced", S.COMPLETE),
        ("host restarted", S.FAILED),
    ],
)
async def test_exit_code_0_completes_a_task_only_if_nobody_stopped_it(
    tmp_path: Path, history: str, state: int
) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task(S.COMPLETE, stop_signal="SIGUSR1"))
        await place.reaches(S.RUNNING)
        await eventually(lambda: place.engine.listeners == 1)
        container, events = place.engine.container(NAME), place.engine.past_events
        ended = datetime(2001, 1, 1, tzinfo=UTC) if "host" in history else datetime.now(UTC)
        container["State"]["FinishedAt"] = ended.isoformat()
        await place.engine.ends(NAME, 0)
        if history.startswith("signal"):
            actor = {"ID": container["Id"], "Attributes": {"signal": history.split()[1]}}
            events.insert(0 if "before" in history else -1, {"Action": "kill", "Actor": actor})
        elif history == "engine restarted":
            events.clear()
        elif history == "events displaced":
            events[:] = [{"Action": "exec_die", "Actor": {"ID": "other"}}] * 256
        assert (await place.reaches(state)).err == (OUTSIDE if state == S.FAILED else "")


async def test_a_restricted_task_is_not_put_on_the_default_bridge(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task(labels={"swarmd.profile": "restricted"}))
        assert "default bridge" in (await place.reaches(S.REJECTED)).err


async def test_a_costly_template_fails_its_task_only(tmp_path: Path) -> None:
    pattern = '{{define "N"}}{{template "M"}}{{template "M"}}{{end}}'
    calls = "".join(pattern.replace("N", str(n)).replace("M", str(n + 1)) for n in range(40))
    async with a_place(tmp_path) as place:
        place.assign(a_task(env=[f'A={calls}{{{{define "40"}}}}{{{{end}}}}{{{{template "0"}}}}']))
        assert "too much work" in (await place.reaches(S.REJECTED)).err


async def test_a_broken_template_does_not_hold_up_other_tasks(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        broken = a_task(env=["A={{if 0}}{{$y := 1}}{{else}}{{$y}}{{end}}"])
        broken.id = "t0"
        place.assign(broken)
        await run_with_secret(place)
        assert "undefined variable: $y" in (await place.reaches(S.REJECTED, "t0")).err


async def test_a_container_that_cannot_be_inspected_is_removed(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        await place.executor.prepare(a_task(), place.assigned.payloads)
        place.engine.container(NAME)["Config"] = "nonsense"
        await place.executor.remove("t1")
        assert not place.engine.containers


async def test_a_sweep_deletes_secrets_while_the_engine_is_away(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        await place.executor.prepare(a_task(), place.assigned.payloads)
        MemoryFiles([place.memory]).write("t1", [File("/word", b"hush")])
        await place.engine.stop()
        place.worker.sweep("n1")
        await eventually(lambda: not (place.memory / "t1").exists())
        add_container(place, f"web.1.{ID}", ID)
        await place.engine.start()
        await eventually(lambda: not place.engine.containers)
