"""The worker with a fake engine at a unix socket: its requests, their order, and its reports."""

from __future__ import annotations

import asyncio
import os
import shutil
import stat
import struct
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.labels import PRIVILEGES
from swarmd.cluster.model.networks import ATTACHMENT_LABEL, engine_name
from swarmd.worker.agent import worker as worker_module
from swarmd.worker.agent.tasks import AssignedTasks
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.container import LABEL, TASK_LABEL
from swarmd.worker.executor import EngineConnector, EngineExecutor, MemoryFiles, memory
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.tasknetworks import TaskNetworks
from tests.harness.fakes.taskengine import TaskEngine
from tests.harness.waiting import eventually

S = api.TaskState
NODE = api.NodeDescription(hostname="w")
NAME = "web.1.t1"


class Place:
    """A worker with its engine and the reports it sent."""

    def __init__(self, root: Path, allowed: Sequence[str] = ()) -> None:
        self.engine = TaskEngine("e", socket=str(root / "e.sock"))
        self.engine.images.append({"RepoTags": ["box:latest", "docker.io/library/box:latest"]})
        self.memory = Path(tempfile.mkdtemp(dir="/dev/shm"))
        self.found: str | None = self.engine.socket
        self.assigned = AssignedTasks()
        self.states: list[int] = []
        files = MemoryFiles([self.memory])
        self.executor = EngineExecutor(
            EngineConnector(lambda: self.found),
            lambda: NODE,
            files,
            root / "records",
            SystemClock(),
            allowed_privileges=allowed,
        )
        self.worker = Worker(
            self.assigned, self.executor, SystemClock(), SeededEntropy(1), self._on_status
        )

    def _on_status(self) -> None:
        self.states.extend(task.status.state for task in self.assigned.tasks.values())

    def assign(self, task: api.Task, *others: api.Assignment) -> None:
        changes = [api.AssignmentChange(assignment=api.Assignment(task=task))]
        changes += [api.AssignmentChange(assignment=other) for other in others]
        self.assigned.update(changes)
        self.worker.sync()

    def remove(self, task: api.Task) -> None:
        change = api.AssignmentChange(
            assignment=api.Assignment(task=task), action=api.AssignmentChange.REMOVE
        )
        self.assigned.update([change])
        self.worker.sync()

    async def reaches(self, state: int, task_id: str = "t1") -> api.TaskStatus:
        await eventually(lambda: self.assigned.tasks[task_id].status.state == state)
        return self.assigned.tasks[task_id].status


@asynccontextmanager
async def a_place(tmp_path: Path, allowed: Sequence[str] = ()) -> AsyncIterator[Place]:
    place = Place(tmp_path, allowed)
    await place.engine.start()
    try:
        async with Tasks() as tasks:
            tasks.spawn(place.worker.run(), "worker")
            await asyncio.sleep(0)
            yield place
    finally:
        await place.engine.stop()
        shutil.rmtree(place.memory, ignore_errors=True)


def a_task(desired: int = S.RUNNING, **container: object) -> api.Task:
    task = api.Task(id="t1", service_id="s1", slot=1, node_id="n1", desired_state=desired)
    task.service_annotations.name = "web"
    task.status.state = S.ASSIGNED
    task.spec.container.CopyFrom(api.ContainerSpec(image="box:latest", **container))
    return task


async def test_a_task_is_pulled_created_started_and_cleared_up(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        task = a_task()
        task.spec.container.pull_options.registry_auth = "dG9rZW4="
        place.assign(task)
        status = await place.reaches(S.RUNNING)
        assert place.states == [S.ACCEPTED, S.PREPARING, S.READY, S.STARTING, S.RUNNING]
        assert (status.message, status.container.pid) == ("started", 7)
        pull = place.engine.asked.index(("POST", "/images/create"))
        assert pull < place.engine.asked.index(("POST", "/containers/create"))
        headers = [one for one in place.engine.headers if "X-Registry-Auth" in one]
        assert [one["X-Registry-Auth"] for one in headers] == ["dG9rZW4="]
        labels = place.engine.container(NAME)["Config"]["Labels"]
        assert labels["com.docker.swarm.task.id"] == "t1"
        assert labels["com.docker.swarm.service.name"] == "web"

        place.remove(task)
        await eventually(lambda: not place.engine.containers)


async def test_a_command_in_a_container_is_not_a_change_of_it(tmp_path: Path) -> None:
    changed: list[str] = []
    async with a_place(tmp_path) as place, Tasks() as tasks:
        for name in ("busy", "sick"):
            place.engine.add(name, Labels={TASK_LABEL: name})
            place.engine.container(name)["State"] = {"Status": "running"}
        tasks.spawn(place.executor.follow(changed.append), "follow")
        await eventually(lambda: place.engine.listeners == 2)  # the other one is the worker
        for action in ("exec_create: sh -c true", "exec_start: sh -c true", "exec_die"):
            await place.engine.becomes("busy", action)
        await place.engine.becomes("sick", "health_status: unhealthy")
        await eventually(lambda: "sick" in changed)
        assert changed == ["", "sick"]


async def test_a_task_that_waits_for_its_turn_is_created_and_not_started(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task(S.READY))
        await place.reaches(S.READY)
        assert place.engine.container(NAME)["State"]["Status"] == "created"
        place.assign(a_task(S.RUNNING))
        await place.reaches(S.RUNNING)
        place.assign(a_task(S.SHUTDOWN))
        await place.reaches(S.SHUTDOWN)
        assert place.engine.container(NAME)["State"]["Status"] == "exited"


async def test_a_pull_goes_on_when_the_task_may_start_and_ends_with_the_task(
    tmp_path: Path,
) -> None:
    async with a_place(tmp_path) as place:
        place.engine.pulling = asyncio.Event()
        place.assign(a_task(S.READY))
        await eventually(lambda: ("POST", "/images/create") in place.engine.asked)
        place.assign(a_task(S.RUNNING))
        await asyncio.sleep(0.05)
        assert place.engine.asked.count(("POST", "/images/create")) == 1
        place.assign(a_task(S.SHUTDOWN))
        await place.reaches(S.SHUTDOWN)
        assert not place.engine.containers


async def test_an_exit_is_told_with_its_code(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task())
        await place.reaches(S.RUNNING)
        await eventually(lambda: place.engine.listeners == 1)
        await place.engine.ends(NAME, 3)
        status = await place.reaches(S.FAILED)
        assert (status.err, status.container.exit_code) == ("task: non-zero exit (3)", 3)


async def test_an_unhealthy_container_is_stopped_and_its_task_fails(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task(healthcheck=api.HealthConfig(test=["CMD", "x"])))
        await eventually(
            lambda: any(one["State"]["Pid"] for one in place.engine.containers.values())
        )
        await eventually(lambda: place.engine.listeners == 1)
        assert place.assigned.tasks["t1"].status.state == S.STARTING
        await place.engine.becomes(NAME, "health_status: healthy", Health={"Status": "healthy"})
        await place.reaches(S.RUNNING)
        await place.engine.becomes(NAME, "health_status: unhealthy", Health={"Status": "unhealthy"})
        status = await place.reaches(S.FAILED)
        assert status.err == "task: non-zero exit (137): dockerexec: unhealthy container"


async def test_volumes_get_their_options_before_a_container_uses_them(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        nfs = api.Driver(name="local", options={"type": "nfs", "device": ":/data"})
        mount = api.Mount(type="VOLUME", source="shared", target="/data")
        mount.volume_options.driver_config.CopyFrom(nfs)
        place.assign(a_task(mounts=[mount, api.Mount(type="VOLUME", source="plain", target="/b")]))
        await place.reaches(S.RUNNING)
        asked = [path for method, path in place.engine.asked if method == "POST"]
        assert asked.index("/volumes/create") < asked.index("/containers/create")
        assert {name: one["DriverOpts"] for name, one in place.engine.volumes.items()} == {
            "shared": {"type": "nfs", "device": ":/data"}
        }


async def test_what_the_engine_refuses_ends_the_task(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.engine.images.clear()
        place.assign(a_task())
        status = await place.reaches(S.REJECTED)
        assert status.err == "No such image: box:latest: no such host"
    async with a_place(tmp_path) as place:
        place.engine.start_error = "no such program"
        place.assign(a_task())
        status = await place.reaches(S.FAILED)
        assert status.err == "starting container failed: no such program"
        assert status.container.exit_code == 127


@pytest.mark.parametrize("is_podman", [True, False])
async def test_podman_is_not_asked_for_its_own_environment(tmp_path: Path, is_podman: bool) -> None:
    async with a_place(tmp_path) as place:
        place.engine.is_podman = is_podman
        env = ["A=1", "B=", "*", "HTTP_PROXY"]
        place.assign(a_task(env=env))
        await place.reaches(S.RUNNING)
        assert place.engine.container(NAME)["Config"]["Env"] == (env[:2] if is_podman else env)


async def test_engine_is_identified_once_and_again_after_it_was_away(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        task = a_task(env=["A=1", "*"])
        place.assign(task)
        await place.reaches(S.RUNNING)
        assert place.engine.asked.count(("GET", "/_ping")) == 1
        await eventually(lambda: ("GET", "/events") in place.engine.asked)
        await place.engine.stop()
        place.engine.is_podman = True
        place.engine.asked.clear()
        await place.engine.start()
        await eventually(lambda: ("GET", "/events") in place.engine.asked)
        task.id = "t2"
        place.assign(task)
        await place.reaches(S.RUNNING, "t2")
        assert place.engine.container("web.1.t2")["Config"]["Env"] == ["A=1"]


@pytest.mark.parametrize(
    ("image", "refused"),
    [
        ({"Config": {"Env": ["A=1", "*"]}}, "*"),
        ({"Config": {"Env": ["HOST_TOKEN"]}}, "HOST_TOKEN"),
        ({"Annotations": {"org.systemd.property.ExecStop": ""}}, "org.systemd.property.ExecStop"),
        ({"Annotations": {"run.oci.hooks.stdout": "/etc/x"}}, "run.oci.hooks.stdout"),
        ({"Annotations": {"io.podman.annotations.checkpoint.runtime.name": "crun"}}, "checkpoint"),
        ({"Annotations": {"io.containers.trace-syscall": "of:/etc/x"}}, "trace-syscall"),
        ({"Config": {"Env": ["A="]}, "Annotations": {"org.opencontainers.image.url": ""}}, ""),
    ],
)
async def test_podman_starts_no_image_that_reaches_the_host(
    tmp_path: Path, image: dict[str, object], refused: str
) -> None:
    async with a_place(tmp_path) as place:
        place.engine.is_podman, place.engine.podman_image = True, image
        place.assign(a_task())
        status = await place.reaches(S.FAILED if refused else S.RUNNING)
        assert refused in status.err
        assert bool(place.engine.past_events) != bool(refused)


@pytest.mark.parametrize(
    ("is_pullable", "used"), [(True, "docker.io/corp/web:2"), (False, "localhost/corp/web:2")]
)
async def test_podman_is_never_given_a_short_name(
    tmp_path: Path, is_pullable: bool, used: str
) -> None:
    """It would take that for `evil.example/corp/web`, if some service has made it pull this."""
    async with a_place(tmp_path) as place:
        engine, task = place.engine, a_task()
        engine.is_podman, engine.pullable = True, is_pullable
        engine.images.append({"RepoTags": ["localhost/corp/web:2"]})
        task.spec.container.image = "corp/web:2"
        place.assign(task)
        await place.reaches(S.RUNNING)
        assert engine.container(NAME)["Config"]["Image"] == used
        assert {q["fromImage"] for q in engine.queries if "tag" in q} == {"docker.io/corp/web"}


async def test_label_of_a_tasks_image_takes_no_attachment_away(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        network, task_id = api.Network(id="n" * 25, driver_state={"name": "bridge"}), "t" * 25
        key, name = place.engine.add("own"), f"web.1.{task_id}"
        own = place.engine.containers[key]
        own["State"]["Status"] = "running"
        own["NetworkSettings"]["Networks"] = {engine_name("net", network.id): {}}
        labels = {TASK_LABEL: task_id, f"{LABEL}.task.name": name, ATTACHMENT_LABEL: key}
        place.engine.add(name, Labels=labels)
        attachment = api.Task(id="a1", desired_state=S.RUNNING, networks=[{"network": network}])
        attachment.spec.attachment.container_id = key
        client, sent = EngineConnector(lambda: place.engine.socket), AsyncMock()
        attacher = TaskNetworks(client, Endpoints.without_service(), tmp_path).attachments
        async with Tasks() as tasks:
            tasks.spawn(attacher.run(sent), "attacher")
            attacher.inspect(attachment)
            await attacher.settle()
        assert ("GET", f"/containers/{key}/json") in place.engine.asked
        sent.assert_not_called()


async def test_tasks_this_node_cannot_run_are_rejected(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        task = a_task()
        network = task.networks.add().network
        network.spec.annotations.name = "far"
        place.assign(task)
        assert "swarm's network far" in (await place.reaches(S.REJECTED)).err
        place.remove(task)
        place.assign(a_task(env=["A={{.Nothing}}"]))
        assert "expanding env failed" in (await place.reaches(S.REJECTED)).err
        place.remove(task)
        place.found = None
        place.assign(a_task())
        assert (await place.reaches(S.REJECTED)).err == "no container executor on this node"
        assert ("POST", "/containers/create") not in place.engine.asked


async def test_an_engine_that_is_away_for_a_while_fails_no_task(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task())
        await place.reaches(S.RUNNING)
        await place.engine.stop()
        place.assign(a_task(S.SHUTDOWN))
        await asyncio.sleep(0.1)
        assert place.assigned.tasks["t1"].status.state == S.RUNNING
        await place.engine.start()
        await place.reaches(S.SHUTDOWN)


async def test_tasks_of_an_engine_that_stays_away_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Managers then start others elsewhere, so the old ones must not go on with the engine."""
    monkeypatch.setattr(worker_module, "ENGINE_SECONDS_MAX", 0.3)
    async with a_place(tmp_path) as place:
        place.assign(a_task())
        await place.reaches(S.RUNNING)
        await place.engine.stop()
        status = await place.reaches(S.FAILED)
        assert status.err == "the container engine of this node does not answer"
        await place.engine.start()
        await eventually(lambda: place.engine.container(NAME)["State"]["Status"] == "exited")


async def test_running_containers_are_adopted_and_leftovers_removed(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task())
        await place.reaches(S.RUNNING)
        other = a_task()
        other.id, other.slot = "t2", 2
        place.assign(other)
        await place.reaches(S.RUNNING, "t2")
        place.engine.asked.clear()

        again = Place(tmp_path)
        again.memory.rmdir()
        async with Tasks() as tasks:
            tasks.spawn(again.worker.run(), "worker")
            await asyncio.sleep(0)
            known = a_task()
            known.status.state = S.RUNNING
            again.assign(known)
            again.worker.sweep("n1")
            await eventually(lambda: len(place.engine.containers) == 1)
        assert place.engine.container(NAME)["State"]["Status"] == "running"
        assert again.states == []
        assert ("POST", "/containers/create") not in place.engine.asked


@pytest.mark.parametrize("restarted", [False, True])
async def test_a_task_that_the_manager_gave_up_is_stopped(tmp_path: Path, restarted: bool) -> None:
    """For example when the node no longer meets the constraints.

    The manager then writes REJECTED.
    """
    async with a_place(tmp_path) as place:
        place.assign(a_task())
        await place.reaches(S.RUNNING)
        task = a_task(S.SHUTDOWN)
        task.status.state = S.REJECTED
        if restarted:
            place.assigned.tasks.clear()
        place.assign(task)
        await eventually(lambda: place.engine.container(NAME)["State"]["Status"] == "exited")


async def test_secrets_lie_in_memory_and_go_with_the_task(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        spec = api.ContainerSpec()
        file = api.FileTarget(name="word", uid=str(os.getuid()), gid=str(os.getgid()), mode=0o440)
        spec.secrets.add(secret_id="x", secret_name="word", file=file)
        spec.configs.add(config_id="y", file=api.FileTarget(name="page", mode=0o444))
        secret = api.Secret(id="x", spec=api.SecretSpec(data=b"hush\xff"))
        config = api.Config(id="y", spec=api.ConfigSpec(data=b'{{secret "word"}}{{.Task.Slot}}'))
        config.spec.templating.name = "golang"
        task = a_task(secrets=spec.secrets, configs=spec.configs)
        place.assign(task, api.Assignment(secret=secret), api.Assignment(config=config))
        await place.reaches(S.RUNNING)
        mounts = place.engine.container(NAME)["HostConfig"]["Mounts"]
        assert [one["Target"] for one in mounts] == ["/run/secrets/word", "/page"]
        assert all(one["ReadOnly"] for one in mounts)
        sources = [Path(one["Source"]) for one in mounts]
        assert [path.read_bytes() for path in sources] == [b"hush\xff", b"hush\xff1"]
        assert [stat.S_IMODE(path.stat().st_mode) for path in sources] == [0o440, 0o444]
        assert stat.S_IMODE(sources[0].parent.stat().st_mode) == 0o700
        place.remove(task)
        await eventually(lambda: not place.memory.exists())


async def test_secrets_never_lie_on_a_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "_on_tmpfs", lambda place: False)  # /tmp may be a tmpfs
    async with a_place(tmp_path) as place:
        place.executor._files = MemoryFiles([tmp_path / "on-disk"])
        task = a_task()
        task.spec.container.secrets.add(secret_id="x", file=api.FileTarget(name="word"))
        place.assign(task, api.Assignment(secret=api.Secret(id="x")))
        status = await place.reaches(S.REJECTED)
        assert status.err.startswith("this node has no tmpfs for secrets and configs")
        assert not (tmp_path / "on-disk").exists()


async def test_without_root_a_secret_stays_readable_or_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: int) -> None:
        raise PermissionError(1, "not permitted")

    monkeypatch.setattr("os.fchown", refuse)
    async with a_place(tmp_path) as place:
        for number, (uid, mode, state) in enumerate(
            [
                ("0", 0o400, S.REJECTED),
                ("0", 0o440, S.REJECTED),
                ("7", 0o444, S.RUNNING),
                ("7", 0o400, S.REJECTED),
            ]
        ):
            task = a_task()
            task.id = f"t{number}"
            file = api.FileTarget(name="word", uid=uid, mode=mode)
            task.spec.container.secrets.add(secret_id="x", file=file)
            place.assign(task, api.Assignment(secret=api.Secret(id="x")))
            status = await place.reaches(state, task.id)
        assert status.err.startswith("/run/secrets/word cannot be given to 7:0: swarmd lacks the")


async def test_logs_are_read_as_the_client_asks(tmp_path: Path) -> None:
    def frame(stream: int, text: bytes) -> bytes:
        return struct.pack(">BxxxI", stream, len(text)) + text

    async with a_place(tmp_path) as place:
        time = b"2023-11-14T22:10:00.123456789Z"
        place.engine.log = frame(1, time + b" a=b,c=%20 out\n") + frame(2, time + b"  err\n")
        task = a_task()
        place.assign(task)
        await place.reaches(S.RUNNING)
        options = api.LogSubscriptionOptions(tail=-11, streams=[api.LogStream.LOG_STREAM_STDERR])
        options.since.seconds = 5
        batches = place.executor.logs(task, options)
        lines = [line async for batch in batches for line in batch.messages]
        assert [(line.stream, line.data) for line in lines] == [(1, b"out\n"), (2, b"err\n")]
        assert [(one.key, one.value) for one in lines[0].attrs] == [("a", "b"), ("c", " ")]
        assert (lines[1].timestamp.seconds, lines[1].timestamp.nanos) == (
            1700000000 - 200,
            123456789,
        )
        query = place.engine.queries[-1]
        wanted = {"tail": "10", "since": "5.000000000", "stdout": "0", "stderr": "1"}
        assert query | wanted == query


async def test_a_container_that_does_not_stop_is_asked_again_with_pauses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_module, "REPEAT_SECONDS", 0.05)
    async with a_place(tmp_path) as place:
        place.engine.stubborn = True
        place.assign(a_task())
        await place.reaches(S.RUNNING)
        time = asyncio.get_running_loop().time
        begun = time()
        place.assign(a_task(S.SHUTDOWN))
        await eventually(lambda: sum(path.endswith("/stop") for _, path in place.engine.asked) > 7)
        assert time() - begun >= 0.3
        place.engine.stubborn = False
        await place.reaches(S.SHUTDOWN)


@pytest.mark.parametrize("lags", [False, True], ids=["all was told", "the manager knows the start"])
async def test_a_worker_that_dies_at_any_moment_leaves_one_container(
    tmp_path: Path, lags: bool
) -> None:
    """The worker ends after 0, 1, 2... turns of the event loop.

    The next one must finish its work.
    """
    async with a_place(tmp_path) as place:
        known = a_task()
        for turns in range(0, 200, 3):
            again = Place(tmp_path)
            again.memory.rmdir()
            async with Tasks() as tasks:
                tasks.spawn(again.worker.run(), "worker")
                await asyncio.sleep(0)
                again.assign(known)
                for _ in range(turns):
                    await asyncio.sleep(0)
            if not lags:
                known = again.assigned.tasks["t1"]
        place.assign(known)
        await place.reaches(S.RUNNING)
        assert [one["State"]["Status"] for one in place.engine.containers.values()] == ["running"]
        assert 1 <= sum(path.endswith("/start") for _, path in place.engine.asked) <= 2


async def test_a_renamed_container_stays_the_container_of_its_task(tmp_path: Path) -> None:
    async with a_place(tmp_path) as place:
        place.engine.log = struct.pack(">BxxxI", 1, 25) + b"2023-11-14T22:10:00Z  hi\n"
        place.assign(a_task(S.READY))
        await place.reaches(S.READY)
        container = place.engine.container(NAME)
        container["Name"] = "/other"
        place.assign(a_task())
        await place.reaches(S.RUNNING)

        restarted = Place(tmp_path)
        restarted.memory.rmdir()
        seen = await restarted.executor.inspect(a_task())
        assert seen is not None and seen.id == container["Id"]
        batches = restarted.executor.logs(a_task(), api.LogSubscriptionOptions())
        assert [line.data async for batch in batches for line in batch.messages] == [b"hi\n"]

        place.assign(a_task(S.SHUTDOWN))
        await place.reaches(S.SHUTDOWN)
        assert [one["State"]["Status"] for one in place.engine.containers.values()] == ["exited"]


async def test_a_bridge_network_of_the_swarm_comes_and_goes_with_its_tasks(tmp_path: Path) -> None:
    network = api.Network(id="n" * 25, driver_state=api.Driver(name="bridge", options={"a": "b"}))
    network.spec.annotations.name, network.spec.network, network.spec.internal = "sb", "conf", True
    network.ipam.configs.add(subnet="10.9.0.0/24")
    first, waiting = a_task(), a_task(S.READY)
    waiting.id = "t2"
    async with a_place(tmp_path) as place:
        place.engine.networks.append({"Name": "sb"})  # the operator's own
        for task in (first, waiting):
            task.networks.add(network=network)
            place.assign(task)
        await place.reaches(S.RUNNING)
        await place.reaches(S.READY, "t2")
        own, local = place.engine.networks
        assert local["Name"] == f"sb.swarmd-{network.id}"
        assert place.engine.container(NAME)["HostConfig"]["NetworkMode"] == local["Name"]
        assert (local["Driver"], local["Options"], local["Internal"]) == (
            "bridge",
            {"a": "b"},
            True,
        )
        assert local["ConfigFrom"] == {"Network": "conf"}
        assert local["IPAM"]["Config"][0]["Subnet"] == "10.9.0.0/24"

        place.remove(first)
        await place.executor.remove(first.id)
        assert place.engine.networks == [own, local]
        place.remove(waiting)
        await eventually(lambda: place.engine.networks == [own])


PRIVILEGED = {
    "swarmd.devices": '["/dev/zero:/dev/a:r", "vendor.example/card=0"]',
    "swarmd.gpus": '[{"Count": -1, "Capabilities": [["gpu"]]}]',
    "swarmd.ipc": "host",
    "swarmd.pid": "host",
    "swarmd.privileged": "true",
    "swarmd.security-opt": '["apparmor:unconfined", "systempaths=unconfined"]',
}


@pytest.mark.parametrize(("label", "value"), [*PRIVILEGED.items(), ("swarmd.pid", "container:a")])
async def test_a_node_rejects_a_privilege_that_it_does_not_allow(
    tmp_path: Path, label: str, value: str
) -> None:
    async with a_place(tmp_path) as place:
        place.assign(a_task(labels={label: value}))
        status = await place.reaches(S.REJECTED)
        assert label.removeprefix("swarmd.") in status.err
        assert not place.engine.containers


async def test_allowed_privileges_arrive_at_the_engine(tmp_path: Path) -> None:
    async with a_place(tmp_path, allowed=PRIVILEGES) as place:
        place.assign(a_task(labels=PRIVILEGED))
        await place.reaches(S.RUNNING)
        expected = {
            "Devices": [
                {"PathOnHost": "/dev/zero", "PathInContainer": "/dev/a", "CgroupPermissions": "r"}
            ],
            "DeviceRequests": [
                {"Count": -1, "Capabilities": [["gpu"]]},
                {"Driver": "cdi", "DeviceIDs": ["vendor.example/card=0"]},
            ],
            "IpcMode": "host",
            "PidMode": "host",
            "Privileged": True,
            "SecurityOpt": ["apparmor=unconfined"],
            "MaskedPaths": [],
        }
        made = place.engine.container(NAME)["HostConfig"]
        assert {name: made[name] for name in expected} == expected
